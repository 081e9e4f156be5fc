//! Follows each change from its start until it is acknowledged and has reached its last importer. The caller passes the time.

use crate::quantile::LatencySamples;
use sealane_core::name::ServiceKey;
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::time::Instant;

/// What the simulated agents observed.
#[derive(Debug, Default)]
pub(super) struct FleetTracker {
    /// The changes that some importer still lacks: their start, and the number of those importers.
    in_transit: HashMap<(ServiceKey, u16), (Instant, usize)>,
    /// The agents whose catalog is in sync with the servers.
    pub(super) synced_catalogs: BTreeSet<usize>,
    /// The agents whose view stream is in sync.
    pub(super) synced_views: BTreeSet<usize>,
    pub(super) phase: PhaseSamples,
}

/// The observations since the start of a benchmark phase.
#[derive(Debug, Default)]
pub(super) struct PhaseSamples {
    /// The start and the acknowledgement of each change.
    pub(super) writes: Vec<Range<Instant>>,
    /// The time from the start of a change to its arrival at the last importer.
    pub(super) propagation: LatencySamples,
    /// The clusters that some view showed as suspect.
    pub(super) suspect: BTreeSet<String>,
    /// The clusters that some view showed as withdrawn.
    pub(super) withdrawn: BTreeSet<String>,
    /// How often an agent lost a stream that was in sync.
    pub(super) reconnects: usize,
}

impl FleetTracker {
    pub(super) fn changed(&mut self, service: ServiceKey, version: u16, importers: usize, start: Instant) {
        if importers > 0 {
            self.in_transit.insert((service, version), (start, importers));
        }
    }

    /// Records that one importer went from one version of a service to another. The versions between count as arrived.
    pub(super) fn arrived(&mut self, service: &ServiceKey, (from, to): (u16, u16), now: Instant) {
        for version in from + 1..=to {
            let key = (service.clone(), version);
            let Some((start, missing)) = self.in_transit.get_mut(&key) else { continue };
            *missing -= 1;
            if *missing == 0 {
                self.phase.propagation.push(now - *start);
                self.in_transit.remove(&key);
            }
        }
    }

    /// Whether all agents are in sync, and every change that began before `time` has reached its importers.
    pub(super) fn is_current(&self, agents: usize, time: Instant) -> bool {
        self.synced_catalogs.len() == agents
            && self.synced_views.len() == agents
            && self.in_transit.values().all(|(start, _)| *start >= time)
    }
}

impl PhaseSamples {
    pub(super) fn write_latency(&self) -> LatencySamples {
        self.writes.iter().map(|write| write.end - write.start).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn change_counts_when_its_last_importer_has_it_or_a_later_one() {
        let (mut tracker, service, start) =
            (FleetTracker::default(), ServiceKey::parse("a/b").unwrap(), Instant::now());
        let after = |seconds| start + Duration::from_secs(seconds);
        tracker.changed(service.clone(), 1, 2, start);
        tracker.changed(service.clone(), 2, 2, start);
        tracker.arrived(&service, (0, 2), after(1));
        tracker.arrived(&service, (0, 1), after(3));
        assert_eq!(tracker.phase.propagation.quantile(0.0), Some(Duration::from_secs(3)));
        assert!(!tracker.is_current(0, after(1)));
        tracker.arrived(&service, (1, 2), after(4));
        assert!(tracker.is_current(0, after(1)));
    }
}
