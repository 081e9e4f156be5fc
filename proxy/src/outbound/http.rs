//! Outbound connections to HTTP ports: each request is balanced on its own, by the current configuration.
//!
//! Requests travel over pooled upstream connections, which are the same tunnels that carry opaque TCP. So the called proxy
//! and the gateways need not know HTTP, and may be of any version. The connection log and the connection metrics record
//! these upstream connections, not the client's.

mod dispatch;
mod upstream;

use crate::config::snapshot::destination::OutboundDestination;
use crate::context::ProxyContext;
use crate::io::linger::{end_on_drop, reset_on_drop};
use crate::telemetry::requests::ServiceRequests;
use crate::telemetry::session_metrics::GaugeGuard;
use dispatch::RequestDispatch;
use sealane_core::name::ServiceKey;
use sealane_http::http1::ConnectionEnd;
use sealane_http::{ClientProtocol, http1, http2, read_protocol};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpStream;

/// What the requests of one client connection share.
struct HttpClient<'a> {
    context: &'a Arc<ProxyContext>,
    from: SocketAddr,
    destination: &'a OutboundDestination,
    service: ServiceKey,
    metrics: Arc<ServiceRequests>,
}

/// Serves a connection to an HTTP port. If its first bytes are not HTTP, returns them instead, to be relayed as opaque TCP.
pub(super) async fn serve(
    context: &Arc<ProxyContext>,
    stream: &mut TcpStream,
    from: SocketAddr,
    (destination, service): (&OutboundDestination, ServiceKey),
) -> Option<Vec<u8>> {
    // Make a close send a reset until the connection ends cleanly. This also covers the end of a drain and a killed process.
    reset_on_drop(stream);
    let requests = &context.metrics.requests;
    if usize::try_from(requests.connections.get()).unwrap_or(0) >= context.max_outbound {
        context.metrics.rejected("too_many_connections");
        return None;
    }
    let _active = GaugeGuard::new(requests.connections.clone());
    let (protocol, first_bytes) = read_protocol(stream).await.ok()?;
    let client = HttpClient { context, from, destination, metrics: requests.outbound(&service), service };
    let dispatch = || RequestDispatch::new(&client);
    match protocol {
        ClientProtocol::Opaque if first_bytes.is_empty() => end_on_drop(stream),
        ClientProtocol::Opaque => return Some(first_bytes),
        ClientProtocol::Http1 => match http1::serve(stream, first_bytes, context.http_limits, dispatch).await
        {
            ConnectionEnd::Close => end_on_drop(stream),
            ConnectionEnd::Reset => {}
            ConnectionEnd::Upgrade(upstream) => Box::pin(upstream::relay_upgraded(stream, upstream)).await,
        },
        ClientProtocol::Http2 => {
            // HTTP/2 marks the end of each response itself, and a reset could destroy a GOAWAY frame.
            end_on_drop(stream);
            if let Err(error) =
                Box::pin(http2::serve(stream, first_bytes, context.http_limits, dispatch)).await
            {
                tracing::debug!(%from, %error, "the HTTP/2 connection of a local application failed");
            }
        }
    }
    None
}
