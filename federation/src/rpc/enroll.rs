//! The `Enroll` service: joining with a token, and renewing with a certificate.
//!
//! Invariant: without a join token's secret or a token of an admitted cluster's issuer, an unauthenticated peer writes
//! nothing, here or in the log.

mod oidc;
mod rate_limit;
mod readmit;

use super::{invalid, refused, unexpected};
use crate::context::ServerContext;
use crate::metrics::RpcKind;
use rate_limit::JoinRateLimiter;
use sealane_core::command::Action;
use sealane_core::identity::{ClusterId, ServerId};
use sealane_core::name::{ClusterName, TrustDomain};
use sealane_core::reply::{JoinOutcome, Reply};
use sealane_core::state::TokenScope;
use sealane_core::time::Millis;
use sealane_diagnostics::problem::{RefusalReason, RefusedClient};
use sealane_proto::convert::field;
use sealane_proto::federation::v1 as pb;
use sealane_proto::federation::v1::enroll_server::Enroll;
use sealane_runtime::acceptor::source;
use sealane_runtime::grpc::RemoteAddr;
use sealane_trust::csr::Csr;
use sealane_trust::issue::Validity;
use sealane_trust::{CertificateDer, sha256};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tonic::{Request, Response, Status};

/// Timeout for a linearizable read.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a join request waits for this server to apply the join command before it replies.
const LOCAL_APPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves [`Enroll`].
#[derive(Debug, Clone)]
pub struct EnrollService {
    serving: ServerContext,
    rate_limiter: Arc<Mutex<JoinRateLimiter>>,
}

impl EnrollService {
    /// Creates the `Enroll` gRPC service.
    #[must_use]
    pub fn new(serving: ServerContext) -> Self {
        EnrollService { serving, rate_limiter: Arc::default() }
    }

    fn check_rate_limit(&self, source: IpAddr) -> Result<(), Status> {
        let mut rates = self.rate_limiter.lock().unwrap_or_else(PoisonError::into_inner);
        match rates.admit(source, Instant::now()) {
            true => Ok(()),
            false => Err(Status::resource_exhausted(
                "join rate limit exceeded for this address: try again in a second",
            )),
        }
    }

    /// Looks up a token's scope, so that only a valid secret reaches the log. An unknown token may be new, so a miss is
    /// rechecked with a linearizable read.
    async fn scope(&self, token: &[u8; 32]) -> Result<TokenScope, Status> {
        let lookup_scope = || self.serving.replica.state().1.state.tokens.get(token).map(|t| t.scope.clone());
        if let Some(scope) = lookup_scope() {
            return Ok(scope);
        }
        let end = tokio::time::Instant::now() + READ_INDEX_TIMEOUT;
        self.serving.replica.read_index(end).await.map_err(|e| Status::unavailable(e.to_string()))?;
        lookup_scope().ok_or_else(|| {
            Status::not_found("there is no such join token: create one with `sealane token create`")
        })
    }

    /// Records for `sealane status` that the holder of a genuine join token gets this error, and returns it.
    fn refuse_join(&self, scope: &TokenScope, status: Status) -> Status {
        let client = match scope {
            TokenScope::Cluster { name, .. } => RefusedClient::Agent(name.clone()),
            TokenScope::Server { id } => RefusedClient::Server(*id),
            TokenScope::Member { id } => match self.serving.state().clusters.get(id) {
                Some(cluster) => RefusedClient::Agent(cluster.name.clone()),
                None => return status,
            },
        };
        self.serving.summaries.record_refusal(client, RefusalReason::Join, status.message());
        status
    }

