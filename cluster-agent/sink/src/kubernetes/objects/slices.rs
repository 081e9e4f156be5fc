//! Builds the EndpointSlices of an import, grouped by source cluster, IP family, ports and whether kube-proxy may use them.

mod pack;

use super::backends::{Chosen, Place};
use super::remote_networks::{self, Far};
use crate::kubernetes::cache::by_service::Scene;
use crate::kubernetes::cache::object::{Kind, Owner};
use crate::kubernetes::schema::Missing;
use pack::{MOST, Packs, pack};
use sealane_agent_model::desired::{endpoint_conditions, family_of, slice_name, slice_ports};
use sealane_agent_model::proxy_config::Outbound;
use sealane_core::labels::{MANAGER, SLICE_MANAGER, SLICE_SERVICE, SLICE_SOURCE};
use sealane_core::model::service::{IpFamily, ServiceType, Traffic};
use sealane_core::name::{ClusterName, PortName, TopologyName};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The label by which kube-proxy finds the slices of a Service.
pub const KUBE_PROXY: &str = "kubernetes.io/service-name";

/// The zone hint of an endpoint that has no zone, or one without local nodes. kube-proxy honors hints only if every endpoint
/// has one. Its real zone name is unsafe, because a local zone in another region may have the same name.
const ELSEWHERE: &str = "elsewhere.sealane.dev";

/// A desired slice, without its owner and revision.
#[derive(Debug, Clone, PartialEq)]
pub struct Slice {
    /// The EndpointSlice's name.
    pub name: String,
    /// Whether kube-proxy may use the slice.
    pub chosen: bool,
    /// The slice's labels.
    pub labels: BTreeMap<String, String>,
    /// The slice's annotations.
    pub annotations: BTreeMap<String, String>,
    /// The IP family of the slice's addresses.
    pub family: IpFamily,
    /// The slice's endpoints.
    pub endpoints: Vec<Value>,
    /// The slice's ports.
    pub ports: Vec<Value>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    cluster: ClusterName,
    family: IpFamily,
    chosen: bool,
    ports: BTreeMap<PortName, u16>,
    /// Whether its endpoints are local gateways, and its ports gateway ports.
    gateways: bool,
}

/// The slices of an import, with minimal changes to the existing ones. `derived` is the name of its Service; headless
/// imports have none. `far` holds the routes to other networks, whose gateway ports are recorded even if no gateway listens.
#[must_use]
pub fn slices(
    outbound: &Outbound,
    places: &[Place],
    far: &[Far],
    derived: &str,
    scene: &Scene,
    missing: &Missing,
) -> Vec<Slice> {
    let import = &outbound.import;
    let headless = import.service_type == ServiceType::Headless;
    let chosen = Chosen::of(outbound, places);
    let mut groups: BTreeMap<Group, Vec<&Place>> = BTreeMap::new();
    for place in places {
        for (chosen, ports) in chosen.split(place) {
            if place.draining && !chosen {
                continue;
            }
            // A headless service need not have ports.
            let bare = headless && !chosen && place.ports.is_empty();
            if !ports.is_empty() || bare {
                let family = family_of(place.address);
                let (cluster, gateways) = (place.cluster.clone(), place.is_gateway);
                let group = Group { cluster, family, chosen, ports, gateways };
                groups.entry(group).or_default().push(place);
            }
        }
    }
    let bare = far.iter().flat_map(|far| bare(far, &chosen, &groups)).collect::<Vec<_>>();
    groups.extend(bare.into_iter().map(|group| (group, Vec::new())));
    let hints = Hints::of(outbound, &groups, missing);
    let mut slices = Vec::new();
    for (group, places) in &groups {
        let (base, hints) = (base(outbound, group), hints.filter(|_| group.chosen));
        // Endpoints are keyed by address; the first of two duplicates wins.
        let places: BTreeMap<IpAddr, &Place> =
            places.iter().rev().map(|place| (place.address, *place)).collect();
        let wanted: BTreeSet<IpAddr> = places.keys().copied().collect();
        let packs = match group.gateways {
            // One slice of gateways is enough. Even an empty one is needed, to record the gateway ports.
            true => Packs::from([(0, wanted.into_iter().take(MOST).collect())]),
            false => pack(&there(scene, &base), &wanted),
        };
        for (number, addresses) in packs {
            let held = addresses.iter().filter_map(|address| places.get(address));
            let endpoints = held.map(|place| endpoint(place, headless, hints)).collect();
            let ports = slice_ports(&import.ports, &group.ports);
            slices.push(Slice {
                name: name(&base, number),
                chosen: group.chosen,
                labels: labels(outbound, group, derived),
                annotations: annotations(outbound, group),
                family: group.family,
                endpoints,
                ports: ports.iter().map(|p| json!(p)).collect(),
            });
        }
    }
    // Write the slices that kube-proxy starts using before those that it stops using.
    slices.sort_by(|a, b| (!a.chosen, &a.name).cmp(&(!b.chosen, &b.name)));
    slices
}

/// The groups for gateway ports on which no gateway listens.
fn bare(far: &Far, chosen: &Chosen, groups: &BTreeMap<Group, Vec<&Place>>) -> impl Iterator<Item = Group> {
    let (mut doors, family) = (far.doors.clone(), far.family);
    for group in groups.keys().filter(|group| group.gateways && group.cluster == far.cluster) {
        doors.retain(|name, door| group.ports.get(name) != Some(door));
    }
    let parts = chosen.split_bare(far, doors).into_iter().filter(|(_, ports)| !ports.is_empty());
    let cluster = far.cluster.clone();
    parts.map(move |(chosen, ports)| Group {
        cluster: cluster.clone(),
        family,
        chosen,
        ports,
        gateways: true,
    })
}

