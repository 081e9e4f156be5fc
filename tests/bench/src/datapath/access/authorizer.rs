//! An external authorizer that answers at once, over gRPC and HTTP. It refuses only [`REFUSED_PATH`].

use super::policy::REFUSED_PATH;
use anyhow::{Context, Result};
use std::convert::Infallible;
use std::future::{Ready, ready};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{self, Poll};
use tokio::sync::oneshot;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::{Grpc, UnaryService};
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Code, Request, Response, Status};
use tonic_prost::ProstCodec;

const CHECK_PATH: &str = "/envoy.service.auth.v3.Authorization/Check";
/// The protobuf tag of `google.rpc.Status.code`.
const STATUS_CODE_TAG: u8 = 0x08;

/// The server, on a thread of the benchmark. Dropping it stops the server.
pub(super) struct BenchAuthorizer {
    pub(super) address: SocketAddr,
    checks: Arc<AtomicU64>,
    _stop: oneshot::Sender<()>,
}

impl BenchAuthorizer {
    pub(super) fn start(address: SocketAddr) -> Result<Self> {
        let (stop, stopped) = oneshot::channel::<()>();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        std::thread::spawn(move || runtime.block_on(stopped));
        let _context = handle.enter();
        let incoming =
            TcpIncoming::bind(address).context("the authorizer cannot listen")?.with_nodelay(Some(true));
        let checks = Arc::default();
        let service = AuthorizerService { checks: Arc::clone(&checks) };
        handle.spawn(async move {
            Server::builder().accept_http1(true).serve_with_incoming(service, incoming).await
        });
        Ok(BenchAuthorizer { address, checks, _stop: stop })
    }

    /// How often it has been asked.
    pub(super) fn checks(&self) -> u64 {
        self.checks.load(Ordering::Relaxed)
    }

    /// The Service `shop/authorizer`. Its endpoint has no sidecar, so Sealane calls it in plaintext, as Envoy does.
    pub(super) fn manifest(&self) -> String {
        let (ip, port) = (self.address.ip(), self.address.port());
        format!(
            "apiVersion: v1
kind: Service
metadata: {{name: authorizer, namespace: shop}}
spec: {{clusterIP: {ip}, ports: [{{name: http, port: 80}}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {{name: authorizer, namespace: shop, labels: {{kubernetes.io/service-name: authorizer}}}}
addressType: IPv4
ports: [{{name: http, port: {port}}}]
endpoints: [{{addresses: [{ip}], conditions: {{ready: true}}}}]
"
        )
    }
}

#[derive(Clone)]
struct AuthorizerService {
    checks: Arc<AtomicU64>,
}

impl Service<http::Request<Body>> for AuthorizerService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut task::Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        self.checks.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move {
            let mut response = http::Response::new(Body::empty());
            match request.uri().path() {
                CHECK_PATH => response = Grpc::new(ProstCodec::default()).unary(GrpcCheck, request).await,
                REFUSED_PATH => *response.status_mut() = http::StatusCode::FORBIDDEN,
                _ => {}
            }
            Ok(response)
        })
    }
}

/// Prost reads and writes a `Vec<u8>` as the bytes of field 1. That is `CheckRequest.attributes`, and `CheckResponse.status`.
struct GrpcCheck;

impl UnaryService<Vec<u8>> for GrpcCheck {
    type Response = Vec<u8>;
    type Future = Ready<Result<Response<Vec<u8>>, Status>>;

    fn call(&mut self, attributes: Request<Vec<u8>>) -> Self::Future {
        let is_refused =
            attributes.get_ref().windows(REFUSED_PATH.len()).any(|bytes| bytes == REFUSED_PATH.as_bytes());
        let code = if is_refused { Code::PermissionDenied } else { Code::Ok };
        ready(Ok(Response::new(vec![STATUS_CODE_TAG, code as u8])))
    }
}
