//! Decides which calls the drain of a cluster moves. The agent plans each port of an import, and proxies and `explain` apply the plan.
//!
//! Each call draws a percentile. A cluster whose share is above it is used as usual. Otherwise that cluster is a last resort, so
//! its calls go where they would go without it, and no other call moves.

use crate::policy::TrafficPolicySpec;
use crate::priority::EndpointPlace;
use sealane_core::model::drain::Drain;
use sealane_core::model::endpoint::Locality;
use sealane_core::model::service::{FailoverPriority, Tier, TrafficPolicy};
use sealane_core::name::ClusterName;
use sealane_core::time::Millis;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// The limits of the time over which open connections are closed, so that their clients do not all reconnect at once.
const CLOSE_SPREAD_MS: RangeInclusive<u64> = 2_000..=60_000;

/// What proxies need to know of a cluster's drain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DrainedCluster {
    /// The share of its usual calls that stays.
    pub keep_percent: u8,
    /// When the drain was set.
    pub since: Millis,
    /// When the closing of connections begins, after `since`.
    pub close_after_ms: Option<u64>,
}

impl From<&Drain> for DrainedCluster {
    fn from(drain: &Drain) -> Self {
        DrainedCluster {
            keep_percent: drain.spec.keep_percent,
            since: drain.since,
            close_after_ms: drain.spec.close_after_ms,
        }
    }
}

impl DrainedCluster {
    /// Whether the call with this [`percentile`] moves.
    #[must_use]
    pub fn moves(&self, percentile: u8) -> bool {
        percentile >= self.keep_percent
    }

    /// When a connection or a session that moves is closed, for a uniformly random `draw`; `None` if it stays until it ends.
    #[must_use]
    pub fn closes_at(&self, draw: u32) -> Option<Millis> {
        let after = self.close_after_ms?;
        let spread = after.clamp(*CLOSE_SPREAD_MS.start(), *CLOSE_SPREAD_MS.end());
        Some(self.since.plus(after).plus((spread * u64::from(draw)) >> 32))
    }
}

/// Scales a uniformly random number to the range from 0 to 99.
#[must_use]
pub fn percentile(draw: u32) -> u8 {
    u8::try_from((u64::from(draw) * 100) >> 32).unwrap_or(99)
}

/// Why a drain does not move the calls of a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DrainObstacle {
    /// Clients choose among all endpoints themselves.
    Headless,
    /// No cluster that is less drained has a ready endpoint that the callers can reach.
    NoOtherExporter,
    /// The TrafficPolicy gives all such clusters the weight 0.
    ZeroWeight,
    /// They have a lower priority, and the TrafficPolicy sets `failoverOnErrors: false`.
    FailoverDisabled,
    /// They have a lower priority, the port is not HTTP, and the export does not enable `sealane.dev/tcp-failover`.
    PlainTcp,
}

impl DrainObstacle {
    /// What keeps calls within their priority, if anything does.
    #[must_use]
    pub fn restriction(
        policy: Option<&TrafficPolicySpec>,
        is_http: bool,
        allows_tcp_failover: bool,
    ) -> Option<Self> {
        if policy.is_some_and(|policy| policy.failover_on_errors == Some(false)) {
            return Some(DrainObstacle::FailoverDisabled);
        }
        (!is_http && !allows_tcp_failover).then_some(DrainObstacle::PlainTcp)
    }
}

/// An exporting cluster, as the callers of one cluster see it on one port.
#[derive(Debug, Clone)]
pub struct DrainPlace<'a> {
    /// The cluster.
    pub cluster: &'a ClusterName,
    /// Its region.
    pub region: Option<&'a str>,
    /// Whether it is the callers' own.
    pub is_local: bool,
    /// Whether it has a ready endpoint that they can reach.
    pub is_serving: bool,
    /// The zones of those endpoints, or of the gateways in front of them.
    pub zones: BTreeSet<&'a Locality>,
    /// Its drain.
    pub drain: Option<DrainedCluster>,
}

impl DrainPlace<'_> {
    fn keep_percent(&self) -> u8 {
        self.drain.map_or(100, |drain| drain.keep_percent)
    }

    /// Its priority regardless of zones, and whether its weight is 0.
    fn position(&self, policy: Option<&TrafficPolicySpec>, traffic: TrafficPolicy) -> (u16, bool) {
        let DrainPlace { cluster, region, is_local, .. } = *self;
        let Some(policy) = policy.filter(|policy| policy.orders_clusters()) else {
            return (traffic.priority(if is_local { Tier::Local } else { Tier::Remote }, true) as u16, false);
        };
        let group = policy.group_of(EndpointPlace { cluster: cluster.as_str(), region, is_local });
        (group.priority, group.weight == Some(0))
    }

    /// Whether each of its zones also has one of `others`. Then no caller that prefers its own zone ranks them all lower.
    fn shares_all_zones_with(&self, others: &[&DrainPlace<'_>]) -> bool {
        self.zones.iter().all(|zone| others.iter().any(|other| other.zones.contains(*zone)))
    }
}

