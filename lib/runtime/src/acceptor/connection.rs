//! The lifecycle of an accepted connection: handshake, admission, serving and closing.

use super::conn_limit::{ClientConnection, ConnectionPhase, ConnectionRegistry, ConnectionSlot};
use super::handshake_queue::{HandshakeQueue, QueuedHandshakeError};
use super::{AcceptorLimits, Revocations};
use crate::aligned_timer;
use crate::key_exchange;
use sealane_core::time::Millis;
use sealane_trust::svid::Svid;
use sealane_trust::verify::VerifiedSvid;
use sealane_trust::{clock, tls};
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;

/// The identity of a connection's peer. Every request carries it as an extension.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerIdentity {
    /// The peer presented no certificate.
    Anonymous,
    /// The peer's certificate had expired, but is within the policy's grace period. The peer may only renew it.
    Expired(VerifiedSvid),
    /// The peer is verified. The connection closes when the certificate expires, so requests need not check again.
    Verified(VerifiedSvid),
}

impl PeerIdentity {
    fn of(verified: Option<VerifiedSvid>, now: Millis) -> Self {
        match verified {
            None => PeerIdentity::Anonymous,
            Some(v) if v.is_expired(now) => PeerIdentity::Expired(v),
            Some(v) => PeerIdentity::Verified(v),
        }
    }

    /// The verified peer; `None` for an anonymous one and for one whose certificate had expired.
    #[must_use]
    pub fn verified(&self) -> Option<&VerifiedSvid> {
        match self {
            PeerIdentity::Verified(verified) => Some(verified),
            PeerIdentity::Anonymous | PeerIdentity::Expired(_) => None,
        }
    }

    fn id(&self) -> Option<String> {
        self.svid().map(|svid| svid.spiffe_id.to_string())
    }

    fn svid(&self) -> Option<&Svid> {
        match self {
            PeerIdentity::Verified(verified) | PeerIdentity::Expired(verified) => Some(verified),
            PeerIdentity::Anonymous => None,
        }
    }
}

/// A connection that has completed the TLS handshake.
#[derive(Debug)]
pub struct AcceptedConnection {
    /// The TLS stream.
    pub stream: TlsStream<TcpStream>,
    /// The peer's identity.
    pub peer: PeerIdentity,
    /// The peer's address.
    pub remote: SocketAddr,
    /// The handle that protects the connection from eviction.
    pub client: ClientConnection,
    /// The local address.
    pub local: SocketAddr,
    /// Cancelled when the connection should drain: finish open requests and start no new ones.
    pub drain: CancellationToken,
    /// The acceptor's limits.
    pub limits: AcceptorLimits,
}

pub(super) struct AcceptorContext {
    pub(super) handshakes: HandshakeQueue,
    pub(super) limits: AcceptorLimits,
    pub(super) revocations: Revocations,
    pub(super) registry: ConnectionRegistry,
    pub(super) drain: CancellationToken,
    pub(super) kill: CancellationToken,
}

pub(super) async fn serve<H, F>(
    context: Arc<AcceptorContext>,
    stream: TcpStream,
    remote: SocketAddr,
    slot: ConnectionSlot,
    handler: H,
) where
    H: Fn(AcceptedConnection) -> F,
    F: Future<Output = ()>,
{
    let accepted = tokio::select! {
        biased;
        () = slot.evicted() => {
            tracing::debug!(%remote, "handshake limit reached: evicted an old handshake");
            return;
        }
        () = context.drain.cancelled() => return,
        accepted = handshake(&context, stream, remote, &slot) => accepted,
    };
    let Some(accepted) = accepted else { return };
    let phase = if accepted.peer == PeerIdentity::Anonymous {
        ConnectionPhase::Anonymous
    } else {
        ConnectionPhase::Verified
    };
    if let Err(reason) = slot.promote(phase) {
        tracing::warn!(%remote, %reason, "connection limit reached: refused a connection");
        return;
    }
    let (peer, drain) = (accepted.peer.clone(), accepted.drain.clone());
    tokio::select! {
        biased;
        () = slot.evicted() => tracing::debug!(%remote, "connection limit reached: evicted an old connection"),
        () = context.kill.cancelled() => {}
        () = wait_for_revocation_or_expiry(&context, &peer, &drain) => {
            tracing::info!(%remote, peer = peer.id(), "closed the connection, because the peer's certificate expired or \
                                                       was revoked");
        }
        // The box keeps the handler's state out of the tasks that are still queued.
        () = Box::pin(handler(accepted)) => {}
    }
}

