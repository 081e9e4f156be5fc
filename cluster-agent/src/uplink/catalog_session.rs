//! One session of the catalog stream, without its I/O.
//!
//! Law: one write is under way at a time, and what changes meanwhile is coalesced into the next; nothing waits for
//! silence. A write whose fate is unknown ends with its session: the next session's digests tell what became of it.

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

/// The most bytes of changes in one write; a single larger change goes alone. Heartbeats wait behind it: on a road of a
/// megabit a second they are still answered in time.
const WRITE_BYTES: usize = 128 * 1024;
/// What is refused for good is sent again at every so many rounds.
const SELDOM: u32 = 16;

/// What the store answers to a write.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct Answer {
    /// Where the store is.
    pub(super) revision: Revision,
    /// For each service that was said to its end: refused (why) or in effect.
    pub(super) services: BTreeMap<ServiceKey, Option<Refusal>>,
    /// The same for each part of what the cluster says of itself.
    pub(super) parts: BTreeMap<&'static str, Option<Refusal>>,
    /// Whether the store now has the whole catalog.
    pub(super) synced: bool,
    /// With the write that completes it: of which services something is refused. Whatever a former session was told of
    /// others is over.
    pub(super) whole: Option<BTreeSet<ServiceKey>>,
}

#[derive(Debug)]
struct InFlight {
    sequence: u64,
    subjects: Vec<Subject>,
    completes: bool,
}

/// One session, from `want` on.
#[derive(Debug)]
pub(super) struct Session {
    sequence: u64,
    queue: VecDeque<CatalogChange>,
    in_flight: Option<InFlight>,
    /// What the store has once the queue is empty and nothing is in flight.
    sent: Upward,
    synced: bool,
    /// Where the store was when it last took a write.
    revision: Revision,
    /// What was last known to be there.
    settled: Option<Arc<Catalog>>,
    /// The services of which the store refused something since they were last sent whole, and why at first: what is refused
    /// after it only follows from it.
    refused: BTreeMap<ServiceKey, Refusal>,
    /// Whether there was no room for the namespaces that were last sent.
    crowded: bool,
    /// Whether what found no room is to be sent again.
    again: bool,
    /// Whether the store refused the roots that were last sent.
    rootless: bool,
    /// How often it was time for that since something was refused, or went and made room.
    rounds: u32,
}

impl Session {
    /// Answers the store's first question.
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

    /// Has what found no room tried again, behind what is new: every time would be too much for what is refused for good. So
    /// it is after 1, 2, 4, 8 and 16 calls, and then after each 16, until something goes and makes room.
    pub(super) fn again(&mut self) {
        let idle = self.in_flight.is_none() && self.queue.is_empty();
        if idle && !self.crowded && !self.refused.values().any(may_fit) {
            self.rounds = 0;
            return;
        }
        self.rounds += 1;
        self.again |= self.rounds.is_power_of_two() || self.rounds.is_multiple_of(SELDOM);
    }

    /// The next write, if there is something to say and nothing is under way.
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
            // What takes endpoints out is never the last one.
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

    /// The catalog that the store has as a whole, and where it is, where that is news.
    pub(super) fn settle(&mut self) -> Option<(Arc<Catalog>, Revision)> {
        let sent = &self.sent.catalog;
        let known = self.settled.as_ref().is_some_and(|settled| Arc::ptr_eq(settled, sent));
        if known || !self.synced || !self.queue.is_empty() || self.in_flight.is_some() {
            return None;
        }
        self.settled = Some(sent.clone());
        Some((sent.clone(), self.revision))
    }

    /// Where the store is, if it is known to have these roots.
    pub(super) fn stored(&self, bundle: &Bundle) -> Option<Revision> {
        let is_settled = self.synced && self.queue.is_empty() && self.in_flight.is_none();
        (is_settled && !self.rootless && self.sent.own.bundle == *bundle).then_some(self.revision)
    }

    /// A write was applied.
    pub(super) fn on_written(&mut self, written: wire::Written) -> Result<Answer, Invalid> {
        let Some(flight) = self.in_flight.take_if(|f| f.sequence == written.sequence) else {
            return Err(Invalid::new("written.sequence", "is of no write that is under way"));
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
                // Several changes may be of one part: it is refused when one of them is.
                (Subject::Cluster(part), refusal) => {
                    let said = out.parts.entry(part).or_default();
                    *said = said.take().or(refusal);
                }
            }
        }
        // The rest of a service may be in the next write.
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
