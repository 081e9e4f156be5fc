//! The endpoints of a service: its slices joined with pods and nodes.

use super::{Own, Told};
use crate::index::policy::Access;
use crate::index::{Index, Node, Pod, Slice, SliceEndpoint, SliceKey};
use sealane_core::identity::SpiffeId;
use sealane_core::model::endpoint::{Endpoint, Locality, is_of_machine};
use sealane_core::model::service::{ExportSpec, IpFamily, Protocol, ServiceType};
use sealane_core::name::{EndpointId, NetworkName, PodKey, PortName, ServiceKey, TopologyName};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// An endpoint with its pod, node and access policies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backend {
    /// The endpoint as it is published to other clusters.
    pub endpoint: Endpoint,
    /// The pod behind the endpoint, if any.
    pub pod: Option<PodKey>,
    /// The node name, if known. It is not published.
    pub node: Option<String>,
    /// The access policies that apply.
    pub access: Vec<Arc<Access>>,
}

/// Derives an endpoint ID from its seed.
#[must_use]
pub fn endpoint_id(seed: &str) -> EndpointId {
    let hash = sealane_trust::sha256(seed.as_bytes());
    let text = data_encoding::BASE32_NOPAD.encode(&hash).to_ascii_lowercase();
    EndpointId::parse(&format!("e-{}", &text[..13])).expect("lowercase base32 is a valid endpoint id")
}

pub(super) fn join(
    index: &Index,
    own: &Own,
    key: &ServiceKey,
    spec: &ExportSpec,
    told: &mut Told,
) -> BTreeMap<EndpointId, Backend> {
    let mut backends: BTreeMap<EndpointId, Backend> = BTreeMap::new();
    for (slice_key, slice) in index.slices_of(key) {
        let ports = target_ports(slice, spec);
        if ports.is_empty() && !slice.endpoints.is_empty() {
            let misnamed = misnamed(slice, spec);
            told.mistakes.extend(misnamed.map(|said| format!("EndpointSlice {}: {said}", slice_key.name)));
        }
        for given in &slice.endpoints {
            if own.on_kubernetes && is_of_machine(given.address) {
                let (slice, address) = (&slice_key.name, given.address);
                told.mistakes.push(format!(
                    "EndpointSlice {slice}: {address} is left out, because it is a host-local address"
                ));
                continue;
            }
            let pod = index.pod_of(&slice_key.namespace, given);
            match (&given.pod, pod) {
                (Some(named), None) => {
                    let pod = short(&named.key, key);
                    told.notes.push(format!(
                        "EndpointSlice {}: Pod {pod} is not running in this cluster",
                        slice_key.name
                    ));
                }
                (_, Some((pod, Pod { notes, .. }))) => {
                    let notes = notes.iter().map(|note| format!("Pod {}: {note}", short(pod, key)));
                    // A pod may have several endpoints; report each note once.
                    let news: Vec<String> = notes.filter(|note| !told.mistakes.contains(note)).collect();
                    told.mistakes.extend(news);
                }
                (None, None) => {}
            }
            let seed = seed(slice_key, slice, given, pod);
            let mut endpoint = endpoint(index, own, given, pod, endpoint_id(&seed), ports.clone());
            // Only the owner of a pod's namespace decides who may call it through its sidecar.
            if pod.is_some_and(|(pod, _)| pod.namespace != key.namespace) {
                endpoint.inbound_port = None;
            }
            endpoint.stray = !is_of_pod(given.address, key, pod) && !own.allows(given.address);
            let node = node_name(given, pod).cloned();
            // The pod's namespace decides its access policies, whatever service it backs.
            let namespace = pod.map_or(&key.namespace, |(pod, _)| &pod.namespace);
            let access = index.access_to(namespace, pod.map(|(_, facts)| facts));
            let pod = pod.map(|(key, _)| key.clone());
            add(&mut backends, &seed, Backend { endpoint, pod, node, access });
        }
    }
    backends
}

/// Truncates to `limit` backends, keeping ready ones first.
pub(super) fn shorten(backends: &mut BTreeMap<EndpointId, Backend>, most: usize) {
    let mut surplus = backends.len().saturating_sub(most);
    for ready in [false, true] {
        let mut others = surplus;
        backends.retain(|_, backend| {
            let goes = others > 0 && backend.endpoint.ready == ready;
            others -= usize::from(goes);
            !goes
        });
        surplus = others;
    }
}

/// The pod's name, qualified with its namespace if that differs from the service's.
fn short(pod: &PodKey, service: &ServiceKey) -> String {
    if pod.namespace == service.namespace { pod.name.clone() } else { pod.to_string() }
}

/// Adds a backend. An endpoint that appears in two slices gets the ports of both. Each address of a pod with several in one
/// family becomes its own endpoint.
fn add(backends: &mut BTreeMap<EndpointId, Backend>, seed: &str, mut backend: Backend) {
    if let Some(other) = backends.get_mut(&backend.endpoint.id) {
        if other.endpoint.address == backend.endpoint.address {
            other.endpoint.ready |= backend.endpoint.ready;
            other.endpoint.draining =
                !other.endpoint.ready && (other.endpoint.draining || backend.endpoint.draining);
            other.endpoint.ports.extend(backend.endpoint.ports);
            return;
        }
        backend.endpoint.id = endpoint_id(&format!("{seed}/{}", backend.endpoint.address));
    }
    backends.insert(backend.endpoint.id.clone(), backend);
}

