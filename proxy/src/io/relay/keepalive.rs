//! Keepalive pings for a connection outside a session, so that a load balancer's idle timeout does not end it.
//!
//! TLS has no ping. The caller sends a KeyUpdate instead (RFC 8446, 4.6.3), which no application sees. The TLS library ends a
//! connection after more than 32 of them without data in between, so the pings stop before that.

use crate::io::dead_peer::{self, SendQueue};
use crate::io::poll_on_wake::{PollOnWake, poll_on_wake};
use crate::io::tcp_stream::{PING_INTERVAL, PeerStream};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::time::{Sleep, sleep};

/// The maximum number of pings since data was last sent. It leaves room for rustls's own KeyUpdate messages.
pub(crate) const MAX_PINGS: u8 = 30;
/// The number of unanswered keepalive checks after which the peer counts as dead: about two minutes, as with TCP keepalive.
/// TCP keepalive itself does not run while a ping is unacknowledged.
const MAX_UNANSWERED_CHECKS: u8 = 10;

/// The action after a keepalive check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeepaliveAction {
    Wait,
    Ping,
    /// Stop the keepalive checks until data is sent.
    Stop,
    GiveUp,
}

/// The state from earlier keepalive checks.
#[derive(Debug, Default)]
struct IdleState {
    moved: (u64, u64),
    pings: u8,
    has_just_pinged: bool,
    unanswered: u8,
}

impl IdleState {
    /// Decides the next keepalive action. Called twice per [`PING_INTERVAL`], so that the connection is never idle for
    /// longer.
    fn check(&mut self, moved: (u64, u64), queue: SendQueue) -> KeepaliveAction {
        if moved != self.moved {
            let pings = if moved.0 == self.moved.0 { self.pings } else { 0 };
            *self = IdleState { moved, pings, ..IdleState::default() };
            return KeepaliveAction::Wait;
        }
        let has_just_pinged = std::mem::take(&mut self.has_just_pinged);
        match queue {
            SendQueue::Dead if self.unanswered >= MAX_UNANSWERED_CHECKS => return KeepaliveAction::GiveUp,
            SendQueue::Dead => self.unanswered += 1,
            SendQueue::Pending(_) => {}
            SendQueue::Empty if has_just_pinged => {}
            SendQueue::Empty if self.pings >= MAX_PINGS => return KeepaliveAction::Stop,
            SendQueue::Empty => {
                (self.pings, self.has_just_pinged, self.unanswered) = (self.pings + 1, true, 0);
                return KeepaliveAction::Ping;
            }
        }
        KeepaliveAction::Wait
    }
}

/// The keepalive of one connection.
pub(crate) struct Keepalive {
    state: IdleState,
    timer: Pin<Box<PollOnWake<Sleep>>>,
    is_stopped: bool,
}

impl Keepalive {
    /// Starts the timer of the first check.
    pub(crate) fn new() -> Self {
        let timer = Box::pin(poll_on_wake(sleep(PING_INTERVAL / 2)));
        Keepalive { state: IdleState::default(), timer, is_stopped: false }
    }

    /// Whether the timer of the next check is running.
    pub(crate) fn is_active(&self) -> bool {
        !self.is_stopped
    }

    /// Ready when a ping was queued, which the caller must flush. `moved` counts the bytes so far.
    ///
    /// # Errors
    /// Fails if the peer has stopped acknowledging.
    pub(crate) fn poll_ping(
        &mut self,
        tls: &mut impl PeerStream,
        moved: (u64, u64),
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_stopped && moved.0 == self.state.moved.0 {
            return Poll::Pending;
        }
        self.is_stopped = false;
        while !self.is_stopped {
            ready!(self.timer.as_mut().poll(cx));
            self.timer.as_mut().restart(PING_INTERVAL / 2);
            match self.state.check(moved, tls.descriptor().map_or(SendQueue::Empty, dead_peer::send_queue)) {
                KeepaliveAction::Wait => {}
                KeepaliveAction::Ping if tls.ping() => return Poll::Ready(Ok(())),
                KeepaliveAction::Ping | KeepaliveAction::Stop => self.is_stopped = true,
                KeepaliveAction::GiveUp => return Poll::Ready(Err(dead_peer::dead_peer_error())),
            }
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::KeepaliveAction::{GiveUp, Ping, Stop, Wait};
    use super::*;

    #[test]
    fn pings_stop_at_their_limit_until_data_is_sent() {
        let mut state = IdleState::default();
        for sent in 1..3 {
            let actions = [(); 62].map(|()| state.check((sent, 0), SendQueue::Empty));
            assert_eq!(actions[..], [vec![Wait], [Ping, Wait].repeat(30), vec![Stop]].concat());
            let after_receiving = [(); 2].map(|()| state.check((sent, 1), SendQueue::Empty));
            assert_eq!(after_receiving, [Wait, Stop]);
        }
    }

    #[test]
    fn only_a_long_outage_ends_the_connection() {
        let mut state = IdleState::default();
        for _ in 0..2 {
            assert_eq!(state.check((0, 0), SendQueue::Empty), Ping);
            assert_eq!([(); 10].map(|()| state.check((0, 0), SendQueue::Dead)), [Wait; 10]);
        }
        assert_eq!(state.check((0, 0), SendQueue::Pending(1)), Wait);
        assert_eq!(state.check((0, 0), SendQueue::Dead), GiveUp);
    }
}
