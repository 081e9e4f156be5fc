//! Lengthens the election timeout while elections follow each other quickly.
//!
//! On servers with little CPU, votes and heartbeat responses can take longer than the timeout, so that no leader lasts.

/// This many elections in quick succession are normal, as during a rolling restart.
const ELECTIONS_WITHOUT_BACKOFF: u32 = 3;
/// Each further election doubles the timeout, at most this often.
const MAX_DOUBLINGS: u32 = 3;
/// One election is forgotten when a leader has lasted for this many of the current election timeouts.
const TIMEOUTS_PER_STABLE_PERIOD: usize = 6;

#[derive(Debug, Default)]
pub(super) struct ElectionBackoff {
    term: u64,
    recent_elections: u32,
    stable_ticks: usize,
}

impl ElectionBackoff {
    /// Observes one tick, and returns the factor by which the election timeout is longer than `election_ticks`.
    pub(super) fn tick(&mut self, term: u64, has_leader: bool, election_ticks: usize) -> u8 {
        let is_new_term = std::mem::replace(&mut self.term, term) != term;
        if is_new_term {
            self.recent_elections =
                (self.recent_elections + 1).min(ELECTIONS_WITHOUT_BACKOFF + MAX_DOUBLINGS);
        }
        self.stable_ticks = if has_leader && !is_new_term { self.stable_ticks + 1 } else { 0 };
        if self.stable_ticks >= TIMEOUTS_PER_STABLE_PERIOD * election_ticks * usize::from(self.factor()) {
            (self.recent_elections, self.stable_ticks) = (self.recent_elections.saturating_sub(1), 0);
        }
        self.factor()
    }

    fn factor(&self) -> u8 {
        1 << self.recent_elections.saturating_sub(ELECTIONS_WITHOUT_BACKOFF)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timeout_grows_with_quick_elections_and_shrinks_only_under_a_lasting_leader() {
        let mut backoff = ElectionBackoff::default();
        assert_eq!([1, 2, 3, 4, 5, 6, 7].map(|term| backoff.tick(term, true, 10)), [1, 1, 1, 2, 4, 8, 8]);
        let mut after = |ticks, has_leader| (0..ticks).fold(0, |_, _| backoff.tick(7, has_leader, 10));
        assert_eq!(after(1_000, false), 8);
        assert_eq!([479, 1, 240, 120].map(|ticks| after(ticks, true)), [8, 4, 2, 1]);
    }
}
