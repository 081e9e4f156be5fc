//! The lifecycle of an accepted connection: handshake, admission, serving and closing.

use super::conn_limit::{Phase, Registry, Slot};
use super::{Limits, Revocations};
use sealane_core::time::Millis;
use sealane_trust::svid::Svid;
use sealane_trust::verify::Verified;
use sealane_trust::{clock, tls};
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;

/// The identity of a connection's peer. Every request carries it as an extension.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Peer {
    /// The peer presented no certificate.
    Anonymous,
    /// The peer's certificate had expired, but is within the policy's grace period. The peer may only renew it.
    Expired(Verified),
    /// The peer is verified. The connection closes when the certificate expires, so requests need not check again.
    Verified(Verified),
}

impl Peer {
    fn of(verified: Option<Verified>, now: Millis) -> Self {
        match verified {
            None => Peer::Anonymous,
            Some(v) if v.is_expired(now) => Peer::Expired(v),
            Some(v) => Peer::Verified(v),
        }
    }

    /// The verified peer; `None` for an anonymous one and for one whose certificate had expired.
    #[must_use]
    pub fn verified(&self) -> Option<&Verified> {
        match self {
            Peer::Verified(verified) => Some(verified),
            Peer::Anonymous | Peer::Expired(_) => None,
        }
    }

    fn id(&self) -> Option<String> {
        self.svid().map(|svid| svid.spiffe_id.to_string())
    }

    fn svid(&self) -> Option<&Svid> {
        match self {
            Peer::Verified(verified) | Peer::Expired(verified) => Some(verified),
            Peer::Anonymous => None,
        }
    }
}

/// A connection that has completed the TLS handshake.
#[derive(Debug)]
pub struct Accepted {
    /// The TLS stream.
    pub stream: TlsStream<TcpStream>,
    /// The peer's identity.
    pub peer: Peer,
    /// The peer's address.
    pub remote: SocketAddr,
    /// The local address.
    pub local: SocketAddr,
    /// Cancelled when the connection should drain: finish open requests and start no new ones.
    pub drain: CancellationToken,
    /// The acceptor's limits.
    pub limits: Limits,
}

pub(super) struct Context {
    pub(super) tls: TlsAcceptor,
    pub(super) limits: Limits,
    pub(super) revocations: Revocations,
    pub(super) registry: Registry,
    pub(super) drain: CancellationToken,
    pub(super) kill: CancellationToken,
}

pub(super) async fn serve<H, F>(
    context: Arc<Context>,
    stream: TcpStream,
    remote: SocketAddr,
    slot: Slot,
    handler: H,
) where
    H: Fn(Accepted) -> F,
    F: Future<Output = ()>,
{
    let accepted = tokio::select! {
        biased;
        () = slot.evicted() => {
            tracing::debug!(%remote, "handshake limit reached: evicted an old handshake");
            return;
        }
        () = context.drain.cancelled() => return,
        accepted = handshake(&context, stream, remote) => accepted,
    };
    let Some(accepted) = accepted else { return };
    let phase = if accepted.peer == Peer::Anonymous { Phase::Anonymous } else { Phase::Verified };
    if let Err(full) = slot.promote(phase) {
        tracing::warn!(%remote, ?full, "connection limit reached: refused a connection");
        return;
    }
    let (peer, drain) = (accepted.peer.clone(), accepted.drain.clone());
    tokio::select! {
        biased;
        () = slot.evicted() => tracing::debug!(%remote, "connection limit reached: evicted an old connection"),
        () = context.kill.cancelled() => {}
        () = ended(&context, &peer, &drain) => {
            tracing::info!(%remote, peer = peer.id(), "closed the connection, because the peer's certificate expired or \
                                                       was revoked");
        }
        () = handler(accepted) => {}
    }
}

async fn handshake(context: &Context, stream: TcpStream, remote: SocketAddr) -> Option<Accepted> {
    let local = stream.local_addr().ok()?;
    if let Err(error) = tune(&stream, context.limits.keepalive + context.limits.keepalive_timeout) {
        tracing::debug!(%remote, %error, "cannot set socket options");
        return None;
    }
    let timeout = context.limits.handshake_timeout;
    let stream = match tokio::time::timeout(timeout, context.tls.accept(stream)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => {
            tracing::debug!(%remote, %error, "handshake failed");
            return None;
        }
        Err(_) => {
            tracing::debug!(%remote, "handshake timed out");
            return None;
        }
    };
    let peer = Peer::of(tls::peer(stream.get_ref().1), clock::now());
    let refuses = context.limits.farewell.is_zero();
    if refuses && peer.svid().is_some_and(|svid| context.revocations.is_revoked(svid)) {
        tracing::info!(%remote, peer = peer.id(), "rejected a peer whose certificate was revoked");
        return None;
    }
    let (drain, limits) = (context.drain.child_token(), context.limits.clone());
    Some(Accepted { stream, peer, remote, local, drain, limits })
}

/// Sets `TCP_NODELAY`, keepalive and `TCP_USER_TIMEOUT`, so that a dead peer is detected both with unacknowledged data and
/// on an idle connection.
pub(crate) fn tune(stream: &TcpStream, silence: Duration) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = socket2::SockRef::from(stream);
    socket.set_tcp_keepalive(
        &socket2::TcpKeepalive::new().with_time(silence).with_interval(silence).with_retries(3),
    )?;
    socket.set_tcp_user_timeout(Some(silence))
}

/// Returns when the peer's certificate expires or is revoked. Triggers `drain` shortly before expiry.
async fn ended(context: &Context, peer: &Peer, drain: &CancellationToken) {
    let limits = &context.limits;
    let (svid, end) = match peer {
        Peer::Anonymous => return std::future::pending().await,
        Peer::Verified(verified) => (verified, verified.not_after),
        Peer::Expired(verified) => (verified, clock::now().plus(clock::millis(limits.expired_peer))),
    };
    tokio::select! {
        () = async {
            context.revocations.revoked(svid).await;
            tokio::time::sleep(limits.farewell).await;
        } => {}
        () = expiry(end, limits.drain, drain) => {}
    }
}

async fn expiry(end: Millis, notice: Duration, drain: &CancellationToken) {
    let finish = Millis(end.0.saturating_sub(clock::millis(notice)));
    // If the certificate is already about to expire, do not drain at once: let it use its remaining time.
    if clock::now() < finish {
        wall_clock_reaches(finish).await;
        drain.cancel();
    }
    wall_clock_reaches(end).await;
}

/// Sleeps until a wall-clock time. Tolerates clock changes and a suspended machine.
pub(crate) async fn wall_clock_reaches(end: Millis) {
    loop {
        let left = end.since(clock::now());
        if left == 0 {
            return;
        }
        tokio::time::sleep(Duration::from_millis(left.min(30_000))).await;
    }
}
