//! Overlapping pod CIDRs between clusters that call each other's pods directly. Such calls fail or reach the wrong pod.
//!
//! The problem is reported on the cluster that joined later, so each cluster has it at most once.

use super::calls::{FailureImpact, FailureIndex};
use super::context::DiagnosisContext;
use super::formatting::{join_nonempty, list};
use super::{AffectedObject, ClusterObservation, Code, Problem, ProblemSeverity};
use sealane_core::diagnostics::summary::{CallFailureReason, ConnectionSide};
use sealane_core::name::NetworkName;
use sealane_core::net::cidr::{self, Cidr};
use sealane_core::state::Cluster;
use std::collections::BTreeMap;

/// Maximum number of clusters with overlapping pod CIDRs that are checked for services shared with a cluster. A cluster that
/// imports anything usually imports from one of the first checked.
const MAX_COMPARED_CLUSTERS: usize = 20;

/// A cluster with its pod CIDRs.
type ClusterPodCidrs<'a> = (&'a Cluster, Vec<Cidr>);

/// Describes a pod CIDR overlap between two clusters of one network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodCidrOverlap {
    /// A message that describes the overlapping pod CIDRs.
    pub message: String,
    /// The recommended fix for the overlapping pod CIDRs.
    pub next_step: String,
}

impl PodCidrOverlap {
    /// The pod CIDR overlap between two clusters, from their agents' latest health summaries. `None` if there is none.
    #[must_use]
    pub fn between(
        one: (&Cluster, &ClusterObservation),
        other: (&Cluster, &ClusterObservation),
    ) -> Option<Self> {
        let mut both = [one.0, other.0];
        both.sort_by_key(|cluster| (cluster.joined, cluster.id));
        let [earlier, later] = both;
        if earlier.id == later.id || earlier.network != later.network {
            return None;
        }
        let [one, other] =
            [one.1, other.1].map(|observation| cidr::merge(observation.pod_ranges().iter().copied()));
        cidr::first_overlap(&one, &other)
            .map(|range| PodCidrOverlap::of(later, earlier.name.as_str(), &range))
    }

    fn of(cluster: &Cluster, others: &str, range: &Cidr) -> Self {
        let (name, network) = (&cluster.name, &cluster.network);
        let change = match cluster.uid {
            Some(_) => format!(
                "run `sealane cluster add {name} --kube-context CONTEXT --federation-context HUB --network {name}`"
            ),
            None => format!("start its agent with `--network {name}`"),
        };
        PodCidrOverlap {
            message: format!(
                "pods of {name} have the same addresses as pods of {others} ({range}), though all are in the network {network}"
            ),
            next_step: format!(
                "make {name} a network of its own, so that gateways carry these calls: {change}"
            ),
        }
    }
}

impl ClusterObservation {
    /// The cluster's pod CIDRs, from its agent's latest summary.
    #[must_use]
    pub fn pod_ranges(&self) -> &[Cidr] {
        self.summary.as_ref().map_or(&[], |(summary, _)| &summary.pod_ranges)
    }
}

pub(super) fn find<'a>(context: &DiagnosisContext<'a>, calls: &mut FailureIndex<'a>) -> Vec<Problem> {
    let mut networks: BTreeMap<&'a NetworkName, Vec<ClusterPodCidrs<'a>>> = BTreeMap::new();
    for (cluster, summary, _) in context.summaries().filter(|(_, summary, _)| !summary.pod_ranges.is_empty())
    {
        let ranges = cidr::merge(summary.pod_ranges.iter().copied());
        networks.entry(&cluster.network).or_default().push((cluster, ranges));
    }
    let mut problems = Vec::new();
    for members in networks.values_mut() {
        members.sort_by_key(|(cluster, _)| (cluster.joined, cluster.id));
        for (at, (cluster, ranges)) in members.iter().enumerate() {
            let earlier = members.iter().take(at);
            let same =
                earlier.filter_map(|(other, theirs)| Some((*other, cidr::first_overlap(ranges, theirs)?)));
            let same: Vec<(&Cluster, Cidr)> = same.collect();
            if let Some((_, range)) = same.first() {
                let others: Vec<&Cluster> = same.iter().map(|(other, _)| *other).collect();
                problems.push(problem(context, calls, cluster, &others, range));
            }
        }
    }
    problems
}

fn problem<'a>(
    context: &DiagnosisContext<'a>,
    calls: &mut FailureIndex<'a>,
    cluster: &Cluster,
    others: &[&Cluster],
    range: &Cidr,
) -> Problem {
    let name = &cluster.name;
    let impact = others.iter().fold(FailureImpact::default(), |impact, other| {
        impact
            .merge(take_failures_between(calls, cluster, other))
            .merge(take_failures_between(calls, other, cluster))
    });
    let call = |other: &&Cluster| imports(context, cluster, other) || imports(context, other, cluster);
    let affects_callers = !impact.is_empty() || others.iter().take(MAX_COMPARED_CLUSTERS).any(call);
    let names = list(others.iter().map(|other| &other.name));
    let PodCidrOverlap { message, next_step } = PodCidrOverlap::of(cluster, &names, range);
    Problem {
        code: Code::PodAddressesOverlap,
        severity: if affects_callers { ProblemSeverity::Error } else { ProblemSeverity::Warning },
        subject: AffectedObject::Cluster(name.clone()),
        since: impact.since,
        affected_services: impact.services(),
        affects: join_nonempty([
            impact.describe(),
            format!("connections from {name} to {names} and back: they fail or reach the wrong pod"),
        ]),
        message,
        next_step,
    }
}

/// Marks the failed calls from one cluster to another as explained, and returns their impact.
fn take_failures_between<'a>(
    calls: &mut FailureIndex<'a>,
    from: &Cluster,
    to: &Cluster,
) -> FailureImpact<'a> {
    calls.take_towards(&to.name, |report| {
        let is_lost = !matches!(
            report.failure.reason,
            CallFailureReason::NoHealthyUpstream
                | CallFailureReason::NotAllowed
                | CallFailureReason::OwnLimit
        );
        report.failure.side == ConnectionSide::Calling && *report.reporter == from.name && is_lost
    })
}

/// Whether `importer` imports a service that `exporter` serves.
fn imports(context: &DiagnosisContext<'_>, importer: &Cluster, exporter: &Cluster) -> bool {
    let state = context.facts.state;
    state.services_of(exporter.id).any(|service| {
        context.can_serve(service, exporter.id) && context.computation.imports(importer.id, service)
    })
}
