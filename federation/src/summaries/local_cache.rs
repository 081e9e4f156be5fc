//! The latest summaries of the agents connected to this server. Pure: the caller passes the time.
//!
//! Invariant: summaries use bounded memory, whatever the number of agents and the size of their summaries.

use super::merge::Piece;
use sealane_core::diagnostics::summary::{Failure, Proxy, SidecarFault, Summary, Traffic, Unknown, Unread};
use sealane_core::identity::ClusterId;
use sealane_trust::clock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum number of agent replicas per cluster whose summaries are kept.
const REPLICAS: usize = 8;
/// How long a summary is kept after its connection ends. The agent may reconnect here or at another server.
const KEPT: Duration = Duration::from_secs(60);
/// Maximum memory for all summaries, enough for 500 clusters with 100 KiB each.
const MOST: usize = 64 << 20;
/// The approximate heap size of the names in one entry.
const NAMES: usize = 96;

/// One agent's connection: its cluster, and a number that no other connection to this server has.
pub(super) type Key = (ClusterId, u64);

#[derive(Debug)]
struct Held {
    summary: Arc<Summary>,
    number: u64,
    came: Instant,
    clock_ms: i64,
    gone: Option<Instant>,
    weight: usize,
}

/// The summaries, by connection.
#[derive(Debug, Default)]
pub(super) struct Book {
    held: BTreeMap<Key, Held>,
    weight: usize,
    /// The sequence number of the latest summary.
    last: u64,
}

impl Book {
    /// Stores an agent's summary and its clock offset.
    pub(super) fn put(&mut self, now: Instant, key: Key, summary: Summary, clock_ms: i64) {
        self.tidy(now);
        if !self.held.contains_key(&key) {
            self.make_place(key.0);
        }
        self.remove(key);
        let weight = weigh(&summary);
        self.weight += weight;
        self.last += 1;
        let (summary, number) = (Arc::new(summary), self.last);
        self.held.insert(key, Held { summary, number, came: now, clock_ms, gone: None, weight });
        while self.weight > MOST
            && let Some(largest) = self.largest_but(key)
        {
            self.remove(largest);
        }
    }

    /// Records that an agent's connection ended.
    pub(super) fn gone(&mut self, now: Instant, key: Key) {
        if let Some(held) = self.held.get_mut(&key) {
            held.gone = Some(now);
        }
        self.tidy(now);
    }

    /// All stored summaries, by cluster and connection.
    pub(super) fn pieces(&mut self, now: Instant) -> Vec<(Key, Piece)> {
        self.tidy(now);
        let piece = |held: &Held| Piece {
            summary: held.summary.clone(),
            number: held.number,
            age_ms: clock::millis(now.saturating_duration_since(held.came)),
            clock_ms: held.clock_ms,
        };
        self.held.iter().map(|(key, held)| (*key, piece(held))).collect()
    }

    /// Makes room for a new connection. Evicts a disconnected one's summary, which the reconnecting agent will resend, or
    /// else the oldest if the cluster is at its limit.
    fn make_place(&mut self, cluster: ClusterId) {
        let of_cluster = || self.held.range((cluster, 0)..=(cluster, u64::MAX));
        let lost = of_cluster().filter(|(_, held)| held.gone.is_some()).min_by_key(|(_, held)| held.gone);
        let oldest =
            || of_cluster().min_by_key(|(_, held)| held.came).filter(|_| of_cluster().count() >= REPLICAS);
        let place = lost.or_else(oldest).map(|(key, _)| *key);
        if let Some(key) = place {
            self.remove(key);
        }
    }

    fn largest_but(&self, key: Key) -> Option<Key> {
        let others = self.held.iter().filter(|(other, _)| **other != key);
        others.max_by_key(|(_, held)| held.weight).map(|(key, _)| *key)
    }

    fn remove(&mut self, key: Key) {
        if let Some(held) = self.held.remove(&key) {
            self.weight -= held.weight;
        }
    }