    async fn handle_join(&self, source: IpAddr, request: pb::JoinRequest) -> Result<pb::JoinReply, Status> {
        self.check_rate_limit(source)?;
        if let Some(projected_token) = &request.projected {
            return self.handle_join_by_issuer(source, &request.csr, projected_token).await;
        }
        let secret: [u8; 32] = field::hash(&request.secret, "secret").map_err(|e| invalid(&e))?;
        let csr = parse(&request.csr)?;
        let token = self.serving.pki.lineage.token_key(sha256(&secret));
        let scope = self.scope(&token).await?;
        if matches!(scope, TokenScope::Server { .. }) && self.serving.pki.root.is_none() {
            return Err(no_root());
        }
        let validity = self.validity();
        let action = Action::Join { token, key: csr.public_key_hash(), not_after: validity.not_after };
        let written = self.serving.writer.write(None, action).await?;
        // Wait until this server has applied the join, because the new member's next call may come to this server.
        let _ = self
            .serving
            .replica
            .wait_applied(written.index, tokio::time::Instant::now() + LOCAL_APPLY_TIMEOUT)
            .await;
        match written.reply {
            Reply::Joined(JoinOutcome::Cluster { id, name, trust_domain, generation }) => {
                tracing::info!(cluster = %name, %id, "a cluster joined");
                self.cluster(&csr, (id, &name, generation), &trust_domain, validity)
            }
            Reply::Joined(JoinOutcome::Server { id }) => {
                tracing::info!(server = %id, "admitted a server");
                self.server(&csr, id)
            }
            Reply::Refused(refusal) => Err(self.refuse_join(&scope, refused(&refusal))),
            _ => Err(unexpected()),
        }
    }

    async fn handle_join_by_issuer(
        &self,
        source: IpAddr,
        csr: &[u8],
        projected_token: &pb::ProjectedToken,
    ) -> Result<pb::JoinReply, Status> {
        let csr = parse(csr)?;
        let oidc::VerifiedIssuerToken { proof, id: token } =
            self.verify_issuer_token(source, projected_token).await?;
        let cluster = proof.cluster.clone();
        let validity = self.validity();
        let action =
            Action::JoinByIssuer { proof, key: csr.public_key_hash(), not_after: validity.not_after };
        let written = self.serving.writer.write(None, action).await?;
        let _ = self
            .serving
            .replica
            .wait_applied(written.index, tokio::time::Instant::now() + LOCAL_APPLY_TIMEOUT)
            .await;
        match written.reply {
            Reply::Joined(JoinOutcome::Cluster { id, name, trust_domain, generation }) => {
                tracing::info!(cluster = %name, %id, %source, token, "a cluster joined with a token of its issuer");
                self.cluster(&csr, (id, &name, generation), &trust_domain, validity)
            }
            Reply::Refused(refusal) => {
                tracing::warn!(cluster = projected_token.cluster, %source, token, reason = %refusal, "rejected a join attempt");
                Err(self.serving.refuse_agent(&cluster, RefusalReason::Join, refused(&refusal)))
            }
            _ => Err(unexpected()),
        }
    }

    fn validity(&self) -> Validity {
        let wanted = Validity::starting(self.serving.writer.clock().now(), self.serving.pki.ttl);
        // Compute the expiry as the certificate will encode it: in whole seconds, and no later than the issuer's expiry.
        let end = wanted.not_after.min(self.serving.pki.issuer.not_after());
        Validity { not_after: Millis(end.0 / 1000 * 1000), ..wanted }
    }

    fn cluster(
        &self,
        csr: &Csr,
        (id, name, generation): (ClusterId, &ClusterName, u32),
        trust_domain: &TrustDomain,
        validity: Validity,
    ) -> Result<pb::JoinReply, Status> {
        let issued = self.serving.pki.issue_agent(csr.public_key(), (id, name, generation), validity);
        let issued = issued.map_err(issue_error_status)?;
        let (name, trust_domain) = (name.to_string(), trust_domain.to_string());
        let joined = pb::join_reply::Joined::Cluster(pb::JoinedCluster { id: id.0, name, trust_domain });
        Ok(self.reply(issued.chain, joined))
    }

