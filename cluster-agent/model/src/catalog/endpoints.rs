//! The endpoints of a service: its slices joined with pods and nodes.

use super::{ExportDiagnostics, LocalCluster};
use crate::index::policy::PolicySubject;
use crate::index::{ClusterIndex, NodeInfo, PodInfo, SliceEndpoint, SliceInfo, SliceKey};
use sealane_core::identity::SpiffeId;
use sealane_core::intern::{ArcStr, share_if_equal};
use sealane_core::model::endpoint::{Endpoint, Locality, is_host_local};
use sealane_core::model::service::{ExportSpec, IpFamily, Protocol, ServiceType};
use sealane_core::name::{EndpointId, NetworkName, PodKey, PortName, ServiceKey, TopologyName};
use sealane_route::access::AccessTable;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// An endpoint with its pod, node and access policies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportBackend {
    /// The endpoint as it is published to other clusters.
    pub endpoint: Endpoint,
    /// The pod behind the endpoint, if any.
    pub pod: Option<PodKey>,
    /// The node name, if known. It is not published.
    pub node: Option<ArcStr>,
    /// The access policies that apply.
    pub access: AccessTable,
    /// The [`PolicySubject`] as text, if a gateway enforces the policies.
    pub policy_subject: Option<ArcStr>,
}

/// Derives an endpoint ID by hashing `seed`, a string that identifies the endpoint's pod or address.
#[must_use]
pub fn endpoint_id(seed: &str) -> EndpointId {
    let hash = sealane_trust::sha256(seed.as_bytes());
    let text = data_encoding::BASE32_NOPAD.encode(&hash).to_ascii_lowercase();
    EndpointId::parse(&format!("e-{}", &text[..13])).expect("lowercase base32 is a valid endpoint id")
}

pub(super) fn join(
    index: &ClusterIndex,
    own: &LocalCluster,
    key: &ServiceKey,
    spec: &ExportSpec,
    diagnostics: &mut ExportDiagnostics,
) -> BTreeMap<EndpointId, ExportBackend> {
    let mut backends: BTreeMap<EndpointId, ExportBackend> = BTreeMap::new();
    let mut last_identity = None;
    for (slice_key, slice) in index.slices_of(key) {
        let ports = Arc::new(target_ports(slice, spec));
        if ports.is_empty() && !slice.endpoints.is_empty() {
            let misnamed = port_name_mismatch(slice, spec);
            diagnostics
                .errors
                .extend(misnamed.map(|mismatch| format!("EndpointSlice {}: {mismatch}", slice_key.name)));
        }
        for slice_endpoint in &slice.endpoints {
            if own.on_kubernetes && is_host_local(slice_endpoint.address) {
                let (slice, address) = (&slice_key.name, slice_endpoint.address);
                diagnostics.errors.push(format!(
                    "EndpointSlice {slice}: {address} is left out, because it is a host-local address"
                ));
                continue;
            }
            let pod = index.pod_of(&slice_key.namespace, slice_endpoint);
            match (&slice_endpoint.pod, pod) {
                (Some(named), None) => {
                    let pod = pod_display_name(&named.key, key);
                    diagnostics.notes.push(format!(
                        "EndpointSlice {}: Pod {pod} is not running in this cluster",
                        slice_key.name
                    ));
                }
                (_, Some((pod, info))) => {
                    let notes =
                        info.notes.iter().map(|note| format!("Pod {}: {note}", pod_display_name(pod, key)));
                    // A pod may back several endpoints; report each message about the pod only once.
                    let new_notes: Vec<String> =
                        notes.filter(|note| !diagnostics.errors.contains(note)).collect();
                    diagnostics.errors.extend(new_notes);
                }
                (None, None) => {}
            }
            let seed = endpoint_id_seed(slice_key, slice, slice_endpoint, pod);
            let mut endpoint = endpoint(index, own, slice_endpoint, pod, endpoint_id(&seed), ports.clone());
            share_if_equal(&mut endpoint.spiffe_id, &last_identity);
            last_identity.clone_from(&endpoint.spiffe_id);
            // Do not publish the sidecar port of a pod from another namespace than the service: only the owner of a pod's
            // namespace decides who may call it through its sidecar.
            if pod.is_some_and(|(pod, _)| pod.namespace != key.namespace) {
                endpoint.inbound_port = None;
            }
            endpoint.stray =
                !is_pod_address(slice_endpoint.address, key, pod) && !own.allows(slice_endpoint.address);
            let node = node_name(slice_endpoint, pod).cloned();
            let subject = match (pod, &slice_endpoint.pod) {
                // In a manifest directory, a new UID replaces no process.
                (Some((key, pod)), _) => {
                    PolicySubject::Pod(key, pod.uid.as_deref().filter(|_| own.on_kubernetes))
                }
                // The slice is ahead of its pod or behind it. Only a manifest directory may leave pods out for good.
                (None, Some(named)) if own.on_kubernetes => {
                    PolicySubject::Pod(&named.key, named.uid.as_deref())
                }
                (None, _) => PolicySubject::Namespace(&key.namespace),
            };
            let access =
                subject.access(index).unwrap_or_else(|| index.access_to_unknown_pod(subject.namespace()));
            let policy_subject = endpoint.inbound_port.is_none().then(|| subject.to_string().into());
            let pod = pod.map(|(key, _)| key.clone());
            add(&mut backends, &seed, ExportBackend { endpoint, pod, node, access, policy_subject });
        }
    }
    backends
}