/// The kind of topology hints for kube-proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hints {
    Zone,
    Node,
}

impl Hints {
    /// Chooses the hints that implement `trafficDistribution`. kube-proxy honors them only if every endpoint has one.
    fn of(outbound: &Outbound, groups: &BTreeMap<Group, Vec<&Place>>, missing: &Missing) -> Option<Self> {
        let zone_first = outbound.traffic == Traffic::Zone;
        let wanted = match (outbound.traffic, outbound.import.traffic_distribution.as_deref()) {
            // No hints: every endpoint gets the same share.
            (Traffic::Spread, _) => return None,
            (Traffic::Zone, _) => Hints::Zone,
            (Traffic::Local, Some("PreferSameNode")) if !missing.node_hints => Hints::Node,
            (Traffic::Local, Some("PreferClose" | "PreferSameZone" | "PreferSameNode")) => Hints::Zone,
            (Traffic::Local, _) => return None,
        };
        let chosen: Vec<&Place> = groups
            .iter()
            .filter(|(group, _)| group.chosen)
            .flat_map(|(_, places)| places.iter().copied())
            .collect();
        if wanted == Hints::Node && chosen.iter().all(|place| place.node.is_some()) {
            return Some(Hints::Node);
        }
        // Only local endpoints have a node, so fall back to zones. Without an endpoint in a local zone, no hints are set.
        // With zone preference, an endpoint without a zone ranks lower.
        let zoned = zone_first || chosen.iter().all(|place| place.zone.is_some());
        (zoned && chosen.iter().any(|place| place.near)).then_some(Hints::Zone)
    }
}

fn endpoint(place: &Place, headless: bool, hints: Option<Hints>) -> Value {
    // A gateway stays ready even if the pods behind it are terminating.
    let conditions = endpoint_conditions(place.draining && !place.is_gateway);
    let mut endpoint = json!({ "addresses": [place.address], "conditions": conditions });
    if let Some(hostname) = place.hostname.as_ref().filter(|_| headless) {
        endpoint["hostname"] = json!(hostname.as_str());
    }
    if let Some(zone) = &place.zone {
        endpoint["zone"] = json!(zone.as_str());
    }
    if hints == Some(Hints::Zone) || (hints.is_some() && place.zone.is_some()) {
        let zone = place.zone.as_ref().filter(|_| place.near);
        let hint = zone.map_or(ELSEWHERE, TopologyName::as_str);
        endpoint["hints"] = json!({ "forZones": [{ "name": hint }] });
    }
    if let Some(node) = &place.node {
        endpoint["nodeName"] = json!(node);
        if hints == Some(Hints::Node) {
            endpoint["hints"]["forNodes"] = json!([{ "name": node }]);
        }
    }
    endpoint
}

fn labels(outbound: &Outbound, group: &Group, derived: &str) -> BTreeMap<String, String> {
    let label = |key: &str, value: &str| (key.to_owned(), value.to_owned());
    let mut labels = BTreeMap::from([
        label(SLICE_SERVICE, outbound.import.service.name.as_str()),
        label(SLICE_SOURCE, group.cluster.as_str()),
        label(SLICE_MANAGER, MANAGER),
    ]);
    if group.chosen {
        labels.extend([label(KUBE_PROXY, derived)]);
    }
    labels
}

/// The annotation with a group's gateway ports, from which all replicas and the next leader learn them.
fn annotations(outbound: &Outbound, group: &Group) -> BTreeMap<String, String> {
    let record =
        || (remote_networks::RECORD.to_owned(), remote_networks::write(&outbound.import.ports, &group.ports));
    group.gateways.then(record).into_iter().collect()
}

/// The name of a group's first slice. It depends on whether kube-proxy may use the group: kube-proxy keeps the endpoints of
/// a slice that loses its label, so a change of selection must use another slice.
fn base(outbound: &Outbound, group: &Group) -> String {
    let ports: Vec<String> = group.ports.iter().map(|(name, port)| format!("{name}={port}")).collect();
    let chosen = if group.chosen { "chosen" } else { "known" };
    let whose = if group.gateways { "gateways" } else { "0" };
    let apart = [group.family.as_str(), &ports.join(","), chosen, whose].join("/");
    slice_name(&outbound.import.service, &group.cluster, &apart)
}

/// The name of a group's slice with this number.
fn name(base: &str, number: usize) -> String {
    if number == 0 { base.to_owned() } else { format!("{base}-{number}") }
}

/// The number of a group's slice with this name.
fn number(base: &str, name: &str) -> Option<usize> {
    match name.strip_prefix(base)? {
        "" => Some(0),
        rest => rest.strip_prefix('-')?.parse().ok().filter(|number| *number > 0),
    }
}

/// The existing managed slices of a group.
fn there(scene: &Scene, base: &str) -> Packs {
    let ours = scene.of(Kind::Slice).filter(|(_, seen)| !matches!(seen.owner, Owner::Foreign(_)));
    let numbered = ours.filter_map(|(key, seen)| Some((number(base, &key.name)?, seen)));
    numbered.map(|(number, seen)| (number, seen.addresses.iter().copied().collect())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slice_s_name_tells_its_number_in_its_group() {
        for at in [0, 1, 10] {
            assert_eq!(number("web-west-abc", &name("web-west-abc", at)), Some(at));
        }
        for other in ["web-west-abd", "web-west-abc-", "web-west-abc-x", "web-west-abc-0", "web-west-abc-1-1"]
        {
            assert_eq!(number("web-west-abc", other), None, "{other}");
        }
    }
}
