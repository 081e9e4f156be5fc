//! Endpoint selection: where and when each attempt of a request is sent.

use crate::error::ProxyError;
use crate::event::RequestEvent;
use crate::plan::HeaderEdit;
use crate::pool::ConnectionPool;
use crate::pool::http2::IsolationPermit;
use crate::stream::ConnectFuture;
use sealane_balance::retry::{RetryCause, RetryLimits};
use sealane_route::table::Backend;
use std::sync::Arc;
use std::task::{Context, Poll};

/// Where an HTTP/1 connection leads that is pinned to its client.
#[derive(Debug, Default)]
pub struct EndpointPin {
    /// The route's backend; `None` for the destination that the client dialled.
    pub backend: Option<Box<Backend>>,
    /// The pod's id, if it is known.
    pub pod: Option<u64>,
}

/// The HTTP version in which a request goes to its backend.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum UpstreamProtocol {
    /// The client's version.
    #[default]
    AsClient,
    /// HTTP/1.1.
    Http1,
    /// HTTP/2 with prior knowledge. An HTTP/1 upgrade, such as a WebSocket, stays HTTP/1.
    Http2,
}

/// Selects the endpoints for the attempts of one request.
pub trait EndpointSelector: Send {
    /// What [`Self::connect`] needs to know about a picked endpoint.
    type Endpoint: Send + Sync;

    /// The backend's HTTP version. Called after the filters, by [`serve_edge`](crate::serve_edge) and for mirrors.
    fn upstream_protocol(&self) -> UpstreamProtocol {
        UpstreamProtocol::AsClient
    }

    /// Whether the backend itself terminates TLS. Called after the filters, by [`serve_edge`](crate::serve_edge).
    fn has_tls_backend(&self) -> bool {
        false
    }

    /// Ready when the next attempt may begin: after an injected delay, a circuit breaker's queue or a retry's backoff.
    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), ProxyError>> {
        Poll::Ready(Ok(()))
    }

    /// Ready when the request or its current attempt has timed out.
    fn poll_timeout(&mut self, _cx: &mut Context<'_>) -> Poll<ProxyError> {
        Poll::Pending
    }

    /// Takes a retry from the route's retry policy and budget; false if they allow none. Called only if a retry is safe.
    fn try_retry(&mut self, _cause: RetryCause, _limits: RetryLimits) -> bool {
        false
    }

    /// Picks the endpoint for the next attempt, and returns it with its pool.
    ///
    /// # Errors
    /// Fails if no endpoint or no attempt is left.
    fn pick(&mut self) -> Result<(Arc<ConnectionPool>, Self::Endpoint), ProxyError>;

    /// Called before the filters if the client authenticates its connection. A rule with several backends must then choose the
    /// same one for all requests of that connection.
    fn enable_pinning(&mut self) {}

    /// Where the current attempt went.
    fn pin(&self) -> EndpointPin {
        EndpointPin::default()
    }

    /// Picks a pinned endpoint for the next attempt; false if the request has another backend.
    fn pick_pinned(&mut self, _pin: &EndpointPin) -> bool {
        true
    }

    /// Opens a new connection to the picked endpoint. If that fails, only a route's retry can follow.
    fn connect(&self, endpoint: &Self::Endpoint) -> ConnectFuture;

    /// Allows the client another HTTP/2 connection of its own; `None` if it must share one.
    fn isolation_permit(&self) -> Option<IsolationPermit> {
        Some(IsolationPermit::default())
    }

    /// Whether an idempotent HTTP/2 request is repeated after its reused connection broke. Only one proxy on a path may do so.
    fn repeats_idempotent_http2(&self) -> bool {
        true
    }

    /// A change to the head of the current attempt's final response. It is applied after the edits of filters.
    fn response_edit(&self, _status: u16) -> Option<HeaderEdit> {
        None
    }

    /// Learns how the current attempt goes, for load balancing, outlier detection and the next pick.
    fn observe(&mut self, event: RequestEvent<'_>);
}