/// Truncates to `limit` backends, keeping ready ones first.
pub(super) fn truncate_backends(backends: &mut BTreeMap<EndpointId, ExportBackend>, limit: usize) {
    let mut surplus = backends.len().saturating_sub(limit);
    for ready in [false, true] {
        let mut others = surplus;
        backends.retain(|_, backend| {
            let remove = others > 0 && backend.endpoint.ready == ready;
            others -= usize::from(remove);
            !remove
        });
        surplus = others;
    }
}

/// The pod's name, qualified with its namespace if that differs from the service's.
fn pod_display_name(pod: &PodKey, service: &ServiceKey) -> String {
    if pod.namespace == service.namespace { pod.name.to_string() } else { pod.to_string() }
}

/// Adds a backend. An endpoint that appears in two slices gets the ports of both. Each address of a pod with several in one
/// family becomes its own endpoint.
fn add(backends: &mut BTreeMap<EndpointId, ExportBackend>, seed: &str, mut backend: ExportBackend) {
    if let Some(other) = backends.get_mut(&backend.endpoint.id) {
        if other.endpoint.address == backend.endpoint.address {
            other.endpoint.ready |= backend.endpoint.ready;
            other.endpoint.draining =
                !other.endpoint.ready && (other.endpoint.draining || backend.endpoint.draining);
            Arc::make_mut(&mut other.endpoint.ports).extend(Arc::unwrap_or_clone(backend.endpoint.ports));
            return;
        }
        backend.endpoint.id = endpoint_id(&format!("{seed}/{}", backend.endpoint.address));
    }
    backends.insert(backend.endpoint.id.clone(), backend);
}

/// The string that is hashed into an endpoint's ID. It is stable for the life of the pod. For an endpoint without a pod, it
/// is stable while the address stays in its slice.
fn endpoint_id_seed(
    key: &SliceKey,
    slice: &SliceInfo,
    slice_endpoint: &SliceEndpoint,
    pod: Option<(&PodKey, &PodInfo)>,
) -> String {
    let base = match pod {
        Some((_, PodInfo { uid: Some(uid), .. })) => uid.clone(),
        Some((pod, _)) => format!("pod/{pod}"),
        None => return format!("{}/{}/{}", key.namespace, key.name, slice_endpoint.address),
    };
    match slice.family {
        IpFamily::V4 => base,
        IpFamily::V6 => format!("{base}/IPv6"),
    }
}

fn endpoint(
    index: &ClusterIndex,
    own: &LocalCluster,
    slice_endpoint: &SliceEndpoint,
    pod: Option<(&PodKey, &PodInfo)>,
    id: EndpointId,
    ports: Arc<BTreeMap<PortName, u16>>,
) -> Endpoint {
    let identity = |(key, pod): (&PodKey, &PodInfo)| {
        Some(SpiffeId::workload(&own.trust_domain, &key.namespace, pod.account.as_ref()?))
    };
    let ready = index.is_ready(slice_endpoint, pod);
    Endpoint {
        id,
        address: slice_endpoint.address,
        ports,
        ready,
        draining: !ready && slice_endpoint.draining,
        locality: locality(own, node(index, slice_endpoint, pod), slice_endpoint.zone.as_ref()),
        spiffe_id: pod.and_then(identity),
        inbound_port: pod.and_then(|(_, pod)| pod.inbound_port),
        hostname: slice_endpoint.hostname.clone(),
        network: network(index, slice_endpoint, pod),
        stray: false,
    }
}

