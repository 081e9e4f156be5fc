//! Selects the pooled session for a new stream, or decides to open one, without I/O. Sessions through a gateway with several
//! endpoints are selected by the `slots` module instead.
//!
//! Sessions are opened only on demand, because an unused one would open an empty connection to the called application. While
//! one stream opens a session, the other streams use the existing sessions.

use super::MAX_STREAMS;
use std::time::Duration;

/// A stream that moves more bytes than this in one direction is a bulk transfer. A lost packet delays all streams of a
/// session, and most packets belong to bulk transfers.
const BULK_THRESHOLD_BYTES: u64 = 1024 * 1024;

/// The load and state of one pooled session, used to select a session for a new stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SessionLoad {
    /// The number of open streams in the session.
    pub(crate) streams: u32,
    /// The peer's limit of concurrent streams in the session. A stream beyond the limit would wait until another ends.
    pub(crate) max_streams: u32,
    /// The time since the session was opened.
    pub(crate) age: Duration,
    /// How long the peer takes to answer a new stream, in microseconds.
    pub(crate) latency_us: u32,
    /// Whether the peer has accepted a stream. Until then it may still refuse us.
    pub(crate) is_confirmed: bool,
    /// Whether the session carries a bulk transfer, which would delay other streams.
    pub(crate) has_bulk: bool,
    /// Whether the session has stopped responding to new streams.
    pub(crate) is_stalled: bool,
}

impl SessionLoad {
    /// Whether the session can take a new stream.
    pub(crate) fn is_usable(&self, max_age: Duration) -> bool {
        let has_room = self.streams < self.max_streams.min(MAX_STREAMS);
        self.is_confirmed && !self.has_bulk && !self.is_stalled && has_room && !is_expired(self.age, max_age)
    }

    /// Whether the session is in the last fifth of its maximum age, and needs a successor.
    pub(crate) fn is_expiring(&self, max_age: Duration) -> bool {
        self.age >= max_age / 5 * 4
    }
}

/// The pooling rules for the sessions to one candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PoolRules {
    /// How long a session accepts new streams.
    pub(crate) max_age: Duration,
    /// The number of endpoints behind the gateway, which callers select by slot numbers in the SNI; `None` if sessions use
    /// no slots.
    pub(crate) endpoints: Option<u32>,
    /// The slot that the load balancer has picked. Otherwise the pool picks the least loaded one.
    pub(crate) slot: Option<u16>,
}

/// The session for a new stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SessionChoice {
    /// Use the session at this index.
    Reuse(usize),
    /// Open a new session.
    Open,
}

/// Chooses the fullest session that has room, so that streams share packets and spare sessions reach their idle timeout.
pub(crate) fn choose(sessions: &[SessionLoad], max_age: Duration, is_opening: bool) -> SessionChoice {
    let usable = sessions.iter().enumerate().filter(|(_, s)| s.is_usable(max_age));
    match usable.min_by_key(|(_, s)| (s.is_expiring(max_age), MAX_STREAMS - s.streams)) {
        Some((at, best)) if !best.is_expiring(max_age) || is_opening => SessionChoice::Reuse(at),
        _ => SessionChoice::Open,
    }
}

/// Whether a session of this age accepts no new streams.
pub(crate) fn is_expired(age: Duration, max_age: Duration) -> bool {
    age >= max_age
}

/// Whether a stream with these byte counts is a bulk transfer in either direction.
pub(crate) fn is_bulk(sent: u64, received: u64) -> bool {
    sent.max(received) > BULK_THRESHOLD_BYTES
}

/// Updates a peak EWMA of latency: it rises at once, and decays gradually.
pub(crate) fn update_latency(estimate: u32, sample: u32) -> u32 {
    if sample >= estimate { sample } else { estimate - (estimate - sample) / 4 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const LIFE: Duration = Duration::from_secs(15);

    fn session(streams: u32, age: u64, latency_us: u32) -> SessionLoad {
        let age = Duration::from_secs(age);
        SessionLoad {
            streams,
            max_streams: u32::MAX,
            age,
            latency_us,
            is_confirmed: true,
            has_bulk: false,
            is_stalled: false,
        }
    }

    #[test]
    fn stream_reuses_a_session_or_opens_one() {
        let fresh = session(0, 1, 100);
        let full = session(MAX_STREAMS, 1, 100);
        let unproven = SessionLoad { is_confirmed: false, ..fresh };
        let busy = SessionLoad { has_bulk: true, ..fresh };
        for (name, sessions, is_opening, expected) in [
            ("none", vec![], false, SessionChoice::Open),
            ("none, and one is opened", vec![], true, SessionChoice::Open),
            ("one", vec![fresh], false, SessionChoice::Reuse(0)),
            ("full", vec![full], true, SessionChoice::Open),
            (
                "full for its far end",
                vec![SessionLoad { max_streams: 3, ..session(3, 1, 100) }],
                true,
                SessionChoice::Open,
            ),
            ("unproven", vec![unproven], true, SessionChoice::Open),
            ("stalled", vec![SessionLoad { is_stalled: true, ..fresh }], true, SessionChoice::Open),
            ("a bulk transfer", vec![busy], true, SessionChoice::Open),
            ("one without a bulk transfer", vec![busy, session(9, 1, 900)], false, SessionChoice::Reuse(1)),
            ("over", vec![session(0, 15, 100)], true, SessionChoice::Open),
            ("soon over", vec![session(0, 13, 100)], false, SessionChoice::Open),
            ("soon over, and one is opened", vec![session(0, 13, 100)], true, SessionChoice::Reuse(0)),
            ("the fuller of one place", vec![fresh, session(3, 1, 900)], false, SessionChoice::Reuse(1)),
            ("the successor", vec![session(3, 13, 100), fresh], false, SessionChoice::Reuse(1)),
        ] {
            assert_eq!(choose(&sessions, LIFE, is_opening), expected, "{name}");
        }
    }

    #[test]
    fn a_stream_that_ends_with_its_first_mebibyte_is_no_bulk_transfer() {
        assert!(!is_bulk(BULK_THRESHOLD_BYTES, BULK_THRESHOLD_BYTES));
        assert!(is_bulk(BULK_THRESHOLD_BYTES + 1, 0) && is_bulk(0, BULK_THRESHOLD_BYTES + 1));
    }

    #[test]
    fn latency_estimate_rises_at_once_and_decays_gradually() {
        assert_eq!(update_latency(0, 100), 100);
        assert_eq!(update_latency(100, 1_000), 1_000);
        assert_eq!(update_latency(1_000, 200), 800);
        let settled = (0..50).fold(1_000_000, |estimate, _| update_latency(estimate, 100));
        assert!(settled < 110, "{settled}");
    }

    proptest! {
        #[test]
        fn only_eligible_sessions_are_selected(
            seen in proptest::collection::vec((0..MAX_STREAMS + 8, 0u64..20, 0u32..9_999, any::<bool>(), any::<bool>()), 0..9),
            is_opening: bool,
        ) {
            let seen: Vec<SessionLoad> = seen
                .into_iter()
                .map(|(streams, age, answers, is_proven, has_bulk)| SessionLoad {
                    is_confirmed: is_proven,
                    has_bulk,
                    ..session(streams, age, answers)
                })
                .collect();
            let may = |s: &SessionLoad| s.is_confirmed && !s.has_bulk && s.streams < MAX_STREAMS && s.age < LIFE;
            match choose(&seen, LIFE, is_opening) {
                SessionChoice::Reuse(at) => prop_assert!(may(&seen[at])),
                SessionChoice::Open => prop_assert!(!is_opening || !seen.iter().any(may)),
            }
        }
    }
}
