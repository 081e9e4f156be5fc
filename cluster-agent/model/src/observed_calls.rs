//! The calls that the proxies of one agent replica have observed in the last 30 days. Pure.
//!
//! Invariant: the list is bounded in entries and in bytes, and says for which workloads it has dropped calls.

mod blind_spots;
mod encoding;
mod eviction;
mod interner;
#[cfg(test)]
mod tests;
mod workload;

pub use blind_spots::{BlindSpot, BlindSpotKind};
pub use sealane_core::diagnostics::observed::{CallRecord, ObservedCall, ObservedCaller};
pub use workload::{CallReporter, ObservedWorkload};

use crate::index::WorkloadIdentity;
use eviction::ListSize;
use interner::IdentityInterner;
use sealane_core::intern::share_if_equal;
use sealane_core::time::Millis;
use std::collections::BTreeMap;
use std::sync::Arc;

/// How long a call is kept after it was last seen.
pub const OBSERVED_CALL_TTL_MS: u64 = 30 * 24 * 3_600_000;
/// The maximum number of entries in the list.
pub const MAX_OBSERVED_CALLS: usize = 100_000;
/// The maximum number of entries of one workload. It bounds the time of an insertion.
pub const MAX_CALLS_PER_WORKLOAD: usize = 10_000;

/// The calls of one workload. They are copied on write.
pub type SharedRecords = Arc<Vec<Arc<CallRecord>>>;

/// The observed calls by workload. A clone shares the entries.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ObservedCalls {
    started: Millis,
    /// Each list is sorted by call, and not empty. A map would need twice the memory.
    ///
    /// Each record is allocated separately. Large lists of inline records would fragment the heap as they grow, and a report
    /// would copy all the records of its workload while a query reads a clone.
    workloads: BTreeMap<ObservedWorkload, SharedRecords>,
    identities: Arc<IdentityInterner>,
    /// When calls of a workload were last dropped. `None` stands for any workload.
    overflows: BTreeMap<Option<WorkloadIdentity>, Millis>,
    size: ListSize,
}

impl ObservedCalls {
    /// An empty list that starts to observe now.
    #[must_use]
    pub fn new(now: Millis) -> Self {
        ObservedCalls { started: now, ..Self::default() }
    }

    /// The start of the time that the list covers.
    #[must_use]
    pub fn window_start(&self, now: Millis) -> Millis {
        self.started.max(Millis(now.0.saturating_sub(OBSERVED_CALL_TTL_MS)))
    }

    /// The number of entries.
    #[must_use]
    pub fn entry_count(&self) -> usize {
        self.size.entries
    }

    /// The workloads and their calls, both sorted.
    pub fn workloads(&self) -> impl Iterator<Item = (&ObservedWorkload, &[Arc<CallRecord>])> {
        self.workloads.iter().map(|(workload, records)| (workload, records.as_slice()))
    }

    /// A snapshot of one workload's calls; empty if it has none.
    #[must_use]
    pub fn calls_of(&self, workload: &ObservedWorkload) -> SharedRecords {
        self.workloads.get(workload).cloned().unwrap_or_default()
    }

    /// Adds a call, or extends the time in which it was seen.
    pub fn record(&mut self, workload: &ObservedWorkload, mut record: CallRecord) {
        let records = Arc::make_mut(self.workloads.entry(workload.clone()).or_default());
        let now = record.last_seen;
        match records.binary_search_by(|known| known.call.cmp(&record.call)) {
            Ok(at) => {
                let known = Arc::make_mut(&mut records[at]);
                (known.last_seen, known.address) = (known.last_seen.max(now), record.address);
            }
            Err(at) => {
                self.size.add(ListSize::of_record(&record));
                if records.is_empty() {
                    self.size.add(ListSize::of_workload(workload));
                }
                Arc::make_mut(&mut self.identities).intern(&mut record.call);
                for neighbour in records.iter().skip(at.saturating_sub(1)).take(2) {
                    share_names(&mut record.call, &neighbour.call);
                }
                records.insert(at, Arc::new(record));
                if records.len() > MAX_CALLS_PER_WORKLOAD {
                    self.evict_from(std::slice::from_ref(workload), now);
                }
                self.evict_if_full(now);
            }
        }
    }
}

/// Lets neighbours in a sorted list store their common names once.
fn share_names(call: &mut ObservedCall, neighbour: &ObservedCall) {
    use ObservedCall::Inbound;
    use ObservedCaller::Mtls;
    if let Inbound { service, caller, .. } = call
        && let Inbound { service: known_service, caller: known_caller, .. } = neighbour
    {
        share_if_equal(service, known_service);
        if let (Mtls { cluster, .. }, Mtls { cluster: known, .. }) = (caller, known_caller) {
            share_if_equal(cluster, known);
        }
    }
}
