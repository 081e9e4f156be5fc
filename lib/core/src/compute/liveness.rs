//! Decides a cluster's standing (live, suspect or withdrawn), as a pure function of the leases and lane reports in the
//! replicated state.

use super::import_relation::importers_of;
use crate::identity::ClusterId;
use crate::name::ClusterName;
use crate::state::{Cluster, LaneVerdict, Lease, State};
use crate::time::Millis;
use crate::view::Standing;

/// A cluster's standing (live, suspect or withdrawn), with the lease and the other clusters' health check reports that
/// decide it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Liveness {
    /// Whether the cluster is live, suspect or withdrawn.
    pub standing: Standing,
    /// The cluster's lease state.
    pub lease: Lease,
    /// Every potential witness (a cluster that imports from this one), and whether its lane report counts.
    pub witnesses: Vec<Witness>,
    /// The number of witnesses (importing clusters whose health checks count) that report this cluster as reachable.
    pub up: u32,
    /// The number of witnesses (importing clusters whose health checks count) that report this cluster as unreachable.
    pub down: u32,
}

/// One cluster's report on whether it reaches another cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Witness {
    /// The reporting cluster.
    pub cluster: ClusterName,
    /// The reported verdict and since when it holds, or why the report does not count.
    pub report: Result<(LaneVerdict, Millis), WitnessExclusion>,
}

/// Why an importing cluster does not count as a witness: its health check report is ignored when deciding whether to
/// withdraw the exporter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WitnessExclusion {
    /// The reporting cluster's own lease is not live.
    NoLease,
    /// The importing cluster has reported no health check result for this cluster since its agent started.
    NoReport,
}

/// Computes a cluster's standing, with the evidence.
///
/// Witnesses are the other clusters that import from the cluster, hold a live lease and have reported on it since their
/// agent started. The cluster is withdrawn when its lease expired AND at least one witness reports down AND more report down
/// than up. A tie or no witness withdraws nothing. A non-member counts as never having held a lease.
#[must_use]
pub fn verdict(state: &State, cluster: ClusterId) -> Liveness {
    let lease = state.clusters.get(&cluster).map_or(Lease::Never, |cluster| cluster.lease);
    let importers = importers_of(state, cluster);
    let mut witnesses: Vec<Witness> = importers.map(|other| witness_report(other, cluster)).collect();
    // Sort by name for display. The state lists clusters in join order.
    witnesses.sort_by(|one, other| one.cluster.cmp(&other.cluster));
    let report = |verdict| {
        witnesses.iter().filter(|w| matches!(w.report, Ok((reported, _)) if reported == verdict)).count()
    };
    let (up, down) = (count(report(LaneVerdict::Up)), count(report(LaneVerdict::Down)));
    Liveness { standing: decide_standing(lease, up, down), lease, witnesses, up, down }
}

/// Computes whether a cluster is live, suspect or withdrawn, without collecting the evidence. Consults other clusters'
/// health check reports only if the cluster's lease expired.
pub fn standing(state: &State, cluster: ClusterId) -> Standing {
    match state.clusters.get(&cluster).map(|cluster| cluster.lease) {
        Some(Lease::Live { .. }) => Standing::Live,
        Some(Lease::Lapsed { .. }) => verdict(state, cluster).standing,
        Some(Lease::Never) | None => Standing::Suspect,
    }
}

fn decide_standing(lease: Lease, up: u32, down: u32) -> Standing {
    match lease {
        Lease::Live { .. } => Standing::Live,
        Lease::Lapsed { .. } if down > 0 && down > up => Standing::Withdrawn,
        // A cluster that never opened a session is only suspect, never withdrawn: it has no exports to withdraw.
        Lease::Lapsed { .. } | Lease::Never => Standing::Suspect,
    }
}

fn witness_report(witness: &Cluster, on: ClusterId) -> Witness {
    let report = match (witness.lease, witness.lanes.get(&on)) {
        (Lease::Live { .. }, Some(lane)) => Ok((lane.verdict, lane.since)),
        (Lease::Live { .. }, None) => Err(WitnessExclusion::NoReport),
        (Lease::Lapsed { .. } | Lease::Never, _) => Err(WitnessExclusion::NoLease),
    };
    Witness { cluster: witness.name.clone(), report }
}

fn count(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;
