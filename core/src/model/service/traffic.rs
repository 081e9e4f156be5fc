//! Where the callers of a service go first.

use std::collections::BTreeMap;
use std::fmt;

/// The annotation of a ServiceExport by which its owner chooses. It travels among the exported annotations, which agents keep
/// free of this prefix otherwise: so every release carries it, and nobody else can set it.
pub const TRAFFIC: &str = "sealane.dev/traffic";

/// Where the callers of a service go first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Traffic {
    /// To their own cluster; to others when nobody serves there.
    #[default]
    Local,
    /// Evenly to all clusters: each ready endpoint gets the same share.
    Spread,
    /// To the endpoints of their own zone, whichever cluster has them; to all when there are none.
    Zone,
}

impl Traffic {
    /// All of them.
    pub const ALL: [Traffic; 3] = [Traffic::Local, Traffic::Spread, Traffic::Zone];

    /// The name, as people write it.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Traffic::Local => "local",
            Traffic::Spread => "spread",
            Traffic::Zone => "zone",
        }
    }

    /// By its name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Traffic::ALL.into_iter().find(|traffic| traffic.as_str() == name)
    }

    /// What the owner of a service chose, by the annotations of its oldest export; `None` leaves it to each calling cluster.
    #[must_use]
    pub fn chosen(annotations: &BTreeMap<String, String>) -> Option<Self> {
        annotations.get(TRAFFIC).and_then(|name| Traffic::parse(name))
    }

    /// When a place has its turn, by its tier and by whether it is in the caller's own zone.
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

/// The turn of a place: connections go evenly to those of the first turn that has a working one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Turn {
    /// Where callers go first.
    First,
    /// Where they go when that fails.
    Next,
    /// Where they go while nothing is ready: to pods that end and still answer.
    Draining,
    /// Behind a lane that is down: a last resort, instead of nothing.
    Last,
}

impl Turn {
    /// The turn of the same place when it drains.
    #[must_use]
    pub fn of_draining(self) -> Self {
        self.max(Turn::Draining)
    }
}

/// The tier of a candidate: connections go to the lowest tier that has a working candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Tier {
    /// In the importer's own cluster.
    Local,
    /// In another cluster.
    Remote,
    /// In another cluster whose lane this importer sees down: a last resort, instead of nothing.
    Avoided,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_go_where_the_owner_chose() {
        use Turn::{First, Last, Next};
        // Local, then remote; each far and near.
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
