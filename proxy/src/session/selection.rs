//! Which session takes a new stream, and when another one is opened. Pure. [`slots`](super::slots) decides for sessions that
//! lead to different endpoints.
//!
//! A stream that is there opens what is missing: a session that nobody needs yet would cost its application a connection on
//! which nothing is said. While one opens a session, the others go on by those that there are.

use super::STREAMS;
use std::time::Duration;

/// What a stream may move in one direction before it is a bulk transfer, in bytes. A lost packet delays all streams of a session, and
/// most packets are those of bulk transfers.
const BULK: u64 = 1024 * 1024;

/// A session as the choice sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Seen {
    /// Its open streams.
    pub(crate) streams: u32,
    /// How many its far end takes at a time. One more would wait until another ends.
    pub(crate) most: u32,
    /// How long ago it began.
    pub(crate) age: Duration,
    /// How long its far end takes to answer a new stream, in microseconds.
    pub(crate) answers: u32,
    /// Whether a stream was ever taken: until then the far end may yet refuse us.
    pub(crate) is_proven: bool,
    /// Whether one of its streams is a bulk transfer, behind which others would wait.
    pub(crate) has_bulk: bool,
    /// Whether it has stopped answering new streams.
    pub(crate) is_stalled: bool,
}

impl Seen {
    /// Whether it takes a new stream.
    pub(crate) fn is_usable(&self, life: Duration) -> bool {
        let has_room = self.streams < self.most.min(STREAMS);
        self.is_proven && !self.has_bulk && !self.is_stalled && has_room && !is_over(self.age, life)
    }

    /// Whether it is in the last fifth of its life, and needs a successor.
    pub(crate) fn is_expiring(&self, life: Duration) -> bool {
        self.age >= life / 5 * 4
    }
}

/// What holds for the sessions to one place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Rules {
    /// How long a session takes new streams.
    pub(crate) life: Duration,
    /// How many endpoints the gateway assigns slots to; `None` if sessions have no slots.
    pub(crate) endpoints: Option<u32>,
}

/// What a new stream does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Choice {
    /// It goes by this session.
    Take(usize),
    /// It opens one.
    Open,
}

/// Chooses the fullest session that has room: its streams share their packets, and sessions that are not needed end.
pub(crate) fn choose(seen: &[Seen], life: Duration, is_opening: bool) -> Choice {
    let usable = seen.iter().enumerate().filter(|(_, s)| s.is_usable(life));
    match usable.min_by_key(|(_, s)| (s.is_expiring(life), STREAMS - s.streams)) {
        Some((at, best)) if !best.is_expiring(life) || is_opening => Choice::Take(at),
        _ => Choice::Open,
    }
}

/// Whether a session of this age takes no new streams.
pub(crate) fn is_over(age: Duration, life: Duration) -> bool {
    age >= life
}

/// Whether a stream that moved so many bytes in its two directions is a bulk transfer: one of them goes on and on.
pub(crate) fn is_bulk(sent: u64, received: u64) -> bool {
    sent.max(received) > BULK
}

/// What is believed of a far end after one more answer: the worse at once, the better by and by.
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
