//! Creates join tokens for a server, a new cluster, or a member to readmit.

use super::{AdminService, invalid};
use crate::rpc::{refused, unexpected};
use sealane_core::command::AdminAction;
use sealane_core::identity::ServerId;
use sealane_core::name::{ClusterName, TrustDomain};
use sealane_core::reply::Reply;
use sealane_core::state::{Cluster, NamespaceGrant, TokenScope};
use sealane_proto::convert::field;
use sealane_proto::federation::v1 as pb;
use std::time::Duration;
use tonic::{Request, Status};

/// Maximum TTL of a join token.
const MAX_TTL: Duration = Duration::from_secs(30 * 24 * 3600);

impl AdminService {
    pub(super) async fn handle_create_token(
        &self,
        request: Request<pb::CreateTokenRequest>,
    ) -> Result<pb::CreateTokenReply, Status> {
        let admin = self.authenticate_after_catch_up(&request).await?;
        let request = request.into_inner();
        let ttl = Duration::from_secs(request.ttl_s);
        if ttl.is_zero() || ttl > MAX_TTL {
            return Err(Status::invalid_argument("ttl_s: must be from 1 second to 30 days"));
        }
        let hash = field::hash(&request.secret_hash, "secret_hash").map_err(|e| invalid(&e))?;
        let hash = self.serving.pki.lineage.token_key(hash);
        let scope = self.scope(request.scope)?;
        // Start the join token's TTL at the replicated state's time if that is later than the clock: expiry is checked
        // against the state's time, which may be ahead of every server's clock.
        let now = self.serving.writer.clock().now().max(self.serving.state().meta.now);
        let expires = now.plus(request.ttl_s.saturating_mul(1000));
        let action = AdminAction::CreateToken { hash, scope, expires };
        match self.command(admin.clone(), &request.key, action).await?.1 {
            Reply::TokenCreated { .. } => {}
            Reply::Refused(refusal) => return Err(refused(&refusal)),
            _ => return Err(unexpected()),
        }
        // Read the stored token, so that a retried request gets the expiry and scope of the existing one.
        let stored = self.serving.replica.state().1.state.tokens.get(&hash).cloned();
        let member = stored.as_ref().is_some_and(|token| matches!(token.scope, TokenScope::Member { .. }));
        tracing::info!(%admin, member, "created a join token");
        Ok(pb::CreateTokenReply {
            federation: self.serving.federation.0.to_vec(),
            root_hash: self.serving.pki.root_hash().0.to_vec(),
            servers: self.serving.addresses(),
            expires_ms: stored.map_or(expires, |token| token.expires).0,
            member,
        })
    }

    /// Call this after the catch-up: a lagging server may not know yet that the cluster is a member.
    fn scope(&self, stated: Option<pb::create_token_request::Scope>) -> Result<TokenScope, Status> {
        use pb::create_token_request::Scope;
        let stated = match stated.ok_or_else(|| Status::invalid_argument("scope: is missing"))? {
            Scope::Server(_) => return Ok(TokenScope::Server { id: ServerId(0) }),
            Scope::Cluster(stated) => stated,
        };
        let name: ClusterName = field::name(&stated.name, "cluster.name").map_err(|e| invalid(&e))?;
        let machine = self.serving.replica.state();
        match machine.1.state.cluster_named(&name) {
            Some(member) => readmission_scope(member, &stated),
            None => new_cluster_scope(name, stated, &self.serving.trust_domain),
        }
    }
}

/// The token scope for a new cluster.
fn new_cluster_scope(
    name: ClusterName,
    stated: pb::ClusterScope,
    federation: &TrustDomain,
) -> Result<TokenScope, Status> {
    let domain = match stated.trust_domain.as_str() {
        "" => format!("{name}.{federation}"),
        domain => domain.to_owned(),
    };
    let trust_domain = field::name(&domain, "cluster.trust_domain").map_err(|e| invalid(&e))?;
    let (exports, imports) =
        (grant(stated.exports, NamespaceGrant::exports), grant(stated.imports, NamespaceGrant::all));
    let identities = grant(stated.identities, NamespaceGrant::all);
    Ok(TokenScope::Cluster { name, trust_domain, exports, imports, identities })
}

/// Builds a namespace grant. An empty list means the default grant.
fn grant(namespaces: Vec<String>, default: fn() -> NamespaceGrant) -> NamespaceGrant {
    if namespaces.is_empty() { default() } else { NamespaceGrant { namespaces } }
}

/// The token scope for readmitting a member. Its trust domain and grants cannot change.
fn readmission_scope(member: &Cluster, stated: &pb::ClusterScope) -> Result<TokenScope, Status> {
    let other = |stated: &[String], has: &NamespaceGrant| !stated.is_empty() && stated != has.namespaces;
    let differs = (!stated.trust_domain.is_empty() && stated.trust_domain != member.trust_domain.as_str())
        || other(&stated.exports, &member.exports)
        || other(&stated.imports, &member.imports)
        || other(&stated.identities, &member.identities);
    if !differs {
        return Ok(TokenScope::Member { id: member.id });
    }
    Err(Status::already_exists(format!(
        "cluster {} is already a member, with trust domain {}, exports {}, imports {} and identities {}. A token \
         for a member readmits it and cannot change these: omit them, or first remove the cluster with `sealane \
         cluster remove {}`",
        member.name, member.trust_domain, member.exports, member.imports, member.identities, member.name
    )))
}
