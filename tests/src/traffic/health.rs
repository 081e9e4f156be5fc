//! An always-healthy application for probes: one port that answers HTTP and the gRPC health protocol.

use anyhow::{Context as _, Result};
use prost::Message;
use std::convert::Infallible;
use std::future::{Ready, ready};
use std::net::SocketAddr;
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::{Grpc, NamedService, UnaryService};
use tonic::transport::Server;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

/// The path for HTTP probes.
pub const PATH: &str = "/grpc.health.v1.Health/http";
/// The gRPC health status of a healthy service.
const SERVING: i32 = 1;

/// A `HealthCheckRequest`. Its service name is ignored.
#[derive(Clone, PartialEq, Message)]
struct Question {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(Clone, PartialEq, Message)]
struct Answer {
    #[prost(int32, tag = "1")]
    status: i32,
}

/// Serves the gRPC health protocol, and GET requests for [`PATH`], until the process is killed.
///
/// # Errors
/// Fails if it cannot listen.
pub async fn healthy(listen: SocketAddr) -> Result<()> {
    let server = Server::builder().accept_http1(true).add_service(HealthService);
    server.serve(listen).await.with_context(|| format!("can not listen on {listen}"))
}

#[derive(Debug, Clone)]
struct HealthService;

impl NamedService for HealthService {
    const NAME: &'static str = "grpc.health.v1.Health";
}

impl Service<http::Request<Body>> for HealthService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        Box::pin(async move {
            if request.method() == http::Method::GET {
                return Ok(http::Response::new(Body::empty()));
            }
            let mut grpc = Grpc::new(ProstCodec::<Answer, Question>::default());
            Ok(grpc.unary(AlwaysServing, request).await)
        })
    }
}

struct AlwaysServing;

impl UnaryService<Question> for AlwaysServing {
    type Response = Answer;
    type Future = Ready<Result<Response<Answer>, Status>>;

    fn call(&mut self, _: Request<Question>) -> Self::Future {
        ready(Ok(Response::new(Answer { status: SERVING })))
    }
}
