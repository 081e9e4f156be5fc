//! Caches a peer's summaries, so that it sends each only once. Pure.

use super::local_cache::Key;
use super::merge::Piece;
use sealane_core::diagnostics::summary::Summary;
use sealane_core::identity::ClusterId;
use sealane_proto::Wire;
use sealane_proto::servers::v1 as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The summaries received from one peer, by its connections, with its summary numbers.
#[derive(Debug, Clone, Default)]
pub(super) struct Known(BTreeMap<Key, (u64, Arc<Summary>)>);

impl Known {
    /// The summaries that the peer need not resend.
    pub(super) fn holds(&self) -> Vec<pb::Holding> {
        let holding = |(key, (number, _)): (&Key, &(u64, _))| pb::Holding {
            cluster: key.0.0,
            connection: key.1,
            number: *number,
        };
        self.0.iter().map(holding).collect()
    }

    /// The cached summary for `key`, if it has this sequence number.
    pub(super) fn get(&self, key: Key, number: u64) -> Option<Arc<Summary>> {
        let (known, summary) = self.0.get(&key)?;
        (*known == number).then(|| summary.clone())
    }

    /// Caches a summary. Older servers send no number, so theirs are not cached.
    pub(super) fn put(&mut self, key: Key, number: u64, summary: Arc<Summary>) {
        if number > 0 {
            self.0.insert(key, (number, summary));
        }
    }

    /// Adds the previous cache after an incomplete reply, so that the next reply gets further.
    pub(super) fn with(mut self, before: Known, most: usize) -> Known {
        let free = most.saturating_sub(self.0.len());
        for (key, known) in before.0.into_iter().take(free) {
            self.0.entry(key).or_insert(known);
        }
        self
    }
}

/// The local summaries that a peer says it has cached.
pub(super) fn held_there(holds: &[pb::Holding]) -> BTreeSet<(Key, u64)> {
    holds.iter().map(|one| ((ClusterId(one.cluster), one.connection), one.number)).collect()
}

/// Encodes a summary for a peer, omitting the content if the peer has it cached.
pub(super) fn to_wire(key: Key, piece: &Piece, there: &BTreeSet<(Key, u64)>) -> pb::HeldSummary {
    let is_there = there.contains(&(key, piece.number));
    pb::HeldSummary {
        cluster: key.0.0,
        age_ms: piece.age_ms,
        clock_ms: piece.clock_ms,
        summary: (!is_there).then(|| piece.summary.to_wire()),
        behind_ms: None,
        connection: key.1,
        number: piece.number,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EAST: Key = (ClusterId(1), 7);
    const WEST: Key = (ClusterId(2), 8);

    fn said(version: &str) -> Arc<Summary> {
        Arc::new(Summary { version: version.to_owned(), ..Summary::default() })
    }

    #[test]
    fn a_summary_is_sent_until_the_other_server_holds_it() {
        let piece = |number| Piece { summary: said("a"), number, age_ms: 5, clock_ms: -6 };
        let mut known = Known::default();
        let sent = |known: &Known, key, number| {
            let told = to_wire(key, &piece(number), &held_there(&known.holds()));
            assert_eq!(
                (told.age_ms, told.clock_ms, told.number),
                (5, -6, number),
                "this is told in any case"
            );
            told.summary.is_some()
        };
        assert!(sent(&known, EAST, 3));
        known.put(EAST, 3, said("a"));
        assert!(!sent(&known, EAST, 3));
        assert!(sent(&known, EAST, 4), "the agent said something new");
        assert!(sent(&known, WEST, 3), "another connection");
        assert_eq!((known.get(EAST, 3), known.get(EAST, 4)), (Some(said("a")), None));
    }

    #[test]
    fn what_an_older_server_sent_is_not_kept() {
        let mut known = Known::default();
        known.put((ClusterId(1), 0), 0, said("a"));
        assert_eq!((known.holds(), known.get((ClusterId(1), 0), 0)), (Vec::new(), None));
    }

    #[test]
    fn an_answer_that_broke_off_adds_to_what_was_known() {
        let (mut before, mut now) = (Known::default(), Known::default());
        before.put(EAST, 1, said("old"));
        before.put(WEST, 2, said("west"));
        now.put(EAST, 3, said("new"));
        let both = now.clone().with(before.clone(), 9);
        assert_eq!((both.get(EAST, 3), both.get(WEST, 2)), (Some(said("new")), Some(said("west"))));
        assert_eq!(now.with(before, 1).holds().len(), 1);
    }
}
