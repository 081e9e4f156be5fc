//! Traffic policies: which endpoints the callers of a service prefer (locality-aware load balancing and failover).

use std::collections::BTreeMap;
use std::fmt;

/// The ServiceExport annotation that sets the traffic policy. It travels in the exported annotations, from which agents
/// strip all other `sealane.dev/` keys. So every Sealane release propagates it, and only the service's owner can set it.
pub const TRAFFIC_POLICY_ANNOTATION: &str = "sealane.dev/traffic";

/// The ServiceExport annotation that lets plain TCP connections move to another priority although their cluster still serves.
/// It travels like [`TRAFFIC_POLICY_ANNOTATION`], and only with the value `enabled`.
pub const TCP_FAILOVER_ANNOTATION: &str = "sealane.dev/tcp-failover";

/// Whether the annotations of a service's oldest export enable [`TCP_FAILOVER_ANNOTATION`].
#[must_use]
pub fn allows_tcp_failover(annotations: &BTreeMap<String, String>) -> bool {
    annotations.get(TCP_FAILOVER_ANNOTATION).is_some_and(|value| value == "enabled")
}

/// Which endpoints the callers of a service prefer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum TrafficPolicy {
    /// Prefer the caller's own cluster, and fail over to others.
    #[default]
    Local,
    /// Spread over all clusters: each ready endpoint gets the same share.
    Spread,
    /// Prefer the caller's zone in any cluster, and fail over to all endpoints.
    Zone,
}

impl TrafficPolicy {
    /// All traffic policies.
    pub const ALL: [TrafficPolicy; 3] = [TrafficPolicy::Local, TrafficPolicy::Spread, TrafficPolicy::Zone];

    /// The name used in the annotation.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            TrafficPolicy::Local => "local",
            TrafficPolicy::Spread => "spread",
            TrafficPolicy::Zone => "zone",
        }
    }

    /// Parses a policy name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        TrafficPolicy::ALL.into_iter().find(|traffic| traffic.as_str() == name)
    }

    /// The policy in the annotations of a service's oldest export. `None` leaves the choice to each calling cluster.
    #[must_use]
    pub fn from_annotations(annotations: &BTreeMap<String, String>) -> Option<Self> {
        annotations.get(TRAFFIC_POLICY_ANNOTATION).and_then(|name| TrafficPolicy::parse(name))
    }

    /// The failover priority of a candidate, from its tier and whether it is in the caller's zone.
    #[must_use]
    pub fn priority(self, tier: Tier, same_zone: bool) -> FailoverPriority {
        match (self, tier) {
            (_, Tier::Avoided) => FailoverPriority::Last,
            (TrafficPolicy::Spread, _) | (TrafficPolicy::Local, Tier::Local) => FailoverPriority::First,
            (TrafficPolicy::Zone, _) if same_zone => FailoverPriority::First,
            (TrafficPolicy::Local | TrafficPolicy::Zone, _) => FailoverPriority::Next,
        }
    }
}

impl fmt::Display for TrafficPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The failover priority of a candidate. Connections are balanced over the best priority that has a working candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FailoverPriority {
    /// The endpoints and gateways that callers try first.
    First,
    /// The endpoints and gateways that callers fail over to.
    Next,
    /// Terminating pods that still serve, used while nothing is ready.
    Draining,
    /// Candidates in a cluster that fails the importer's probes, used as a last resort.
    Last,
}

impl FailoverPriority {
    /// The failover priority that an endpoint or gateway of this priority gets once it is draining.
    #[must_use]
    pub fn of_draining(self) -> Self {
        self.max(FailoverPriority::Draining)
    }
}

/// The failover tier of a candidate (an endpoint or gateway of an import): connections go to the lowest tier that has a
/// working candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Tier {
    /// The candidate is in the importer's own cluster.
    Local,
    /// The candidate is in another cluster.
    Remote,
    /// The candidate is in another cluster whose lane (the health-checked path from this importer) is down. Used only as a
    /// last resort.
    Avoided,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn priority_follows_traffic_policy() {
        use FailoverPriority::{First, Last, Next};
        // Columns: the expected priority of a local endpoint in another zone, a local one in the caller's zone, and the same
        // two cases for a remote endpoint.
        let table = [
            (TrafficPolicy::Local, [First, First, Next, Next]),
            (TrafficPolicy::Spread, [First, First, First, First]),
            (TrafficPolicy::Zone, [Next, First, Next, First]),
        ];
        for (traffic, expected) in table {
            let tiers =
                [(Tier::Local, false), (Tier::Local, true), (Tier::Remote, false), (Tier::Remote, true)];
            assert_eq!(
                tiers.map(|(tier, same_zone)| traffic.priority(tier, same_zone)),
                expected,
                "{traffic}"
            );
            assert_eq!(traffic.priority(Tier::Avoided, true), Last, "{traffic}");
            let stated = BTreeMap::from([(TRAFFIC_POLICY_ANNOTATION.to_owned(), traffic.to_string())]);
            assert_eq!(TrafficPolicy::from_annotations(&stated), Some(traffic));
        }
        assert_eq!(
            [First, Next, Last].map(FailoverPriority::of_draining),
            [FailoverPriority::Draining, FailoverPriority::Draining, Last]
        );
        let slip = BTreeMap::from([(TRAFFIC_POLICY_ANNOTATION.to_owned(), "Spread".to_owned())]);
        assert_eq!(
            (TrafficPolicy::from_annotations(&slip), TrafficPolicy::from_annotations(&BTreeMap::new())),
            (None, None)
        );
    }
}
