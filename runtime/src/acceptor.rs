//! The bounded TLS acceptor under every service of ours.
//!
//! What a stranger can make us hold is bounded, and never at the cost of others: a handshake has 5 s; when too many are
//! in flight, or too many connections without a certificate are open, the OLDEST one of the source that holds the most
//! is dropped, so that a flood evicts itself and a prompt client gets through. Connections of verified peers are never
//! evicted; beyond their bounds new ones are refused. An error of accept never ends the loop.
//!
//! A connection ends when its peer's certificate does (or the peer is revoked), however long its streams are.

mod conn_limit;
mod connection;
mod limits;
mod preface_timeout;
pub mod revocation;

pub use conn_limit::source;
pub use connection::{Accepted, Peer};
pub(crate) use connection::{tune, wall_clock_reaches};
pub use limits::Limits;
pub(crate) use preface_timeout::{HTTP2_PREFACE, Opening};

use crate::backoff::{Backoff, Jitter};
use crate::error_text::system;
use conn_limit::Registry;
use connection::Context;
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

/// A listener with all that is needed to serve on it.
#[derive(Debug)]
pub struct Acceptor {
    /// Where connections come from.
    pub listener: TcpListener,
    /// Made by [`sealane_trust::tls::server_config`].
    pub tls: Arc<ServerConfig>,
    /// The bounds.
    pub limits: Limits,
    /// Which verified peers are no longer welcome.
    pub revocations: Revocations,
    /// When cancelled, accepting ends and open connections are drained.
    pub shutdown: CancellationToken,
}

impl Acceptor {
    /// Serves each connection with the handler, in a task of its own, until shutdown; then waits for the open ones, at
    /// most [`Limits::drain`], and drops the rest.
    ///
    /// The handler's future is dropped when its connection must end; it is told to finish by [`Accepted::drain`].
    pub async fn run<H, F>(self, handler: H)
    where
        H: Fn(Accepted) -> F + Clone + Send + Sync + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let Acceptor { listener, tls, limits, revocations, shutdown } = self;
        let registry = Registry::new(&limits);
        let (drain, kill) = (CancellationToken::new(), CancellationToken::new());
        let context = Arc::new(Context {
            tls: tokio_rustls::TlsAcceptor::from(tls),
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
            let slot = context.registry.enter(remote.ip());
            tasks.spawn(connection::serve(Arc::clone(&context), stream, remote, slot, handler.clone()));
        }
        drop(listener);
        drain.cancel();
        tasks.close();
        if tokio::time::timeout(context.limits.drain, tasks.wait()).await.is_err() {
            tracing::info!(open = tasks.len(), "closing the connections that did not finish in time");
            kill.cancel();
            tasks.wait().await;
        }
    }
}

/// Connections that the kernel holds for us before they are accepted: when a process starts again, all its peers come
/// at once, and one that finds the queue full waits for a second.
const BACKLOG: u32 = 4096;

/// An address to listen on, as it is given on a command line.
///
/// # Errors
/// With what is to be written instead.
pub fn address(text: &str) -> Result<SocketAddr, String> {
    text.parse().map_err(|_| {
        "write an IP address and a port, such as 127.0.0.1:7450 or [::1]:7450; 0.0.0.0 means all addresses of this machine"
            .to_owned()
    })
}

/// Binds a listener. `[::]` is every address of this machine, also where it has IPv4 alone.
///
/// # Errors
/// When the address is taken or not ours.
pub fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let bound = match listen(address) {
        Err(error) if address.ip() == Ipv6Addr::UNSPECIFIED && is_without_ipv6(&error) => {
            listen(SocketAddr::from((Ipv4Addr::UNSPECIFIED, address.port())))
        }
        bound => bound,
    };
    bound.map_err(|error| refused(address, error))
}

/// Why an address can not be listened on, in words that name a way out.
#[must_use]
pub fn refused(address: SocketAddr, error: io::Error) -> io::Error {
    let said = match error.kind() {
        io::ErrorKind::PermissionDenied if (1..1024).contains(&address.port()) => {
            "ports below 1024 are for root, and for processes with the capability CAP_NET_BIND_SERVICE: choose a higher one"
                .to_owned()
        }
        _ => system(&error),
    };
    io::Error::new(error.kind(), said)
}

/// Whether a socket was refused because the kernel has no IPv6, or has switched it off.
fn is_without_ipv6(error: &io::Error) -> bool {
    let unsupported = rustix::io::Errno::AFNOSUPPORT.raw_os_error();
    error.raw_os_error() == Some(unsupported) || error.kind() == io::ErrorKind::AddrNotAvailable
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// The backoff after `accept` fails, as it does when the process has no file descriptors left.
#[must_use]
pub fn accept_backoff() -> Backoff {
    Backoff::new(Duration::from_millis(5), Duration::from_secs(1)).with_jitter(Jitter::None)
}

/// The next connection, whatever happens in between.
async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    let mut backoff = accept_backoff();
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            // The peer went away before we took it: the next one may be fine.
            Err(error) if is_the_peers(&error) => {}
            // Out of descriptors or memory: open connections must end first, so there is nothing to hurry for.
            Err(error) => {
                tracing::warn!(error = system(&error), "cannot accept a connection");
                tokio::time::sleep(backoff.pause()).await;
            }
        }
    }
}

fn is_the_peers(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset)
}

#[cfg(test)]
mod tests;
