//! Limits the connections that are opened to an application for callers that have not authenticated yet.
//!
//! The proxy connects to the application before the handshake, so that a dead application fails the handshake and the caller
//! retries elsewhere. If the caller then fails to authenticate, the application sees an empty connection. That uses one of
//! its slots, and some applications block a host after a few of those in a row. So pending callers, plus those that failed
//! since the last success, share a small limit. Above it, a caller must authenticate first.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

/// The limit for pending plus empty connections. MySQL may block a host after ten.
const MOST: u32 = 3;

/// Whether the caller has authenticated when the proxy connects to the application.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caller {
    /// The caller is authenticated and authorized.
    Proven,
    /// The caller's handshake has not finished.
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Count {
    /// Open connections whose caller has not authenticated yet.
    waiting: u32,
    /// Connections whose caller failed to authenticate, since the last success.
    empty: u32,
}

impl Count {
    /// Counts a new connection; `None` if the caller must authenticate first.
    fn enter(self, caller: Caller) -> Option<Self> {
        match caller {
            Caller::Proven => Some(self),
            Caller::Unknown if self.waiting + self.empty >= MOST => None,
            Caller::Unknown => Some(Count { waiting: self.waiting + 1, ..self }),
        }
    }

    /// Counts the outcome of a connection.
    fn leave(self, caller: Caller, visit: Was) -> Self {
        let unknown = u32::from(caller == Caller::Unknown);
        let empty = match visit {
            Was::Harmless => 0,
            Was::Empty => self.empty + unknown,
            Was::Connecting => self.empty,
        };
        Count { waiting: self.waiting - unknown, empty }
    }
}

/// How a connection looked to the application.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Was {
    /// The caller was authorized, or the application is not listening. Either resets the application's count of empty
    /// connections.
    Harmless,
    /// The connection closed without any data.
    Empty,
    /// A connection that the application has not accepted.
    Connecting,
}

/// The pre-authentication limiter of one application, shared by all its services.
#[derive(Debug, Default)]
pub(crate) struct Strangers {
    count: Mutex<Count>,
    /// The number of pending connects.
    connecting: AtomicU32,
    /// The number of successful connects; the counter wraps.
    connected: AtomicU32,
    connect_ended: Notify,
}

impl Strangers {
    fn count(&self) -> MutexGuard<'_, Count> {
        // Both counts are replaced in one assignment, so a poisoned lock holds a consistent value.
        self.count.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes a permit to connect to the application; `None` if the caller must authenticate first.
    fn visit(self: &Arc<Self>, caller: Caller) -> Option<Visit> {
        let mut count = self.count();
        *count = count.enter(caller)?;
        self.connecting.fetch_add(1, Ordering::SeqCst);
        Some(Visit { to: Arc::clone(self), caller, was: Was::Connecting, is_connecting: true })
    }

    /// Like `try_acquire`, but delays `None` while connects are pending, until one succeeds. A finished handshake ties the
    /// caller to this endpoint, so it must not finish while the application may be dead or hung.
    pub(crate) async fn admit(self: &Arc<Self>, caller: Caller) -> Option<Visit> {
        let connected = self.connected.load(Ordering::SeqCst);
        loop {
            let connect_ended = self.connect_ended.notified();
            if let Some(visit) = self.visit(caller) {
                return Some(visit);
            }
            if self.connecting.load(Ordering::SeqCst) == 0
                || self.connected.load(Ordering::SeqCst) != connected
            {
                return self.visit(caller);
            }
            connect_ended.await;
        }
    }

    fn end_connect(&self) {
        self.connecting.fetch_sub(1, Ordering::SeqCst);
        self.connect_ended.notify_waiters();
    }
}

/// A permit for one connection to an application. Once connected, it counts as empty unless `mark_harmless` is called.
#[derive(Debug)]
pub(crate) struct Visit {
    to: Arc<Strangers>,
    caller: Caller,
    was: Was,
    is_connecting: bool,
}

impl Visit {
    /// Records that the application's kernel accepted the connection.
    pub(crate) fn connected(&mut self) {
        (self.was, self.is_connecting) = (Was::Empty, false);
        self.to.connected.fetch_add(1, Ordering::SeqCst);
        self.to.end_connect();
    }

    /// Records that the caller authenticated, or that the application is not listening.
    pub(crate) fn was_harmless(mut self) {
        self.was = Was::Harmless;
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        let mut count = self.to.count();
        *count = count.leave(self.caller, self.was);
        drop(count);
        if self.is_connecting {
            self.to.end_connect();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Caller::{Proven, Unknown};

    #[test]
    fn few_are_let_in_before_they_proved_themselves_whether_at_once_or_in_a_row() {
        let count = |waiting, empty| Count { waiting, empty };
        for (before, caller, after) in [
            (count(0, 0), Unknown, Some(count(1, 0))),
            (count(2, 0), Unknown, Some(count(3, 0))),
            (count(3, 0), Unknown, None),
            (count(0, 3), Unknown, None),
            (count(1, 2), Unknown, None),
            (count(0, 3), Proven, Some(count(0, 3))),
        ] {
            assert_eq!(before.enter(caller), after, "{before:?} {caller:?}");
        }
        for (before, caller, was, after) in [
            (count(2, 1), Unknown, Was::Empty, count(1, 2)),
            (count(2, 1), Unknown, Was::Harmless, count(1, 0)),
            (count(2, 1), Proven, Was::Harmless, count(2, 0)),
            (count(2, 1), Proven, Was::Empty, count(2, 1)),
        ] {
            assert_eq!(before.leave(caller, was), after, "{before:?} {caller:?} {was:?}");
        }
    }

    #[test]
    fn whoever_proves_itself_or_finds_nobody_ends_the_distrust() {
        let application = Arc::new(Strangers::default());
        let visit = |caller| {
            let mut visit = application.visit(caller)?;
            visit.connected();
            Some(visit)
        };
        let crowd: Vec<Visit> = (0..MOST).map(|_| visit(Unknown).unwrap()).collect();
        assert!(visit(Unknown).is_none(), "at once");
        drop(crowd);
        assert!(visit(Unknown).is_none(), "in a row");
        visit(Proven).unwrap().was_harmless();
        visit(Unknown).unwrap().was_harmless();
        assert_eq!(*application.count(), Count::default());
    }
}
