//! Limits the connections that are opened to an application for callers that have not authenticated yet.
//!
//! The proxy connects to the application before the TLS handshake ends, so that a dead application fails the handshake and
//! the caller retries elsewhere. If the caller then fails to authenticate, the application sees an empty connection. That
//! uses one of the application's connection slots, and some applications block a host after a few empty connections in a
//! row. So pending callers, plus those that failed since the last success, share a small limit. Above it, a caller must
//! authenticate first.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

/// The limit for connections to an application whose caller has not authenticated yet, plus those whose caller failed to
/// since the last success. MySQL may block a host after ten empty connections.
const MAX_PREAUTH_CONNECTS: u32 = 3;

/// Whether the caller has authenticated when the proxy connects to the application.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallerAuth {
    /// The caller is authenticated and authorized.
    Authenticated,
    /// The caller's handshake has not finished.
    Unauthenticated,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct PreauthCounts {
    /// Open connections whose caller has not authenticated yet.
    pending: u32,
    /// Connections whose caller failed to authenticate, since the last success.
    empty: u32,
}

impl PreauthCounts {
    /// Counts a new connection to the application. `None` if the caller is unauthenticated and the pre-authentication limit
    /// is reached.
    fn enter(self, caller: CallerAuth) -> Option<Self> {
        match caller {
            CallerAuth::Authenticated => Some(self),
            CallerAuth::Unauthenticated if self.pending + self.empty >= MAX_PREAUTH_CONNECTS => None,
            CallerAuth::Unauthenticated => Some(PreauthCounts { pending: self.pending + 1, ..self }),
        }
    }

    /// Updates the pre-authentication counts with the outcome of a connection to the application.
    fn leave(self, caller: CallerAuth, preauth_permit: ConnectOutcome) -> Self {
        let unknown = u32::from(caller == CallerAuth::Unauthenticated);
        let empty = match preauth_permit {
            ConnectOutcome::Harmless => 0,
            ConnectOutcome::Empty => self.empty + unknown,
            ConnectOutcome::Connecting => self.empty,
        };
        PreauthCounts { pending: self.pending - unknown, empty }
    }
}

/// The outcome of a connection from the proxy to the application, from the application's point of view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConnectOutcome {
    /// The caller was authorized, or the application is not listening. Either resets the count of connections to the
    /// application that closed without data.
    Harmless,
    /// The connection to the application closed without any data.
    Empty,
    /// The application has not accepted the connection yet.
    Connecting,
}

/// The pre-authentication limiter of one application, shared by all its services.
#[derive(Debug, Default)]
pub(crate) struct PreauthLimiter {
    count: Mutex<PreauthCounts>,
    /// The number of pending connects.
    connecting: AtomicU32,
    /// The number of successful connects to the application. The counter wraps.
    connected: AtomicU32,
    connect_ended: Notify,
}

impl PreauthLimiter {
    fn count(&self) -> MutexGuard<'_, PreauthCounts> {
        // Ignore lock poisoning: both counts are replaced in one assignment, so they are always consistent.
        self.count.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes a permit to connect to the application; `None` if the caller must authenticate first.
    fn try_acquire(self: &Arc<Self>, caller: CallerAuth) -> Option<PreauthPermit> {
        let mut count = self.count();
        *count = count.enter(caller)?;
        self.connecting.fetch_add(1, Ordering::SeqCst);
        Some(PreauthPermit {
            limiter: Arc::clone(self),
            caller,
            outcome: ConnectOutcome::Connecting,
            is_connecting: true,
        })
    }

