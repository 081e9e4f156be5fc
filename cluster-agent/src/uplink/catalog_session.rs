//! The state machine of one catalog session. No I/O.
//!
//! Invariant: one write is in flight at a time, and changes meanwhile are coalesced into the next, without a debounce. A
//! write with an unknown result ends with its session; the next session's digests reveal whether it was applied.

use super::catalog_diff::{Subject, Upward, empties, may_fit};
use prost::Message;
use sealane_agent_model::catalog::Catalog;
use sealane_core::command::{CATALOG_CHANGES, CatalogChange};
use sealane_core::model::trust_bundle::Bundle;
use sealane_core::name::ServiceKey;
use sealane_core::reply::{CatalogResult, Refusal};
use sealane_core::time::Revision;
use sealane_proto::convert::field;
use sealane_proto::federation::v1 as wire;
use sealane_proto::{Invalid, Wire};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// A single larger change is sent alone. Heartbeats queue behind a write, and at this size are still answered in time on a 1
/// Mbit/s link.
const WRITE_BYTES: usize = 128 * 1024;
/// Permanently refused changes are resent once per this many rounds.
const SELDOM: u32 = 16;

/// The server's response to a write.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct Answer {
    /// The servers' revision.
    pub(super) revision: Revision,
    /// For each service whose changes were all sent: the refusal, or `None` if accepted.
    pub(super) services: BTreeMap<ServiceKey, Option<Refusal>>,
    /// For each cluster-wide part: the refusal, or `None` if accepted.
    pub(super) parts: BTreeMap<&'static str, Option<Refusal>>,
    /// Whether the servers now have the whole catalog.
    pub(super) synced: bool,
    /// Set on the write that completes the sync: all services with a refusal. It supersedes the refusals of earlier
    /// sessions.
    pub(super) whole: Option<BTreeSet<ServiceKey>>,
}

#[derive(Debug)]
struct InFlight {
    sequence: u64,
    subjects: Vec<Subject>,
    completes: bool,
}

/// One catalog session, from the server's `Want` on.
#[derive(Debug)]
pub(super) struct Session {
    sequence: u64,
    queue: VecDeque<CatalogChange>,
    in_flight: Option<InFlight>,
    /// What the servers have once the queue is empty and nothing is in flight.
    sent: Upward,
    synced: bool,
    /// The servers' revision at the last acknowledged write.
    revision: Revision,
    /// The last catalog that was fully acknowledged.
    settled: Option<Arc<Catalog>>,
    /// The services with a refusal since they were last sent whole, each with the first reason. Later refusals only follow
    /// from it.
    refused: BTreeMap<ServiceKey, Refusal>,
    /// Whether the last sent namespaces exceeded the quota.
    crowded: bool,
    /// Whether changes that exceeded a quota should be resent.
    again: bool,
    /// Whether the servers refused the last sent bundle.
    rootless: bool,
    /// The retry rounds since the last refusal, or since a removal freed quota.
    rounds: u32,
}

impl Session {
    /// Starts the session by answering the server's `Want`.
    pub(super) fn begin(digested: Upward, want: wire::Want) -> Result<Self, Invalid> {
        let queue = digested.answer(want)?.into();
        Ok(Session {
            sequence: 0,
            queue,
            in_flight: None,
            sent: digested,
            synced: false,
            revision: Revision::default(),
            settled: None,
            refused: BTreeMap::new(),
            crowded: false,
            again: false,
            rootless: false,
            rounds: 0,
        })
    }

    /// Counts a retry round for changes that exceeded a quota. They are resent after new changes, with backoff: after 1, 2,
    /// 4, 8 and 16 calls, then every 16, until a removal frees quota.
    pub(super) fn again(&mut self) {
        let idle = self.in_flight.is_none() && self.queue.is_empty();
        if idle && !self.crowded && !self.refused.values().any(may_fit) {
            self.rounds = 0;
            return;
        }
        self.rounds += 1;
        self.again |= self.rounds.is_power_of_two() || self.rounds.is_multiple_of(SELDOM);
    }

