//! The sidecar role: outbound connections to imports, and inbound connections from importers.

use crate::context::Context;
use crate::inbound;
use crate::inbound::connect_retry::Fallback;
use crate::inbound::route::{Probes, Routed, route};
use crate::listen::accept;
use crate::listen::conn_limit::Gate;
use crate::telemetry::connection_stats::Failure;
use crate::telemetry::metrics::{Direction, Verdict};
use crate::tls::read_hello::{Hello, refuse};
use sealane_core::diagnostics::summary::Reason;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};

/// Serves the mTLS port until the proxy drains.
pub(crate) async fn serve(context: Arc<Context>, gate: Arc<Gate>, listener: TcpListener) {
    accept(listener, context.drain.began(), |stream, from| {
        context.drain.serve(connection(Arc::clone(&context), Arc::clone(&gate), stream, from));
    })
    .await;
}

/// Handles an inbound connection: limits, ClientHello, route, application, handshake, relay.
pub(crate) async fn connection(context: Arc<Context>, gate: Arc<Gate>, stream: TcpStream, from: SocketAddr) {
    let Some((pass, stream, hello)) = inbound::named(&context, &gate, stream, from).await else { return };
    let snapshot = context.current.load();
    let name = hello.asks.server_name.as_deref();
    match route(&snapshot, name, Probes::Refused) {
        Ok(Routed::Service(service, places, _)) => {
            let arrived = inbound::Arrived { stream, hello, from };
            // Boxed, so that a connection that sends nothing does not pay for this future's memory.
            let left =
                Box::pin(inbound::terminate(&context, &pass, arrived, &service, &places, Fallback::None))
                    .await;
            if let Some(arrived) = left {
                Box::pin(arrived.unanswered()).await;
            }
        }
        Ok(Routed::Probe) => refuse(stream, crate::tls::client_hello::Alert::UnrecognizedName).await,
        Err(lost) => turned_back(&context, Direction::Inbound, stream, hello, from, &lost).await,
    }
}

/// Records a connection whose SNI has no route, and sends the peer an alert.
pub(crate) async fn turned_back(
    context: &Context,
    direction: Direction,
    stream: TcpStream,
    hello: Hello,
    from: SocketAddr,
    lost: &crate::inbound::route::Lost,
) {
    let connection = context.connections.begin(direction, lost.service(), from);
    connection.note(|facts| facts.sni.clone_from(&hello.asks.server_name));
    drop(hello);
    let why = lost.to_string();
    let failure = Failure::new(Reason::NowhereToGo, &why);
    connection.fail(Verdict::Refused, why, &[failure]);
    refuse(stream, lost.alert()).await;
}