/// The drains that move calls of one port.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PortDrain {
    /// The clusters that lose calls.
    pub clusters: BTreeMap<ClusterName, DrainedCluster>,
    /// The clusters that must not get those calls. They rank behind the drained ones.
    pub excluded: BTreeSet<ClusterName>,
    /// The drains with `--close-after` that move no direct call. A route may still move the calls that it has pinned to the
    /// cluster through a Service backend, so these drains close only the connections of such calls.
    pub pinned_only: BTreeMap<ClusterName, DrainedCluster>,
}

impl PortDrain {
    /// Plans a port. Also returns the drained clusters that keep its calls, each with the reason.
    #[must_use]
    pub fn plan(
        places: &[DrainPlace<'_>],
        policy: Option<&TrafficPolicySpec>,
        traffic: TrafficPolicy,
        restriction: Option<DrainObstacle>,
    ) -> (PortDrain, BTreeMap<ClusterName, DrainObstacle>) {
        let (mut plan, mut obstacles) = (PortDrain::default(), BTreeMap::new());
        let prefers_zone =
            traffic == TrafficPolicy::Zone && !policy.is_some_and(TrafficPolicySpec::orders_clusters);
        for place in places {
            let Some(drain) = place.drain.filter(|drain| drain.keep_percent < 100) else { continue };
            let (priority, _) = place.position(policy, traffic);
            let exclusion = |other: &DrainPlace<'_>| match other.position(policy, traffic) {
                (_, true) => Some(DrainObstacle::ZeroWeight),
                (lower, false) => restriction.filter(|_| lower > priority),
            };
            let others: Vec<_> = places
                .iter()
                .filter(|other| other.is_serving && other.keep_percent() > drain.keep_percent)
                .collect();
            // A cluster in another zone is not excluded, because the callers in that zone prefer it.
            let zone_obstacle = restriction.filter(|_| prefers_zone && !place.shares_all_zones_with(&others));
            // `None` as soon as one of them may get the calls.
            match others
                .into_iter()
                .map(exclusion)
                .try_fold(DrainObstacle::NoOtherExporter, |worst, why| Some(worst.max(why?)))
                .or(zone_obstacle)
            {
                Some(obstacle) => {
                    obstacles.insert(place.cluster.clone(), obstacle);
                    plan.pinned_only.extend(drain.close_after_ms.map(|_| (place.cluster.clone(), drain)));
                }
                None => {
                    plan.clusters.insert(place.cluster.clone(), drain);
                    let excluded = places.iter().filter(|other| exclusion(other).is_some());
                    plan.excluded.extend(excluded.map(|other| other.cluster.clone()));
                }
            }
        }
        (plan, obstacles)
    }

    /// The priority of a cluster's candidate for the call with this percentile. `usual` is its priority without a drain.
    #[must_use]
    pub fn priority(
        &self,
        cluster: &ClusterName,
        usual: FailoverPriority,
        percentile: u8,
    ) -> FailoverPriority {
        if self.excluded.contains(cluster) && self.clusters.values().any(|drain| drain.moves(percentile)) {
            FailoverPriority::Last
        } else if self.clusters.get(cluster).is_some_and(|drain| drain.moves(percentile)) {
            usual.of_draining()
        } else {
            usual
        }
    }

