//! For how many callers an application is dialled before they proved who they are.
//!
//! It is dialled first, so that a dead one is a failed handshake, and the caller goes elsewhere. But a caller that then fails to
//! prove itself leaves it a connection on which nothing was said: it costs the application a place, and some block whoever
//! opens a few of those in a row. So those who have yet to prove themselves and those who failed to, since somebody last did,
//! are few together. Beyond that a caller has to prove itself first.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

/// The most of them together: MySQL may block after ten.
const MOST: u32 = 3;

/// Who an application is dialled for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caller {
    /// Somebody who proved to be let in.
    Proven,
    /// Somebody who has yet to.
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Count {
    /// Their connections are open, and they have yet to prove themselves.
    waiting: u32,
    /// They did not, since somebody last did.
    empty: u32,
}

impl Count {
    /// One more is let to the application; `None` when it has to prove itself first.
    fn enter(self, caller: Caller) -> Option<Self> {
        match caller {
            Caller::Proven => Some(self),
            Caller::Unknown if self.waiting + self.empty >= MOST => None,
            Caller::Unknown => Some(Count { waiting: self.waiting + 1, ..self }),
        }
    }

    /// It is known what became of one.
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

/// What a visit was to the application.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Was {
    /// A connection of somebody who is let in, or none at all because nobody listens: whoever counted empty ones begins anew.
    Harmless,
    /// A connection on which nothing was said.
    Empty,
    /// A connection that the application has not accepted.
    Connecting,
}

/// The callers of one application, whichever services it serves.
#[derive(Debug, Default)]
pub(crate) struct Strangers {
    count: Mutex<Count>,
    /// Connects that are pending.
    connecting: AtomicU32,
    /// Connects that succeeded; it wraps.
    connected: AtomicU32,
    connect_ended: Notify,
}

impl Strangers {
    fn count(&self) -> MutexGuard<'_, Count> {
        // Two numbers that are exchanged at once: never half changed.
        self.count.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets a caller's connection to the application; `None` when the caller has to prove itself first.
    fn visit(self: &Arc<Self>, caller: Caller) -> Option<Visit> {
        let mut count = self.count();
        *count = count.enter(caller)?;
        self.connecting.fetch_add(1, Ordering::SeqCst);
        Some(Visit { to: Arc::clone(self), caller, was: Was::Connecting, is_connecting: true })
    }

    /// The same, but `None` is delayed while connects are pending, until one succeeds. A finished handshake ties the caller to
    /// this endpoint, so it must not finish while the application may be dead or hung.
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

/// A connection to an application. Once connected, it was an empty one, unless it is said that it was not.
#[derive(Debug)]
pub(crate) struct Visit {
    to: Arc<Strangers>,
    caller: Caller,
    was: Was,
    is_connecting: bool,
}

impl Visit {
    /// The application's kernel accepted the connection.
    pub(crate) fn connected(&mut self) {
        (self.was, self.is_connecting) = (Was::Empty, false);
        self.to.connected.fetch_add(1, Ordering::SeqCst);
        self.to.end_connect();
    }

    /// The caller proved itself, or nobody listened.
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
