//! What every group of causes asks: which clusters are there, and what nobody else has.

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

/// While the servers suspect themselves, an agent that was not heard for so long is one of those that fell silent.
const SILENT_MS: u64 = 3_000;
/// A summary that is older says nothing of today: agents send one about every ten seconds.
const OLD_MS: u64 = 60_000;

/// The facts, with what follows from them for several causes.
pub(super) struct Scene<'a> {
    pub(super) facts: &'a Facts<'a>,
    pub(super) computation: Computation<'a>,
    /// The verdicts on the clusters whose leases lapsed.
    lapsed: BTreeMap<ClusterId, Liveness>,
    /// The clusters that fell silent at once, so that their leases do not lapse.
    pub(super) silent: BTreeSet<ClusterId>,
    /// Those of them that no other cluster reaches either, though one tries.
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

    /// The verdict on a cluster whose lease lapsed.
    pub(super) fn verdict(&self, cluster: ClusterId) -> Option<&Liveness> {
        self.lapsed.get(&cluster)
    }

    /// Whether the servers hear the agent of a cluster.
    pub(super) fn is_heard(&self, cluster: &Cluster) -> bool {
        is_live(cluster) && !self.silent.contains(&cluster.id)
    }

    /// Whether calls can go to a cluster.
    pub(super) fn is_there(&self, cluster: ClusterId) -> bool {
        let withdrawn = self.verdict(cluster).is_some_and(|verdict| verdict.standing == Standing::Withdrawn);
        !withdrawn && !self.cut.contains(&cluster)
    }

    /// A cluster by its id.
    pub(super) fn cluster(&self, id: ClusterId) -> Option<&'a Cluster> {
        self.facts.state.clusters.get(&id).map(|cluster| &**cluster)
    }

    /// The clusters whose agents are heard.
    pub(super) fn clusters(&self) -> impl Iterator<Item = &'a Cluster> {
        let clusters = self.facts.state.clusters.values().map(|cluster| &**cluster);
        clusters.filter(move |cluster| self.is_heard(cluster))
    }

    /// The same with what is seen of them.
    pub(super) fn heard(&self) -> impl Iterator<Item = (&'a Cluster, &'a Seen)> {
        let seen = &self.facts.clusters;
        self.clusters().filter_map(move |cluster| Some((cluster, seen.get(&cluster.id)?)))
    }

    /// Their summaries, with their ages in milliseconds.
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

    /// The services of a cluster that no other one can serve now.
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

    /// When it was so many milliseconds ago.
    pub(super) fn ago(&self, ms: u64) -> Millis {
        Millis(self.facts.now.0.saturating_sub(ms))
    }
}

/// Whether the log has its lease as renewed.
fn is_live(cluster: &Cluster) -> bool {
    matches!(cluster.lease, Lease::Live { .. })
}

/// Whether an export has an endpoint that takes connections.
pub(super) fn is_served(shard: &Shard) -> bool {
    shard.export.spec.is_ok() && shard.endpoints.values().any(|endpoint| endpoint.ready || endpoint.draining)
}
