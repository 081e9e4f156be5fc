//! Groups the upstreams of an import's port by a TrafficPolicy. Proxies pick with it, and `explain` predicts with it.
//!
//! Each group has a failover order in which its own upstreams come first, and the others follow by their priority. So a
//! request that fails in its group still fails over. Every method takes the same upstreams, in the same order.

use super::{ClusterGroup, EndpointPlace, GroupHealth};
use crate::policy::TrafficPolicySpec;
use crate::table::ActivePolicy;
use sealane_core::model::service::{FailoverPriority, Port, Tier, TrafficPolicy};
use sealane_core::name::ClusterName;
use sealane_core::view::{Candidate, CandidateRoute, MILLI_WEIGHT};
use std::collections::BTreeMap;

/// The rank of a cluster with weight 0. It gets traffic only if no other ready one accepts connections.
const ZERO_WEIGHT_RANK: u32 = u32::MAX - 1;
/// An ejected pod counts as this part of a healthy one, so that a group of only such pods still gets requests for its probes.
pub const MIN_POD_HEALTH: f64 = 0.1;

/// An endpoint, or a gateway that stands for several.
#[derive(Debug, Clone, Copy)]
pub struct Upstream<'a> {
    /// Its cluster.
    pub cluster: &'a ClusterName,
    /// Whether that cluster is the caller's, another, or unreachable.
    pub tier: Tier,
    /// Its priority without a TrafficPolicy.
    pub priority: FailoverPriority,
    /// How many endpoints it stands for.
    pub endpoints: f64,
}

impl Upstream<'_> {
    /// Whether it is neither draining nor in an unreachable cluster.
    fn is_ready(&self) -> bool {
        self.priority < FailoverPriority::Draining
    }
}

/// A candidate's priority without a TrafficPolicy.
#[must_use]
pub fn base_priority(candidate: &Candidate, traffic: TrafficPolicy, is_same_zone: bool) -> FailoverPriority {
    let priority = traffic.priority(candidate.tier, is_same_zone);
    if candidate.draining { priority.of_draining() } else { priority }
}

/// A gateway candidate's weight for a port, in units of 1/[`MILLI_WEIGHT`] endpoint.
#[must_use]
pub fn milli_weight(candidate: &Candidate, port: &Port) -> u32 {
    let CandidateRoute::Gateway { weights, milli_weights, .. } = &candidate.path else { return 0 };
    let whole = || weights.get(&port.name).map_or(0, |weight| weight.saturating_mul(MILLI_WEIGHT));
    milli_weights.get(&port.name).copied().unwrap_or_else(whole)
}

/// An upstream's position in the failover order. Lower values are used first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FailoverOrder {
    /// The position that a TrafficPolicy gives its cluster.
    pub rank: u32,
    /// The priority within the rank.
    pub priority: FailoverPriority,
}

impl FailoverOrder {
    /// Whether the upstream is used only if no other can be reached. Failed requests never move traffic to it.
    #[must_use]
    pub fn is_last_resort(self) -> bool {
        self.priority >= FailoverPriority::Draining || self.rank == ZERO_WEIGHT_RANK
    }
}

#[derive(Debug)]
struct Group {
    key: ClusterGroup,
    /// How many of the group's endpoints are not ready.
    unready: u32,
}

/// The groups of one port.
#[derive(Debug)]
pub struct UpstreamGroups {
    spec: TrafficPolicySpec,
    /// The groups, by priority.
    groups: Vec<Group>,
    /// For each upstream, the index of its group.
    group_of: Vec<usize>,
}

