//! Clusters that call each other's pods directly, though these have the same addresses: calls end nowhere, or at a wrong pod.
//!
//! Of two such clusters, the one that joined later has the problem. So no cluster has it twice, however many others there are.

use super::calls::{Calls, Hit};
use super::context::{Scene, is_served};
use super::formatting::{joined, list};
use super::{Code, Problem, Seen, Severity, Subject};
use crate::diagnostics::summary::{Reason, Side};
use crate::name::NetworkName;
use crate::net::cidr::{self, Cidr};
use crate::state::Cluster;
use std::collections::BTreeMap;

/// With how many others it is looked at most whether a cluster shares services. Who imports anything mostly imports it from the
/// first.
const COMPARED: usize = 20;

/// A cluster, and where its pods have their addresses.
type Member<'a> = (&'a Cluster, Vec<Cidr>);

/// Two clusters of one network have the same pod addresses: in the words of the problem.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Overlap {
    /// What is wrong, as a sentence.
    pub message: String,
    /// What to do next.
    pub next_step: String,
}

impl Overlap {
    /// That of two clusters, by what their agents told last; `None` where there is none.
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
    /// Where the cluster's pods have their addresses, as its agent told it last.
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
            format!("calls from {name} to {names} and back: they end nowhere, or at a wrong pod"),
        ]),
        message,
        next_step,
    }
}

/// Takes the calls of one cluster that did not get to another one.
fn failed<'a>(calls: &mut Calls<'a>, from: &Cluster, to: &Cluster) -> Hit<'a> {
    calls.take_towards(&to.name, |told| {
        let is_lost =
            !matches!(told.failure.reason, Reason::NowhereToGo | Reason::NotAllowed | Reason::OwnLimit);
        told.failure.side == Side::Calling && *told.by == from.name && is_lost
    })
}

/// Whether a cluster imports a service that another one serves.
fn imports(scene: &Scene<'_>, importer: &Cluster, exporter: &Cluster) -> bool {
    let state = scene.facts.state;
    state.services_of(exporter.id).any(|service| {
        state.shard(service, exporter.id).is_some_and(|shard| is_served(shard))
            && scene.computation.imports(importer.id, service)
    })
}
