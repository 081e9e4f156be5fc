//! Transparent outbound capture: connections that the kernel redirected here, with their original destination
//! (SO_ORIGINAL_DST).
//!
//! The redirect rule must exclude the proxy's own traffic, or connections loop forever: by its user (`meta skuid`), or by
//! the socket mark that it sets if permitted (`meta mark 0x5ea1 return`). A connection made directly to the listener has no
//! other destination and is refused.

use crate::config::snapshot::ImportPort;
use crate::context::Context;
use crate::listen::original_dst::{original, pass_on};
use crate::listen::{accept, is_ours};
use crate::outbound;
use crate::telemetry::metrics::Direction;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};

/// The socket mark (`SO_MARK`) on the proxy's own sockets.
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

/// The destination of a captured connection.
#[derive(Debug, PartialEq, Eq)]
enum Going {
    Import(ImportPort),
    Elsewhere(SocketAddr),
    /// The connection was made to one of the proxy's own listeners.
    Nowhere,
}

async fn captured(context: Arc<Context>, stream: TcpStream, from: SocketAddr) {
    match going(&context, original(&stream)) {
        Going::Import(import) => outbound::serve(context, stream, from, import).await,
        Going::Elsewhere(to) => elsewhere(context, stream, from, to).await,
        Going::Nowhere => {
            context.metrics.turned_away("made_to_the_capture_listener");
            crate::io::linger::reset_on_drop(&stream);
        }
    }
}

fn going(context: &Context, original: Option<SocketAddr>) -> Going {
    let Some(to) = original.filter(|to| !context.is_own(*to)) else { return Going::Nowhere };
    match context.current.load().import_at(to) {
        Some(import) => Going::Import(ImportPort { service: import.service.clone(), port: to.port() }),
        None => Going::Elsewhere(to),
    }
}

/// Forwards a connection that is not to an import, unchanged.
async fn elsewhere(context: Arc<Context>, stream: TcpStream, from: SocketAddr, to: SocketAddr) {
    if context.is_full(Direction::Passthrough) {
        context.metrics.turned_away("too_many_connections");
        return crate::io::linger::reset_on_drop(&stream);
    }
    let connection = context.connections.begin(Direction::Passthrough, None, from);
    pass_on(&context, stream, to, connection).await;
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
