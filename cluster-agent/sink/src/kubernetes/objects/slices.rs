//! Builds the EndpointSlices of an import, grouped by source cluster, IP family, ports and whether kube-proxy may use them.

mod pack;

use super::backends::{ActivePriorities, SliceBackend};
use super::remote_networks::{self, RemoteClusterRoute};
use crate::kubernetes::cache::by_service::ServiceObjects;
use crate::kubernetes::cache::object::{ObjectOwnership, SinkKind};
use crate::kubernetes::schema::UnsupportedFields;
use pack::{MAX_ENDPOINTS_PER_SLICE, SliceAssignments, pack};
use sealane_agent_model::desired::{endpoint_conditions, family_of, slice_name, slice_ports};
use sealane_agent_model::proxy_config::OutboundService;
use sealane_core::labels::{MANAGER_NAME, MAX_LABEL_VALUE_BYTES, SLICE_MANAGER, SLICE_SERVICE, SLICE_SOURCE};
use sealane_core::model::service::{IpFamily, ServiceType, TrafficPolicy};
use sealane_core::name::{ClusterName, PortName, ServiceKey, TopologyName};
use sealane_core::net::sni::CLUSTERSET_ZONE;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The label by which kube-proxy finds the slices of a Service.
pub const KUBE_PROXY_SERVICE_LABEL: &str = "kubernetes.io/service-name";

/// The zone hint of an endpoint that has no zone, or one without local nodes. kube-proxy honors hints only if every endpoint
/// has one. Its real zone name is unsafe, because a local zone in another region may have the same name.
const NO_LOCAL_ZONE_HINT: &str = "elsewhere.sealane.dev";

