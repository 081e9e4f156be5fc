//! Limits how many streams of one kind (export or watch) a cluster's agents may open to this server.
//!
//! Each agent replica uses one stream of each kind, and dead connections may leave a few more. Anything beyond that only
//! ties up server memory.

use super::AuthenticatedAgent;
use sealane_core::identity::ClusterId;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tonic::Status;

/// Maximum streams of one kind per cluster: the nine replicas that the chart allows, plus some dead connections.
const MAX_STREAMS_PER_CLUSTER: usize = 16;

/// Counts the open streams of one kind. Clones share it.
#[derive(Debug, Clone, Default)]
pub(super) struct ClusterStreamLimiter(Arc<Mutex<BTreeMap<ClusterId, usize>>>);

/// The permit of one open stream, released on drop.
#[derive(Debug)]
pub(super) struct ClusterStreamPermit {
    streams: ClusterStreamLimiter,
    cluster: ClusterId,
}

impl ClusterStreamLimiter {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<ClusterId, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Acquires a permit for one more stream.
    pub(super) fn acquire(&self, agent: &AuthenticatedAgent) -> Result<ClusterStreamPermit, Status> {
        let mut open = self.lock();
        let count = open.entry(agent.id).or_insert(0);
        if *count >= MAX_STREAMS_PER_CLUSTER {
            return Err(Status::resource_exhausted(format!(
                "cluster {} already has {MAX_STREAMS_PER_CLUSTER} streams of this kind to this server, which is the limit: end one \
                 of them first",
                agent.name
            )));
        }
        *count += 1;
        Ok(ClusterStreamPermit { streams: self.clone(), cluster: agent.id })
    }
}

impl Drop for ClusterStreamPermit {
    fn drop(&mut self) {
        let mut open = self.streams.lock();
        let left = open.get(&self.cluster).map_or(0, |count| count.saturating_sub(1));
        match left {
            0 => drop(open.remove(&self.cluster)),
            left => drop(open.insert(self.cluster, left)),
        }
    }
}
