//! Whether the sink may write. Pure.
//!
//! Law: nothing is written before it was seen that nobody else federates the cluster, by a look that began in the term that
//! lasts, and for whom the cluster belongs to now. Looks are one after the other, and nothing but the first write waits for one.

use super::preflight::GroundError;
use sealane_runtime::backoff::Backoff;
use std::time::Duration;
use tokio::time::Instant;

/// How often it is looked again: properties change, and CRDs come later.
const LOOK: Duration = Duration::from_secs(15);

/// What a look holds for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stand {
    /// The term in which this replica writes.
    pub(super) term: u32,
    /// Whether the federation said goodbye.
    pub(super) over: bool,
}

/// What a look changed.
#[derive(Debug)]
pub(super) enum Verdict {
    /// It may be written from now on.
    Cleared,
    /// Nothing.
    Same,
    /// Nothing may be written.
    Refused(GroundError),
}

/// What is known of the ground.
#[derive(Debug)]
pub(super) struct Footing {
    /// What has to be seen now; `None` while another replica may write.
    stand: Option<Stand>,
    /// For what the look under way is.
    looking: Option<Stand>,
    cleared: bool,
    /// When it is looked next; `None` at once.
    again: Option<Instant>,
    refused: Backoff,
}

impl Footing {
    /// Nothing was seen yet; after a refusal it is looked again after these waits.
    pub(super) fn new(waits: (Duration, Duration)) -> Self {
        let refused = Backoff::new(waits.0, waits.1);
        Footing { stand: None, looking: None, cleared: false, again: None, refused }
    }

    /// This has to be seen now: what was seen for anything else does not hold.
    pub(super) fn stand(&mut self, stand: Option<Stand>) {
        if self.stand != stand {
            (self.stand, self.cleared, self.again) = (stand, false, None);
        }
    }

    /// Whether it may be written.
    pub(super) fn is_clear(&self) -> bool {
        self.cleared
    }

    /// Whether a look is due, which then is under way until [`Footing::looked`].
    pub(super) fn look(&mut self, now: Instant) -> bool {
        let due = self.looking.is_none() && self.again.is_none_or(|at| at <= now);
        if due {
            self.looking = self.stand;
        }
        due && self.looking.is_some()
    }

    /// When the next look is due, if that is known.
    pub(super) fn wakes(&self) -> Option<Instant> {
        self.again.filter(|_| self.looking.is_none())
    }

    /// Takes in what the look found.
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
            tracing::debug!(error = %error, "cannot look whether somebody else federates the cluster");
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
