//! Indexed queries on the state.

use super::{Cluster, ExportTally, Shard, State};
use crate::identity::{ClusterId, ServerId};
use crate::name::{ClusterName, Namespace, ServiceKey};
use std::collections::BTreeSet;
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
        self.services_from(cluster, ServiceKey::first())
    }

    /// The services that one cluster exports, in order, from `first` on.
    pub(crate) fn services_from(
        &self,
        cluster: ClusterId,
        first: ServiceKey,
    ) -> impl Iterator<Item = &ServiceKey> {
        self.exported.range((cluster, first)..).take_while(move |(id, _)| *id == cluster).map(|(_, s)| s)
    }

    /// The number and size of a cluster's exports.
    #[must_use]
    pub fn tally(&self, cluster: ClusterId) -> ExportTally {
        self.tallies.get(&cluster).copied().unwrap_or_default()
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
        self.shards_in(namespace).map(|(service, ..)| service.clone()).collect()
    }

    /// The shards of one namespace, by service and cluster.
    pub(crate) fn shards_in(
        &self,
        namespace: &Namespace,
    ) -> impl Iterator<Item = (&ServiceKey, ClusterId, &Shard)> {
        let from = self.shards.range((ServiceKey::first_of(namespace), ClusterId(0))..);
        let from = from.map(|((service, cluster), shard)| (service, *cluster, &**shard));
        from.take_while(move |(service, ..)| service.namespace == *namespace)
    }

    /// All services that any cluster exports, in order.
    pub fn services(&self) -> impl Iterator<Item = &ServiceKey> {
        let mut last = None;
        self.shards
            .keys()
            .map(|(service, _)| service)
            .filter(move |service| last.replace(*service) != Some(service))
    }
}

impl Cluster {
    /// Whether keys of this generation are revoked, because the cluster was readmitted since.
    #[must_use]
    pub fn is_generation_revoked(&self, generation: u32) -> bool {
        generation < self.generation
    }
}
