//! Divides the traffic of an import's port between groups of clusters, by its TrafficPolicy.
//!
//! Each group has a view of the port in which its own candidates come first, and the others follow by their priority. So a
//! call that fails in its group still fails over.

use super::{ENDPOINT_SHARE, OutboundPort, UpstreamChoice};
use crate::balance::EjectionState;
use sealane_core::model::service::{FailoverPriority, Tier};
use sealane_core::name::ClusterName;
use sealane_route::policy::TrafficPolicySpec;
use sealane_route::priority::{ClusterGroup, EndpointPlace, GroupHealth};
use sealane_route::table::ActivePolicy;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

/// How long the groups' shares are cached, in milliseconds.
const SHARES_TTL_MS: u64 = 100;
/// The rank of a cluster with weight 0. It gets calls only if no other ready one accepts connections.
pub(super) const ZERO_WEIGHT_RANK: u32 = u32::MAX - 1;
/// An ejected pod counts as this part of a healthy one, so that a group of only such pods still gets requests for its probes.
const MIN_POD_HEALTH: f64 = 0.1;

#[derive(Debug)]
struct Group {
    key: ClusterGroup,
    /// How many of the group's endpoints are not ready.
    unready: u32,
    view: OnceLock<Arc<OutboundPort>>,
}

/// The groups of one port.
#[derive(Debug)]
pub(crate) struct ClusterGroups {
    spec: TrafficPolicySpec,
    /// The groups, by priority.
    groups: Vec<Group>,
    /// For each candidate of the port, the index of its group.
    group_of: Vec<usize>,
    /// When the shares expire, and each group's share.
    shares: Mutex<(u64, Vec<f64>)>,
}

/// Whether a candidate is neither draining nor in an unreachable cluster.
fn is_ready(choice: &UpstreamChoice) -> bool {
    choice.priority < FailoverPriority::Draining
}

impl ClusterGroups {
    /// Groups the candidates of a port. `regions` has the region of each exporting cluster that names one.
    pub(crate) fn new(
        policy: &ActivePolicy,
        choices: &[Arc<UpstreamChoice>],
        own: Option<&ClusterName>,
        regions: &BTreeMap<&str, &str>,
    ) -> Self {
        let key_of = |cluster: &str| {
            let is_local = own.is_some_and(|own| own.as_str() == cluster);
            policy.spec.group_of(EndpointPlace { cluster, region: regions.get(cluster).copied(), is_local })
        };
        let keys: Vec<ClusterGroup> = choices.iter().map(|choice| key_of(choice.cluster.as_str())).collect();
        let mut unready: BTreeMap<ClusterGroup, u32> = keys.iter().map(|key| (*key, 0)).collect();
        for (cluster, count) in &policy.unready {
            let sum = unready.entry(key_of(cluster)).or_default();
            *sum = sum.saturating_add(*count);
        }
        let groups: Vec<Group> =
            unready.into_iter().map(|(key, unready)| Group { key, unready, view: OnceLock::new() }).collect();
        let group_of = keys.iter().map(|key| groups.partition_point(|group| group.key < *key)).collect();
        ClusterGroups { spec: policy.spec.clone(), groups, group_of, shares: Mutex::default() }
    }

    /// The view of `port` for a uniformly random `draw`; `None` if the port has no candidates.
    pub(super) fn pick(&self, port: &OutboundPort, draw: u32, now: u64) -> Option<&Arc<OutboundPort>> {
        let point = f64::from(draw) / (f64::from(u32::MAX) + 1.0);
        let picked = {
            // Ignore poisoning: no update under this lock can be left half done.
            let mut shares = self.shares.lock().unwrap_or_else(PoisonError::into_inner);
            if now >= shares.0 {
                *shares = (now + SHARES_TTL_MS, self.spec.shares(&self.health(port, now)));
            }
            let mut sum = 0.0;
            shares.1.iter().position(|share| {
                sum += share;
                point < sum
            })
        };
        // If nothing is healthy, the first group's view tries all candidates by priority.
        let at =
            picked.or_else(|| self.groups.iter().position(|group| group.key.weight != Some(0))).unwrap_or(0);
        Some(self.groups.get(at)?.view.get_or_init(|| self.view(port, at)))
    }

    fn health(&self, port: &OutboundPort, now: u64) -> Vec<(ClusterGroup, GroupHealth)> {
        let initial = |group: &Group| (group.key, GroupHealth { healthy: 0.0, total: group.unready.into() });
        let mut health: Vec<_> = self.groups.iter().map(initial).collect();
        // For each candidate, the part of its endpoints that requests have not ejected.
        let mut available = vec![1.0; port.choices.len()];
        if port.fails_over_on_errors() && !port.health.is_empty() {
            for (pod, share) in port.balancer().pods.avoided_pods(now) {
                for target in port.balancer().targets_of(pod) {
                    available[target.choice] -= (1.0 - share.max(MIN_POD_HEALTH)) / f64::from(target.slots);
                }
            }
        }
        for ((choice, group), available) in port.choices.iter().zip(&self.group_of).zip(available) {
            if choice.priority == FailoverPriority::Draining {
                continue;
            }
            let endpoints = f64::from(choice.share) / f64::from(ENDPOINT_SHARE);
            let is_up =
                is_ready(choice) && choice.dial.is_ok() && choice.health.state(now) != EjectionState::Ejected;
            health[*group].1.total += endpoints;
            health[*group].1.healthy += if is_up { endpoints * available.max(0.0) } else { 0.0 };
        }
        health
    }

    fn view(&self, port: &OutboundPort, first: usize) -> Arc<OutboundPort> {
        let members = || port.choices.iter().zip(&self.group_of);
        // The preference for the caller's zone stays, but only the policy orders clusters.
        let is_one_tier =
            |tier| members().all(|(choice, group)| *group != first || (choice.tier == Tier::Local) == tier);
        let keeps_priority = is_one_tier(true) || is_one_tier(false);
        let ranked = |(choice, group): (&Arc<UpstreamChoice>, &usize)| {
            let key = self.groups[*group].key;
            let (rank, priority) = match is_ready(choice) {
                true if *group == first && keeps_priority => (0, choice.priority),
                true if *group == first => (0, FailoverPriority::First),
                true if key.weight == Some(0) => (ZERO_WEIGHT_RANK, FailoverPriority::First),
                true => (1 + u32::from(key.priority), FailoverPriority::First),
                false => (u32::MAX, choice.priority),
            };
            Arc::new(UpstreamChoice { rank, priority, ..UpstreamChoice::clone(choice) })
        };
        port.view(members().map(ranked).collect())
    }
}
