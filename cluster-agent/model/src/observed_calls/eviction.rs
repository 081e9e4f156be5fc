//! Expires old calls, and keeps the list within its limits.
//!
//! A full list evicts from the ServiceAccount that uses the most memory, whatever labels its pods have. It evicts the kind of call that
//! this account has most of, so that outside hosts do not displace callers. Calls that were seen only once go first, then the oldest.

use super::interner::identity_bytes;
use super::{
    CallRecord, MAX_OBSERVED_CALLS, OBSERVED_CALL_TTL_MS, ObservedCall, ObservedCaller, ObservedCalls,
    ObservedWorkload,
};
use crate::index::WorkloadIdentity;
use sealane_core::diagnostics::outside::{OutsideDestination, OutsideHost};
use sealane_core::time::Millis;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

/// The limit on the estimated memory of the list.
const MAX_BYTES: usize = 19 << 20;
/// The memory of a record with its two reference counts, and of its pointer in a list that is at least half full.
const RECORD_BYTES: usize = size_of::<CallRecord>() + 4 * size_of::<usize>();
/// The memory of an allocated text beyond its length.
const TEXT_OVERHEAD_BYTES: usize = 32;
/// The memory of a workload without its labels and calls.
const WORKLOAD_BYTES: usize = 256;
/// The limit on the workloads whose overflow is remembered by name.
const MAX_OVERFLOWS: usize = 1_000;
/// An eviction frees this many percent, so that the next insertions need none.
const EVICTED_PERCENT: usize = 3;

/// The size of a part of the list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct ListSize {
    pub(super) entries: usize,
    /// An estimate of the memory, without the interned identities.
    bytes: usize,
}

impl ListSize {
    pub(super) fn of_record(record: &CallRecord) -> Self {
        let unshared = match &record.call {
            ObservedCall::Inbound { caller: ObservedCaller::PlaintextPod { account, .. }, .. } => {
                Some(account.as_str())
            }
            ObservedCall::Import { service, .. } | ObservedCall::Local(service) => {
                Some(service.name.as_str())
            }
            ObservedCall::Outside(OutsideDestination { host: OutsideHost::Name(name), .. }, _) => {
                Some(name.as_str())
            }
            ObservedCall::Inbound { .. } | ObservedCall::Outside(..) => None,
        };
        ListSize {
            entries: 1,
            bytes: RECORD_BYTES + unshared.map_or(0, |text| TEXT_OVERHEAD_BYTES + text.len()),
        }
    }

    pub(super) fn of_workload(workload: &ObservedWorkload) -> Self {
        let labels =
            workload.labels.iter().map(|(key, value)| key.len() + value.len() + 2 * TEXT_OVERHEAD_BYTES);
        ListSize { entries: 0, bytes: WORKLOAD_BYTES + labels.sum::<usize>() }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.entries += other.entries;
        self.bytes += other.bytes;
    }

    fn subtract(&mut self, other: Self) {
        self.entries -= other.entries;
        self.bytes -= other.bytes;
    }
}

fn kind_index(record: &CallRecord) -> usize {
    match record.call {
        ObservedCall::Inbound { .. } => 0,
        ObservedCall::Import { .. } => 1,
        ObservedCall::Outside(..) => 2,
        ObservedCall::Local(_) => 3,
    }
}

impl ObservedCalls {
    /// Removes what was last seen more than 30 days ago. Returns whether there were such calls.
    pub fn expire(&mut self, now: Millis) -> bool {
        let is_expired = |last_seen: Millis| now.since(last_seen) > OBSERVED_CALL_TTL_MS;
        self.overflows.retain(|_, last| !is_expired(*last));
        let stale =
            self.workloads().filter(|(_, records)| records.iter().any(|record| is_expired(record.last_seen)));
        let stale: Vec<_> = stale.map(|(workload, _)| workload.clone()).collect();
        for workload in &stale {
            self.remove(workload, |record| is_expired(record.last_seen));
        }
        !stale.is_empty()
    }

    pub(super) fn mark_overflow(&mut self, workload: Option<WorkloadIdentity>, now: Millis) {
        let has_room = self.overflows.len() < MAX_OVERFLOWS || self.overflows.contains_key(&workload);
        self.overflows.insert(workload.filter(|_| has_room), now);
    }

    fn exceeds_percent(&self, percent: usize) -> bool {
        self.size.entries > MAX_OBSERVED_CALLS / 100 * percent
            || self.size.bytes + self.identities.bytes() > MAX_BYTES / 100 * percent
    }

    pub(super) fn evict_if_full(&mut self, now: Millis) {
        if !self.exceeds_percent(100) {
            return;
        }
        let workloads: Vec<_> = self.workloads.keys().cloned().collect();
        let accounts = workloads.chunk_by(|a, b| a.namespace == b.namespace && a.account == b.account);
        let mut largest: BinaryHeap<_> = accounts.map(|account| (self.bytes_of(account), account)).collect();
        while self.exceeds_percent(100 - EVICTED_PERCENT)
            && let Some((_, account)) = largest.pop()
        {
            self.evict_from(account, now);
            largest.push((self.bytes_of(account), account));
        }
    }

    /// Evicts at least one call of the workloads of one ServiceAccount.
    pub(super) fn evict_from(&mut self, account: &[ObservedWorkload], now: Millis) {
        let mut kinds = [0_usize; 4];
        self.records_of(account).for_each(|record| kinds[kind_index(record)] += 1);
        let rank = |record: &CallRecord| {
            (Reverse(kinds[kind_index(record)]), record.last_seen > record.first_seen, record.last_seen)
        };
        let mut ranks: Vec<_> = self.records_of(account).map(rank).collect();
        ranks.sort_unstable();
        ranks.truncate(1 + ranks.len() * EVICTED_PERCENT / 100);
        let Some(&highest) = ranks.last() else { return };
        // The calls of one report have equal ranks, so evict only as many of the highest rank as were chosen.
        let mut ties = ranks.iter().filter(|rank| **rank == highest);
        for workload in account {
            self.remove(workload, |record| {
                rank(record) < highest || (rank(record) == highest && ties.next().is_some())
            });
        }
        self.mark_overflow(account.first().and_then(ObservedWorkload::identity), now);
    }

    fn records_of(&self, workloads: &[ObservedWorkload]) -> impl Iterator<Item = &CallRecord> {
        workloads
            .iter()
            .filter_map(|workload| self.workloads.get(workload))
            .flat_map(|records| records.iter().map(Arc::as_ref))
    }

    /// The memory that the workloads would use if they shared no identity.
    fn bytes_of(&self, workloads: &[ObservedWorkload]) -> usize {
        let listed = workloads.iter().filter(|workload| self.workloads.contains_key(*workload));
        let sizes =
            listed.map(ListSize::of_workload).chain(self.records_of(workloads).map(ListSize::of_record));
        let identities = self.records_of(workloads).map(|record| identity_bytes(&record.call));
        sizes.map(|size| size.bytes).chain(identities).sum()
    }

    fn remove(&mut self, workload: &ObservedWorkload, mut is_removed: impl FnMut(&CallRecord) -> bool) {
        let Some(records) = self.workloads.get_mut(workload).map(Arc::make_mut) else { return };
        for record in records.extract_if(.., |record| is_removed(record)) {
            self.size.subtract(ListSize::of_record(&record));
            Arc::make_mut(&mut self.identities).release(&record.call);
        }
        records.shrink_to_fit();
        if records.is_empty() {
            self.workloads.remove(workload);
            self.size.subtract(ListSize::of_workload(workload));
        }
    }
}
