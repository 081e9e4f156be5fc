//! Readmits a member whose certificate can no longer be renewed.
//!
//! Invariant: readmission needs both a join token made for this member and a previous key of its agent. Either one alone is
//! useless.

use super::{EnrollService, LOCAL_APPLY_TIMEOUT, invalid, parse, refused, unexpected};
use crate::identity::root_lineage::RootStatus;
use sealane_core::command::{Action, PreviousKey};
use sealane_core::identity::Principal;
use sealane_core::name::ClusterName;
use sealane_core::reply::{JoinOutcome, Reply};
use sealane_proto::READMIT_PURPOSE;
use sealane_proto::convert::field;
use sealane_proto::federation::v1 as pb;
use sealane_trust::bundle::Bundle;
use sealane_trust::signed_statement::SignedStatement;
use sealane_trust::{CertificateDer, sha256};
use std::net::IpAddr;
use tokio::time::Instant;
use tonic::Status;

impl EnrollService {
    pub(super) async fn handle_readmit(
        &self,
        source: IpAddr,
        request: pb::ReadmitRequest,
    ) -> Result<pb::JoinReply, Status> {
        self.check_rate_limit(source)?;
        let secret: [u8; 32] = field::hash(&request.secret, "secret").map_err(|e| invalid(&e))?;
        let (csr, secret_hash) = (parse(&request.csr)?, sha256(&secret));
        let token = self.serving.pki.lineage.token_key(secret_hash);
        let scope = self.scope(&token).await?;
        let signed = SignedStatement {
            statement: [&secret_hash[..], &request.csr].concat(),
            signature: request.signature,
            chain: request.chain.into_iter().map(CertificateDer::from).collect(),
        };
        let (name, former) =
            self.verify_previous_key(&signed).map_err(|status| self.refuse_join(&scope, status))?;
        let (validity, key) = (self.validity(), csr.public_key_hash());
        let action = Action::Readmit { token, former, key, not_after: validity.not_after };
        let written = self.serving.writer.write(None, action).await?;
        let _ = self.serving.replica.wait_applied(written.index, Instant::now() + LOCAL_APPLY_TIMEOUT).await;
        match written.reply {
            Reply::Joined(JoinOutcome::Cluster { id, name, trust_domain, generation }) => {
                tracing::info!(
                    cluster = %name, %id, %source, generation,
                    "readmitted a cluster with a join token and revoked its previous keys"
                );
                self.cluster(&csr, (id, &name, generation), &trust_domain, validity)
            }
            Reply::Refused(refusal) => {
                tracing::warn!(cluster = %name, %source, reason = %refusal, "rejected a cluster's readmission");
                Err(self.refuse_join(&scope, refused(&refusal)))
            }
            _ => Err(unexpected()),
        }
    }

    /// Verifies the signature of a readmission request. Returns the cluster and the agent's previous key, which made the
    /// signature.
    fn verify_previous_key(&self, signed: &SignedStatement) -> Result<(ClusterName, PreviousKey), Status> {
        let refuse = |why: &str| {
            Status::permission_denied(format!("the agent's stored identity is not valid proof: {why}"))
        };
        let now = self.serving.writer.clock().now();
        // The key may be of a former root: that is how an agent moves to the current one. The holder of a revoked root can
        // forge such a key, but has no join token.
        let former = signed.chain.last().filter(|root| {
            matches!(
                self.serving.pki.lineage.status_of(root),
                Some(RootStatus::Retired | RootStatus::Revoked)
            )
        });
        let roots = self.serving.pki.bundle.roots().iter().chain(former).cloned().collect();
        let bundle = Bundle::from_roots(roots).map_err(|e| refuse(&e.to_string()))?;
        let verified = signed.verify_expired(&bundle, READMIT_PURPOSE, now);
        let verified = verified.map_err(|e| refuse(&e.to_string()))?;
        match (verified.spiffe_id.principal(&self.serving.trust_domain), verified.cluster_id) {
            (Some(Principal::Agent(name)), Some(cluster)) => {
                Ok((name, PreviousKey { cluster, generation: verified.generation }))
            }
            _ => Err(refuse("it does not belong to any cluster's agent")),
        }
    }
}
