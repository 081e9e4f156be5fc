//! Change events of a command, fine-grained enough to recompute only the affected view items.

use crate::identity::ClusterId;
use crate::name::ServiceKey;
use std::collections::{BTreeMap, BTreeSet};

/// The semantic changes made by one command, or by a batch (see [`StateEvents::merge`]).
///
/// A write that repeats the current state produces no event.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StateEvents {
    /// The shards (one cluster's export of one service, with its endpoints) that were created, changed or removed.
    pub shards: BTreeMap<(ServiceKey, ClusterId), ShardEvent>,
    /// The cluster properties that changed, by cluster.
    pub clusters: BTreeMap<ClusterId, BTreeSet<ClusterFact>>,
    /// The lanes (paths between clusters) whose health check verdict was added, changed or removed, as (reporting cluster,
    /// target cluster).
    pub lanes: BTreeSet<(ClusterId, ClusterId)>,
    /// The services whose [`ServiceOwnership`](crate::state::ServiceOwnership) changed.
    pub ownership: BTreeSet<ServiceKey>,
}

/// A change to a shard: one cluster's export of one service, with its endpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShardEvent {
    /// Whether the shard (one cluster's export of one service) existed before the change.
    pub existed: bool,
    /// Whether the export itself was added, changed or removed. If false, only its endpoints changed.
    pub export: bool,
}

/// A cluster property that views depend on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ClusterFact {
    /// The cluster joined or was removed.
    Membership,
    /// The cluster's default network.
    Network,
    /// The cluster's default locality.
    Locality,
    /// The addresses at which other clusters health check this cluster.
    Probes,
    /// The cluster's gateways.
    Gateways,
    /// The cluster's trust bundle.
    Bundle,
    /// The namespaces that the cluster imports into.
    Interest,
    /// The cluster's lease state.
    Lease,
    /// The cluster's drain.
    Drain,
}

impl StateEvents {
    /// Whether nothing changed that a view could depend on.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.shards.is_empty()
            && self.clusters.is_empty()
            && self.lanes.is_empty()
            && self.ownership.is_empty()
    }

    /// Merges in the change events of the next command, so that views are recomputed once per batch of commands.
    pub fn merge(&mut self, next: StateEvents) {
        for ((service, cluster), event) in next.shards {
            self.shard(service, cluster, event);
        }
        for (cluster, facts) in next.clusters {
            self.clusters.entry(cluster).or_default().extend(facts);
        }
        self.lanes.extend(next.lanes);
        self.ownership.extend(next.ownership);
    }

    pub(crate) fn shard(&mut self, service: ServiceKey, cluster: ClusterId, event: ShardEvent) {
        let merged = self.shards.entry((service, cluster)).or_insert(event);
        merged.export |= event.export;
    }

    pub(crate) fn fact(&mut self, cluster: ClusterId, fact: ClusterFact) {
        self.clusters.entry(cluster).or_default().insert(fact);
    }
}