    fn server(&self, csr: &Csr, id: ServerId) -> Result<pb::JoinReply, Status> {
        let chain = self
            .serving
            .pki
            .certify_server(csr.public_key(), id)
            .ok_or_else(no_root)?
            .map_err(issue_error_status)?;
        let machine = self.serving.replica.state();
        let peers = machine.1.state.servers.values().map(|s| pb::PeerServer {
            id: s.id.0,
            address: s.address.clone(),
            status_address: s.status_address.clone(),
        });
        let root_lineage = self.serving.pki.lineage.to_pem();
        let joined = pb::JoinedServer { id: id.0, peers: peers.collect(), root_lineage };
        Ok(self.reply(chain, pb::join_reply::Joined::Server(joined)))
    }

    fn reply(&self, chain: Vec<CertificateDer<'static>>, joined: pb::join_reply::Joined) -> pb::JoinReply {
        pb::JoinReply {
            federation: self.serving.federation.0.to_vec(),
            trust_domain: self.serving.trust_domain.to_string(),
            chain: ders(&chain),
            roots: self.serving.pki.roots(),
            servers: self.serving.addresses(),
            joined: Some(joined),
        }
    }

    async fn handle_renew(&self, request: Request<pb::RenewRequest>) -> Result<pb::RenewReply, Status> {
        let agent = self.serving.agent_to_renew(&request)?;
        let csr = parse(&request.get_ref().csr)?;
        let validity = self.validity();
        let (cluster, key, not_after) = (agent.id, csr.public_key_hash(), validity.not_after);
        let action = Action::Renew { cluster, key, not_after };
        match self.serving.writer.write(Some(agent.principal()), action).await?.reply {
            Reply::Done => {}
            Reply::Refused(refusal) => return Err(refused(&refusal)),
            _ => return Err(unexpected()),
        }
        let subject = (agent.id, &agent.name, agent.generation);
        let issued = self.serving.pki.issue_agent(csr.public_key(), subject, validity);
        let chain = ders(&issued.map_err(issue_error_status)?.chain);
        Ok(pb::RenewReply { chain, roots: self.serving.pki.roots(), servers: self.serving.addresses() })
    }
}

fn ders(chain: &[CertificateDer<'static>]) -> Vec<Vec<u8>> {
    chain.iter().map(|c| c.to_vec()).collect()
}

fn parse(csr: &[u8]) -> Result<Csr, Status> {
    Csr::parse(csr).map_err(|e| Status::invalid_argument(format!("csr: {e}")))
}

fn issue_error_status(error: sealane_trust::issue::IssueError) -> Status {
    tracing::error!(%error, "cannot issue a certificate");
    Status::failed_precondition(format!("this server cannot issue the certificate: {error}"))
}

fn no_root() -> Status {
    Status::failed_precondition(
        "this server cannot admit servers, because it does not have the federation's root key (pki/root.key). Join \
         through the server where `sealane federation init` was run. If that one is gone, copy its root.key into the \
         pki/ directory of a running server, and restart that server",
    )
}

/// The source address of a request, for rate limiting.
fn source_address<T>(request: &Request<T>) -> IpAddr {
    let remote = request.extensions().get::<RemoteAddr>().map(|remote| remote.0.ip());
    source(remote.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)))
}

#[tonic::async_trait]
impl Enroll for EnrollService {
    async fn join(&self, request: Request<pb::JoinRequest>) -> Result<Response<pb::JoinReply>, Status> {
        let done = self.handle_join(source_address(&request), request.into_inner()).await;
        done.map(Response::new).inspect_err(|_| self.serving.metrics.error(RpcKind::Join))
    }

    async fn readmit(&self, request: Request<pb::ReadmitRequest>) -> Result<Response<pb::JoinReply>, Status> {
        let done = self.handle_readmit(source_address(&request), request.into_inner()).await;
        done.map(Response::new).inspect_err(|_| self.serving.metrics.error(RpcKind::Join))
    }

    async fn renew(&self, request: Request<pb::RenewRequest>) -> Result<Response<pb::RenewReply>, Status> {
        let done = self.handle_renew(request).await;
        done.map(Response::new).inspect_err(|_| self.serving.metrics.error(RpcKind::Renew))
    }
}
