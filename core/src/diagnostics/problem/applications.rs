//! Problems from failures that the called side reports: applications that accept no connections, and denied callers.

use super::calls::{Calls, Hit, Told};
use super::context::{Scene, is_served};
use super::formatting::{joined, list, told};
use super::{Code, Problem, Severity, Subject};
use crate::diagnostics::summary::Reason;
use crate::identity::ClusterId;
use crate::name::{ClusterName, ServiceKey};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

pub(super) fn find<'a>(scene: &Scene<'a>, calls: &mut Calls<'a>) -> Vec<Problem> {
    let mut groups: BTreeMap<(&'a ServiceKey, &'a ClusterName, Reason), Vec<Told<'a>>> = BTreeMap::new();
    for call in calls.left() {
        let reason = call.failure.reason;
        if matches!(reason, Reason::ApplicationRefused | Reason::ApplicationHangs | Reason::NotAllowed) {
            // Only a cluster's own proxies know how its applications behave. Claims by other clusters are attributed to
            // those clusters.
            groups.entry((&call.failure.service, call.by, reason)).or_default().push(call);
        }
    }
    let lost = calls.left().filter(|call| call.failure.reason == Reason::NowhereToGo);
    let lost: BTreeSet<&ServiceKey> = lost.map(|call| &call.failure.service).collect();
    let mut problems = Vec::new();
    for ((service, cluster, reason), mut group) in groups {
        let names_it = |call: &Told<'_>| call.failure.reason == reason && call.by == cluster;
        // No call reaches an application any more, so the missing endpoints are now the problem. That problem counts these
        // calls only if none has failed since.
        if !scene.facts.state.shards_of(service).any(|(_, shard)| is_served(shard)) {
            if lost.contains(service) {
                calls.take_of(service, |call| {
                    names_it(call) || (call.is_before(cluster) && call.failure.reason != Reason::NowhereToGo)
                });
            }
            continue;
        }
        let hit = calls.take_caused(service, cluster, names_it);
        if reason != Reason::NotAllowed && !hit.is_felt() {
            group.retain(|call| !has_ended(scene, call));
        }
        if group.is_empty() {
            continue;
        }
        problems.push(match reason {
            Reason::NotAllowed => refused(service, cluster, &group, &hit),
            _ => broken(scene, (service, cluster, reason), &group, &hit),
        });
    }
    problems
}

/// Whether the called pod is no longer an endpoint of the service. A terminating pod refuses in-flight connections, and
/// their callers retry elsewhere.
fn has_ended(scene: &Scene<'_>, call: &Told<'_>) -> bool {
    let mut endpoints = scene.endpoints(&call.failure.service, call.by);
    call.address().is_some_and(|address| !endpoints.any(|endpoint| endpoint.address == address.ip()))
}

/// Whether the service has ready endpoints besides those at which these calls failed. A dual-stack pod is two endpoints, and
/// one is no fallback for the other.
fn has_others(
    scene: &Scene<'_>,
    (service, cluster): (&ServiceKey, &ClusterName),
    calls: &[Told<'_>],
    places: usize,
) -> bool {
    let state = scene.facts.state;
    let own = state.cluster_named(cluster).map(|cluster| cluster.id);
    let failing: Vec<IpAddr> = calls.iter().filter_map(|call| Some(call.address()?.ip())).collect();
    let is_alike = |address: IpAddr| failing.iter().any(|other| other.is_ipv4() == address.is_ipv4());
    let mut ready: BTreeSet<(ClusterId, IpAddr)> = BTreeSet::new();
    for (id, shard) in state.shards_of(service) {
        if !scene.is_there(id) || shard.export.spec.is_err() {
            continue;
        }
        for endpoint in shard.endpoints.values().filter(|endpoint| endpoint.ready) {
            if own != Some(id) || failing.is_empty() || is_alike(endpoint.address) {
                ready.insert((id, endpoint.address));
            }
        }
    }
    ready.len() > places
}

fn broken(
    scene: &Scene<'_>,
    (service, cluster, reason): (&ServiceKey, &ClusterName, Reason),
    calls: &[Told<'_>],
    hit: &Hit<'_>,
) -> Problem {
    let places: BTreeSet<&str> = calls.iter().map(|call| call.failure.place.as_str()).collect();
    let is_felt = hit.is_felt() || !has_others(scene, (service, cluster), calls, places.len());
    let others = if is_felt { "" } else { "new calls go to the other endpoints of the service" };
    let at = list(places.into_iter().filter(|place| !place.is_empty()).map(told));
    let at = if at.is_empty() { at } else { format!(" at {at}") };
    let on_kubernetes = scene.facts.state.cluster_named(cluster).is_some_and(|c| c.uid.is_some());
    let port = if on_kubernetes { "`targetPort` of its Service" } else { "port in its EndpointSlice" };
    let (code, message, next_step) = match reason {
        Reason::ApplicationHangs => (
            Code::ApplicationHangs,
            format!("the application of {service} does not answer{at} in {cluster}"),
            format!("check the load and the log of the application in {cluster}, and restart it if it hangs"),
        ),
        _ => (
            Code::ApplicationRefuses,
            format!("the application of {service} refused connections{at} in {cluster}"),
            format!(
                "start the application in {cluster}. If it runs and listens on another port, correct the {port}"
            ),
        ),
    };
    Problem {
        code,
        severity: if is_felt { Severity::Error } else { Severity::Warning },
        subject: Subject::Service(service.clone(), Some(cluster.clone())),
        since: hit.since,
        affects: joined([hit.sentence(), others.to_owned()]),
        message,
        next_step,
    }
}

fn refused(service: &ServiceKey, cluster: &ClusterName, calls: &[Told<'_>], hit: &Hit<'_>) -> Problem {
    let why: BTreeSet<&str> = calls.iter().map(|call| call.failure.said.as_str()).collect();
    let why = list(why.into_iter().filter(|why| !why.is_empty()).map(told));
    let why = if why.is_empty() { why } else { format!(": {why}") };
    let from = hit.callers().next().unwrap_or(cluster);
    Problem {
        code: Code::CallerNotAllowed,
        severity: Severity::Warning,
        subject: Subject::Service(service.clone(), Some(cluster.clone())),
        since: hit.since,
        affects: hit.sentence(),
        message: format!("{cluster} refuses callers of {service}{why}"),
        next_step: format!(
            "run `sealane explain {service} --from {from}`: it lists the callers and the AccessPolicies. \
             If the callers should have access, add them to a rule"
        ),
    }
}