/// Whether the pod's status lists `address`. A host-network pod counts only for services of its own namespace, because the
/// node and its other programs share the address.
fn is_pod_address(address: IpAddr, service: &ServiceKey, pod: Option<(&PodKey, &PodInfo)>) -> bool {
    pod.is_some_and(|(key, pod)| {
        pod.ips.contains(&address) && (!pod.host_network || key.namespace == service.namespace)
    })
}

/// An endpoint's network: its pod's, else its node's; `None` means the cluster's default network.
fn network(
    index: &ClusterIndex,
    slice_endpoint: &SliceEndpoint,
    pod: Option<(&PodKey, &PodInfo)>,
) -> Option<NetworkName> {
    let of_pod = pod.and_then(|(_, pod)| pod.network.clone());
    of_pod.or_else(|| node(index, slice_endpoint, pod).and_then(|node| node.network.clone()))
}

fn node<'a>(
    index: &'a ClusterIndex,
    slice_endpoint: &SliceEndpoint,
    pod: Option<(&PodKey, &PodInfo)>,
) -> Option<&'a NodeInfo> {
    node_name(slice_endpoint, pod).and_then(|name| index.nodes.get(name.as_str()))
}

fn node_name<'a>(
    slice_endpoint: &'a SliceEndpoint,
    pod: Option<(&PodKey, &'a PodInfo)>,
) -> Option<&'a ArcStr> {
    slice_endpoint.node.as_ref().or(pod.and_then(|(_, pod)| pod.node.as_ref()))
}

/// A pod's locality: its node's, else the cluster's default; `None` for an unknown pod.
#[must_use]
pub fn locality_of(index: &ClusterIndex, own: &LocalCluster, pod: &PodKey) -> Option<Locality> {
    let node = index.pods.get(pod)?.node.as_ref();
    Some(locality(own, node.and_then(|node| index.nodes.get(node.as_str())), None))
}

/// The zones that the cluster's nodes are in.
pub(super) fn zones(index: &ClusterIndex, own: &LocalCluster) -> BTreeSet<Locality> {
    let zoned = index.nodes.values().filter(|node| node.zone.is_some());
    zoned.map(|node| locality(own, Some(node), None)).collect()
}

/// The locality from the node's labels, else the slice's zone, else the cluster's default. Region and zone come from one
/// source, because a zone belongs to its region. A zone without a region gets the cluster's region only if the cluster's
/// default zone is equal or unset.
fn locality(own: &LocalCluster, node: Option<&NodeInfo>, of_slice: Option<&TopologyName>) -> Locality {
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
fn target_ports(slice: &SliceInfo, spec: &ExportSpec) -> BTreeMap<PortName, u16> {
    let serves = |p: &&crate::index::SlicePort| {
        spec.ports.iter().any(|s| (&s.name, s.protocol) == (&p.name, p.protocol))
    };
    slice.ports.iter().filter(serves).map(|p| (p.name.clone(), p.port)).collect()
}

/// Describes a slice whose port names match none of its Service's. This happens only in user-written slices.
fn port_name_mismatch(slice: &SliceInfo, spec: &ExportSpec) -> Option<String> {
    let describe_port = |name: &PortName, protocol: Protocol| match name.as_str() {
        "" => format!("{protocol} without a name"),
        name => format!("{protocol} \"{name}\""),
    };
    let serves: Vec<String> =
        slice.ports.iter().map(|port| describe_port(&port.name, port.protocol)).collect();
    let has: Vec<String> = spec.ports.iter().map(|port| describe_port(&port.name, port.protocol)).collect();
    // Do not report a port name mismatch for a headless service: its DNS name resolves to its endpoints regardless of ports.
    let is_needed = !serves.is_empty() && !has.is_empty() && spec.service_type != ServiceType::Headless;
    is_needed.then(|| {
        let (serves, has) = (serves.join(", "), has.join(", "));
        format!("its port is {serves}, and the Service has {has}: both must have the same name and protocol")
    })
}
