//! Sidecars that take no connections, though their pods are endpoints. Gateways tell of them, and in one network the callers do.

use super::calls::{Calls, Told};
use super::scene::Scene;
use super::words::{list, told};
use super::{Code, Problem, Severity, Subject};
use crate::name::{ClusterName, ServiceKey};
use crate::summary::Reason;
use std::collections::{BTreeMap, BTreeSet};

/// Pods as `namespace/name`, with their clusters.
pub(super) type Pods<'a> = BTreeSet<(&'a ClusterName, &'a str)>;

/// The problems, and the pods that they name.
pub(super) fn find<'a>(scene: &Scene<'a>, calls: &mut Calls<'a>) -> (Vec<Problem>, Pods<'a>) {
    let mut groups: BTreeMap<(&'a ServiceKey, &'a ClusterName), BTreeSet<&'a str>> = BTreeMap::new();
    let mut pods = Pods::new();
    for call in calls.left().filter(|call| call.lasts && call.failure.reason == Reason::PlaceUnreachable) {
        if let Some(cluster) = call.called().filter(|cluster| is_sidecar(scene, cluster, &call)) {
            groups.entry((&call.failure.service, cluster)).or_default().insert(&call.failure.place);
            pods.extend(call.pod().map(|pod| (cluster, pod)));
        }
    }
    let problem = |((service, cluster), places): ((&ServiceKey, &ClusterName), BTreeSet<&str>)| {
        let hit = calls.take_caused(service, cluster, |call| {
            call.failure.reason == Reason::PlaceUnreachable && places.contains(call.failure.place.as_str())
        });
        let at = list(places.into_iter().map(told));
        Problem {
            code: Code::SidecarUnreachable,
            severity: Severity::Error,
            subject: Subject::Service(service.clone(), Some(cluster.clone())),
            since: hit.since,
            affects: hit.sentence(),
            message: format!("the sidecar before {service} does not answer at {at} in {cluster}"),
            next_step: "start the sidecar, or restart it if it hangs. If it works, look for a NetworkPolicy or a firewall that \
                        blocks this port"
                .to_owned(),
        }
    };
    (groups.into_iter().map(problem).collect(), pods)
}

/// Whether a call went to the sidecar of a pod that is still a ready endpoint in that cluster.
fn is_sidecar(scene: &Scene<'_>, cluster: &ClusterName, call: &Told<'_>) -> bool {
    let Some(address) = call.address() else { return false };
    scene.endpoints(&call.failure.service, cluster).any(|endpoint| {
        endpoint.ready && (endpoint.address, endpoint.inbound_port) == (address.ip(), Some(address.port()))
    })
}
