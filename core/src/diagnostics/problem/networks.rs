//! Overlapping pod CIDRs between clusters that call each other's pods directly. Such calls fail or reach the wrong pod.
//!
//! The problem is reported on the cluster that joined later, so each cluster has it at most once.

use super::calls::{Calls, Hit};
use super::context::{Scene, is_served};
use super::formatting::{joined, list};
use super::{Code, Problem, Seen, Severity, Subject};
use crate::diagnostics::summary::{Reason, Side};
use crate::name::NetworkName;
use crate::net::cidr::{self, Cidr};
use crate::state::Cluster;
use std::collections::BTreeMap;

/// Maximum number of overlapping clusters checked for shared services. A cluster that imports anything usually imports from
/// the first ones.
const COMPARED: usize = 20;

/// A cluster with its pod CIDRs.
type Member<'a> = (&'a Cluster, Vec<Cidr>);

/// Describes a pod CIDR overlap between two clusters of one network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Overlap {
    /// A description of the overlap.
    pub message: String,
    /// The recommended fix.
    pub next_step: String,
}

impl Overlap {
    /// The overlap between two clusters, from their agents' latest summaries. `None` if there is none.
    #[must_use]
    pub fn between(one: (&Cluster, &Seen), other: (&Cluster, &Seen)) -> Option<Self> {
        let mut both = [one.0, other.0];
        both.sort_by_key(|cluster| (cluster.joined, cluster.id));
        let [earlier, later] = both;
        if earlier.id == later.id || earlier.network != later.network {
            return None;
        }
        let [one, other] = [one.1, other.1].map(|seen| cidr::merge(seen.pod_ranges().iter().copied()));
        cidr::shared(&one, &other).map(|range| Overlap::of(later, earlier.name.as_str(), &range))
    }

    fn of(cluster: &Cluster, others: &str, range: &Cidr) -> Self {
        let (name, network) = (&cluster.name, &cluster.network);
        let change = match cluster.uid {
            Some(_) => format!(
                "run `sealane cluster add {name} --kube-context CONTEXT --federation-context HUB --network {name}`"
            ),
            None => format!("start its agent with `--network {name}`"),
        };
        Overlap {
            message: format!(
                "pods of {name} have the same addresses as pods of {others} ({range}), though all are in the network {network}"
            ),
            next_step: format!(
                "make {name} a network of its own, so that gateways carry these calls: {change}"
            ),
        }
    }
}

impl Seen {
    /// The cluster's pod CIDRs, from its agent's latest summary.
    #[must_use]
    pub fn pod_ranges(&self) -> &[Cidr] {
        self.summary.as_ref().map_or(&[], |(summary, _)| &summary.pod_ranges)
    }
}

pub(super) fn find<'a>(scene: &Scene<'a>, calls: &mut Calls<'a>) -> Vec<Problem> {
    let mut networks: BTreeMap<&'a NetworkName, Vec<Member<'a>>> = BTreeMap::new();
    for (cluster, summary, _) in scene.summaries().filter(|(_, summary, _)| !summary.pod_ranges.is_empty()) {
        let ranges = cidr::merge(summary.pod_ranges.iter().copied());
        networks.entry(&cluster.network).or_default().push((cluster, ranges));
    }
    let mut problems = Vec::new();
    for members in networks.values_mut() {
        members.sort_by_key(|(cluster, _)| (cluster.joined, cluster.id));
        for (at, (cluster, ranges)) in members.iter().enumerate() {
            let earlier = members.iter().take(at);
            let same = earlier.filter_map(|(other, theirs)| Some((*other, cidr::shared(ranges, theirs)?)));
            let same: Vec<(&Cluster, Cidr)> = same.collect();
            if let Some((_, range)) = same.first() {
                let others: Vec<&Cluster> = same.iter().map(|(other, _)| *other).collect();
                problems.push(problem(scene, calls, cluster, &others, range));
            }
        }
    }
    problems
}

fn problem<'a>(
    scene: &Scene<'a>,
    calls: &mut Calls<'a>,
    cluster: &Cluster,
    others: &[&Cluster],
    range: &Cidr,
) -> Problem {
    let name = &cluster.name;
    let hit = others.iter().fold(Hit::default(), |hit, other| {
        hit.and(failed(calls, cluster, other)).and(failed(calls, other, cluster))
    });
    let call = |other: &&Cluster| imports(scene, cluster, other) || imports(scene, other, cluster);
    let is_felt = !hit.is_empty() || others.iter().take(COMPARED).any(call);
    let names = list(others.iter().map(|other| &other.name));
    let Overlap { message, next_step } = Overlap::of(cluster, &names, range);
    Problem {
        code: Code::PodAddressesOverlap,
        severity: if is_felt { Severity::Error } else { Severity::Warning },
        subject: Subject::Cluster(name.clone()),
        since: hit.since,
        affects: joined([
            hit.sentence(),
            format!("calls from {name} to {names} and back: they fail or reach the wrong pod"),
        ]),
        message,
        next_step,
    }
}

/// Takes the failed calls from one cluster to another.
fn failed<'a>(calls: &mut Calls<'a>, from: &Cluster, to: &Cluster) -> Hit<'a> {
    calls.take_towards(&to.name, |told| {
        let is_lost =
            !matches!(told.failure.reason, Reason::NowhereToGo | Reason::NotAllowed | Reason::OwnLimit);
        told.failure.side == Side::Calling && *told.by == from.name && is_lost
    })
}

/// Whether `importer` imports a service that `exporter` serves.
fn imports(scene: &Scene<'_>, importer: &Cluster, exporter: &Cluster) -> bool {
    let state = scene.facts.state;
    state.services_of(exporter.id).any(|service| {
        state.shard(service, exporter.id).is_some_and(|shard| is_served(shard))
            && scene.computation.imports(importer.id, service)
    })
}