    /// The next write, if there are changes and none is in flight.
    pub(super) fn next(&mut self, desired: &Upward) -> Option<wire::Write> {
        if self.in_flight.is_some() {
            return None;
        }
        if self.queue.is_empty() {
            self.queue = desired.since(&self.sent, &mut self.refused).into();
            if self.queue.iter().any(makes_room) {
                self.rounds = 0;
            }
            self.sent = desired.clone();
            if std::mem::take(&mut self.again) {
                self.queue.extend(self.crowded.then(|| self.sent.put_interest()));
                self.queue.extend(self.sent.again(&mut self.refused));
            }
        }
        let mut changes = Vec::new();
        let mut subjects = Vec::new();
        let (mut bytes, mut completes) = (0, false);
        let mut emptied = None;
        while let Some(change) = self.queue.pop_front() {
            let (message, subject) = (change.to_wire(), Subject::of(&change));
            bytes += message.encoded_len();
            let full = bytes > WRITE_BYTES && emptied.as_ref().is_none_or(|s| Some(s) != subject.service());
            // A change that removes endpoints is never the last of a write.
            let most = CATALOG_CHANGES - usize::from(empties(&change).is_some());
            if !changes.is_empty() && (full || changes.len() >= most) {
                self.queue.push_front(change);
                break;
            }
            completes |= matches!(change, CatalogChange::Synced { .. });
            emptied = empties(&change).cloned();
            subjects.push(subject);
            changes.push(message);
        }
        if changes.is_empty() {
            return None;
        }
        self.sequence += 1;
        self.in_flight = Some(InFlight { sequence: self.sequence, subjects, completes });
        Some(wire::Write { sequence: self.sequence, changes })
    }

    /// The fully acknowledged catalog and its revision, if not yet returned.
    pub(super) fn settle(&mut self) -> Option<(Arc<Catalog>, Revision)> {
        let sent = &self.sent.catalog;
        let known = self.settled.as_ref().is_some_and(|settled| Arc::ptr_eq(settled, sent));
        if known || !self.synced || !self.queue.is_empty() || self.in_flight.is_some() {
            return None;
        }
        self.settled = Some(sent.clone());
        Some((sent.clone(), self.revision))
    }

    /// The servers' revision, if they are known to have this bundle.
    pub(super) fn stored(&self, bundle: &Bundle) -> Option<Revision> {
        let is_settled = self.synced && self.queue.is_empty() && self.in_flight.is_none();
        (is_settled && !self.rootless && self.sent.own.bundle == *bundle).then_some(self.revision)
    }

    /// Processes the acknowledgement of a write.
    pub(super) fn on_written(&mut self, written: wire::Written) -> Result<Answer, Invalid> {
        let Some(flight) = self.in_flight.take_if(|f| f.sequence == written.sequence) else {
            return Err(Invalid::new("written.sequence", "does not match the write in flight"));
        };
        let mut out =
            Answer { revision: field::present(written.revision, "written.revision")?, ..Answer::default() };
        let result: CatalogResult = field::optional(written.result, "written.result")?.unwrap_or_default();
        let mut refused: BTreeMap<u32, Refusal> = result.refused.into_iter().collect();
        for (at, subject) in (0..).zip(&flight.subjects) {
            match (subject, refused.remove(&at)) {
                (Subject::Service(service), Some(refusal)) => {
                    self.refused.entry(service.clone()).or_insert(refusal);
                }
                (Subject::Service(_), None) => {}
                // A part may have several changes, and is refused if any of them is.
                (Subject::Cluster(part), refusal) => {
                    let said = out.parts.entry(part).or_default();
                    *said = said.take().or(refusal);
                }
            }
        }
        // A service's remaining changes may be in the next write.
        let next = self.queue.front().map(Subject::of);
        let unfinished = next.as_ref().and_then(Subject::service);
        for service in flight.subjects.iter().filter_map(Subject::service).filter(|s| Some(*s) != unfinished)
        {
            out.services.insert(service.clone(), self.refused.get(service).cloned());
        }
        if let Some(refusal) = out.parts.get("bundle") {
            self.rootless = refusal.is_some();
        }
        if let Some(refusal) = out.parts.get("namespaces") {
            self.crowded = refusal.as_ref().is_some_and(may_fit);
        }
        self.revision = out.revision;
        self.synced |= flight.completes;
        out.whole = flight.completes.then(|| self.refused.keys().cloned().collect());
        out.synced = self.synced;
        Ok(out)
    }
}

fn makes_room(change: &CatalogChange) -> bool {
    matches!(change, CatalogChange::RemoveExport { .. } | CatalogChange::RemoveEndpoints { .. })
}

#[cfg(test)]
mod tests;
