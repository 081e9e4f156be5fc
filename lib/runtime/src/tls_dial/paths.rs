//! Remembers for each destination whether its network path passes the large post-quantum ClientHello. It has no I/O or clock.
//!
//! A *trial* tests a path with a classical handshake. Invariant: the rate of trials to a destination is limited, however many
//! connections wait for it, unless the peer answers them.

use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

const MAX_PATHS: usize = 1024;
/// The backoff between trials to a destination that answers neither ClientHello.
const MIN_TRIAL_INTERVAL: Duration = Duration::from_millis(600);
const MAX_TRIAL_INTERVAL: Duration = Duration::from_secs(10);
/// The backoff between post-quantum handshakes on a blocked path.
const MIN_RETRY_INTERVAL: Duration = Duration::from_secs(10);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// The hash of an address and a server name. The name counts because it selects the path behind a gateway.
pub(super) type PathKey = u64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PathState {
    /// The large ClientHello was answered.
    Open,
    /// It was not answered, and the cause is unknown.
    Suspect { is_trial_running: bool },
    /// Only the small ClientHello was answered.
    Blocked,
}

#[derive(Debug)]
struct Path {
    state: PathState,
    /// When the state began. Its age is the next backoff, which therefore doubles.
    since: Instant,
    /// When the next trial or retry is allowed.
    due: Instant,
}

/// How a dial begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FirstStep {
    Hybrid,
    /// The last post-quantum handshake failed, so this one counts as stalled early.
    HybridRetry,
    Classical,
}

/// How a post-quantum handshake went unanswered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Symptom {
    Stalled,
    Closed,
}

/// How a dial continues after a [`Symptom`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NextStep {
    Trial,
    Classical,
    /// Ask again at this time, or when a trial ends.
    WaitUntil(Instant),
    Fail,
}

/// What a trial's classical handshake got, while no post-quantum handshake was answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TrialResult {
    Inconclusive,
    /// A TLS error. It proves nothing, but the peer is alive, so the next dial may start a trial at once.
    Refused,
    Succeeded,
}

#[derive(Debug)]
pub(super) struct PathTable(BTreeMap<PathKey, Path>);

impl PathTable {
    pub(super) const fn new() -> Self {
        PathTable(BTreeMap::new())
    }

    pub(super) fn first_step(&mut self, key: PathKey, now: Instant) -> FirstStep {
        let Some(path) = self.0.get_mut(&key) else { return FirstStep::Hybrid };
        match path.state {
            PathState::Open => FirstStep::Hybrid,
            PathState::Suspect { .. } => FirstStep::HybridRetry,
            PathState::Blocked if now < path.due => FirstStep::Classical,
            PathState::Blocked => {
                path.due = now + (now - path.since).clamp(MIN_RETRY_INTERVAL, MAX_RETRY_INTERVAL);
                FirstStep::HybridRetry
            }
        }
    }

    pub(super) fn next_step(&mut self, key: PathKey, symptom: Symptom, now: Instant) -> NextStep {
        let suspect = PathState::Suspect { is_trial_running: false };
        let path = self.entry(key, now);
        if path.state == PathState::Open {
            // On a path that has worked, silence nearly always means a frozen or overloaded peer.
            let delay = if symptom == Symptom::Stalled { MAX_TRIAL_INTERVAL } else { Duration::ZERO };
            *path = Path { state: suspect, since: now, due: now + delay };
        }
        if path.state == PathState::Blocked {
            NextStep::Classical
        } else if now >= path.due {
            path.state = PathState::Suspect { is_trial_running: true };
            path.due = now + (now - path.since).clamp(MIN_TRIAL_INTERVAL, MAX_TRIAL_INTERVAL);
            NextStep::Trial
        } else if symptom == Symptom::Closed && path.state == suspect {
            NextStep::Fail
        } else {
            NextStep::WaitUntil(path.due)
        }
    }

    pub(super) fn end_trial(&mut self, key: PathKey, result: TrialResult, now: Instant) {
        let path = self.entry(key, now);
        let PathState::Suspect { is_trial_running } = &mut path.state else { return };
        *is_trial_running = false;
        match result {
            TrialResult::Inconclusive => {}
            TrialResult::Refused => path.due = now,
            TrialResult::Succeeded => {
                *path = Path { state: PathState::Blocked, since: now, due: now + MIN_RETRY_INTERVAL };
            }
        }
    }

    pub(super) fn record_open(&mut self, key: PathKey, now: Instant) {
        *self.entry(key, now) = Path { state: PathState::Open, since: now, due: now };
    }

    pub(super) fn forget(&mut self, key: PathKey) {
        self.0.remove(&key);
    }

    /// Returns a path, which is suspect if it is new. A full table evicts the path that has been due for longest.
    fn entry(&mut self, key: PathKey, now: Instant) -> &mut Path {
        if self.0.len() >= MAX_PATHS
            && !self.0.contains_key(&key)
            && let Some(oldest) = self.0.iter().min_by_key(|(_, path)| path.due).map(|(key, _)| *key)
        {
            self.forget(oldest);
        }
        let state = PathState::Suspect { is_trial_running: false };
        self.0.entry(key).or_insert(Path { state, since: now, due: now })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds below `end` at which `happens` returns true.
    fn seconds(start: Instant, end: u64, mut happens: impl FnMut(Instant) -> bool) -> Vec<u64> {
        (0..end).filter(|second| happens(start + Duration::from_secs(*second))).collect()
    }

    #[test]
    fn trials_back_off_and_begin_late_on_a_path_that_has_worked() {
        let (mut table, start) = (PathTable::new(), Instant::now());
        table.record_open(2, start);
        let mut trials =
            |key| seconds(start, 40, |now| table.next_step(key, Symptom::Stalled, now) == NextStep::Trial);
        assert_eq!(trials(1), [0, 1, 2, 4, 8, 16, 26, 36]);
        assert_eq!(trials(2), [10, 20, 30]);
    }

    #[test]
    fn blocked_path_is_retried_with_backoff() {
        let (mut table, start) = (PathTable::new(), Instant::now());
        table.end_trial(1, TrialResult::Succeeded, start);
        let retries = seconds(start, 2000, |now| table.first_step(1, now) != FirstStep::Classical);
        assert_eq!(retries, [10, 20, 40, 80, 160, 320, 640, 1240, 1840]);
    }

    #[test]
    fn full_table_evicts_open_paths_before_a_blocked_one() {
        let (mut table, now) = (PathTable::new(), Instant::now());
        table.end_trial(0, TrialResult::Succeeded, now);
        (1..1100).for_each(|key| table.record_open(key, now));
        assert_eq!((table.0.len(), table.first_step(0, now)), (MAX_PATHS, FirstStep::Classical));
    }
}
