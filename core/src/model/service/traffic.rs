//! Traffic policies: which endpoints the callers of a service prefer.

use std::collections::BTreeMap;
use std::fmt;

/// The ServiceExport annotation that sets the traffic policy. It travels in the exported annotations, from which agents
/// strip all other keys with this prefix. So every release carries it, and only the service's owner can set it.
pub const TRAFFIC: &str = "sealane.dev/traffic";

/// Which endpoints the callers of a service prefer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Traffic {
    /// Prefer the caller's own cluster, and fail over to others.
    #[default]
    Local,
    /// Spread over all clusters: each ready endpoint gets the same share.
    Spread,
    /// Prefer the caller's zone in any cluster, and fail over to all endpoints.
    Zone,
}

impl Traffic {
    /// All policies.
    pub const ALL: [Traffic; 3] = [Traffic::Local, Traffic::Spread, Traffic::Zone];

    /// The name used in the annotation.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Traffic::Local => "local",
            Traffic::Spread => "spread",
            Traffic::Zone => "zone",
        }
    }

    /// Parses a policy name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Traffic::ALL.into_iter().find(|traffic| traffic.as_str() == name)
    }

    /// The policy in the annotations of a service's oldest export. `None` leaves the choice to each calling cluster.
    #[must_use]
    pub fn chosen(annotations: &BTreeMap<String, String>) -> Option<Self> {
        annotations.get(TRAFFIC).and_then(|name| Traffic::parse(name))
    }

    /// The failover priority of a candidate, from its tier and whether it is in the caller's zone.
    #[must_use]
    pub fn turn(self, tier: Tier, near: bool) -> Turn {
        match (self, tier) {
            (_, Tier::Avoided) => Turn::Last,
            (Traffic::Spread, _) | (Traffic::Local, Tier::Local) => Turn::First,
            (Traffic::Zone, _) if near => Turn::First,
            (Traffic::Local | Traffic::Zone, _) => Turn::Next,
        }
    }
}

impl fmt::Display for Traffic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The failover priority of a candidate. Connections are balanced over the best priority that has a working candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Turn {
    /// The preferred candidates.
    First,
    /// The failover candidates.
    Next,
    /// Terminating pods that still serve, used while nothing is ready.
    Draining,
    /// Candidates behind a lane that is down, used as a last resort.
    Last,
}

impl Turn {
    /// The priority of the same candidate while it drains.
    #[must_use]
    pub fn of_draining(self) -> Self {
        self.max(Turn::Draining)
    }
}

/// The tier of a candidate: connections go to the lowest tier that has a working candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Tier {
    /// The candidate is in the importer's own cluster.
    Local,
    /// The candidate is in another cluster.
    Remote,
    /// In another cluster whose lane from this importer is down. Used only as a last resort.
    Avoided,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_go_where_the_owner_chose() {
        use Turn::{First, Last, Next};
        // Local tier, then remote tier; each in another zone and in the same zone.
        let table = [
            (Traffic::Local, [First, First, Next, Next]),
            (Traffic::Spread, [First, First, First, First]),
            (Traffic::Zone, [Next, First, Next, First]),
        ];
        for (traffic, expected) in table {
            let places =
                [(Tier::Local, false), (Tier::Local, true), (Tier::Remote, false), (Tier::Remote, true)];
            assert_eq!(places.map(|(tier, near)| traffic.turn(tier, near)), expected, "{traffic}");
            assert_eq!(traffic.turn(Tier::Avoided, true), Last, "{traffic}");
            let stated = BTreeMap::from([(TRAFFIC.to_owned(), traffic.to_string())]);
            assert_eq!(Traffic::chosen(&stated), Some(traffic));
        }
        assert_eq!([First, Next, Last].map(Turn::of_draining), [Turn::Draining, Turn::Draining, Last]);
        let slip = BTreeMap::from([(TRAFFIC.to_owned(), "Spread".to_owned())]);
        assert_eq!((Traffic::chosen(&slip), Traffic::chosen(&BTreeMap::new())), (None, None));
    }
}