    fn tidy(&mut self, now: Instant) {
        let over = |held: &Held| held.gone.is_some_and(|at| now.saturating_duration_since(at) >= KEPT);
        let over: Vec<Key> = self.held.iter().filter(|(_, held)| over(held)).map(|(key, _)| *key).collect();
        over.into_iter().for_each(|key| self.remove(key));
    }
}

/// Estimates a summary's memory use in bytes.
fn weigh(summary: &Summary) -> usize {
    let proxies = summary.proxies.iter();
    let proxies = proxies.map(|p| size_of::<Proxy>() + p.pod.len() + p.version.len() + p.error.len());
    let failures = summary.failures.iter();
    let failures = failures.map(|f| size_of::<Failure>() + NAMES + f.place.len() + f.said.len());
    let unread = summary.unread.iter().map(|u| size_of::<Unread>() + u.subject.len() + u.why.len());
    let faults =
        summary.sidecar_faults.iter().map(|f| size_of::<SidecarFault>() + f.pod.len() + f.reason.len());
    size_of::<Summary>()
        + summary.version.len()
        + proxies.chain(failures).chain(unread).chain(faults).sum::<usize>()
        + summary.traffic.len() * (size_of::<Traffic>() + NAMES)
        + summary.unknown.len() * (size_of::<Unknown>() + NAMES)
        + size_of_val(summary.pod_ranges.as_slice())
}

#[cfg(test)]
mod tests {
    use super::*;

    const EAST: ClusterId = ClusterId(1);
    const WEST: ClusterId = ClusterId(2);

    fn said(version: &str) -> Summary {
        Summary { version: version.to_owned(), ..Summary::default() }
    }

    fn versions(book: &mut Book, now: Instant) -> Vec<(ClusterId, String)> {
        book.pieces(now).into_iter().map(|((id, _), piece)| (id, piece.summary.version.clone())).collect()
    }

    #[test]
    fn what_an_agent_said_is_kept_for_a_minute_after_its_connection() {
        let (start, mut book) = (Instant::now(), Book::default());
        let at = |s: u64| start + Duration::from_secs(s);
        book.put(at(0), (EAST, 1), said("old"), -3);
        book.put(at(10), (EAST, 1), said("new"), 5);
        let [(_, piece)] = &book.pieces(at(14))[..] else { panic!("not one") };
        assert_eq!((piece.summary.version.as_str(), piece.age_ms, piece.clock_ms), ("new", 4_000, 5));
        book.gone(at(20), (EAST, 1));
        assert_eq!(versions(&mut book, at(79)), [(EAST, "new".to_owned())]);
        assert_eq!(versions(&mut book, at(80)), Vec::new());
        assert_eq!(book.weight, 0);
    }

    #[test]
    fn an_agent_that_connects_anew_takes_the_place_of_its_former_connection() {
        let (now, mut book) = (Instant::now(), Book::default());
        book.put(now, (EAST, 1), said("a"), 0);
        book.put(now, (EAST, 2), said("b"), 0);
        book.put(now, (WEST, 3), said("c"), 0);
        book.gone(now, (EAST, 1));
        book.gone(now, (WEST, 3));
        book.put(now, (EAST, 4), said("a again"), 0);
        let all = [(EAST, "b"), (EAST, "a again"), (WEST, "c")].map(|(id, text)| (id, text.to_owned()));
        assert_eq!(versions(&mut book, now), all);
    }

    #[test]
    fn neither_many_connections_nor_long_summaries_fill_the_memory() {
        let (start, mut book) = (Instant::now(), Book::default());
        for n in 0..20 {
            book.put(start + Duration::from_secs(n), (EAST, n), said("x"), 0);
        }
        assert_eq!(book.held.keys().map(|(_, n)| *n).collect::<Vec<_>>(), (12..20).collect::<Vec<_>>());
        let long = "y".repeat(MOST / 3);
        for n in 0..5 {
            book.put(start, (ClusterId(10 + n), 0), said(&long), 0);
            assert!(book.weight <= MOST);
        }
        assert!(book.held.contains_key(&(ClusterId(14), 0)), "the newest stays");
        assert!(book.held.contains_key(&(EAST, 19)), "and who says little");
        assert_eq!(book.weight, book.held.values().map(|held| held.weight).sum::<usize>());
    }
}
