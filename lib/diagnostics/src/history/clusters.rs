//! History entries for clusters: membership, lease, drain, locality, gateways, roots, namespaces and lanes.

use super::{CommandChanges, Kind, drain, truncated_list};
use sealane_core::apply::events::{ClusterFact, StateEvents};
use sealane_core::command::Action;
use sealane_core::identity::ClusterId;
use sealane_core::model::endpoint::Gateway;
use sealane_core::name::{ClusterName, Namespace};
use sealane_core::state::{Cluster, LaneVerdict, Lease, State};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn describe_cluster(
    described: &mut CommandChanges,
    (before, after): (&State, &State),
    action: &Action,
    id: ClusterId,
    facts: &BTreeSet<ClusterFact>,
) {
    match (before.clusters.get(&id), after.clusters.get(&id)) {
        (None, Some(cluster)) => {
            let name = &cluster.name;
            described.push_cluster(Kind::ClusterJoined, name, format!("cluster {name} joined"));
            if cluster.drain.is_some() {
                let what = format!("cluster {name} joined drained, and stays so until it is undrained");
                described.push_cluster(Kind::ClusterDrained, name, what);
            }
        }
        (Some(cluster), None) => {
            let name = &cluster.name;
            described.push_cluster(Kind::ClusterRemoved, name, format!("cluster {name} was removed"));
        }
        (Some(then), Some(now)) => {
            for fact in facts {
                if let Some((kind, what)) = changed(*fact, action, then, now) {
                    described.push_cluster(kind, &now.name, what);
                }
            }
        }
        (None, None) => {}
    }
}

fn changed(fact: ClusterFact, action: &Action, then: &Cluster, now: &Cluster) -> Option<(Kind, String)> {
    let name = &now.name;
    match fact {
        ClusterFact::Lease => match (then.lease, now.lease) {
            (Lease::Live { .. }, Lease::Lapsed { .. }) => {
                Some((Kind::LeaseExpired, format!("the agent of {name} is silent, and its lease expired")))
            }
            (Lease::Lapsed { .. }, Lease::Live { .. }) => {
                Some((Kind::LeaseRenewed, format!("the agent of {name} sends heartbeats again")))
            }
            // A cluster's first live lease needs no history entry: the entry `AgentConnected` covers it.
            _ => None,
        },
        ClusterFact::Drain => drain::changed(action, then, now),
        ClusterFact::Gateways if then.gateways != now.gateways => {
            Some((Kind::GatewaysChanged, gateways(name, &now.gateways)))
        }
        ClusterFact::Network if then.network != now.network => {
            Some((Kind::PlaceChanged, format!("the network of {name} is now {}", now.network)))
        }
        ClusterFact::Locality if then.locality != now.locality => {
            let [region, zone] = [&now.locality.region, &now.locality.zone]
                .map(|location| location.as_ref().map_or("unknown", |location| location.as_str()));
            Some((Kind::PlaceChanged, format!("{name} is now in region {region} and zone {zone}")))
        }
        ClusterFact::Bundle if then.bundle != now.bundle => {
            Some((Kind::RootsChanged, format!("{name} {}", describe_root_change(then, now))))
        }
        ClusterFact::Interest => {
            let what = namespaces(&then.interest, &now.interest)?;
            Some((Kind::NamespacesChanged, format!("{name} {what}")))
        }
        // Two changes get no history entry: probe addresses, which do not interest readers, and a member's cluster UID,
        // which the `AgentConnected` entry of the same connection covers.
        _ => None,
    }
}

fn gateways(name: &ClusterName, gateways: &[Gateway]) -> String {
    if gateways.is_empty() {
        return format!("{name} no longer has any gateways");
    }
    let ready = gateways.iter().filter(|gateway| gateway.ready).count();
    let each = gateways
        .iter()
        .map(|gateway| format!("{}{}", gateway.address, if gateway.ready { "" } else { " (not ready)" }));
    format!("{ready} of {} gateways of {name} are ready: {}", gateways.len(), truncated_list(each))
}

fn namespaces(then: &BTreeSet<Namespace>, now: &BTreeSet<Namespace>) -> Option<String> {
    let (more, less) = (now.difference(then), then.difference(now));
    match (now.is_subset(then), then.is_subset(now)) {
        (true, true) => None,
        (false, true) => Some(format!("imports into the namespaces {} too", truncated_list(more))),
        (true, false) => Some(format!("no longer imports into the namespaces {}", truncated_list(less))),
        (false, false) => Some(format!(
            "imports into the namespaces {}, and no longer into {}",
            truncated_list(more),
            truncated_list(less)
        )),
    }
}

/// Adds history entries for lanes (paths between clusters) that went up or down. A first report is recorded only if it is
/// `down`. Removed clusters are skipped.
pub(super) fn lanes(described: &mut CommandChanges, before: &State, after: &State, events: &StateEvents) {
    let mut turned: BTreeMap<(&ClusterName, bool), Vec<&ClusterName>> = BTreeMap::new();
    for (reporter, target) in &events.lanes {
        let verdict =
            |state: &State| state.clusters.get(reporter)?.lanes.get(target).map(|lane| lane.verdict);
        let (then, now) = (verdict(before), verdict(after));
        let is_up = match (then, now) {
            (Some(LaneVerdict::Down), Some(LaneVerdict::Up)) => true,
            (Some(LaneVerdict::Up) | None, Some(LaneVerdict::Down)) => false,
            _ => continue,
        };
        if let (Some(reporter), Some(target)) = (after.clusters.get(reporter), after.clusters.get(target)) {
            turned.entry((&reporter.name, is_up)).or_default().push(&target.name);
        }
    }
    for ((reporter, is_up), targets) in turned {
        let (kind, what) = match is_up {
            true => (Kind::LaneUp, format!("{reporter} reaches {} again", truncated_list(targets))),
            false => (Kind::LaneDown, format!("{reporter} does not reach {}", truncated_list(targets))),
        };
        described.push_cluster(kind, reporter, what);
    }
}

/// Names the step of a root rotation. The signing root is the first of a bundle.
fn describe_root_change(then: &Cluster, now: &Cluster) -> String {
    let [then, now] =
        [then, now].map(|cluster| cluster.bundle.as_ref().map_or(&[][..], |bundle| &bundle.roots[..]));
    match (then, now) {
        ([signing, ..], [_, previous]) if signing == previous => {
            "has a new root certificate, and the previous one is still trusted".to_owned()
        }
        ([signing, _], [only]) if signing == only => "withdrew its previous root certificate".to_owned(),
        _ => format!("published its root certificates, {} of them", now.len()),
    }
}
