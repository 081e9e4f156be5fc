//! Follows each change from its start until it is acknowledged and has reached its last importer. The caller passes the time.

use super::topology::{DRAINED_CLUSTER, cluster_name};
use crate::quantile::LatencySamples;
use sealane_core::name::ServiceKey;
use sealane_proto::types::v1::Standing;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::ops::Range;
use std::time::Instant;
use tonic::{Code, Status};

/// The number of recent stream errors of which a progress line names the most common.
const MAX_RECENT_ERRORS: usize = 100;

/// What the simulated agents observed.
#[derive(Debug, Default)]
pub(super) struct FleetTracker {
    /// The changes that some importer still lacks, by service and version.
    in_transit: HashMap<(ServiceKey, u16), ChangeInTransit>,
    /// The agents whose catalog is in sync with the servers.
    pub(super) synced_catalogs: BTreeSet<usize>,
    /// The agents whose view stream is in sync.
    pub(super) synced_views: BTreeSet<usize>,
    /// Set from a cluster's death until all views show it as live again.
    pub(super) dead: Option<DeadCluster>,
    /// The agents whose view shows the drain, each with the time of its arrival.
    pub(super) drained_in: HashMap<usize, Instant>,
    pub(super) phase: PhaseSamples,
}

#[derive(Debug)]
pub(super) struct ChangeInTransit {
    pub(super) start: Instant,
    pub(super) exporter: usize,
    /// The importers that lack the change.
    pub(super) importers: Vec<usize>,
}

/// A cluster that the benchmark stopped. Its changes and its view are not awaited, and its standing is recorded separately.
#[derive(Debug)]
pub(super) struct DeadCluster {
    number: usize,
    name: String,
    /// When the first view showed the cluster as withdrawn.
    pub(super) withdrawn_at: Option<Instant>,
    /// The agents whose view shows the cluster as suspect or withdrawn.
    pub(super) not_live_in: BTreeSet<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StreamKind {
    Catalog,
    View,
}

#[derive(Debug, PartialEq, Eq)]
struct StreamError {
    stream: StreamKind,
    code: Code,
    message: String,
}

/// The observations since the start of a benchmark phase.
#[derive(Debug, Default)]
pub(super) struct PhaseSamples {
    /// The start and the acknowledgement of each change.
    pub(super) writes: Vec<Range<Instant>>,
    /// The time from the start of a change to its arrival at the last importer.
    pub(super) propagation: LatencySamples,
    /// The live clusters that some view showed as suspect.
    pub(super) suspect: BTreeSet<String>,
    /// The live clusters that some view showed as withdrawn.
    pub(super) withdrawn: BTreeSet<String>,
    /// How often an agent lost a stream that was in sync.
    pub(super) reconnects: usize,
    /// How often an agent received `Opened`.
    pub(super) sessions: usize,
    /// How many of these sessions resumed the previous one.
    pub(super) resumed_sessions: usize,
    errors: usize,
    recent_errors: VecDeque<StreamError>,
}

impl ChangeInTransit {
    /// Stops waiting for a dead cluster. Returns whether the change is still awaited.
    fn exclude(&mut self, dead: Option<usize>) -> bool {
        self.importers.retain(|importer| Some(*importer) != dead);
        Some(self.exporter) != dead && !self.importers.is_empty()
    }
}

impl FleetTracker {
    pub(super) fn changed(&mut self, service: ServiceKey, version: u16, mut change: ChangeInTransit) {
        if change.exclude(self.dead.as_ref().map(|dead| dead.number)) {
            self.in_transit.insert((service, version), change);
        }
    }

    /// Records that an importer went from one version of a service to another. The versions between count as arrived.
    pub(super) fn arrived(
        &mut self,
        importer: usize,
        service: &ServiceKey,
        versions: Range<u16>,
        now: Instant,
    ) {
        for previous in versions {
            let key = (service.clone(), previous + 1);
            let Some(change) = self.in_transit.get_mut(&key) else { continue };
            change.importers.retain(|other| *other != importer);
            if change.importers.is_empty() {
                self.phase.propagation.push(now - change.start);
                self.in_transit.remove(&key);
            }
        }
    }

    /// Records the standing of a peer in an agent's view.
    pub(super) fn saw_standing(&mut self, agent: usize, peer: &str, standing: Standing, now: Instant) {
        match (self.dead.as_mut().filter(|dead| dead.name == peer), standing) {
            (Some(dead), Standing::Withdrawn) => {
                dead.withdrawn_at.get_or_insert(now);
                dead.not_live_in.insert(agent)
            }
            (Some(dead), Standing::Suspect) => dead.not_live_in.insert(agent),
            (Some(dead), _) => dead.not_live_in.remove(&agent),
            (None, Standing::Withdrawn) => self.phase.withdrawn.insert(peer.to_owned()),
            (None, Standing::Suspect) => self.phase.suspect.insert(peer.to_owned()),
            (None, _) => false,
        };
    }

