//! HTTP for the proxy: protocol detection, HTTP/1 and HTTP/2, and connection pools.
//!
//! The crate knows nothing of identities, clusters or configuration. For each request the proxy provides a list of
//! [`RequestFilter`]s, and a [`Dispatch`] with an [`EndpointSelector`] and a recorder. The module `steps` has their order.
//!
//! - `codec`: protocol detection; HTTP/1 heads and body framing, without I/O.
//! - `http1`, `http2`: serve a client's connection; `http2::reachability` closes a gRPC client's while its destination has
//!   no server.
//! - `edge`, `idle`: serve a public client in either version; its idle, body and write timeouts.
//! - `codec::translate`, `translated_body`: the translation between the versions, which `http1::to_http2` and
//!   `http2::exchange::to_http1` apply (ADR 52).
//! - `frame`, `hpack`, `repair`: HTTP/2 frames under the `h2` library, and the repair of header blocks that it would refuse
//!   (ADR 43).
//! - `steps`, `attempt`: the steps of a request and the outcome of each attempt, which both versions share.
//! - `pool::http1`: the idle connections to one endpoint; `state` decides about reuse and eviction.
//! - `pool::http2`: pools of HTTP/2 connections, and the forwarding of pings; `client_pools` chooses between a client's own
//!   and the shared ones.
//! - `stream`, `write_batch`, `write_rate`: an upstream connection, over any byte stream; one write for many HTTP/2 frames,
//!   unless they come one by one.
//! - `dispatch`, `filter`, `selector`, `event`: what the proxy provides for each request: filters, an endpoint selector,
//!   and a recorder of events.
//! - `error`, `refuse`: the proxy's own error responses.
//! - `subrequest`, `refusal`: the proxy's own request to an authorizer; an authorizer's refusal, as the client gets it.
//! - `plan`, `mirror`, `mirror_task`: what a route does to one request; the copy that a mirror gets.
//! - `compression`, `http1::buffered_body`: compress a response; give a request's body a declared length.
//! - `limits`, `budget`: the adjustable limits; the memory for large heads and retry copies.
//! - `boxed_future`: puts the future of a request on the heap without copying it.
//! - `observer`: finds the requests and responses in relayed bytes, and changes nothing.
//! - `identity_header`: replaces the header with the caller's identity, and removes those that only an authorizer may set.
//!
//! Invariant: without a [`RequestPlan`], the proxy is invisible. Both ends see the messages that they would see without it,
//! except for the headers `Connection` and `Keep-Alive`, for offers to upgrade to HTTP/2 or TLS, and for ambiguous framing.
//! There is no default timeout. This does not hold for [`serve_edge`], which limits its clients and translates between versions.

mod attempt;
mod boxed_future;
mod budget;
mod client_pools;
pub mod codec;
mod compression;
mod dispatch;
mod edge;
mod error;
mod event;
mod fair_share;
mod filter;
mod frame;
mod frame_size;
mod grpc;
mod hpack;
pub mod http1;
pub mod http2;
mod identity_header;
mod idle;
mod limits;
mod mirror;
mod mirror_task;
pub mod observer;
mod origin;
mod plan;
mod pool;
mod proxy_status;
mod read;
mod refusal;
mod refuse;
mod repair;
mod request_limiter;
mod selector;
mod settings;
mod steps;
mod stream;
pub mod subrequest;
mod translated_body;
mod wake;
mod write_batch;
mod write_rate;

pub use attempt::{AttemptTracker, EndedAttempt};
pub use compression::ResponseCompression;
pub use dispatch::Dispatch;
pub use edge::serve_edge;
pub use error::{ProxyError, ProxyErrorKind};
pub use event::{AttemptFailure, RequestEvent};
pub use fair_share::SharedLimit;
pub use filter::{
    FilterAction, FilterContext, FilterList, FilterStage, NoFilters, RequestFields, RequestFilter,
};
pub use identity_header::IdentityHeader;
pub use limits::{EdgeLimits, Limits, PeerBucket};
pub use mirror::{MirrorReceiver, MirrorSender, mirror_channel};
pub use mirror_task::forward_mirror;
pub use origin::{first_origin_name, origin_name};
pub use plan::{HeaderEdit, LazyPlan, LocalResponse, RequestPlan};
pub use pool::ConnectionPool;
pub use proxy_status::ProxyStatus;
pub use read::{ClientProtocol, read_protocol};
pub use refusal::AuthorizerRefusal;
pub use refuse::refuse;
#[cfg(any(test, fuzzing))]
pub use repair::check::fuzz_repair;
pub use request_limiter::{RequestLimiter, RequestPermit};
pub use sealane_balance::retry::RetryCause;
pub use selector::{EndpointPin, EndpointSelector, UpstreamProtocol};
pub use stream::{ConnectFuture, StreamUse, UpstreamStream};
pub use write_rate::WriteRate;

#[cfg(test)]
mod tests;