async fn handshake(
    context: &AcceptorContext,
    stream: TcpStream,
    remote: SocketAddr,
    slot: &ConnectionSlot,
) -> Option<AcceptedConnection> {
    let local = stream.local_addr().ok()?;
    if let Err(error) =
        set_socket_options(&stream, context.limits.keepalive + context.limits.keepalive_timeout)
    {
        tracing::debug!(%remote, %error, "cannot set socket options");
        return None;
    }
    let stream = context.handshakes.accept(stream, slot).await;
    match &stream {
        Ok(stream) => key_exchange::record_accepted(stream.get_ref().1),
        Err(QueuedHandshakeError::Io(error)) => key_exchange::record_accept_error(error, remote),
        Err(_) => {}
    }
    let stream = stream.inspect_err(|error| tracing::debug!(%remote, %error, "handshake failed")).ok()?;
    let peer = PeerIdentity::of(tls::peer(stream.get_ref().1), clock::now());
    let refuses = context.limits.revocation_grace_period.is_zero();
    if refuses && peer.svid().is_some_and(|svid| context.revocations.is_revoked(svid)) {
        tracing::info!(%remote, peer = peer.id(), "rejected a peer whose certificate was revoked");
        return None;
    }
    let (drain, limits) = (context.drain.child_token(), context.limits.clone());
    Some(AcceptedConnection { stream, peer, remote, client: slot.client().clone(), local, drain, limits })
}

/// Sets `TCP_NODELAY`, keepalive and `TCP_USER_TIMEOUT`, so that a dead peer is detected both with unacknowledged data and
/// on an idle connection. macOS has no `TCP_USER_TIMEOUT`.
pub(crate) fn set_socket_options(stream: &TcpStream, idle_timeout: Duration) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = socket2::SockRef::from(stream);
    socket.set_tcp_keepalive(
        &socket2::TcpKeepalive::new().with_time(idle_timeout).with_interval(idle_timeout).with_retries(3),
    )?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(idle_timeout))?;
    Ok(())
}

/// Returns when the peer's certificate expires or is revoked. Triggers `drain` shortly before expiry.
async fn wait_for_revocation_or_expiry(
    context: &AcceptorContext,
    peer: &PeerIdentity,
    drain: &CancellationToken,
) {
    let limits = &context.limits;
    let (svid, end) = match peer {
        PeerIdentity::Anonymous => return std::future::pending().await,
        PeerIdentity::Verified(verified) => (verified, verified.not_after),
        PeerIdentity::Expired(verified) => {
            (verified, clock::now().plus(clock::millis(limits.expired_peer_timeout)))
        }
    };
    tokio::select! {
        () = async {
            context.revocations.revoked(svid).await;
            tokio::time::sleep(limits.revocation_grace_period).await;
        } => {}
        () = wait_for_expiry(end, limits.drain, drain) => {}
    }
}

async fn wait_for_expiry(end: Millis, drain_period: Duration, drain: &CancellationToken) {
    let finish = Millis(end.0.saturating_sub(clock::millis(drain_period)));
    // If the certificate is already about to expire, do not drain at once: let it use its remaining time.
    if clock::now() < finish {
        sleep_until_wall_clock(finish).await;
        drain.cancel();
    }
    sleep_until_wall_clock(end).await;
}

/// Sleeps until a wall-clock time. Tolerates clock changes and a suspended machine.
pub(crate) async fn sleep_until_wall_clock(end: Millis) {
    const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(30);
    loop {
        let left = end.since(clock::now());
        if left == 0 {
            return;
        }
        let deadline = tokio::time::Instant::now() + Duration::from_millis(left).min(CLOCK_CHECK_INTERVAL);
        aligned_timer::sleep_until(deadline.min(aligned_timer::next_tick(CLOCK_CHECK_INTERVAL))).await;
    }
}
