//! `sessionAffinity: ClientIP` for local Services. A hash alone would move clients to new pods, so the proxy remembers its pod.
//!
//! A meshed proxy has one client, its own pod. So there is one entry for each Service port.

use sealane_balance::connection_picker::{CandidateState, PickSeed, pick};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// Kubernetes' default for `timeoutSeconds`.
const DEFAULT_TIMEOUT_S: u32 = 10_800;
/// At this size, the table evicts an entry whose Service is no longer subscribed.
const MAX_ENTRIES: usize = 4096;

#[derive(Debug, Clone, Copy)]
struct RememberedPod {
    affinity_hash: u64,
    expires: Instant,
}

type Entry = Mutex<Option<RememberedPod>>;

fn lock(entry: &Entry) -> MutexGuard<'_, Option<RememberedPod>> {
    // Ignore poisoning: no update under this lock can be left half done.
    entry.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The remembered pods, by cluster IP and port. They outlive subscriptions, whose idle timeout may be shorter.
#[derive(Debug, Default)]
pub(crate) struct AffinityTable(BTreeMap<SocketAddr, Arc<Entry>>);

impl AffinityTable {
    pub(crate) fn of_port(&mut self, port: SocketAddr, timeout_s: Option<u32>) -> ClientAffinity {
        if self.0.len() >= MAX_ENTRIES && !self.0.contains_key(&port) {
            let unused = self.0.iter().filter(|(_, entry)| Arc::strong_count(entry) == 1);
            if let Some((&evicted, _)) = unused.min_by_key(|(_, entry)| lock(entry).map(|pod| pod.expires)) {
                self.0.remove(&evicted);
            }
        }
        let timeout = Duration::from_secs(timeout_s.unwrap_or(DEFAULT_TIMEOUT_S).into());
        ClientAffinity { entry: Arc::clone(self.0.entry(port).or_default()), timeout }
    }
}

/// The affinity of one Service port.
#[derive(Debug, Clone)]
pub(crate) struct ClientAffinity {
    entry: Arc<Entry>,
    timeout: Duration,
}

impl ClientAffinity {
    /// Returns the affinity hash of the client's pod, and restarts the timeout. `candidates` are ordered by priority. The client
    /// keeps its pod while that has the first priority, so it returns there after an ejection.
    pub(crate) fn pod(
        &self,
        candidates: impl Iterator<Item = CandidateState> + Clone,
        client: u64,
        now: Instant,
    ) -> Option<u64> {
        let first = candidates.clone().next()?.priority;
        let preferred = candidates.take_while(|candidate| candidate.priority == first);
        let mut entry = lock(&self.entry);
        let affinity_hash = match *entry {
            Some(pod)
                if now < pod.expires && preferred.clone().any(|c| c.affinity_hash == pod.affinity_hash) =>
            {
                pod.affinity_hash
            }
            _ => {
                let preferred: Vec<_> = preferred.collect();
                preferred[pick(&preferred, PickSeed::Client(client))?].affinity_hash
            }
        };
        *entry = Some(RememberedPod { affinity_hash, expires: now + self.timeout });
        Some(affinity_hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_balance::EjectionState;
    use std::ops::Range;

    #[test]
    fn client_keeps_its_pod_until_it_is_idle_or_the_pod_is_gone() {
        let (mut table, start) = (AffinityTable::default(), Instant::now());
        let mut call = |pods: Range<u64>, second| {
            let (priority, state) = ((0, 0), EjectionState::Healthy);
            let pods = pods.map(|affinity_hash| CandidateState {
                priority,
                weight: 1,
                state,
                tried: false,
                affinity_hash,
            });
            table
                .of_port(([10, 96, 0, 1], 80).into(), Some(10))
                .pod(pods, 7, start + Duration::from_secs(second))
                .unwrap()
        };
        assert_eq!([call(0..1, 0), call(0..100, 9), call(0..100, 18)], [0; 3]);
        assert_ne!(call(0..100, 28), 0);
        assert_eq!([call(100..101, 29), call(0..101, 30)], [100; 2]);
    }
}
