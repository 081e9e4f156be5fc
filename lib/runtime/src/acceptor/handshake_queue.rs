//! Starts TLS handshakes only as fast as the process has CPU for them.
//!
//! A handshake needs a permit to start, and holds it until the runtime has run its other ready tasks. So open connections,
//! and handshakes that have started, wait for only a few new handshakes. No permit is held while waiting for a client, so slow
//! clients delay nobody. A client that has left gets no handshake.

use super::conn_limit::{ConnectionLimitError, ConnectionPhase, ConnectionSlot};
use crate::lifo_semaphore::LifoSemaphore;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustls::ServerConfig;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// The handshakes that start in one pass through a worker thread's ready tasks. Each takes about 1 ms of CPU.
const PERMITS_PER_WORKER: usize = 4;

#[derive(Debug, thiserror::Error)]
pub(super) enum QueuedHandshakeError {
    #[error("timed out waiting for the client")]
    ClientTimeout(#[from] Elapsed),
    #[error("timed out in the handshake queue")]
    QueueTimeout,
    #[error("the client closed the connection before the handshake started")]
    ClientClosed,
    #[error(transparent)]
    Limit(#[from] ConnectionLimitError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

pub(super) struct HandshakeQueue {
    tls: TlsAcceptor,
    permits: LifoSemaphore,
    timeout: Duration,
}

impl HandshakeQueue {
    pub(super) fn new(tls: Arc<ServerConfig>, timeout: Duration) -> Self {
        let workers = tokio::runtime::Handle::current().metrics().num_workers();
        HandshakeQueue { tls: tls.into(), permits: LifoSemaphore::new(PERMITS_PER_WORKER * workers), timeout }
    }

    /// Waits for the client's first bytes and for a permit, then runs the handshake. The time in the queue does not count
    /// against the client.
    pub(super) async fn accept(
        &self,
        stream: TcpStream,
        slot: &ConnectionSlot,
    ) -> Result<TlsStream<TcpStream>, QueuedHandshakeError> {
        let accepted_at = Instant::now();
        timeout(self.timeout, stream.peek(&mut [0])).await??;
        let time_left = self.timeout.saturating_sub(accepted_at.elapsed());
        let permit = timeout(self.timeout, self.permits.acquire(slot.client().source())).await;
        let permit = permit.map_err(|_| QueuedHandshakeError::QueueTimeout)?;
        if is_closed_by_client(&stream) {
            return Err(QueuedHandshakeError::ClientClosed);
        }
        slot.promote(ConnectionPhase::Handshake)?;
        let release = permit.release_after_yield();
        // The box keeps the TLS state out of the tasks that are still queued.
        let handshake =
            Box::pin(async { tokio::join!(timeout(time_left, self.tls.accept(stream)), release).0 });
        Ok(handshake.await??)
    }
}

/// Whether the client has closed the stream, even if its ClientHello is still unread. This asks the kernel, because tokio's
/// readiness of a new stream is only a guess.
fn is_closed_by_client(stream: &TcpStream) -> bool {
    let no_wait = Timespec { tv_sec: 0, tv_nsec: 0 };
    let closed = cfg_select! {
        target_os = "linux" => PollFlags::RDHUP,
        _ => PollFlags::HUP,
    };
    poll(&mut [PollFd::new(stream, closed)], Some(&no_wait)).is_ok_and(|ready| ready > 0)
}
