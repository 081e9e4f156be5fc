//! What the proxy provides for each request, beside its filters: admission, an endpoint selector and a recorder.

use crate::error::ProxyError;
use crate::event::RequestEvent;
use crate::identity_header::IdentityHeader;
use crate::limits::PeerBucket;
use crate::selector::EndpointSelector;
use futures::future::BoxFuture;
use http::HeaderName;

/// The proxy's side of one request. Dropping it ends the request.
pub trait Dispatch: Send {
    /// The upstream: the local application, or a balanced service.
    type Selector: EndpointSelector;

    /// Checks whether the request may begin.
    ///
    /// # Errors
    /// Fails if too many requests are in flight. An HTTP/2 client gets `REFUSED_STREAM` instead of the error.
    fn admit(&self) -> Result<(), ProxyError> {
        Ok(())
    }

    /// The request's endpoint selector.
    fn selector(&mut self) -> &mut Self::Selector;

    /// Passes an event to the request's recorder, for metrics and logs.
    fn record(&mut self, event: RequestEvent<'_>);

    /// The header in which the application gets the caller's identity, if it asked for one. Called after the filters.
    fn identity_header(&self) -> Option<&IdentityHeader> {
        None
    }

    /// The headers that only filters may set. What the client sent under these names is removed before the plan's edits, in the same
    /// way as for the identity header. A name that ends in `-*` is a prefix. Called after the filters.
    fn protected_headers(&self) -> &[HeaderName] {
        &[]
    }

    /// Whether an idempotent request may have its default repetition. A route can turn it off.
    fn allows_repeat(&self) -> bool {
        true
    }

    /// Whether an HTTP/1 client is probed with empty writes after its FIN. Its stream must send nothing for such a write.
    fn probes_closed_client(&self) -> bool {
        false
    }

    /// Whether the client's connection should end after this request, because its port is no longer handled as HTTP.
    fn closes_connection(&self) -> bool;

    /// The client that a trusted proxy names, once the filters have begun. The request's buffers count against its share of the
    /// buffer budget, instead of the connection's.
    fn forwarded_peer(&self) -> Option<PeerBucket> {
        None
    }

    /// Counts a stream's unread data in the memory budget. The future completes if the stream must be reset.
    fn track_buffer(&self, flow: h2::FlowControl) -> BoxFuture<'static, ()>;
}