/// A desired slice, without its owner and revision.
#[derive(Debug, Clone, PartialEq)]
pub struct DesiredSlice {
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
struct SliceGroupKey {
    cluster: ClusterName,
    family: IpFamily,
    chosen: bool,
    ports: BTreeMap<PortName, u16>,
    /// Whether this group of EndpointSlices lists this cluster's gateways as its endpoints, and gateway ports as its ports.
    gateways: bool,
}

/// The slices of an import, with minimal changes to the existing ones. `derived` is the name of its Service; headless
/// imports have none. `far` holds the routes to other networks, whose gateway ports are recorded even if no gateway listens.
#[must_use]
pub fn slices(
    outbound: &OutboundService,
    backends: &[SliceBackend],
    far: &[RemoteClusterRoute],
    derived: &str,
    observed: &ServiceObjects,
    (own, missing): (&ClusterName, &UnsupportedFields),
) -> Vec<DesiredSlice> {
    let import = &outbound.import;
    let headless = import.service_type == ServiceType::Headless;
    let chosen = ActivePriorities::of(outbound, backends);
    let mut groups: BTreeMap<SliceGroupKey, Vec<&SliceBackend>> = BTreeMap::new();
    for backend in backends {
        for (chosen, ports) in chosen.split(backend) {
            if backend.draining && !chosen {
                continue;
            }
            // A headless service need not have ports, so publish its endpoints even if they have none.
            let bare = headless && !chosen && backend.ports.is_empty();
            if !ports.is_empty() || bare {
                let family = family_of(backend.address);
                let (cluster, gateways) = (backend.cluster.clone(), backend.is_gateway);
                let group = SliceGroupKey { cluster, family, chosen, ports, gateways };
                groups.entry(group).or_default().push(backend);
            }
        }
    }
    let bare = far.iter().flat_map(|far| groups_without_gateways(far, &chosen, &groups)).collect::<Vec<_>>();
    groups.extend(bare.into_iter().map(|group| (group, Vec::new())));
    let hints = TopologyHints::of(outbound, &groups, missing);
    let mut slices = Vec::new();
    for (group, backends) in &groups {
        let (base, hints) = (base_name(outbound, group), hints.filter(|_| group.chosen));
        // Endpoints are keyed by address; the first of two duplicates wins.
        let backends: BTreeMap<IpAddr, &SliceBackend> =
            backends.iter().rev().map(|backend| (backend.address, *backend)).collect();
        let wanted: BTreeSet<IpAddr> = backends.keys().copied().collect();
        let packs = match group.gateways {
            // All gateways of a group go into one EndpointSlice. It is needed even if empty, because it records the gateway
            // port assignments.
            true => SliceAssignments::from([(0, wanted.into_iter().take(MAX_ENDPOINTS_PER_SLICE).collect())]),
            false => pack(&existing_slices(observed, &base), &wanted),
        };
        for (number, addresses) in packs {
            let members = addresses.iter().filter_map(|address| backends.get(address));
            let endpoints = members.map(|backend| endpoint(backend, headless, hints)).collect();
            let ports = slice_ports(&import.ports, &group.ports);
            slices.push(DesiredSlice {
                name: name(&base, number),
                chosen: group.chosen,
                labels: labels(&import.service, group, derived, own),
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

/// The keys of the empty EndpointSlice groups for gateway ports on which no gateway listens.
fn groups_without_gateways(
    far: &RemoteClusterRoute,
    chosen: &ActivePriorities,
    groups: &BTreeMap<SliceGroupKey, Vec<&SliceBackend>>,
) -> impl Iterator<Item = SliceGroupKey> {
    let (mut gateway_ports, family) = (far.gateway_ports.clone(), far.family);
    for group in groups.keys().filter(|group| group.gateways && group.cluster == far.cluster) {
        gateway_ports.retain(|name, gateway_port| group.ports.get(name) != Some(gateway_port));
    }
    let parts =
        chosen.split_without_gateways(far, gateway_ports).into_iter().filter(|(_, ports)| !ports.is_empty());
    let cluster = far.cluster.clone();
    parts.map(move |(chosen, ports)| SliceGroupKey {
        cluster: cluster.clone(),
        family,
        chosen,
        ports,
        gateways: true,
    })
}

/// The kind of topology hints for kube-proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TopologyHints {
    Zone,
    Node,
}

impl TopologyHints {
    /// Chooses the hints that implement `trafficDistribution`. kube-proxy honors them only if every endpoint has one.
    fn of(
        outbound: &OutboundService,
        groups: &BTreeMap<SliceGroupKey, Vec<&SliceBackend>>,
        missing: &UnsupportedFields,
    ) -> Option<Self> {
        let zone_first = outbound.traffic == TrafficPolicy::Zone;
        let wanted = match (outbound.traffic, outbound.import.traffic_distribution.as_deref()) {
            // The `spread` traffic policy sets no hints: every endpoint gets the same share.
            (TrafficPolicy::Spread, _) => return None,
            (TrafficPolicy::Zone, _) => TopologyHints::Zone,
            (TrafficPolicy::Local, Some("PreferSameNode")) if !missing.node_hints => TopologyHints::Node,
            (TrafficPolicy::Local, Some("PreferClose" | "PreferSameZone" | "PreferSameNode")) => {
                TopologyHints::Zone
            }
            (TrafficPolicy::Local, _) => return None,
        };
        let chosen: Vec<&SliceBackend> = groups
            .iter()
            .filter(|(group, _)| group.chosen)
            .flat_map(|(_, backends)| backends.iter().copied())
            .collect();
        if wanted == TopologyHints::Node && chosen.iter().all(|backend| backend.node.is_some()) {
            return Some(TopologyHints::Node);
        }
        // Only local endpoints have a node, so fall back to zones. Without an endpoint in a local zone, no hints are set.
        // With zone preference, an endpoint without a zone ranks lower.
        let zoned = zone_first || chosen.iter().all(|backend| backend.zone.is_some());
        (zoned && chosen.iter().any(|backend| backend.in_local_zone)).then_some(TopologyHints::Zone)
    }
}

fn endpoint(backend: &SliceBackend, headless: bool, hints: Option<TopologyHints>) -> Value {
    // A gateway stays ready even if the pods behind it are terminating.
    let conditions = endpoint_conditions(backend.draining && !backend.is_gateway);
    let mut endpoint = json!({ "addresses": [backend.address], "conditions": conditions });
    if let Some(hostname) = backend.hostname.as_ref().filter(|_| headless) {
        endpoint["hostname"] = json!(hostname.as_str());
    }
    if let Some(zone) = &backend.zone {
        endpoint["zone"] = json!(zone.as_str());
    }
    if hints == Some(TopologyHints::Zone) || (hints.is_some() && backend.zone.is_some()) {
        let zone = backend.zone.as_ref().filter(|_| backend.in_local_zone);
        let hint = zone.map_or(NO_LOCAL_ZONE_HINT, TopologyName::as_str);
        endpoint["hints"] = json!({ "forZones": [{ "name": hint }] });
    }
    if let Some(node) = &backend.node {
        endpoint["nodeName"] = json!(node);
        if hints == Some(TopologyHints::Node) {
            endpoint["hints"]["forNodes"] = json!([{ "name": node }]);
        }
    }
    endpoint
}

fn labels(
    service: &ServiceKey,
    group: &SliceGroupKey,
    derived: &str,
    own: &ClusterName,
) -> BTreeMap<String, String> {
    let label = |key: &str, value: &str| (key.to_owned(), value.to_owned());
    let kube_proxy_service = match group.chosen {
        true => derived.to_owned(),
        false => reverse_dns_label(service, &group.cluster, own),
    };
    BTreeMap::from([
        label(SLICE_SERVICE, service.name.as_str()),
        label(SLICE_SOURCE, group.cluster.as_str()),
        label(SLICE_MANAGER, MANAGER_NAME),
        label(KUBE_PROXY_SERVICE_LABEL, &kube_proxy_service),
    ])
}

/// The value of [`KUBE_PROXY_SERVICE_LABEL`] on a slice that belongs to no Service (ADR 79).
///
/// CoreDNS makes a PTR record of every ready address in every slice, with this value in its name. Without one, it answers no PTR
/// query for the address. No Service can have these values as its name. In capitals, the name equals the one that a local pod has.
fn reverse_dns_label(service: &ServiceKey, cluster: &ClusterName, own: &ClusterName) -> String {
    let (capitals, dotted) =
        (service.name.as_str().to_ascii_uppercase(), format!("{cluster}.{}", service.name));
    if cluster == own && capitals != service.name.as_str() {
        capitals
    } else if dotted.len() <= MAX_LABEL_VALUE_BYTES {
        dotted
    } else {
        CLUSTERSET_ZONE.to_owned()
    }
}

/// The annotation that records a slice's gateway ports. All agent replicas, including the next leader, learn the assignments
/// from it.
fn annotations(outbound: &OutboundService, group: &SliceGroupKey) -> BTreeMap<String, String> {
    let record = || {
        (
            remote_networks::GATEWAY_PORTS_ANNOTATION.to_owned(),
            remote_networks::format_ports_annotation(&outbound.import.ports, &group.ports),
        )
    };
    group.gateways.then(record).into_iter().collect()
}

/// The name of the first EndpointSlice in a group of slices. It depends on whether kube-proxy may use the group. kube-proxy
/// keeps the endpoints of a slice that loses its Service label, so endpoints must move to another slice when that changes.
fn base_name(outbound: &OutboundService, group: &SliceGroupKey) -> String {
    let ports: Vec<String> = group.ports.iter().map(|(name, port)| format!("{name}={port}")).collect();
    let chosen = if group.chosen { "chosen" } else { "known" };
    let endpoint_kind = if group.gateways { "gateways" } else { "0" };
    let discriminator = [group.family.as_str(), &ports.join(","), chosen, endpoint_kind].join("/");
    slice_name(&outbound.import.service, &group.cluster, &discriminator)
}

/// The name of a group's EndpointSlice with the index `number`: `base` for 0, else `base-number`.
fn name(base: &str, number: usize) -> String {
    if number == 0 { base.to_owned() } else { format!("{base}-{number}") }
}

/// Parses an EndpointSlice's index within its group from its name; `None` if the name is not of the group `base`.
fn number(base: &str, name: &str) -> Option<usize> {
    match name.strip_prefix(base)? {
        "" => Some(0),
        rest => rest.strip_prefix('-')?.parse().ok().filter(|number| *number > 0),
    }
}

/// The endpoint addresses of the existing managed EndpointSlices in the group `base`, by slice index.
fn existing_slices(observed: &ServiceObjects, base: &str) -> SliceAssignments {
    let managed =
        observed.of(SinkKind::Slice).filter(|(_, seen)| !matches!(seen.owner, ObjectOwnership::Unmanaged(_)));
    let numbered = managed.filter_map(|(key, seen)| Some((number(base, &key.name)?, seen)));
    numbered.map(|(number, seen)| (number, seen.addresses.iter().copied().collect())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slice_name_encodes_its_number() {
        for at in [0, 1, 10] {
            assert_eq!(number("web-west-abc", &name("web-west-abc", at)), Some(at));
        }
        for other in ["web-west-abd", "web-west-abc-", "web-west-abc-x", "web-west-abc-0", "web-west-abc-1-1"]
        {
            assert_eq!(number("web-west-abc", other), None, "{other}");
        }
    }
}