impl UpstreamGroups {
    /// Groups the upstreams; `None` if the policy does not order clusters. The import's `candidates` name each cluster's region.
    pub fn new<'a>(
        policy: &ActivePolicy,
        own: Option<&ClusterName>,
        candidates: &[Candidate],
        upstreams: impl Iterator<Item = Upstream<'a>>,
    ) -> Option<Self> {
        if !policy.spec.orders_clusters() {
            return None;
        }
        let regions = candidates.iter().filter_map(|candidate| {
            let (CandidateRoute::Direct { locality, .. } | CandidateRoute::Gateway { locality, .. }) =
                &candidate.path;
            Some((candidate.cluster.as_str(), locality.region.as_ref()?.as_str()))
        });
        let regions: BTreeMap<&str, &str> = regions.collect();
        let key_of = |cluster: &str| {
            let is_local = own.is_some_and(|own| own.as_str() == cluster);
            policy.spec.group_of(EndpointPlace { cluster, region: regions.get(cluster).copied(), is_local })
        };
        let keys: Vec<ClusterGroup> = upstreams.map(|upstream| key_of(upstream.cluster.as_str())).collect();
        let mut unready: BTreeMap<ClusterGroup, u32> = keys.iter().map(|key| (*key, 0)).collect();
        for (cluster, count) in &policy.unready {
            let sum = unready.entry(key_of(cluster)).or_default();
            *sum = sum.saturating_add(*count);
        }
        let groups: Vec<Group> = unready.into_iter().map(|(key, unready)| Group { key, unready }).collect();
        let group_of = keys.iter().map(|key| groups.partition_point(|group| group.key < *key)).collect();
        Some(UpstreamGroups { spec: policy.spec.clone(), groups, group_of })
    }

    /// The number of groups.
    #[must_use]
    pub fn count(&self) -> usize {
        self.groups.len()
    }

    /// Each group's share of the traffic. `healthy` has the healthy part of each upstream's endpoints, from 0 to 1.
    ///
    /// If nothing is healthy, the first group with a weight gets all, and its order tries every upstream.
    pub fn shares<'a>(&self, upstreams: impl Iterator<Item = Upstream<'a>>, healthy: &[f64]) -> Vec<f64> {
        let initial = |group: &Group| (group.key, GroupHealth { healthy: 0.0, total: group.unready.into() });
        let mut health: Vec<_> = self.groups.iter().map(initial).collect();
        for ((upstream, group), healthy) in upstreams.zip(&self.group_of).zip(healthy) {
            if upstream.priority != FailoverPriority::Draining {
                health[*group].1.total += upstream.endpoints;
            }
            if upstream.is_ready() {
                health[*group].1.healthy += upstream.endpoints * healthy.max(0.0);
            }
        }
        let mut shares = self.spec.shares(&health);
        let first = self.groups.iter().position(|group| group.key.weight != Some(0)).unwrap_or(0);
        if shares.iter().all(|share| *share <= 0.0)
            && let Some(share) = shares.get_mut(first)
        {
            *share = 1.0;
        }
        shares
    }

    /// The failover order of the upstreams for the traffic of the group `first`.
    pub fn order<'a>(
        &self,
        upstreams: impl Iterator<Item = Upstream<'a>> + Clone,
        first: usize,
    ) -> Vec<FailoverOrder> {
        let members = || upstreams.clone().zip(&self.group_of);
        // The preference for the caller's zone stays, but only the policy orders clusters.
        let is_one_tier = |is_local| {
            members().all(|(upstream, group)| *group != first || (upstream.tier == Tier::Local) == is_local)
        };
        let keeps_priority = is_one_tier(true) || is_one_tier(false);
        let order = members().map(|(upstream, group)| {
            let key = self.groups[*group].key;
            let (rank, priority) = match upstream.is_ready() {
                true if *group == first && keeps_priority => (0, upstream.priority),
                true if *group == first => (0, FailoverPriority::First),
                true if key.weight == Some(0) => (ZERO_WEIGHT_RANK, FailoverPriority::First),
                true => (1 + u32::from(key.priority), FailoverPriority::First),
                false => (u32::MAX, upstream.priority),
            };
            FailoverOrder { rank, priority }
        });
        order.collect()
    }
}