/// The seed of an endpoint ID. It is stable for the life of the pod, or without a pod, of the address in its slice.
fn seed(key: &SliceKey, slice: &Slice, given: &SliceEndpoint, pod: Option<(&PodKey, &Pod)>) -> String {
    let base = match pod {
        Some((_, Pod { uid: Some(uid), .. })) => uid.clone(),
        Some((pod, _)) => format!("pod/{pod}"),
        None => return format!("{}/{}/{}", key.namespace, key.name, given.address),
    };
    match slice.family {
        IpFamily::V4 => base,
        IpFamily::V6 => format!("{base}/IPv6"),
    }
}

fn endpoint(
    index: &Index,
    own: &Own,
    given: &SliceEndpoint,
    pod: Option<(&PodKey, &Pod)>,
    id: EndpointId,
    ports: BTreeMap<PortName, u16>,
) -> Endpoint {
    let identity = |(key, pod): (&PodKey, &Pod)| {
        Some(SpiffeId::workload(&own.trust_domain, &key.namespace, pod.account.as_ref()?))
    };
    let ready = index.is_ready(given, pod);
    Endpoint {
        id,
        address: given.address,
        ports,
        ready,
        draining: !ready && given.draining,
        locality: locality(own, node(index, given, pod), given.zone.as_ref()),
        spiffe_id: pod.and_then(identity),
        inbound_port: pod.and_then(|(_, pod)| pod.inbound_port),
        hostname: given.hostname.clone(),
        network: network(index, given, pod),
        stray: false,
    }
}

/// Whether the pod's status lists `address`. A host-network pod counts only for services of its own namespace, because the
/// node and its other programs share the address.
fn is_of_pod(address: IpAddr, service: &ServiceKey, pod: Option<(&PodKey, &Pod)>) -> bool {
    pod.is_some_and(|(key, pod)| {
        pod.ips.contains(&address) && (!pod.on_host || key.namespace == service.namespace)
    })
}

/// The pod's network, else the node's; `None` means the cluster's.
fn network(index: &Index, given: &SliceEndpoint, pod: Option<(&PodKey, &Pod)>) -> Option<NetworkName> {
    let of_pod = pod.and_then(|(_, pod)| pod.network.clone());
    of_pod.or_else(|| node(index, given, pod).and_then(|node| node.network.clone()))
}

fn node<'a>(index: &'a Index, given: &SliceEndpoint, pod: Option<(&PodKey, &Pod)>) -> Option<&'a Node> {
    node_name(given, pod).and_then(|name| index.nodes.get(name))
}

fn node_name<'a>(given: &'a SliceEndpoint, pod: Option<(&PodKey, &'a Pod)>) -> Option<&'a String> {
    given.node.as_ref().or(pod.and_then(|(_, pod)| pod.node.as_ref()))
}

/// A pod's locality: its node's, else the cluster's default; `None` for an unknown pod.
#[must_use]
pub fn locality_of(index: &Index, own: &Own, pod: &PodKey) -> Option<Locality> {
    let node = index.pods.get(pod)?.node.as_ref();
    Some(locality(own, node.and_then(|node| index.nodes.get(node)), None))
}

/// The zones that the cluster's nodes are in.
pub(super) fn zones(index: &Index, own: &Own) -> BTreeSet<Locality> {
    let zoned = index.nodes.values().filter(|node| node.zone.is_some());
    zoned.map(|node| locality(own, Some(node), None)).collect()
}

/// The locality from the node's labels, else the slice's zone, else the cluster's default. Region and zone come from one
/// source, because a zone belongs to its region. A zone without a region gets the cluster's region only if the cluster's
/// default zone is equal or unset.
fn locality(own: &Own, node: Option<&Node>, of_slice: Option<&TopologyName>) -> Locality {
    let region = node.and_then(|n| n.region.clone());
    let zone = node.and_then(|n| n.zone.clone());
    match (region, zone.or_else(|| of_slice.cloned().filter(|_| node.is_none_or(|n| n.region.is_none())))) {
        (Some(region), zone) => Locality { region: Some(region), zone },
        (None, Some(zone)) => {
            let holds = own.locality.zone.as_ref().is_none_or(|own| *own == zone);
            Locality { region: own.locality.region.clone().filter(|_| holds), zone: Some(zone) }
        }
        (None, None) => own.locality.clone(),
    }
}

/// Maps each Service port to its target port in the slice. Ports match by name and protocol.
fn target_ports(slice: &Slice, spec: &ExportSpec) -> BTreeMap<PortName, u16> {
    let serves = |p: &&crate::index::SlicePort| {
        spec.ports.iter().any(|s| (&s.name, s.protocol) == (&p.name, p.protocol))
    };
    slice.ports.iter().filter(serves).map(|p| (p.name.clone(), p.port)).collect()
}

/// Describes a slice whose port names match none of its Service's. This happens only in user-written slices.
fn misnamed(slice: &Slice, spec: &ExportSpec) -> Option<String> {
    let called = |name: &PortName, protocol: Protocol| match name.as_str() {
        "" => format!("{protocol} without a name"),
        name => format!("{protocol} \"{name}\""),
    };
    let serves: Vec<String> = slice.ports.iter().map(|port| called(&port.name, port.protocol)).collect();
    let has: Vec<String> = spec.ports.iter().map(|port| called(&port.name, port.protocol)).collect();
    // A headless service resolves to its endpoints regardless of ports.
    let is_needed = !serves.is_empty() && !has.is_empty() && spec.service_type != ServiceType::Headless;
    is_needed.then(|| {
        let (serves, has) = (serves.join(", "), has.join(", "));
        format!("its port is {serves}, and the Service has {has}: both must have the same name and protocol")
    })
}