    /// Like `try_acquire`, but if the limit is reached while other connects to the application are pending, waits for one to
    /// succeed before returning `None`. `None` makes the TLS handshake finish first, after which the caller cannot retry
    /// elsewhere, so it must not be returned while the application may be dead or hung.
    pub(crate) async fn acquire(self: &Arc<Self>, caller: CallerAuth) -> Option<PreauthPermit> {
        let connected = self.connected.load(Ordering::SeqCst);
        loop {
            let connect_ended = self.connect_ended.notified();
            if let Some(preauth_permit) = self.try_acquire(caller) {
                return Some(preauth_permit);
            }
            if self.connecting.load(Ordering::SeqCst) == 0
                || self.connected.load(Ordering::SeqCst) != connected
            {
                return self.try_acquire(caller);
            }
            connect_ended.await;
        }
    }

    fn end_connect(&self) {
        self.connecting.fetch_sub(1, Ordering::SeqCst);
        self.connect_ended.notify_waiters();
    }
}

/// A permit for one connection to an application. Once connected, it counts against the pre-authentication limit as an empty
/// connection (closed without data), unless `mark_harmless` is called.
#[derive(Debug)]
pub(crate) struct PreauthPermit {
    limiter: Arc<PreauthLimiter>,
    caller: CallerAuth,
    outcome: ConnectOutcome,
    is_connecting: bool,
}

impl PreauthPermit {
    /// Records that the application's kernel accepted the connection.
    pub(crate) fn connected(&mut self) {
        (self.outcome, self.is_connecting) = (ConnectOutcome::Empty, false);
        self.limiter.connected.fetch_add(1, Ordering::SeqCst);
        self.limiter.end_connect();
    }

    /// Records that the caller authenticated, or that the application is not listening.
    pub(crate) fn mark_harmless(mut self) {
        self.outcome = ConnectOutcome::Harmless;
    }
}

impl Drop for PreauthPermit {
    fn drop(&mut self) {
        let mut count = self.limiter.count();
        *count = count.leave(self.caller, self.outcome);
        drop(count);
        if self.is_connecting {
            self.limiter.end_connect();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use CallerAuth::{Authenticated, Unauthenticated};

    #[test]
    fn limits_concurrent_and_consecutive_unauthenticated_connects() {
        let count = |pending, empty| PreauthCounts { pending, empty };
        for (before, caller, after) in [
            (count(0, 0), Unauthenticated, Some(count(1, 0))),
            (count(2, 0), Unauthenticated, Some(count(3, 0))),
            (count(3, 0), Unauthenticated, None),
            (count(0, 3), Unauthenticated, None),
            (count(1, 2), Unauthenticated, None),
            (count(0, 3), Authenticated, Some(count(0, 3))),
        ] {
            assert_eq!(before.enter(caller), after, "{before:?} {caller:?}");
        }
        for (before, caller, was, after) in [
            (count(2, 1), Unauthenticated, ConnectOutcome::Empty, count(1, 2)),
            (count(2, 1), Unauthenticated, ConnectOutcome::Harmless, count(1, 0)),
            (count(2, 1), Authenticated, ConnectOutcome::Harmless, count(2, 0)),
            (count(2, 1), Authenticated, ConnectOutcome::Empty, count(2, 1)),
        ] {
            assert_eq!(before.leave(caller, was), after, "{before:?} {caller:?} {was:?}");
        }
    }

    #[test]
    fn successful_auth_or_refused_connect_resets_limit() {
        let application = Arc::new(PreauthLimiter::default());
        let preauth_permit = |caller| {
            let mut preauth_permit = application.try_acquire(caller)?;
            preauth_permit.connected();
            Some(preauth_permit)
        };
        let crowd: Vec<PreauthPermit> =
            (0..MAX_PREAUTH_CONNECTS).map(|_| preauth_permit(Unauthenticated).unwrap()).collect();
        assert!(preauth_permit(Unauthenticated).is_none(), "at once");
        drop(crowd);
        assert!(preauth_permit(Unauthenticated).is_none(), "in a row");
        preauth_permit(Authenticated).unwrap().mark_harmless();
        preauth_permit(Unauthenticated).unwrap().mark_harmless();
        assert_eq!(*application.count(), PreauthCounts::default());
    }
}
