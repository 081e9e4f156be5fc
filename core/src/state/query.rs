//! Indexed queries on the state.

use super::{Cluster, ExportTally, Shard, State};
use crate::identity::{ClusterId, ServerId};
use crate::name::{ClusterName, Namespace, ServiceKey};
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

/// Approximate size of a member cluster's record without its exports and namespaces: root certificates, gateways and lanes
/// (health check results).
pub(crate) const MEMBER_OVERHEAD_BYTES: u64 = 16 * 1024;
/// Approximate size of one namespace of a member, in its record and in the index.
pub(crate) const NAMESPACE_OVERHEAD_BYTES: u64 = 256;

impl State {
    /// Whether the federation has been created.
    #[must_use]
    pub fn is_founded(&self) -> bool {
        self.meta.cluster_version != 0
    }

    /// Looks up the current member cluster with this name.
    #[must_use]
    pub fn cluster_named(&self, name: &ClusterName) -> Option<&Arc<Cluster>> {
        self.clusters.get(self.by_name.get(name)?)
    }

    /// Looks up a cluster's shard of a service: its export and endpoints.
    #[must_use]
    pub fn shard(&self, service: &ServiceKey, cluster: ClusterId) -> Option<&Arc<Shard>> {
        self.shards.get(&(service.clone(), cluster))
    }

    /// The shards of one service (each exporting cluster's export and endpoints), by cluster id.
    pub fn shards_of(&self, service: &ServiceKey) -> impl Iterator<Item = (ClusterId, &Arc<Shard>)> {
        let range = (service.clone(), ClusterId(0))..=(service.clone(), ClusterId(u64::MAX));
        self.shards.range(range).map(|((_, cluster), shard)| (*cluster, shard))
    }

    /// The member clusters that have this namespace, in ID order.
    pub fn interested_in(&self, namespace: &Namespace) -> impl Iterator<Item = &Arc<Cluster>> {
        let range = (namespace.clone(), ClusterId(0))..=(namespace.clone(), ClusterId(u64::MAX));
        self.interested.range(range).filter_map(|(_, id)| self.clusters.get(id))
    }

    /// The services that one cluster exports, in order.
    pub fn services_of(&self, cluster: ClusterId) -> impl Iterator<Item = &ServiceKey> {
        let from = cluster_start(cluster);
        self.exported
            .range((from, Bound::Unbounded))
            .take_while(move |(id, _)| *id == cluster)
            .map(|(_, s)| s)
    }

    /// The number and size of a cluster's exports.
    #[must_use]
    pub fn tally(&self, cluster: ClusterId) -> ExportTally {
        self.tallies.get(&cluster).copied().unwrap_or_default()
    }

    /// Updates the export counts and sizes after a shard (an export with its endpoints) was added, replaced or removed.
    pub(crate) fn update_tally(&mut self, cluster: ClusterId, before: Option<&Shard>, after: Option<&Shard>) {
        let current = self.tally(cluster);
        let tally = current.with(before, after);
        match tally.services {
            0 => self.tallies.remove(&cluster),
            _ => self.tallies.insert(cluster, tally),
        };
        self.exports_bytes = self.exports_bytes.saturating_sub(current.bytes) + self.tally(cluster).bytes;
    }

    /// The approximate memory that the state uses on each server.
    #[must_use]
    pub fn estimated_bytes(&self) -> u64 {
        let members = self.clusters.len() as u64 * MEMBER_OVERHEAD_BYTES;
        let names = self.interested.len() as u64 * NAMESPACE_OVERHEAD_BYTES;
        self.exports_bytes + members + names
    }

    /// The server with the smallest state capacity, and that capacity. `None` if no server reported one.
    #[must_use]
    pub fn capacity(&self) -> Option<(ServerId, u64)> {
        let reporting = self.servers.values().filter(|server| server.capacity > 0);
        reporting.map(|server| (server.id, server.capacity)).min_by_key(|(_, bytes)| *bytes)
    }

    /// The services that any cluster exports from one namespace.
    #[must_use]
    pub fn services_in(&self, namespace: &Namespace) -> BTreeSet<ServiceKey> {
        let from = (ServiceKey::first_of(namespace), ClusterId(0));
        self.shards
            .range((Bound::Included(from), Bound::Unbounded))
            .map(|((service, _), _)| service)
            .take_while(|service| service.namespace == *namespace)
            .cloned()
            .collect()
    }

    /// All services that any cluster exports.
    #[must_use]
    pub fn services(&self) -> BTreeSet<ServiceKey> {
        self.shards.keys().map(|(service, _)| service.clone()).collect()
    }
}

impl Cluster {
    /// Whether keys of this generation are revoked, because the cluster was readmitted since.
    #[must_use]
    pub fn is_generation_revoked(&self, generation: u32) -> bool {
        generation < self.generation
    }
}

/// The lower bound for a range scan over one cluster's services in the `exported` index.
fn cluster_start(cluster: ClusterId) -> Bound<(ClusterId, ServiceKey)> {
    Bound::Included((cluster, ServiceKey::first()))
}
