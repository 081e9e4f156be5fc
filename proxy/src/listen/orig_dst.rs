//! Transparent capture: connections that the kernel redirected here, with where they were going (SO_ORIGINAL_DST).
//!
//! The redirect rule must leave out what the proxy itself sends, or connections go round for ever: either by its user
//! (`meta skuid`), or by the mark that the proxy sets on its sockets where it may (`meta mark 0x5ea1 return`).
//! A connection that was made to the listener itself has nowhere else to go and is refused.

use crate::connections::Connection;
use crate::listen::explicit::ImportPort;
use crate::listen::{accept, is_ours};
use crate::on_call::until;
use crate::role::Context;
use crate::role::sidecar::outbound;
use crate::splice::pass;
use crate::telemetry::{Direction, Route, Verdict};
use crate::tls::client::connect;
use socket2::SockRef;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};

/// The mark on the proxy's own sockets.
pub(crate) const MARK: u32 = 0x5ea1;

/// Whether this process may mark its sockets (CAP_NET_ADMIN).
pub(crate) fn may_mark() -> bool {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None);
    socket.and_then(|s| s.set_mark(MARK)).is_ok()
}

/// Serves captured connections until the proxy ends.
pub(crate) async fn serve(context: Arc<Context>, listener: TcpListener) {
    accept(listener, context.drain.over(), |stream, from| {
        if !is_ours(&context, &stream, from) || context.metrics.proof.is_back(from) {
            return;
        }
        context.drain.serve(captured(Arc::clone(&context), stream, from));
    })
    .await;
}

/// Where a captured connection goes.
#[derive(Debug, PartialEq, Eq)]
enum Going {
    Import(ImportPort),
    Elsewhere(SocketAddr),
    /// It was made to us.
    Nowhere,
}

async fn captured(context: Arc<Context>, stream: TcpStream, from: SocketAddr) {
    match going(&context, original(&stream)) {
        Going::Import(import) => outbound::serve(context, stream, from, import).await,
        Going::Elsewhere(to) => elsewhere(context, stream, from, to).await,
        Going::Nowhere => {
            context.metrics.turned_away("made_to_the_capture_listener");
            crate::tcp::reset_on_drop(&stream);
        }
    }
}

/// Where the connection was going before the kernel redirected it; `None` when it was not redirected.
pub(crate) fn original(stream: &TcpStream) -> Option<SocketAddr> {
    let local = stream.local_addr().ok()?;
    // A listener on [::] has IPv4's connections too, under mapped addresses; the kernel keeps where they went as IPv4's.
    let local = SocketAddr::new(local.ip().to_canonical(), local.port());
    let socket = SockRef::from(stream);
    let original = if local.is_ipv4() { socket.original_dst_v4() } else { socket.original_dst_v6() };
    let original = original.ok()?.as_socket()?;
    (original != local).then_some(original)
}

fn going(context: &Context, original: Option<SocketAddr>) -> Going {
    let Some(to) = original.filter(|to| !context.is_own(*to)) else { return Going::Nowhere };
    match context.current.load().import_at(to) {
        Some(import) => Going::Import(ImportPort { service: import.service.clone(), port: to.port() }),
        None => Going::Elsewhere(to),
    }
}

/// No import: passed on untouched.
async fn elsewhere(context: Arc<Context>, stream: TcpStream, from: SocketAddr, to: SocketAddr) {
    if context.is_full(Direction::Passthrough) {
        context.metrics.turned_away("too_many_connections");
        return crate::tcp::reset_on_drop(&stream);
    }
    let connection = context.connections.begin(Direction::Passthrough, None, from);
    pass_on(&context, stream, to, connection).await;
}

/// Connects to where a connection was going, and passes on what both sides say.
pub(crate) async fn pass_on(context: &Context, stream: TcpStream, to: SocketAddr, connection: Connection) {
    connection.note(|facts| {
        facts.upstream = Some(to.to_string());
        facts.route = Some(Route::Direct);
    });
    let far = match until(connect(to, context.mark), crate::tcp::abandoned(&stream)).await {
        Ok(Ok(far)) => far,
        Err(why) => return connection.end(Verdict::Failed, why),
        Ok(Err(error)) => {
            crate::tcp::reset_on_drop(&stream);
            return connection.end(Verdict::Failed, crate::tls::why(&error));
        }
    };
    let (near, far) = match (stream.into_std(), far.into_std()) {
        (Ok(near), Ok(far)) => (near, far),
        (Err(error), _) | (_, Err(error)) => return connection.end(Verdict::Failed, crate::tls::why(&error)),
    };
    let passing = pass(&near, &far, connection.traffic(), &context.pipes, || ());
    let ended = connection.or_revoked(std::future::pending());
    match until(passing, ended).await.unwrap_or_else(Err) {
        Ok(()) => {
            // Both ends are applications: neither gets a reset after a graceful close.
            [&near, &far].into_iter().for_each(crate::tcp::end_on_drop);
            connection.end(Verdict::Closed, "");
        }
        Err(error) => {
            crate::tcp::reset_on_drop(&near);
            crate::tcp::reset_on_drop(&far);
            connection.end(Verdict::Failed, crate::tls::why(&error));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::role::tests::context;

    #[tokio::test]
    async fn what_was_made_to_us_goes_nowhere_and_the_rest_goes_on() {
        let own: SocketAddr = "127.0.0.1:15001".parse().unwrap();
        let other: SocketAddr = "127.0.0.1:80".parse().unwrap();
        let context = context(vec![own]);
        assert_eq!(going(&context, None), Going::Nowhere);
        assert_eq!(going(&context, Some(own)), Going::Nowhere);
        assert_eq!(going(&context, Some(other)), Going::Elsewhere(other));
    }

    #[tokio::test]
    async fn a_connection_that_was_not_redirected_has_no_original() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        assert_eq!(original(&stream), None);
        drop(client);
    }
}
