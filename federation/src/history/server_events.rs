//! Observations of servers about each other: starts, losses and leaders. They are not in the log, so each server records its
//! own.
//!
//! Invariant: no server observes everything, least of all its own downtime. So a response merges the observations of all
//! servers and lists each event once.

use super::entry_builder::Entry;
use super::{Memory, Query};
use sealane_core::diagnostics::history::Kind;
use sealane_core::time::{Millis, Revision};
use std::collections::{BTreeMap, BTreeSet};

/// How many recent observations a server keeps in memory. Older ones are only in its files.
pub(super) const KEPT: usize = 1_000;
/// All running servers notice the same event within this window.
const TOGETHER_MS: u64 = 60_000;

impl Entry {
    /// Whether this entry is a server's observation.
    pub(super) fn is_observed(&self) -> bool {
        Kind::OBSERVED.iter().any(|kind| self.is(*kind))
    }

    fn is(&self, kind: Kind) -> bool {
        self.code == kind.as_str()
    }
}

/// Starts a query earlier by the dedup window, so that an event seen by one server before `since` and by another after it is
/// omitted.
pub(crate) fn widened(query: &Query) -> Query {
    Query { since: Millis(query.since.0.saturating_sub(TOGETHER_MS)), ..query.clone() }
}

/// Merges one server's history with the observations of all servers.
pub(crate) fn merge(memory: Memory, seen: Vec<Entry>, query: &Query) -> Memory {
    let (mut seen_there, mut entries): (Vec<Entry>, Vec<Entry>) =
        memory.entries.into_iter().partition(Entry::is_observed);
    seen_there.extend(seen.into_iter().filter(Entry::is_observed));
    entries.extend(once(seen_there).into_iter().filter(|entry| query.has(entry)));
    entries.sort_by_key(|entry| (entry.at, entry.revision.parse::<Revision>().unwrap_or_default()));
    let surplus = entries.len().saturating_sub(query.limit);
    entries.drain(..surplus);
    Memory { entries, more: memory.more || surplus > 0, ..memory }
}

/// Keeps the earliest observation of each event.
fn once(mut seen: Vec<Entry>) -> Vec<Entry> {
    seen.sort_by(|one, other| (one.at, &one.by, &one.code).cmp(&(other.at, &other.by, &other.code)));
    seen.dedup();
    let mut elections = BTreeSet::new();
    // By server: whether its last kept entry was a loss, and that entry's time.
    let mut last = BTreeMap::<String, (bool, u64)>::new();
    seen.retain(|entry| {
        if entry.is(Kind::LeaderElected) {
            return elections.insert(entry.what.clone());
        }
        let is_lost = entry.is(Kind::ServerLost);
        let is_told = last
            .get(&entry.name)
            .is_some_and(|(was_lost, at)| *was_lost == is_lost && entry.at - at < TOGETHER_MS);
        let is_news = !is_told || entry.is(Kind::ServerStarted);
        if is_news {
            last.insert(entry.name.clone(), (is_lost, entry.at));
        }
        is_news
    });
    seen
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::entry_builder;
    use sealane_core::diagnostics::history::{Change, leads, started};
    use sealane_core::diagnostics::problem::Subject;
    use sealane_core::identity::ServerId;

    fn seen(second: u64, by: u64, change: Change) -> Entry {
        entry_builder::entry(Revision::default(), Millis(second * 1_000), &format!("server {by}"), change)
    }

    fn of_1(kind: Kind) -> Change {
        Change { kind, subject: Subject::Server(ServerId(1)), what: kind.to_string() }
    }

    #[test]
    fn what_several_servers_saw_is_told_once_and_by_a_server_that_missed_it() {
        let moved = seen(5, 1, of_1(Kind::ServerMoved));
        let own = vec![moved.clone(), seen(30, 1, started(ServerId(1)))];
        let first = [
            seen(11, 2, leads(ServerId(2), 4)),
            seen(16, 3, of_1(Kind::ServerLost)),
            own[1].clone(),
            seen(45, 2, of_1(Kind::ServerLost)),
            seen(50, 3, of_1(Kind::ServerReturned)),
        ];
        let later = [
            seen(12, 3, leads(ServerId(2), 4)),
            seen(19, 2, of_1(Kind::ServerLost)),
            seen(33, 2, of_1(Kind::ServerReturned)),
            seen(54, 2, of_1(Kind::ServerReturned)),
        ];
        let told = |since, limit| {
            let memory = Memory { entries: own.clone(), ..Memory::default() };
            let query = Query { since: Millis(since), cluster: None, service: None, limit };
            let merged = merge(memory, later.iter().chain(&first).cloned().collect(), &query);
            (merged.entries, merged.more)
        };
        assert_eq!(told(0, 100), ([&[moved][..], &first].concat(), false));
        assert_eq!(told(0, 2), (first[3..].to_vec(), true));
        assert_eq!(told(17_000, 100).0[1..], first[2..], "the loss was seen before that");
    }
}
