//! The write guard, which decides whether the sink may write. Pure.
//!
//! Invariant: nothing is written until a preflight check has found that no other controller federates the cluster. The check
//! must have begun in the current term and membership state. Checks run one at a time, and only the first write waits for
//! one.

use super::preflight::GroundError;
use sealane_runtime::backoff::Backoff;
use std::time::Duration;
use tokio::time::Instant;

/// How often the check is repeated, since properties change and CRDs may be installed later.
const LOOK: Duration = Duration::from_secs(15);

/// The scope for which a preflight result is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stand {
    /// This replica's leadership term.
    pub(super) term: u32,
    /// Whether the cluster was removed from the federation.
    pub(super) over: bool,
}

/// The effect of a preflight check.
#[derive(Debug)]
pub(super) enum Verdict {
    /// Writing is allowed from now on.
    Cleared,
    /// No change.
    Same,
    /// Writing is blocked.
    Refused(GroundError),
}

/// The state of the preflight checks.
#[derive(Debug)]
pub(super) struct Footing {
    /// The current scope; `None` while this replica is not the leader.
    stand: Option<Stand>,
    /// The scope of the check in flight.
    looking: Option<Stand>,
    cleared: bool,
    /// When the next check is due; `None` for immediately.
    again: Option<Instant>,
    refused: Backoff,
}

impl Footing {
    /// Creates a guard that blocks writes. A failed check is retried with this initial and maximum backoff.
    pub(super) fn new(waits: (Duration, Duration)) -> Self {
        let refused = Backoff::new(waits.0, waits.1);
        Footing { stand: None, looking: None, cleared: false, again: None, refused }
    }

    /// Sets the scope. A changed scope invalidates the last result.
    pub(super) fn stand(&mut self, stand: Option<Stand>) {
        if self.stand != stand {
            (self.stand, self.cleared, self.again) = (stand, false, None);
        }
    }

    /// Whether writing is allowed.
    pub(super) fn is_clear(&self) -> bool {
        self.cleared
    }

    /// Returns whether a check is due, and marks it in flight until [`SinkWriteGuard::finish_check`].
    pub(super) fn look(&mut self, now: Instant) -> bool {
        let due = self.looking.is_none() && self.again.is_none_or(|at| at <= now);
        if due {
            self.looking = self.stand;
        }
        due && self.looking.is_some()
    }

    /// When the next check is due, if one is scheduled.
    pub(super) fn wakes(&self) -> Option<Instant> {
        self.again.filter(|_| self.looking.is_none())
    }

    /// Applies the result of a check.
    pub(super) fn looked(&mut self, found: Result<(), GroundError>, now: Instant) -> Verdict {
        if self.looking.take() != self.stand {
            return Verdict::Same;
        }
        let error = match found {
            Ok(()) => {
                self.refused.reset();
                self.again = Some(now + LOOK);
                let before = std::mem::replace(&mut self.cleared, true);
                return if before { Verdict::Same } else { Verdict::Cleared };
            }
            Err(error) => error,
        };
        if self.cleared && !error.is_somebody_else() {
            tracing::debug!(error = %error, "cannot check whether another controller federates the cluster");
            self.again = Some(now + LOOK);
            return Verdict::Same;
        }
        self.cleared = false;
        self.again = Some(now + self.refused.pause());
        Verdict::Refused(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAITS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(1));

    fn in_term(term: u32) -> Option<Stand> {
        Some(Stand { term, over: false })
    }

    fn somebody() -> Result<(), GroundError> {
        Err(GroundError::Controller("lighthouse".to_owned()))
    }

    #[test]
    fn nothing_is_written_before_a_look_of_this_term_found_nobody_else() {
        let (mut footing, now) = (Footing::new(WAITS), Instant::now());
        assert!(!footing.look(now), "another replica writes");
        footing.stand(in_term(1));
        assert!(footing.look(now) && !footing.look(now) && !footing.is_clear(), "one at a time");
        footing.stand(None);
        footing.stand(in_term(2));
        assert!(!footing.look(now), "the former one is not over");
        assert!(matches!(footing.looked(Ok(()), now), Verdict::Same));
        assert!(!footing.is_clear(), "it began in another term");
        assert!(footing.look(now));
        assert!(matches!(footing.looked(Ok(()), now), Verdict::Cleared));
        assert!(footing.is_clear());
        footing.stand(Some(Stand { term: 2, over: true }));
        assert!(!footing.is_clear() && footing.look(now), "the cluster belongs to nobody now");
    }

    #[test]
    fn while_it_is_looked_again_it_is_written_until_somebody_else_is_seen() {
        let (mut footing, mut now) = (Footing::new(WAITS), Instant::now());
        footing.stand(in_term(1));
        assert!(footing.look(now));
        footing.looked(Ok(()), now);
        for found in [Ok(()), Err(GroundError::Lost)] {
            assert!(!footing.look(now));
            now = footing.wakes().unwrap();
            assert!(footing.look(now) && footing.is_clear());
            assert_eq!(footing.wakes(), None, "the look itself wakes");
            assert!(matches!(footing.looked(found, now), Verdict::Same));
            assert!(footing.is_clear());
        }
        now = footing.wakes().unwrap();
        assert!(footing.look(now));
        assert!(matches!(footing.looked(somebody(), now), Verdict::Refused(_)));
        assert!(!footing.is_clear() && footing.wakes().is_some_and(|at| at <= now + WAITS.1 * 2));
    }
}
