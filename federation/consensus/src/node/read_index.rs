//! Pending linearizable reads. Each waits for a quorum to confirm the leader, then for the state to reach the read index.
//!
//! Raft silently drops a read request when there is no leader or the leader has not committed in its term. So each round has
//! its own number, is retried after a few ticks, and eventually expires.

use super::RequestToken;
use std::collections::BTreeMap;

/// Ticks after which an unconfirmed read index request is retried.
const RETRY_TICKS: u64 = 8;
/// Ticks after which a read expires.
const EXPIRE_TICKS: u64 = 200;

#[derive(Debug)]
struct ReadIndexRound {
    tokens: Vec<(RequestToken, u64)>,
    sent_at: u64,
}

/// The pending linearizable reads.
#[derive(Debug)]
pub(super) struct PendingReads {
    server: u64,
    next: u64,
    now: u64,
    rounds: BTreeMap<u64, ReadIndexRound>,
    /// Quorum-confirmed reads, keyed by the read index that they wait for.
    confirmed: BTreeMap<u64, Vec<RequestToken>>,
}

impl PendingReads {
    /// Creates an empty set of pending linearizable reads. `first` is where the numbering of read index requests starts. It
    /// must differ in every run of a server, because a leader that still holds a request with the same number answers it
    /// with the old read index.
    pub(super) fn new(server: u64, first: u64) -> Self {
        PendingReads { server, next: first, now: 0, rounds: BTreeMap::new(), confirmed: BTreeMap::new() }
    }

    /// Starts one read index request for a batch of reads, and returns the context that identifies it.
    pub(super) fn open(&mut self, tokens: Vec<RequestToken>) -> Vec<u8> {
        let tokens = tokens.into_iter().map(|t| (t, self.now)).collect();
        self.round(tokens)
    }

    fn round(&mut self, tokens: Vec<(RequestToken, u64)>) -> Vec<u8> {
        self.next = self.next.wrapping_add(1);
        self.rounds.insert(self.next, ReadIndexRound { tokens, sent_at: self.now });
        [self.server.to_be_bytes(), self.next.to_be_bytes()].concat()
    }

    /// Advances one tick. Returns the expired reads and, if unconfirmed reads are due for a retry, the context of a new read
    /// index request for them.
    pub(super) fn tick(&mut self) -> (Vec<RequestToken>, Option<Vec<u8>>) {
        self.now += 1;
        let now = self.now;
        let due: Vec<u64> =
            self.rounds.iter().filter(|(_, r)| now - r.sent_at >= RETRY_TICKS).map(|(n, _)| *n).collect();
        let tokens = due.iter().filter_map(|n| self.rounds.remove(n)).flat_map(|r| r.tokens);
        let (expired, again): (Vec<_>, Vec<_>) = tokens.partition(|(_, since)| now - since >= EXPIRE_TICKS);
        let again = if again.is_empty() { None } else { Some(self.round(again)) };
        (expired.into_iter().map(|(t, _)| t).collect(), again)
    }

    /// Records that a quorum confirmed the read round identified by `context`.
    pub(super) fn confirm(&mut self, context: &[u8], index: u64) {
        let Some((server, number)) = context.split_first_chunk::<8>() else { return };
        let Ok(number) = <[u8; 8]>::try_from(number) else { return };
        if u64::from_be_bytes(*server) != self.server {
            return;
        }
        if let Some(round) = self.rounds.remove(&u64::from_be_bytes(number)) {
            self.confirmed.entry(index).or_default().extend(round.tokens.into_iter().map(|(t, _)| t));
        }
    }

    /// Removes and returns the confirmed reads that can be served at index `applied`, each with its read index.
    pub(super) fn ready(&mut self, applied: u64) -> Vec<(RequestToken, u64)> {
        let later = self.confirmed.split_off(&(applied + 1));
        let ready = std::mem::replace(&mut self.confirmed, later);
        ready.into_iter().flat_map(|(index, tokens)| tokens.into_iter().map(move |t| (t, index))).collect()
    }
}
