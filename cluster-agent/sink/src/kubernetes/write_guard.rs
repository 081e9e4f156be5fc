//! The write guard, which decides whether the sink may write. Pure.
//!
//! Invariant: nothing is written until a preflight check has found that no other controller federates the cluster. The check
//! must have begun in the current term and membership state. Checks run one at a time, and only the first write waits for
//! one.

use super::preflight::SinkPreflightError;
use sealane_runtime::backoff::Backoff;
use std::time::Duration;
use tokio::time::Instant;

/// How often the preflight check is repeated, since ClusterProperties change and CRDs may be installed later.
const PREFLIGHT_INTERVAL: Duration = Duration::from_secs(15);

/// The leader term and federation membership state for which a preflight result is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PreflightScope {
    /// This replica's leadership term.
    pub(super) term: u32,
    /// Whether the cluster was removed from the federation.
    pub(super) removed: bool,
}

/// How the result of a preflight check changes whether the sink may write.
#[derive(Debug)]
pub(super) enum PreflightVerdict {
    /// The preflight check passed: the sink may write to the API server from now on.
    Cleared,
    /// The preflight check's result does not change whether the sink may write.
    Unchanged,
    /// The preflight check failed with this error, so the sink must not write.
    Refused(SinkPreflightError),
}

/// The state of the preflight checks.
#[derive(Debug)]
pub(super) struct SinkWriteGuard {
    /// The current leader term and federation membership state; `None` while this replica is not the leader.
    scope: Option<PreflightScope>,
    /// The leader term and membership state in which the running preflight check began.
    in_flight: Option<PreflightScope>,
    cleared: bool,
    /// When the next check is due; `None` for immediately.
    next_check: Option<Instant>,
    backoff: Backoff,
}

impl SinkWriteGuard {
    /// Creates a guard that blocks writes. A failed check is retried with this initial and maximum backoff.
    pub(super) fn new(backoff_range: (Duration, Duration)) -> Self {
        let backoff = Backoff::new(backoff_range.0, backoff_range.1);
        SinkWriteGuard { scope: None, in_flight: None, cleared: false, next_check: None, backoff }
    }

    /// Sets the current leader term and membership state. A change invalidates the last preflight result.
    pub(super) fn set_scope(&mut self, scope: Option<PreflightScope>) {
        if self.scope != scope {
            (self.scope, self.cleared, self.next_check) = (scope, false, None);
        }
    }

    /// Whether writing is allowed.
    pub(super) fn may_write(&self) -> bool {
        self.cleared
    }

    /// Returns whether a check is due, and marks it in flight until [`SinkWriteGuard::finish_check`].
    pub(super) fn begin_check(&mut self, now: Instant) -> bool {
        let due = self.in_flight.is_none() && self.next_check.is_none_or(|at| at <= now);
        if due {
            self.in_flight = self.scope;
        }
        due && self.in_flight.is_some()
    }

    /// When the next check is due, if one is scheduled.
    pub(super) fn next_wakeup(&self) -> Option<Instant> {
        self.next_check.filter(|_| self.in_flight.is_none())
    }

    /// Applies the result of a preflight check, and returns whether it allows or blocks writes.
    pub(super) fn finish_check(
        &mut self,
        found: Result<(), SinkPreflightError>,
        now: Instant,
    ) -> PreflightVerdict {
        if self.in_flight.take() != self.scope {
            return PreflightVerdict::Unchanged;
        }
        let error = match found {
            Ok(()) => {
                self.backoff.reset();
                self.next_check = Some(now + PREFLIGHT_INTERVAL);
                let before = std::mem::replace(&mut self.cleared, true);
                return if before { PreflightVerdict::Unchanged } else { PreflightVerdict::Cleared };
            }
            Err(error) => error,
        };
        if self.cleared && !error.is_ownership_conflict() {
            tracing::debug!(error = %error, "cannot check whether another controller federates the cluster");
            self.next_check = Some(now + PREFLIGHT_INTERVAL);
            return PreflightVerdict::Unchanged;
        }
        self.cleared = false;
        self.next_check = Some(now + self.backoff.next_delay());
        PreflightVerdict::Refused(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAITS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(1));

    fn in_term(term: u32) -> Option<PreflightScope> {
        Some(PreflightScope { term, removed: false })
    }

    fn other_controller() -> Result<(), SinkPreflightError> {
        Err(SinkPreflightError::Controller("lighthouse".to_owned()))
    }

    #[test]
    fn no_write_before_preflight_passes_in_this_term() {
        let (mut write_guard, now) = (SinkWriteGuard::new(WAITS), Instant::now());
        assert!(!write_guard.begin_check(now), "another replica writes");
        write_guard.set_scope(in_term(1));
        assert!(
            write_guard.begin_check(now) && !write_guard.begin_check(now) && !write_guard.may_write(),
            "one at a time"
        );
        write_guard.set_scope(None);
        write_guard.set_scope(in_term(2));
        assert!(!write_guard.begin_check(now), "the former one is not over");
        assert!(matches!(write_guard.finish_check(Ok(()), now), PreflightVerdict::Unchanged));
        assert!(!write_guard.may_write(), "it began in another term");
        assert!(write_guard.begin_check(now));
        assert!(matches!(write_guard.finish_check(Ok(()), now), PreflightVerdict::Cleared));
        assert!(write_guard.may_write());
        write_guard.set_scope(Some(PreflightScope { term: 2, removed: true }));
        assert!(
            !write_guard.may_write() && write_guard.begin_check(now),
            "the cluster belongs to nobody now"
        );
    }

    #[test]
    fn writes_continue_during_recheck_until_other_controller_is_found() {
        let (mut write_guard, mut now) = (SinkWriteGuard::new(WAITS), Instant::now());
        write_guard.set_scope(in_term(1));
        assert!(write_guard.begin_check(now));
        write_guard.finish_check(Ok(()), now);
        for found in [Ok(()), Err(SinkPreflightError::NotLeader)] {
            assert!(!write_guard.begin_check(now));
            now = write_guard.next_wakeup().unwrap();
            assert!(write_guard.begin_check(now) && write_guard.may_write());
            assert_eq!(write_guard.next_wakeup(), None, "the look itself wakes");
            assert!(matches!(write_guard.finish_check(found, now), PreflightVerdict::Unchanged));
            assert!(write_guard.may_write());
        }
        now = write_guard.next_wakeup().unwrap();
        assert!(write_guard.begin_check(now));
        assert!(matches!(write_guard.finish_check(other_controller(), now), PreflightVerdict::Refused(_)));
        assert!(
            !write_guard.may_write() && write_guard.next_wakeup().is_some_and(|at| at <= now + WAITS.1 * 2)
        );
    }
}