    /// Records whether an agent's view shows a peer as drained.
    pub(super) fn saw_drain(&mut self, agent: usize, peer: &str, is_drained: bool, now: Instant) {
        if is_drained {
            self.drained_in.entry(agent).or_insert(now);
        } else if peer == cluster_name(DRAINED_CLUSTER) {
            self.drained_in.remove(&agent);
        }
    }

    pub(super) fn stream_failed(&mut self, agent: usize, stream: StreamKind, status: &Status) {
        let was_synced = match stream {
            StreamKind::Catalog => self.synced_catalogs.remove(&agent),
            StreamKind::View => self.synced_views.remove(&agent),
        };
        self.phase.reconnects += usize::from(was_synced);
        self.phase.errors += 1;
        let error = StreamError { stream, code: status.code(), message: status.message().to_owned() };
        self.phase.recent_errors.push_front(error);
        self.phase.recent_errors.truncate(MAX_RECENT_ERRORS);
    }

    pub(super) fn agent_stopped(&mut self, number: usize) {
        self.synced_catalogs.remove(&number);
        self.synced_views.remove(&number);
        self.in_transit.retain(|_, change| change.exclude(Some(number)));
        let name = cluster_name(number);
        self.dead = Some(DeadCluster { number, name, withdrawn_at: None, not_live_in: BTreeSet::new() });
    }

    /// Whether this many agents are in sync, and every change that began before `time` has reached its importers.
    pub(super) fn is_current(&self, agents: usize, time: Instant) -> bool {
        self.synced_catalogs.len() == agents
            && self.synced_views.len() == agents
            && self.in_transit.values().all(|change| change.start >= time)
    }

    /// One line that says how far the agents are in this phase.
    pub(super) fn progress(&self, agents: usize) -> String {
        let PhaseSamples { sessions, resumed_sessions, errors, recent_errors, suspect, withdrawn, .. } =
            &self.phase;
        let count = |error: &StreamError| recent_errors.iter().filter(|other| *other == error).count();
        let most_common = recent_errors.iter().max_by_key(|error| count(error)).map(|error| {
            let StreamError { stream, code, message } = error;
            format!(
                " ({} of the last {}: {stream:?} stream, {code:?}: {message})",
                count(error),
                recent_errors.len()
            )
        });
        format!(
            "catalogs {}/{agents}, views {}/{agents}, changes in transit {}, sessions {sessions} ({resumed_sessions} resumed), \
             suspect {}, withdrawn {}, stream errors {errors}{}",
            self.synced_catalogs.len(),
            self.synced_views.len(),
            self.in_transit.len(),
            suspect.len(),
            withdrawn.len(),
            most_common.unwrap_or_default()
        )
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
        for version in [1, 2] {
            tracker.changed(
                service.clone(),
                version,
                ChangeInTransit { start, exporter: 0, importers: vec![1, 2] },
            );
        }
        tracker.arrived(1, &service, 0..2, after(1));
        tracker.arrived(2, &service, 0..1, after(3));
        assert_eq!(tracker.phase.propagation.quantile(0.0), Some(Duration::from_secs(3)));
        assert!(!tracker.is_current(0, after(1)));
        tracker.arrived(2, &service, 1..2, after(4));
        assert!(tracker.is_current(0, after(1)));
    }

    #[test]
    fn dead_cluster_is_not_awaited_and_not_counted_as_live() {
        let (mut tracker, start) = (FleetTracker::default(), Instant::now());
        let [imported, exported] = ["a/imported", "a/exported"].map(|key| ServiceKey::parse(key).unwrap());
        let (later, change) = (start + Duration::from_secs(1), |exporter| ChangeInTransit {
            start,
            exporter,
            importers: vec![1, 2],
        });
        tracker.changed(exported, 1, change(2));
        tracker.changed(imported.clone(), 1, change(0));
        tracker.agent_stopped(2);
        tracker.changed(imported.clone(), 2, change(0));
        assert!(!tracker.is_current(0, later));
        tracker.arrived(1, &imported, 0..2, later);
        assert!(tracker.is_current(0, later));
        for peer in [0, 2] {
            tracker.saw_standing(1, &cluster_name(peer), Standing::Withdrawn, later);
        }
        assert_eq!(tracker.phase.withdrawn, BTreeSet::from([cluster_name(0)]));
        assert_eq!(tracker.dead.unwrap().withdrawn_at, Some(later));
    }
}
