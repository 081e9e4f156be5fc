//! The state machine of one catalog session. No I/O.
//!
//! Invariant: one write is in flight at a time. Changes made while it is in flight are coalesced into the next write,
//! without a debounce. A resumed session repeats a write with an unknown result, and the servers apply it only once. In a new session,
//! the digests reveal whether it was applied.

use super::catalog_diff::{CatalogUpload, ChangeSubject, is_retryable, removes_endpoints_of};
use prost::Message;
use sealane_agent_model::catalog::LocalCatalog;
use sealane_core::command::{CatalogChange, MAX_CATALOG_CHANGES};
use sealane_core::model::trust_bundle::Bundle;
use sealane_core::name::ServiceKey;
use sealane_core::reply::{CatalogResult, Refusal};
use sealane_core::time::Revision;
use sealane_proto::convert::field;
use sealane_proto::federation::v1 as wire;
use sealane_proto::{InvalidMessage, Wire};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Size limit of one catalog write; a single larger change is sent alone. Heartbeats queue behind a write, and at this size
/// are still answered in time on a 1 Mbit/s link.
const MAX_WRITE_BYTES: usize = 128 * 1024;
/// The backoff cap: a change that keeps exceeding a quota is resent once per this many retry rounds.
const MAX_ROUNDS_BETWEEN_RETRIES: u32 = 16;

/// The server's response to a write.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct CatalogWriteAck {
    /// The revision of the servers' replicated state when they acknowledged the write.
    pub(super) revision: Revision,
    /// For each service whose catalog changes were all sent: the servers' refusal, or `None` if they accepted them.
    pub(super) services: BTreeMap<ServiceKey, Option<Refusal>>,
    /// For each cluster-wide catalog part in the write, such as the trust bundle: the server's refusal, or `None` if
    /// accepted.
    pub(super) parts: BTreeMap<&'static str, Option<Refusal>>,
    /// Whether the servers now have the whole catalog.
    pub(super) synced: bool,
    /// All services that the servers refused. Set only for the write that completes the initial catalog sync. It replaces
    /// the refusals of earlier sessions.
    pub(super) all_refused: Option<BTreeSet<ServiceKey>>,
}

#[derive(Debug)]
struct InFlightWrite {
    write: wire::Write,
    /// Whether the write was sent on the current stream.
    is_sent: bool,
    subjects: Vec<ChangeSubject>,
    completes: bool,
}

/// One catalog session, starting after the server's `Want` message, which lists the catalog parts it needs.
#[derive(Debug)]
pub(super) struct CatalogUploadSession {
    sequence: u64,
    queue: VecDeque<CatalogChange>,
    in_flight: Option<InFlightWrite>,
    /// The catalog that the servers will have once all queued and in-flight changes are written.
    sent: CatalogUpload,
    synced: bool,
    /// The servers' revision at the last acknowledged write.
    revision: Revision,
    /// The last catalog that was fully acknowledged.
    settled: Option<Arc<LocalCatalog>>,
    /// The services that the servers refused since they were last sent in full, each with the first reason. Later refusals
    /// are consequences of the first.
    refused: BTreeMap<ServiceKey, Refusal>,
    /// The cluster-wide parts whose last change the servers refused.
    refused_parts: BTreeMap<&'static str, Refusal>,
    /// Whether changes that exceeded a quota should be resent.
    retry_due: bool,
    /// Whether the lanes and all refused changes should be resent, as they are in a new session.
    resend_due: bool,
    /// Counts retry timer ticks while a catalog change is refused for exceeding a quota, to back off its retries. It resets
    /// when a removal frees quota.
    rounds: u32,
}

