//! What the proxy provides for each request: an endpoint, connections to it, and accounting.

use crate::error::ProxyError;
use crate::identity_header::IdentityHeader;
use crate::plan::RequestPlan;
use crate::pool::ConnectionPool;
use crate::stream::ConnectFuture;
use futures::future::BoxFuture;
use sealane_route::matches::RouteRequest;
use std::sync::Arc;
use std::task::{Context, Poll};

/// How an attempt failed at its endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttemptFailure {
    /// The request reached no application. The client gets this error if no other endpoint is left.
    Refused(ProxyError),
    /// The connection broke, or the response was invalid.
    Broken,
    /// A pooled connection ended before any response byte. Idle timeouts cause that too, so the endpoint may be healthy.
    Stale,
}

/// The result of an attempt that a route may retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryCause {
    /// The head of a final response, with its gRPC status if the head has one.
    Response(u16, Option<u8>),
    /// An idempotent request got no response: it timed out, or its connection or stream broke.
    NoResponse,
}

/// The proxy's side of one request. Dropping it ends the request.
pub trait Dispatch: Send {
    /// What [`Self::connect`] needs to know about a picked endpoint.
    type Endpoint: Send + Sync;

    /// Checks whether the request may begin.
    ///
    /// # Errors
    /// Fails if too many requests are in flight. An HTTP/2 client gets `REFUSED_STREAM` instead of the error.
    fn admit(&self) -> Result<(), ProxyError> {
        Ok(())
    }

    /// Decides about the request, once and before [`Self::pick`]. `None` forwards it unchanged.
    fn route(&mut self, _request: &impl RouteRequest) -> Option<Box<RequestPlan>> {
        None
    }

    /// Ready when the next attempt may begin: after an injected delay, a circuit breaker's queue or a retry's backoff.
    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), ProxyError>> {
        Poll::Ready(Ok(()))
    }

    /// Ready when the request or its current attempt has timed out.
    fn poll_timeout(&mut self, _cx: &mut Context<'_>) -> Poll<ProxyError> {
        Poll::Pending
    }

    /// Decides whether to retry. Called only if the request can be sent again, and the client has no final response yet.
    fn retry(&mut self, _cause: RetryCause) -> bool {
        false
    }

    /// Picks the endpoint for the next attempt, and returns it with its pool.
    ///
    /// # Errors
    /// Fails if no endpoint or no attempt is left.
    fn pick(&mut self) -> Result<(Arc<ConnectionPool>, Self::Endpoint), ProxyError>;

    /// Opens a new connection to the picked endpoint. If that fails, the request fails.
    fn connect(&self, endpoint: &Self::Endpoint) -> ConnectFuture;

    /// The header in which the application gets the caller's identity, if it asked for one. Called before
    /// [`Self::pick`].
    fn identity_header(&self) -> Option<&IdentityHeader> {
        None
    }

    /// Whether an idempotent HTTP/2 request is repeated after its reused connection broke. Only one proxy on a path may do so.
    fn repeats_idempotent_http2(&self) -> bool {
        true
    }

    /// Whether the client's connection should end after this request, because its port is no longer handled as HTTP.
    fn closes_connection(&self) -> bool;

    /// Counts a stream's unread data in the memory budget. The future completes if the stream must be reset.
    fn track_buffer(&self, flow: h2::FlowControl) -> BoxFuture<'static, ()>;

    /// The whole request is sent, so the wait for the response begins. `round_trip` is the network's share of it. Only an
    /// attempt's first call counts.
    fn on_sent(&mut self, round_trip: std::time::Duration);

    /// The attempt failed at its endpoint.
    fn on_failure(&mut self, failure: AttemptFailure);

    /// The application sent the head of its final response.
    fn on_response(&mut self, status: u16);

    /// The response has this gRPC status.
    fn on_grpc_status(&mut self, status: u8);

    /// The proxy answered itself: with an error, or else as a route says.
    fn on_local_response(&mut self, status: u16, grpc_status: Option<u8>, error: Option<&ProxyError>);
}
