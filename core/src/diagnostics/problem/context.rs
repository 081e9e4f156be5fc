//! Context shared by all problem checks: which clusters are usable, and which services only one cluster serves.

use super::{Facts, Seen};
use crate::compute::Computation;
use crate::compute::liveness::{self, Liveness};
use crate::diagnostics::summary::Summary;
use crate::identity::ClusterId;
use crate::model::endpoint::Endpoint;
use crate::name::{ClusterName, ServiceKey};
use crate::state::{Cluster, LaneVerdict, Lease, Shard};
use crate::time::Millis;
use crate::view::Standing;
use std::collections::{BTreeMap, BTreeSet};

/// While the servers suspect themselves, an agent without a heartbeat for this long counts as silent.
const SILENT_MS: u64 = 3_000;
/// Older summaries are ignored as stale. Agents send one about every ten seconds.
const OLD_MS: u64 = 60_000;

/// The diagnosis input, with derived facts that several checks need.
pub(super) struct Scene<'a> {
    pub(super) facts: &'a Facts<'a>,
    pub(super) computation: Computation<'a>,
    /// The liveness of each cluster whose lease has expired.
    lapsed: BTreeMap<ClusterId, Liveness>,
    /// The clusters that went silent at once, and whose leases are therefore kept from expiring.
    pub(super) silent: BTreeSet<ClusterId>,
    /// The silent clusters that other clusters probe and none reaches.
    pub(super) cut: BTreeSet<ClusterId>,
}

impl<'a> Scene<'a> {
    pub(super) fn new(facts: &'a Facts<'a>) -> Self {
        let clusters = || facts.state.clusters.values();
        let lapsed = clusters().filter(|c| matches!(c.lease, Lease::Lapsed { .. }));
        let lapsed = lapsed.map(|c| (c.id, liveness::verdict(facts.state, c.id))).collect();
        let unheard = |c: &Cluster| {
            let heard = facts.clusters.get(&c.id).and_then(|seen| seen.heard_ms);
            facts.suspected.is_some() && is_live(c) && heard.is_none_or(|ms| ms > SILENT_MS)
        };
        let silent: BTreeSet<ClusterId> = clusters().filter(|c| unheard(c)).map(|c| c.id).collect();
        let says = |id: &ClusterId, verdict: LaneVerdict| {
            let heard = clusters().filter(|c| is_live(c) && !silent.contains(&c.id));
            heard.filter_map(|c| c.lanes.get(id)).any(|lane| lane.verdict == verdict)
        };
        let is_cut = |id: &&ClusterId| says(id, LaneVerdict::Down) && !says(id, LaneVerdict::Up);
        let cut = silent.iter().filter(is_cut).copied().collect();
        Scene { facts, computation: Computation::new(facts.state), lapsed, silent, cut }
    }

    /// The liveness of a cluster, if its lease has expired.
    pub(super) fn verdict(&self, cluster: ClusterId) -> Option<&Liveness> {
        self.lapsed.get(&cluster)
    }

    /// Whether the servers receive heartbeats from a cluster's agent.
    pub(super) fn is_heard(&self, cluster: &Cluster) -> bool {
        is_live(cluster) && !self.silent.contains(&cluster.id)
    }

    /// Whether calls can go to a cluster.
    pub(super) fn is_there(&self, cluster: ClusterId) -> bool {
        let withdrawn = self.verdict(cluster).is_some_and(|verdict| verdict.standing == Standing::Withdrawn);
        !withdrawn && !self.cut.contains(&cluster)
    }

    /// Looks up a cluster by ID.
    pub(super) fn cluster(&self, id: ClusterId) -> Option<&'a Cluster> {
        self.facts.state.clusters.get(&id).map(|cluster| &**cluster)
    }

    /// The clusters with connected agents.
    pub(super) fn clusters(&self) -> impl Iterator<Item = &'a Cluster> {
        let clusters = self.facts.state.clusters.values().map(|cluster| &**cluster);
        clusters.filter(move |cluster| self.is_heard(cluster))
    }

    /// The clusters with connected agents, with their observations.
    pub(super) fn heard(&self) -> impl Iterator<Item = (&'a Cluster, &'a Seen)> {
        let seen = &self.facts.clusters;
        self.clusters().filter_map(move |cluster| Some((cluster, seen.get(&cluster.id)?)))
    }

    /// The recent summaries of connected clusters, with their ages in milliseconds.
    pub(super) fn summaries(&self) -> impl Iterator<Item = (&'a Cluster, &'a Summary, u64)> {
        let told = self.heard().filter_map(|(cluster, seen)| {
            let (summary, age) = seen.summary.as_ref()?;
            Some((cluster, &**summary, *age))
        });
        told.filter(|(_, _, age)| *age <= OLD_MS)
    }

    /// The endpoints that a cluster exports for a service.
    pub(super) fn endpoints(
        &self,
        service: &ServiceKey,
        cluster: &ClusterName,
    ) -> impl Iterator<Item = &'a Endpoint> + use<'a> {
        let state = self.facts.state;
        let shard = state.cluster_named(cluster).and_then(|cluster| state.shard(service, cluster.id));
        shard.into_iter().flat_map(|shard| shard.endpoints.values().map(|endpoint| &**endpoint))
    }

    /// The services that only this cluster can currently serve.
    pub(super) fn only_of(&self, cluster: ClusterId) -> Vec<&'a ServiceKey> {
        let services = self.facts.state.services_of(cluster);
        services.filter(|service| self.is_alone(cluster, service)).collect()
    }

    fn is_alone(&self, cluster: ClusterId, service: &ServiceKey) -> bool {
        let state = self.facts.state;
        let mut shards = state.shards_of(service);
        state.shard(service, cluster).is_some_and(|shard| is_served(shard))
            && !shards.any(|(id, shard)| id != cluster && is_served(shard) && self.is_there(id))
    }

    /// The time `ms` milliseconds ago.
    pub(super) fn ago(&self, ms: u64) -> Millis {
        Millis(self.facts.now.0.saturating_sub(ms))
    }
}

/// Whether the cluster's lease is live in the replicated state.
fn is_live(cluster: &Cluster) -> bool {
    matches!(cluster.lease, Lease::Live { .. })
}

/// Whether an export has an endpoint that accepts connections.
pub(super) fn is_served(shard: &Shard) -> bool {
    shard.export.spec.is_ok() && shard.endpoints.values().any(|endpoint| endpoint.ready || endpoint.draining)
}
