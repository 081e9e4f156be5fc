//! The share of each upstream that many picks of a proxy add up to.
//!
//! It leaves out what only the load balancer knows: latency, affinity keys, probes and slow starts.

use super::groups::{FailoverOrder, MIN_POD_HEALTH, Upstream, UpstreamGroups};
use std::collections::BTreeSet;

/// An upstream, and what callers know about its health.
#[derive(Debug, Clone, Copy)]
pub struct ObservedUpstream<'a> {
    /// The upstream.
    pub upstream: Upstream<'a>,
    /// Whether a proxy can connect to it.
    pub is_dialable: bool,
    /// The part of its endpoints that callers have ejected, from 0 to 1.
    pub ejected: f64,
    /// Whether callers have ejected its whole cluster.
    pub is_cluster_ejected: bool,
}

/// Each upstream's share. The shares sum to 1, or to 0 if none is dialable. `fails_over` is the policy's `failoverOnErrors`.
#[must_use]
pub fn expected_shares(
    observed: &[ObservedUpstream<'_>],
    groups: Option<&UpstreamGroups>,
    fails_over: bool,
) -> Vec<f64> {
    let upstreams = || observed.iter().map(|observed| observed.upstream);
    let Some(groups) = groups else {
        let order = upstreams().map(|upstream| FailoverOrder { rank: 0, priority: upstream.priority });
        return by_order(observed, &order.collect::<Vec<_>>(), fails_over);
    };
    let healthy = |observed: &ObservedUpstream<'_>| match observed.is_dialable {
        true if fails_over => 1.0 - observed.ejected * (1.0 - MIN_POD_HEALTH),
        is_dialable => f64::from(is_dialable),
    };
    let healthy: Vec<f64> = observed.iter().map(healthy).collect();
    let mut shares = vec![0.0; observed.len()];
    for (group, of_group) in groups.shares(upstreams(), &healthy).into_iter().enumerate() {
        let parts = by_order(observed, &groups.order(upstreams(), group), fails_over);
        shares.iter_mut().zip(parts).for_each(|(share, part)| *share += of_group * part);
    }
    shares
}

/// Divides by the number of endpoints, within the first position that is not ejected. If all are ejected, ejections do not count.
fn by_order(observed: &[ObservedUpstream<'_>], order: &[FailoverOrder], fails_over: bool) -> Vec<f64> {
    let first_of = |weight: &dyn Fn(usize) -> f64| -> Option<Vec<f64>> {
        let weight = |at: usize| if observed[at].is_dialable { weight(at) } else { 0.0 };
        let first = (0..order.len()).filter(|at| weight(*at) > 0.0).map(|at| order[at]).min()?;
        let weights = (0..order.len()).map(|at| if order[at] == first { weight(at) } else { 0.0 });
        let total: f64 = weights.clone().sum();
        Some(weights.map(|weight| weight / total).collect())
    };
    let Some(without_ejections) = first_of(&|at| observed[at].upstream.endpoints) else {
        return vec![0.0; observed.len()];
    };
    let preferred = observed.iter().zip(&without_ejections).filter(|(_, share)| **share > 0.0);
    let preferred: BTreeSet<_> = preferred.map(|(observed, _)| observed.upstream.cluster).collect();
    let admitted = |at: usize| {
        let ObservedUpstream { upstream, ejected, is_cluster_ejected, .. } = observed[at];
        let is_allowed = !order[at].is_last_resort() && (fails_over || preferred.contains(upstream.cluster));
        if is_allowed && !is_cluster_ejected { upstream.endpoints * (1.0 - ejected) } else { 0.0 }
    };
    first_of(&admitted).unwrap_or(without_ejections)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::ActivePolicy;
    use sealane_core::model::service::{FailoverPriority, Tier, TrafficPolicy};
    use sealane_core::name::ClusterName;
    use serde_json::{Value, json};

    /// The percentages of east (the caller's cluster, 1 of 4 endpoints ready), north (1 endpoint) and west (3 endpoints).
    fn percents(spec: &Value, change: impl Fn(&mut [ObservedUpstream<'_>])) -> Vec<f64> {
        let names: [ClusterName; 3] = ["east", "north", "west"].map(|name| name.parse().unwrap());
        let mut observed = [(0, Tier::Local, 1.0), (1, Tier::Remote, 1.0), (2, Tier::Remote, 3.0)].map(
            |(at, tier, endpoints)| {
                let priority = TrafficPolicy::Local.priority(tier, true);
                let upstream = Upstream { cluster: &names[at], tier, priority, endpoints };
                ObservedUpstream { upstream, is_dialable: true, ejected: 0.0, is_cluster_ejected: false }
            },
        );
        change(&mut observed);
        let (spec, unready) =
            (serde_json::from_value(spec.clone()).unwrap(), [("east".to_owned(), 3)].into());
        let policy = ActivePolicy { name: String::new(), spec, http_ports: Vec::new(), unready };
        let groups =
            UpstreamGroups::new(&policy, Some(&names[0]), &[], observed.iter().map(|one| one.upstream));
        let shares =
            expected_shares(&observed, groups.as_ref(), policy.spec.failover_on_errors.unwrap_or(true));
        shares.iter().map(|share| (share * 1000.0).round() / 10.0).collect()
    }

    #[test]
    fn shares_follow_the_failover_priority_or_the_policy() {
        assert_eq!(percents(&json!({}), |_| ()), [100.0, 0.0, 0.0]);
        assert_eq!(percents(&json!({}), |all| all[0].is_dialable = false), [0.0, 25.0, 75.0]);
        assert_eq!(percents(&json!({"spillBelowHealthyPercent": 50}), |_| ()), [50.0, 12.5, 37.5]);
    }

    #[test]
    fn last_resorts_get_the_traffic_that_nothing_else_can_take() {
        let spec = json!({"clusters": [{"name": "local", "weight": 1}, {"name": "west", "weight": 0}]});
        let only_west = percents(&spec, |all| all[..2].iter_mut().for_each(|one| one.is_dialable = false));
        assert_eq!(only_west, [0.0, 0.0, 100.0]);
        let draining = percents(&spec, |all| {
            all.iter_mut().for_each(|one| one.upstream.priority = FailoverPriority::Draining)
        });
        assert_eq!(draining, [20.0, 20.0, 60.0]);
    }

    #[test]
    fn ejections_move_traffic_unless_the_policy_forbids_it_or_all_are_ejected() {
        let mut spec = json!({"clusters": [{"name": "west"}, {"name": "north", "priority": 1}]});
        assert_eq!(percents(&spec, |all| all[2].ejected = 0.5), [0.0, 0.0, 100.0]);
        assert_eq!(percents(&spec, |all| all[2].is_cluster_ejected = true), [0.0, 100.0, 0.0]);
        assert_eq!(
            percents(&spec, |all| all.iter_mut().for_each(|one| one.is_cluster_ejected = true)),
            [0.0, 0.0, 100.0]
        );
        spec["spillBelowHealthyPercent"] = json!(100);
        assert_eq!(percents(&spec, |all| all[2].ejected = 0.5), [0.0, 45.0, 55.0]);
        spec["failoverOnErrors"] = json!(false);
        assert_eq!(percents(&spec, |all| all[2].is_cluster_ejected = true), [0.0, 0.0, 100.0]);
    }
}
