//! Divides traffic between clusters by a TrafficPolicy's priorities, weights and spill-over.

mod expected;
mod groups;

pub use expected::{ObservedUpstream, expected_shares};
pub use groups::{FailoverOrder, MIN_POD_HEALTH, Upstream, UpstreamGroups, base_priority, milli_weight};

use crate::policy::{LOCAL_CLUSTER, TrafficPolicySpec};

/// The place of an endpoint, from the caller's point of view.
#[derive(Debug, Clone, Copy)]
pub struct EndpointPlace<'a> {
    /// The endpoint's cluster.
    pub cluster: &'a str,
    /// The endpoint's region.
    pub region: Option<&'a str>,
    /// Whether the cluster is the caller's own.
    pub is_local: bool,
}

/// The endpoints that one entry of `clusters` selects, or those that none selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterGroup {
    /// The priority; 0 is used first.
    pub priority: u16,
    /// The position of the entry.
    pub entry: usize,
    /// The weight within the priority.
    pub weight: Option<u32>,
}

/// How many endpoints a group has, in any unit.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct GroupHealth {
    /// The endpoints that are ready and not ejected.
    pub healthy: f64,
    /// All endpoints.
    pub total: f64,
}

impl TrafficPolicySpec {
    /// The group of an endpoint: that of the first entry that selects it. Without entries, the caller's cluster comes first.
    #[must_use]
    pub fn group_of(&self, place: EndpointPlace<'_>) -> ClusterGroup {
        let selected = self.clusters.iter().enumerate().find(|(_, entry)| match entry.name.as_deref() {
            Some(name) => name == place.cluster || name == LOCAL_CLUSTER && place.is_local,
            None => entry.region.as_deref() == place.region,
        });
        let unlisted = |priority| ClusterGroup { priority, entry: self.clusters.len(), weight: None };
        match selected {
            Some((at, entry)) => {
                ClusterGroup { priority: entry.priority.into(), entry: at, weight: entry.weight }
            }
            None if self.clusters.is_empty() && place.is_local => unlisted(0),
            None => unlisted(u16::MAX),
        }
    }

    /// Each group's share of the traffic. `groups` must be sorted. The shares sum to 1, or to 0 if nothing is healthy.
    ///
    /// A priority keeps all that reaches it while its healthy share is at least `spillBelowHealthyPercent`. Below that it
    /// keeps a proportional part, and the rest goes on to the next priority.
    #[must_use]
    pub fn shares(&self, groups: &[(ClusterGroup, GroupHealth)]) -> Vec<f64> {
        let threshold = f64::from(self.spill_below_healthy_percent.unwrap_or(0)) / 100.0;
        let capacity = |GroupHealth { healthy, total }| {
            if healthy > 0.0 { (healthy / total / threshold).min(1.0) } else { 0.0 }
        };
        let weight = |(group, health): &(ClusterGroup, GroupHealth)| {
            group.weight.map_or(health.healthy, |weight| f64::from(weight) * capacity(*health))
        };
        let (mut shares, mut remaining) = (Vec::new(), 1.0);
        for level in groups.chunk_by(|a, b| a.0.priority == b.0.priority) {
            let used = level.iter().filter(|(group, _)| group.weight != Some(0));
            let health = used.fold(GroupHealth::default(), |sum, (_, health)| GroupHealth {
                healthy: sum.healthy + health.healthy,
                total: sum.total + health.total,
            });
            let (share, weights) = (capacity(health).min(remaining), level.iter().map(weight).sum::<f64>());
            shares.extend(
                level.iter().map(|group| if weights > 0.0 { share * weight(group) / weights } else { 0.0 }),
            );
            remaining -= share;
        }
        // If all priorities together are short of capacity, they share the excess.
        let sum: f64 = shares.iter().sum();
        shares.into_iter().map(|share| if sum > 0.0 { share / sum } else { 0.0 }).collect()
    }
}
