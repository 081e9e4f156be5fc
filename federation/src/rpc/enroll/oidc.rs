//! Verifies the token with which a cluster joins, issued by that cluster's own OIDC issuer.

use super::{EnrollService, READ_INDEX_TIMEOUT, invalid};
use crate::identity::jwks::JwksSource;
use sealane_core::command::IssuerTokenProof;
use sealane_core::name::ClusterName;
use sealane_core::state::{Admission, TokenIssuer};
use sealane_diagnostics::problem::{RefusalReason, RefusedClient};
use sealane_proto::convert::field;
use sealane_proto::federation::v1 as pb;
use sealane_trust::jws::KeySet;
use sealane_trust::oidc::{ExpectedClaims, JwtError, UnverifiedJwt};
use std::net::IpAddr;
use std::sync::Arc;
use tonic::Status;

/// The result of verifying a token.
pub(super) struct VerifiedIssuerToken {
    pub(super) proof: IssuerTokenProof,
    /// The token's id, for the audit log.
    pub(super) id: String,
}

impl EnrollService {
    /// Verifies a token against the admission of the cluster it is presented for.
    pub(super) async fn verify_issuer_token(
        &self,
        from: IpAddr,
        projected: &pb::ProjectedToken,
    ) -> Result<VerifiedIssuerToken, Status> {
        let name: ClusterName =
            field::name(&projected.cluster, "projected.cluster").map_err(|e| invalid(&e))?;
        let uid = field::optional_name(projected.uid.as_deref(), "projected.uid").map_err(|e| invalid(&e))?;
        let refuse = |refusal: JwtError| {
            tracing::warn!(cluster = %name, source = %from, reason = %refusal, "rejected a token from a cluster's issuer");
            Status::permission_denied(refusal.to_string())
        };
        let token = UnverifiedJwt::parse(&projected.token).map_err(refuse)?;
        let admission = self.admission(&name).await?;
        // The client is still anonymous, so `sealane status` gets none of its text, and nothing about a member.
        let record = |message: &str| {
            if self.serving.state().cluster_named(&name).is_none() {
                let client = RefusedClient::Agent(name.clone());
                self.serving.summaries.record_refusal(client, RefusalReason::UnverifiedToken, message);
            }
        };
        let keys = match &admission.issuer {
            TokenIssuer::Keys { keys, .. } => KeySet::of_stored(keys).into(),
            TokenIssuer::Discovery { url, authorities } => {
                let source = JwksSource { url: url.to_string(), authorities: authorities.clone() };
                let issuers = &self.serving.issuers;
                let found = issuers.keys(&source, |keys| token.has_candidate_key(keys)).await;
                found
                    .inspect_err(|_| record("the keys of its issuer cannot be fetched"))
                    .map_err(|e| Status::unavailable(e.to_string()))?
            }
        };
        let audience = self.serving.federation.to_string();
        let expected = ExpectedClaims {
            issuer: admission.issuer.name().map(AsRef::as_ref),
            subject: admission.subject.as_str(),
            audience: &audience,
            now: self.serving.writer.clock().now(),
        };
        let claims = token
            .verify(&keys, &expected)
            .inspect_err(|_| record("its token is not valid for the added cluster"))
            .map_err(refuse)?;
        let (admission, expires) = (admission.put, claims.expires);
        let proof = IssuerTokenProof { cluster: name.clone(), admission, token: token.hash(), expires, uid };
        Ok(VerifiedIssuerToken { proof, id: claims.id.unwrap_or_default() })
    }

    /// Looks up a cluster's admission (its permission to join with OIDC tokens). An unknown one may be new, so a miss is
    /// rechecked with a linearizable read.
    async fn admission(&self, name: &ClusterName) -> Result<Arc<Admission>, Status> {
        let lookup = || self.serving.replica.state().1.state.admissions.get(name).cloned();
        if let Some(admission) = lookup() {
            return Ok(admission);
        }
        let end = tokio::time::Instant::now() + READ_INDEX_TIMEOUT;
        self.serving.replica.read_index(end).await.map_err(|e| Status::unavailable(e.to_string()))?;
        lookup().ok_or_else(|| {
            Status::not_found(format!(
                "cluster {name} may not join with a token of its issuer: allow it with `sealane cluster add {name}`"
            ))
        })
    }
}