    /// Divides the percentiles into ranges whose calls have the same priorities. In the last one, every drain moves them.
    #[must_use]
    pub fn percentile_ranges(&self) -> Vec<std::ops::Range<u8>> {
        let bounds: BTreeSet<u8> =
            self.clusters.values().map(|drain| drain.keep_percent.min(100)).chain([0, 100]).collect();
        bounds.iter().zip(bounds.iter().skip(1)).map(|(start, end)| *start..*end).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::DrainObstacle::{FailoverDisabled, NoOtherExporter, PlainTcp, ZeroWeight};
    use super::*;
    use serde_json::{Value, json};

    fn name(text: &str) -> ClusterName {
        text.parse().unwrap()
    }

    /// The plan for the callers in `west`. Each place is a name and the share that stays; a `!` before the name means no endpoint.
    fn plan(places: &[(&str, u8)], spec: &Value, is_http: bool) -> (PortDrain, Option<DrainObstacle>) {
        let names: Vec<ClusterName> =
            places.iter().map(|(text, _)| name(text.trim_start_matches('!'))).collect();
        let places = names.iter().zip(places).map(|(cluster, &(text, keep_percent))| DrainPlace {
            cluster,
            region: None,
            is_local: text == "west",
            is_serving: !text.starts_with('!'),
            zones: BTreeSet::new(),
            drain: (keep_percent < 100).then(|| DrainedCluster { keep_percent, ..DrainedCluster::default() }),
        });
        let policy: TrafficPolicySpec = serde_json::from_value(spec.clone()).unwrap();
        let restriction = DrainObstacle::restriction(Some(&policy), is_http, false);
        let (plan, obstacles) =
            PortDrain::plan(&places.collect::<Vec<_>>(), Some(&policy), TrafficPolicy::Local, restriction);
        (plan, obstacles.get(&name("west")).copied())
    }

    #[test]
    fn calls_stay_where_no_other_cluster_may_take_them() {
        let (both, none) = (&[("west", 0), ("north", 100)], &json!({}));
        let one_priority =
            json!({"failoverOnErrors": false, "clusters": [{"name": "west"}, {"name": "north"}]});
        let table = [
            (plan(both, none, true), None),
            (plan(&[("west", 0), ("!north", 100)], none, true), Some(NoOtherExporter)),
            (plan(&[("west", 0), ("north", 0)], none, true), Some(NoOtherExporter)),
            (plan(&[("west", 0), ("north", 50)], none, true), None),
            (plan(both, none, false), Some(PlainTcp)),
            (plan(both, &json!({"failoverOnErrors": false}), true), Some(FailoverDisabled)),
            (plan(both, &one_priority, false), None),
            (
                plan(
                    both,
                    &json!({"clusters": [{"name": "west", "weight": 1}, {"name": "north", "weight": 0}]}),
                    true,
                ),
                Some(ZeroWeight),
            ),
        ];
        for (row, ((plan, obstacle), expected)) in table.into_iter().enumerate() {
            assert_eq!(
                (obstacle, plan.clusters.contains_key(&name("west"))),
                (expected, expected.is_none()),
                "row {row}"
            );
        }
    }

    #[test]
    fn a_standby_ranks_behind_the_drained_cluster_only_for_the_calls_that_move() {
        let spec =
            json!({"clusters": [{"name": "west"}, {"name": "east"}, {"name": "north", "priority": 1}]});
        let (plan, _) = plan(&[("west", 10), ("east", 100), ("north", 100)], &spec, false);
        let priorities = |percentile| {
            ["west", "east", "north"]
                .map(|cluster| plan.priority(&name(cluster), FailoverPriority::First, percentile))
        };
        assert_eq!(plan.percentile_ranges(), [0..10, 10..100]);
        assert_eq!(priorities(9), [FailoverPriority::First; 3]);
        assert_eq!(
            priorities(10),
            [FailoverPriority::Draining, FailoverPriority::First, FailoverPriority::Last]
        );
    }

    #[test]
    fn restricted_calls_that_prefer_their_zone_move_only_within_it() {
        use TrafficPolicy::{Spread, Zone};
        let names = ["west", "east", "north"].map(name);
        let localities = ["a", "b"].map(|zone| Locality { region: None, zone: Some(zone.parse().unwrap()) });
        let (a, b, both, unknown) = (&localities[..1], &localities[1..], &localities[..], &localities[..0]);
        for (zones, traffic, restriction, expected) in [
            ([a, b, b], Zone, Some(PlainTcp), Some(PlainTcp)),
            ([a, b, unknown], Zone, Some(FailoverDisabled), Some(FailoverDisabled)),
            ([both, a, a], Zone, Some(PlainTcp), Some(PlainTcp)),
            ([both, a, b], Zone, Some(PlainTcp), None),
            ([a, a, b], Zone, Some(PlainTcp), None),
            ([unknown, a, b], Zone, Some(PlainTcp), None),
            ([a, b, b], Zone, None, None),
            ([a, b, b], Spread, Some(PlainTcp), None),
        ] {
            let places = names.iter().zip(zones).map(|(cluster, zones)| DrainPlace {
                cluster,
                region: None,
                is_local: false,
                is_serving: true,
                zones: zones.iter().collect(),
                drain: (*cluster == names[0]).then(DrainedCluster::default),
            });
            let (plan, obstacles) = PortDrain::plan(&places.collect::<Vec<_>>(), None, traffic, restriction);
            assert_eq!(obstacles.get(&names[0]).copied(), expected, "{zones:?}, {traffic}");
            assert_eq!((plan.clusters.is_empty(), plan.excluded.len()), (expected.is_some(), 0));
        }
    }

    #[test]
    fn closing_is_spread_over_time() {
        let window = |close_after_ms| {
            let drain = DrainedCluster { keep_percent: 0, since: Millis(1_000), close_after_ms };
            [0, u32::MAX].map(|draw| drain.closes_at(draw).map(|at| at.0))
        };
        assert_eq!(window(None), [None; 2]);
        assert_eq!(window(Some(0)), [Some(1_000), Some(2_999)]);
        assert_eq!(window(Some(600_000)), [Some(601_000), Some(660_999)]);
    }
}