impl CatalogUploadSession {
    /// Starts the catalog session by queueing the catalog parts that the server requested in `Want`.
    pub(super) fn begin(digested: CatalogUpload, want: wire::Want) -> Result<Self, InvalidMessage> {
        let queue = digested.initial_changes(want)?.into();
        Ok(CatalogUploadSession {
            sequence: 0,
            queue,
            in_flight: None,
            sent: digested,
            synced: false,
            revision: Revision::default(),
            settled: None,
            refused: BTreeMap::new(),
            refused_parts: BTreeMap::new(),
            retry_due: false,
            resend_due: false,
            rounds: 0,
        })
    }

    /// The sequence number of the last acknowledged write, after which the session can be resumed.
    pub(super) fn acknowledged_sequence(&self) -> Option<u64> {
        Some(self.sequence - u64::from(self.in_flight.is_some())).filter(|sequence| *sequence > 0)
    }

    /// Continues the session on a new stream.
    pub(super) fn resume(self) -> Self {
        let in_flight = self.in_flight.map(|flight| InFlightWrite { is_sent: false, ..flight });
        CatalogUploadSession { in_flight, resend_due: true, ..self }
    }

    fn is_interest_over_quota(&self) -> bool {
        self.refused_parts.get("namespaces").is_some_and(is_retryable)
    }

    /// The lanes, which the servers forget when the lease expires, and everything that the servers refused.
    fn changes_after_resume(&mut self) -> Vec<CatalogChange> {
        let [profile, gateways, bundle, interest] =
            ["profile", "gateways", "bundle", "namespaces"].map(|part| self.refused_parts.contains_key(part));
        let parts = wire::Want { shards: Vec::new(), profile, gateways, bundle, interest };
        self.sent.wanted_changes(&parts, std::mem::take(&mut self.refused).into_keys().collect())
    }

    /// Handles a retry timer tick for catalog changes that exceeded a quota. They are resent after new changes, with
    /// backoff: at ticks 1, 2, 4, 8 and 16, then every 16, until a removal frees quota.
    pub(super) fn retry_due(&mut self) {
        let idle = self.in_flight.is_none() && self.queue.is_empty();
        if idle && !self.is_interest_over_quota() && !self.refused.values().any(is_retryable) {
            self.rounds = 0;
            return;
        }
        self.rounds += 1;
        self.retry_due |=
            self.rounds.is_power_of_two() || self.rounds.is_multiple_of(MAX_ROUNDS_BETWEEN_RETRIES);
    }

    /// The next catalog write, if there are changes and no write is in flight.
    pub(super) fn next_write(&mut self, desired: &CatalogUpload) -> Option<wire::Write> {
        if let Some(flight) = &mut self.in_flight {
            return (!std::mem::replace(&mut flight.is_sent, true)).then(|| flight.write.clone());
        }
        if self.queue.is_empty() {
            self.queue = desired.changes_since(&self.sent, &mut self.refused).into();
            if self.queue.iter().any(frees_quota) {
                self.rounds = 0;
            }
            self.sent = desired.clone();
            if std::mem::take(&mut self.resend_due) {
                let changes = self.changes_after_resume();
                self.queue.extend(changes);
            }
            if std::mem::take(&mut self.retry_due) {
                self.queue.extend(self.is_interest_over_quota().then(|| self.sent.put_interest()));
                self.queue.extend(self.sent.retry_refused(&mut self.refused));
            }
        }
        let mut changes = Vec::new();
        let mut subjects = Vec::new();
        let (mut bytes, mut completes) = (0, false);
        let mut emptied = None;
        while let Some(change) = self.queue.pop_front() {
            let (message, subject) = (change.to_wire(), ChangeSubject::of(&change));
            bytes += message.encoded_len();
            let full =
                bytes > MAX_WRITE_BYTES && emptied.as_ref().is_none_or(|s| Some(s) != subject.service());
            // A change that removes endpoints is never the last of a write, so that their replacements go in the same write.
            let max_changes = MAX_CATALOG_CHANGES - usize::from(removes_endpoints_of(&change).is_some());
            if !changes.is_empty() && (full || changes.len() >= max_changes) {
                self.queue.push_front(change);
                break;
            }
            completes |= matches!(change, CatalogChange::Synced { .. });
            emptied = removes_endpoints_of(&change).cloned();
            subjects.push(subject);
            changes.push(message);
        }
        if changes.is_empty() {
            return None;
        }
        self.sequence += 1;
        let write = wire::Write { sequence: self.sequence, changes };
        self.in_flight = Some(InFlightWrite { write: write.clone(), is_sent: true, subjects, completes });
        Some(write)
    }

