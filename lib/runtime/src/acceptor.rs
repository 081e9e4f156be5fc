//! The TLS acceptor with connection limits that every Sealane service uses.
//!
//! Unauthenticated peers can hold only bounded resources, and never at the cost of other peers. A handshake times out after
//! 5 s. If too many handshakes or anonymous connections are open, the oldest one of the source with the most is evicted, so
//! a flood evicts its own connections and a fast client gets through. Connections of verified peers are never evicted; above
//! their limits, new ones are refused. An accept error never ends the loop.
//!
//! When many clients connect at once, `handshake_queue` admits them as fast as the CPU allows (ADR 57).
//!
//! A connection is closed when the peer's certificate expires or is revoked, even if streams are still open.

mod conn_limit;
mod connection;
mod handshake_queue;
mod limits;
mod preface_timeout;
pub mod revocation;

pub use conn_limit::{ClientConnection, EvictionGuard, source};
pub use connection::{AcceptedConnection, PeerIdentity};
pub(crate) use connection::{set_socket_options, sleep_until_wall_clock};
pub use limits::AcceptorLimits;
pub(crate) use preface_timeout::{HTTP2_PREFACE, PrefaceDeadline};

use crate::backoff::{Backoff, Jitter};
use crate::error_text::describe_io_error;
use conn_limit::ConnectionRegistry;
use connection::AcceptorContext;
use handshake_queue::HandshakeQueue;
use revocation::Revocations;
use rustls::ServerConfig;
use std::future::Future;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// A TCP listener with its TLS configuration and connection limits.
#[derive(Debug)]
pub struct BoundedAcceptor {
    /// The listening socket.
    pub listener: TcpListener,
    /// The TLS configuration, from [`sealane_trust::tls::server_config`].
    pub tls: Arc<ServerConfig>,
    /// The connection limits and timeouts.
    pub limits: AcceptorLimits,
    /// The revoked peers.
    pub revocations: Revocations,
    /// Cancelling this token stops the accept loop and drains open connections.
    pub shutdown: CancellationToken,
}

impl BoundedAcceptor {
    /// Runs the handler for each connection in its own task, until shutdown. Then waits for open connections for at most
    /// [`AcceptorLimits::drain`], and drops the rest.
    ///
    /// [`AcceptedConnection::drain`] asks the handler to finish. The handler's future is dropped when its connection must end.
    pub async fn run<H, F>(self, handler: H)
    where
        H: Fn(AcceptedConnection) -> F + Clone + Send + Sync + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let BoundedAcceptor { listener, tls, limits, revocations, shutdown } = self;
        let registry = ConnectionRegistry::new(&limits);
        let (drain, kill) = (CancellationToken::new(), CancellationToken::new());
        let context = Arc::new(AcceptorContext {
            handshakes: HandshakeQueue::new(tls, limits.handshake_timeout),
            drain: drain.clone(),
            kill: kill.clone(),
            limits,
            revocations,
            registry,
        });
        let tasks = TaskTracker::new();
        loop {
            let (stream, remote) = tokio::select! {
                biased;
                () = shutdown.cancelled() => break,
                accepted = accept(&listener) => accepted,
            };
            let slot = context.registry.register(remote.ip());
            tasks.spawn(connection::serve(Arc::clone(&context), stream, remote, slot, handler.clone()));
        }
        drop(listener);
        drain.cancel();
        tasks.close();
        if tokio::time::timeout(context.limits.drain, tasks.wait()).await.is_err() {
            tracing::info!(open = tasks.len(), "closing the connections that did not drain in time");
            kill.cancel();
            tasks.wait().await;
        }
    }
}

/// The listen backlog. After a restart all peers reconnect at once, and a peer that finds the queue full waits a second.
const LISTEN_BACKLOG: u32 = 4096;

/// Parses a listen address from the command line.
///
/// # Errors
/// Fails with a message that shows the expected format.
pub fn parse_listen_address(text: &str) -> Result<SocketAddr, String> {
    text.parse().map_err(|_| {
        "write an IP address and a port, such as 127.0.0.1:7450 or [::1]:7450; 0.0.0.0 means all addresses of this machine"
            .to_owned()
    })
}

/// Binds a listener. `[::]` means all addresses of this machine, even if it has only IPv4.
///
/// # Errors
/// Fails if the address is in use or not local.
pub fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let bound = match listen(address) {
        Err(error) if address.ip() == Ipv6Addr::UNSPECIFIED && is_ipv6_unavailable(&error) => {
            listen(SocketAddr::from((Ipv4Addr::UNSPECIFIED, address.port())))
        }
        bound => bound,
    };
    bound.map_err(|error| explain_bind_error(address, error))
}

/// Rewrites a bind error as a message that suggests a fix.
#[must_use]
pub fn explain_bind_error(address: SocketAddr, error: io::Error) -> io::Error {
    let message = match error.kind() {
        io::ErrorKind::PermissionDenied if (1..1024).contains(&address.port()) => {
            "ports below 1024 require root or the capability CAP_NET_BIND_SERVICE: choose a higher port"
                .to_owned()
        }
        _ => describe_io_error(&error),
    };
    io::Error::new(error.kind(), message)
}

/// Whether a socket error means that the kernel lacks IPv6 or has it disabled.
fn is_ipv6_unavailable(error: &io::Error) -> bool {
    let unsupported = rustix::io::Errno::AFNOSUPPORT.raw_os_error();
    error.raw_os_error() == Some(unsupported) || error.kind() == io::ErrorKind::AddrNotAvailable
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(LISTEN_BACKLOG)
}

/// The backoff after `accept` fails, as it does when the process has no file descriptors left.
#[must_use]
pub fn accept_backoff() -> Backoff {
    Backoff::new(Duration::from_millis(5), Duration::from_secs(1)).with_jitter(Jitter::None)
}

/// Accepts the next connection, retrying on errors.
async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    let mut backoff = accept_backoff();
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            // The peer disconnected before the accept. Try the next connection.
            Err(error) if is_connection_error(&error) => {}
            // Out of file descriptors or memory. Back off, because open connections must close first.
            Err(error) => {
                tracing::warn!(error = describe_io_error(&error), "cannot accept a connection");
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
    }
}

fn is_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset)
}

#[cfg(test)]
mod tests;
