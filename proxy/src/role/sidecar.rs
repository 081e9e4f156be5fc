//! The sidecar role: inbound connections from importers, and local calls from the pod's own cluster.

use crate::context::ProxyContext;
use crate::inbound;
use crate::inbound::connect_retry::BackendFallback;
use crate::inbound::route::{InboundRoute, RouteError, route_in_sidecar};
use crate::listen::accept;
use crate::listen::conn_limit::ConnectionLimiter;
use crate::telemetry::connection_stats::ConnectFailure;
use crate::telemetry::metrics::{ConnectionResult, TrafficDirection};
use crate::tls::read_hello::{ReceivedHello, refuse};
use sealane_core::diagnostics::summary::CallFailureReason;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};

/// Serves the mTLS port until the proxy drains.
pub(crate) async fn serve(
    context: Arc<ProxyContext>,
    limiter: Arc<ConnectionLimiter>,
    listener: TcpListener,
) {
    accept(listener, context.connections.drain.wait_draining(), |stream, from| {
        context.connections.drain.serve(handle_connection(
            Arc::clone(&context),
            Arc::clone(&limiter),
            stream,
            from,
        ));
    })
    .await;
}

/// Handles an inbound connection: limits, ClientHello, route, application, handshake, relay.
pub(crate) async fn handle_connection(
    context: Arc<ProxyContext>,
    limiter: Arc<ConnectionLimiter>,
    stream: TcpStream,
    from: SocketAddr,
) {
    let Some((permit, stream, hello)) = inbound::accept_hello(&context, &limiter, stream, from).await else {
        return;
    };
    match route(&context, &stream, hello.parsed.server_name.as_deref()) {
        Ok(InboundRoute::Service(service, backends, _)) => {
            let incoming = inbound::IncomingTls { stream, hello, from };
            // Box the future, so that a connection that sends nothing does not need its memory.
            let unserved = Box::pin(inbound::terminate(
                &context,
                &permit,
                incoming,
                &service,
                &backends,
                BackendFallback::None,
            ))
            .await;
            if let Some(incoming) = unserved {
                Box::pin(incoming.refuse_unavailable()).await;
            }
        }
        Ok(InboundRoute::Probe) => refuse(stream, crate::tls::client_hello::TlsAlert::UnrecognizedName).await,
        Err(route_error) => {
            reject_unroutable(&context, TrafficDirection::Inbound, stream, hello, from, &route_error).await
        }
    }
}

/// Routes a connection. A local call never reaches one of the proxy's own listeners.
fn route(context: &ProxyContext, stream: &TcpStream, name: Option<&str>) -> Result<InboundRoute, RouteError> {
    let route = route_in_sidecar(&context.current.load(), name, inbound::dialled_address(stream))?;
    if let InboundRoute::Service(inbound, backends, _) = &route
        && inbound.is_local
        && let Some(backend) = backends.iter().find(|backend| context.listens_on(backend.application()))
    {
        return Err(RouteError::ProxyPort(backend.app_port));
    }
    Ok(route)
}

/// Records a connection whose SNI has no route, and sends the peer an alert.
pub(crate) async fn reject_unroutable(
    context: &ProxyContext,
    direction: TrafficDirection,
    stream: TcpStream,
    hello: ReceivedHello,
    from: SocketAddr,
    route_error: &RouteError,
) {
    let connection = context.connections.begin(direction, route_error.service(), from);
    connection.update(|info| info.sni.clone_from(&hello.parsed.server_name));
    drop(hello);
    let why = route_error.to_string();
    let failure = ConnectFailure::new(CallFailureReason::NoHealthyUpstream, &why);
    connection.fail(ConnectionResult::Refused, why, &[failure]);
    refuse(stream, route_error.alert()).await;
}
