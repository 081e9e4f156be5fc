//! Tracks withdrawn clusters for the history. Withdrawal follows from several clusters' lane reports, so no single command
//! records it.

use super::{HistoryChange, Kind};
use crate::problem::AffectedObject;
use sealane_core::apply::events::{ClusterFact, StateEvents};
use sealane_core::compute::liveness;
use sealane_core::identity::ClusterId;
use sealane_core::state::{Lease, State};
use sealane_core::view::Standing;
use std::collections::BTreeSet;

/// The withdrawn clusters, as of the last state that the history processed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WithdrawnClusters(BTreeSet<ClusterId>);

impl WithdrawnClusters {
    /// The withdrawn clusters of a state.
    #[must_use]
    pub fn of(state: &State) -> Self {
        let mut withdrawn = WithdrawnClusters::default();
        let lapsed = state.clusters.keys().copied().filter(|id| has_lapsed(state, *id));
        let lapsed: BTreeSet<ClusterId> = lapsed.collect();
        // Discard the returned history entries: clusters that are already withdrawn are not new changes.
        withdrawn.update(state, &lapsed);
        withdrawn
    }

    /// Recomputes whether these clusters are withdrawn in `state`. Returns history entries for those that were just
    /// withdrawn or are in use again.
    pub fn update(&mut self, state: &State, to_recheck: &BTreeSet<ClusterId>) -> Vec<HistoryChange> {
        let mut changes = Vec::new();
        for id in to_recheck {
            let Some(cluster) = state.clusters.get(id) else {
                self.0.remove(id);
                continue;
            };
            let (name, standing) = (&cluster.name, liveness::standing(state, *id));
            let (kind, message) = match standing {
                Standing::Withdrawn if self.0.insert(*id) => {
                    let verdict = liveness::verdict(state, *id);
                    let message = format!(
                        "other clusters no longer call {name}: its agent is silent, and {} of them do not \
                         reach it, while {} do",
                        verdict.down, verdict.up
                    );
                    (Kind::ClusterWithdrawn, message)
                }
                Standing::Live | Standing::Suspect if self.0.remove(id) => {
                    (Kind::ClusterReturned, format!("other clusters call {name} again"))
                }
                _ => continue,
            };
            changes.push(HistoryChange {
                kind,
                object: None,
                subject: AffectedObject::Cluster(name.clone()),
                message,
            });
        }
        changes
    }
}

/// The clusters whose standing (live, suspect or withdrawn) may have changed with these events. Health check reports on a
/// cluster matter only if its lease expired.
pub(super) fn standings_to_recheck(
    before: &State,
    after: &State,
    events: &StateEvents,
) -> BTreeSet<ClusterId> {
    let in_doubt = |id: &ClusterId| has_lapsed(before, *id) || has_lapsed(after, *id);
    let is_witness = |fact: &ClusterFact| {
        matches!(fact, ClusterFact::Membership | ClusterFact::Interest | ClusterFact::Lease)
    };
    let mut touched = Vec::new();
    for (id, _) in events.clusters.iter().filter(|(_, facts)| facts.iter().any(is_witness)) {
        // A cluster can affect the withdrawal only of those clusters for which it reports health check results.
        let records = [before, after].into_iter().filter_map(|state| state.clusters.get(id));
        touched.push(*id);
        touched.extend(records.flat_map(|cluster| cluster.lanes.keys().copied()));
    }
    let lanes = events.lanes.iter().map(|(_, target)| *target);
    let exporters = events.shards.iter().filter(|(_, event)| event.export).map(|((_, id), _)| *id);
    touched.into_iter().chain(lanes).chain(exporters).filter(in_doubt).collect()
}

fn has_lapsed(state: &State, id: ClusterId) -> bool {
    matches!(state.clusters.get(&id).map(|cluster| cluster.lease), Some(Lease::Lapsed { .. }))
}