    /// Returns the catalog and its revision once the servers have acknowledged all of it. Returns each catalog only once.
    pub(super) fn take_acknowledged(&mut self) -> Option<(Arc<LocalCatalog>, Revision)> {
        let sent = &self.sent.catalog;
        let is_settled = self.settled.as_ref().is_some_and(|settled| Arc::ptr_eq(settled, sent));
        if is_settled || !self.synced || !self.queue.is_empty() || self.in_flight.is_some() {
            return None;
        }
        self.settled = Some(sent.clone());
        Some((sent.clone(), self.revision))
    }

    /// A revision at which the federation servers are known to have this trust bundle; `None` if that is not certain.
    pub(super) fn stored_revision(&self, bundle: &Bundle) -> Option<Revision> {
        let is_settled = self.synced && self.queue.is_empty() && self.in_flight.is_none();
        (is_settled && !self.refused_parts.contains_key("bundle") && self.sent.own.bundle == *bundle)
            .then_some(self.revision)
    }

    /// Processes the acknowledgement of a write.
    pub(super) fn on_written(&mut self, written: wire::Written) -> Result<CatalogWriteAck, InvalidMessage> {
        let Some(flight) = self.in_flight.take_if(|f| f.write.sequence == written.sequence) else {
            return Err(InvalidMessage::new("written.sequence", "does not match the write in flight"));
        };
        let mut out = CatalogWriteAck {
            revision: field::required(written.revision, "written.revision")?,
            ..CatalogWriteAck::default()
        };
        let result: CatalogResult = field::optional(written.result, "written.result")?.unwrap_or_default();
        let mut refused: BTreeMap<u32, Refusal> = result.refused.into_iter().collect();
        for (at, subject) in (0..).zip(&flight.subjects) {
            match (subject, refused.remove(&at)) {
                (ChangeSubject::Service(service), Some(refusal)) => {
                    self.refused.entry(service.clone()).or_insert(refusal);
                }
                (ChangeSubject::Service(_), None) => {}
                // A cluster-wide catalog part may have several changes in one write, and is refused if any of them is.
                (ChangeSubject::Cluster(part), refusal) => {
                    let first_refusal = out.parts.entry(part).or_default();
                    *first_refusal = first_refusal.take().or(refusal);
                }
            }
        }
        // Report no result (accepted or refused) yet for a service whose remaining changes are in the next catalog write.
        let next = self.queue.front().map(ChangeSubject::of);
        let unfinished = next.as_ref().and_then(ChangeSubject::service);
        for service in
            flight.subjects.iter().filter_map(ChangeSubject::service).filter(|s| Some(*s) != unfinished)
        {
            out.services.insert(service.clone(), self.refused.get(service).cloned());
        }
        for (part, refusal) in &out.parts {
            match refusal {
                Some(refusal) => self.refused_parts.insert(part, refusal.clone()),
                None => self.refused_parts.remove(part),
            };
        }
        self.revision = out.revision;
        self.synced |= flight.completes;
        out.all_refused = flight.completes.then(|| self.refused.keys().cloned().collect());
        out.synced = self.synced;
        Ok(out)
    }
}

fn frees_quota(change: &CatalogChange) -> bool {
    matches!(change, CatalogChange::RemoveExport { .. } | CatalogChange::RemoveEndpoints { .. })
}

#[cfg(test)]
mod tests;
