//! Selects the pooled session for a new stream, or decides to open one. Pure. Sessions that lead to different endpoints are
//! selected by slot instead.
//!
//! Sessions are opened only on demand, because an unused one would cost its application an empty connection. While one
//! stream opens a session, the others use the existing ones.

use super::STREAMS;
use std::time::Duration;

/// A stream that moves more bytes than this in one direction is a bulk transfer. A lost packet delays all streams of a
/// session, and most packets belong to bulk transfers.
const BULK: u64 = 1024 * 1024;

/// The selection input for one session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Seen {
    /// The number of open streams in the session.
    pub(crate) streams: u32,
    /// The peer's limit of concurrent streams. One more would wait until another ends.
    pub(crate) most: u32,
    /// The time since the session was opened.
    pub(crate) age: Duration,
    /// How long the peer takes to answer a new stream, in microseconds.
    pub(crate) answers: u32,
    /// Whether the peer has accepted a stream. Until then it may still refuse us.
    pub(crate) is_proven: bool,
    /// Whether the session carries a bulk transfer, which would delay other streams.
    pub(crate) has_bulk: bool,
    /// Whether the session has stopped responding to new streams.
    pub(crate) is_stalled: bool,
}

impl Seen {
    /// Whether the session can take a new stream.
    pub(crate) fn is_usable(&self, life: Duration) -> bool {
        let has_room = self.streams < self.most.min(STREAMS);
        self.is_proven && !self.has_bulk && !self.is_stalled && has_room && !is_over(self.age, life)
    }

    /// Whether the session is in the last fifth of its maximum age, and needs a successor.
    pub(crate) fn is_expiring(&self, life: Duration) -> bool {
        self.age >= life / 5 * 4
    }
}

/// The pooling rules for the sessions to one candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Rules {
    /// How long a session accepts new streams.
    pub(crate) life: Duration,
    /// How many endpoints the gateway assigns slots to; `None` if sessions have no slots.
    pub(crate) endpoints: Option<u32>,
}

/// The session for a new stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Choice {
    /// Use the session at this index.
    Take(usize),
    /// Open a new session.
    Open,
}

/// Chooses the fullest session that has room, so that streams share packets and spare sessions time out.
pub(crate) fn choose(seen: &[Seen], life: Duration, is_opening: bool) -> Choice {
    let usable = seen.iter().enumerate().filter(|(_, s)| s.is_usable(life));
    match usable.min_by_key(|(_, s)| (s.is_expiring(life), STREAMS - s.streams)) {
        Some((at, best)) if !best.is_expiring(life) || is_opening => Choice::Take(at),
        _ => Choice::Open,
    }
}

/// Whether a session of this age accepts no new streams.
pub(crate) fn is_over(age: Duration, life: Duration) -> bool {
    age >= life
}

/// Whether a stream with these byte counts is a bulk transfer in either direction.
pub(crate) fn is_bulk(sent: u64, received: u64) -> bool {
    sent.max(received) > BULK
}

/// Updates a peak EWMA of latency: it rises at once, and decays gradually.
pub(crate) fn learn(believed: u32, took: u32) -> u32 {
    if took >= believed { took } else { believed - (believed - took) / 4 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const LIFE: Duration = Duration::from_secs(15);

    fn session(streams: u32, age: u64, answers: u32) -> Seen {
        let age = Duration::from_secs(age);
        Seen { streams, most: u32::MAX, age, answers, is_proven: true, has_bulk: false, is_stalled: false }
    }

    #[test]
    fn a_stream_takes_what_there_is_and_opens_what_is_missing() {
        let fresh = session(0, 1, 100);
        let full = session(STREAMS, 1, 100);
        let unproven = Seen { is_proven: false, ..fresh };
        let busy = Seen { has_bulk: true, ..fresh };
        for (name, seen, is_opening, expected) in [
            ("none", vec![], false, Choice::Open),
            ("none, and one is opened", vec![], true, Choice::Open),
            ("one", vec![fresh], false, Choice::Take(0)),
            ("full", vec![full], true, Choice::Open),
            ("full for its far end", vec![Seen { most: 3, ..session(3, 1, 100) }], true, Choice::Open),
            ("unproven", vec![unproven], true, Choice::Open),
            ("stalled", vec![Seen { is_stalled: true, ..fresh }], true, Choice::Open),
            ("a bulk transfer", vec![busy], true, Choice::Open),
            ("one without a bulk transfer", vec![busy, session(9, 1, 900)], false, Choice::Take(1)),
            ("over", vec![session(0, 15, 100)], true, Choice::Open),
            ("soon over", vec![session(0, 13, 100)], false, Choice::Open),
            ("soon over, and one is opened", vec![session(0, 13, 100)], true, Choice::Take(0)),
            ("the fuller of one place", vec![fresh, session(3, 1, 900)], false, Choice::Take(1)),
            ("the successor", vec![session(3, 13, 100), fresh], false, Choice::Take(1)),
        ] {
            assert_eq!(choose(&seen, LIFE, is_opening), expected, "{name}");
        }
    }

    #[test]
    fn a_stream_that_ends_with_its_first_mebibyte_is_no_bulk_transfer() {
        assert!(!is_bulk(BULK, BULK));
        assert!(is_bulk(BULK + 1, 0) && is_bulk(0, BULK + 1));
    }

    #[test]
    fn a_place_that_becomes_slow_is_known_at_once_and_forgiven_by_and_by() {
        assert_eq!(learn(0, 100), 100);
        assert_eq!(learn(100, 1_000), 1_000);
        assert_eq!(learn(1_000, 200), 800);
        let settled = (0..50).fold(1_000_000, |believed, _| learn(believed, 100));
        assert!(settled < 110, "{settled}");
    }

    proptest! {
        #[test]
        fn no_stream_goes_where_it_may_not(
            seen in proptest::collection::vec((0..STREAMS + 8, 0u64..20, 0u32..9_999, any::<bool>(), any::<bool>()), 0..9),
            is_opening: bool,
        ) {
            let seen: Vec<Seen> = seen
                .into_iter()
                .map(|(streams, age, answers, is_proven, has_bulk)| Seen {
                    is_proven,
                    has_bulk,
                    ..session(streams, age, answers)
                })
                .collect();
            let may = |s: &Seen| s.is_proven && !s.has_bulk && s.streams < STREAMS && s.age < LIFE;
            match choose(&seen, LIFE, is_opening) {
                Choice::Take(at) => prop_assert!(may(&seen[at])),
                Choice::Open => prop_assert!(!is_opening || !seen.iter().any(may)),
            }
        }
    }
}
