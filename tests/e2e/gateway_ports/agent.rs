//! A fake agent that accepts any ServiceAccount token as a gateway's, and serves the configurations that the test gives it.

use anyhow::Result;
use sealane_core::identity::SpiffeId;
use sealane_core::name::TrustDomain;
use sealane_lab::faults::forge;
use sealane_proto::agent::v1 as wire;
use sealane_proto::agent::v1::config_server::{Config, ConfigServer};
use sealane_proto::agent::v1::identity_server::{Identity, IdentityServer};
use sealane_proto::agent::v1::proxy_reply::Kind;
use sealane_proto::hello;
use sealane_runtime::acceptor::revocation::Revocations;
use sealane_runtime::acceptor::{AcceptorLimits, BoundedAcceptor};
use sealane_trust::bundle::Bundle;
use sealane_trust::clock;
use sealane_trust::csr::Csr;
use sealane_trust::issue::{CertificateAuthority, LeafParams, Validity};
use sealane_trust::tls::{ALPN_H2, ClientAuth, server_config};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

/// The lifetime of the fake agent's certificates, longer than any test.
const CERTIFICATE_TTL: Duration = Duration::from_secs(3600);

struct FakeAgent {
    authority: CertificateAuthority,
    domain: TrustDomain,
    cluster: String,
    deltas: watch::Receiver<wire::ProxyDelta>,
}

#[derive(Clone)]
struct FakeAgentService(Arc<FakeAgent>);

/// Serves a cluster's proxies with this CA, until the returned guard is dropped.
pub(super) async fn serve(
    at: SocketAddr,
    cluster: &str,
    authority: CertificateAuthority,
    deltas: watch::Receiver<wire::ProxyDelta>,
) -> Result<DropGuard> {
    let domain = Bundle::from_roots(vec![authority.root_certificate().clone()])?.trust_domain().clone();
    let identity = forge::identity(&authority, &SpiffeId::cluster_agent(&domain).to_string(), &[])?;
    let stop = CancellationToken::new();
    let acceptor = BoundedAcceptor {
        listener: TcpListener::bind(at).await?,
        tls: server_config(&identity, ClientAuth::None, &[ALPN_H2]),
        limits: AcceptorLimits { drain: Duration::ZERO, ..AcceptorLimits::default() },
        revocations: Revocations::default(),
        shutdown: stop.clone(),
    };
    let service =
        FakeAgentService(Arc::new(FakeAgent { authority, domain, cluster: cluster.to_owned(), deltas }));
    let routes = Routes::new(IdentityServer::new(service.clone())).add_service(ConfigServer::new(service));
    tokio::spawn(sealane_runtime::grpc::serve(acceptor, routes));
    Ok(stop.drop_guard())
}

impl FakeAgent {
    fn issue(&self, csr: &[u8], spiffe_id: SpiffeId) -> Result<Response<wire::IssueReply>, Status> {
        let csr = Csr::parse(csr).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let validity = Validity::starting(clock::now(), CERTIFICATE_TTL);
        let leaf = LeafParams { spiffe_id, cluster_id: None, validity, dns_sans: Vec::new() };
        let issued = self.authority.issue(csr.public_key(), &leaf);
        let issued = issued.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(wire::IssueReply {
            spiffe_id: leaf.spiffe_id.to_string(),
            chain: issued.chain.iter().map(|certificate| certificate.to_vec()).collect(),
            not_after_ms: issued.not_after.0,
            bundle: None,
        }))
    }
}

#[tonic::async_trait]
impl Identity for FakeAgentService {
    async fn issue(&self, _: Request<wire::IssueRequest>) -> Result<Response<wire::IssueReply>, Status> {
        Err(Status::permission_denied("it takes no workload tokens"))
    }

    async fn issue_to_pod(
        &self,
        request: Request<wire::IssueToPodRequest>,
    ) -> Result<Response<wire::IssueReply>, Status> {
        self.0.issue(&request.into_inner().csr, SpiffeId::gateway(&self.0.domain))
    }

    async fn renew(
        &self,
        request: Request<wire::RenewRequest>,
    ) -> Result<Response<wire::IssueReply>, Status> {
        let wire::RenewRequest { csr, behalf } = request.into_inner();
        let Some(wire::Workload { namespace, service_account }) = behalf else {
            return self.0.issue(&csr, SpiffeId::gateway(&self.0.domain));
        };
        let (Ok(namespace), Ok(account)) = (namespace.parse(), service_account.parse()) else {
            return Err(Status::invalid_argument("this is no workload"));
        };
        self.0.issue(&csr, SpiffeId::gateway_for(&self.0.domain, &namespace, &account))
    }
}

#[tonic::async_trait]
impl Config for FakeAgentService {
    type WatchStream = ReceiverStream<Result<wire::ProxyReply, Status>>;

    async fn watch(
        &self,
        request: Request<Streaming<wire::ProxyRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let welcome = wire::ProxyWelcome {
            hello: Some(hello::hello(None)),
            cluster: self.0.cluster.clone(),
            trust_domain: self.0.domain.to_string(),
            ..Default::default()
        };
        // These sends do not block: the channel has room for both messages.
        let (sender, replies) = mpsc::channel(2);
        let mut deltas = self.0.deltas.clone();
        let first = deltas.borrow_and_update().clone();
        for kind in [Kind::Welcome(welcome), Kind::Delta(first)] {
            let reply = wire::ProxyReply { kind: Some(kind) };
            sender.send(Ok(reply)).await.map_err(|_| Status::cancelled("nobody listens"))?;
        }
        let mut requests = request.into_inner();
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    request = requests.message() => if !matches!(request, Ok(Some(_))) { return },
                    Ok(()) = deltas.changed() => {
                        let kind = Some(Kind::Delta(deltas.borrow_and_update().clone()));
                        if sender.send(Ok(wire::ProxyReply { kind })).await.is_err() {
                            return;
                        }
                    }
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(replies)))
    }
}
