//! Computes what an address of the cluster is for one calling pod. Pure.

use super::pod_config::{meshed_peer, service_ports};
use crate::catalog::LocalCluster;
use crate::index::{
    ClusterIndex, HintScope, PodInfo, ServiceInfo, SliceEndpoint, TopologyHints, is_api_server,
};
use crate::routing::RouteTables;
use sealane_core::model::service::{InternalTrafficPolicy, IpFamily, Port, Protocol, SessionAffinity};
use sealane_core::name::{Namespace, PodKey, ServiceKey, TopologyName};
use sealane_proto::Wire;
use sealane_proto::agent::v1 as wire;
use sealane_proto::agent::v1::local_destination::Kind;
use sealane_proto::convert::field;
use sealane_route::object::Target;
use sealane_route::table::Backend;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;

/// The maximum number of endpoints in one destination, over all its ports. Each caller of a larger Service gets its own
/// subset, so that the destination fits into one message.
const MAX_ENDPOINTS: usize = 8_192;

/// The calling pod, as far as the choice of endpoints depends on it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    pod: PodKey,
    node: Option<String>,
    zone: Option<TopologyName>,
}

impl Caller {
    /// The caller for a pod; `None` unless the pod is meshed.
    #[must_use]
    pub fn of(index: &ClusterIndex, own: &LocalCluster, key: &PodKey) -> Option<Self> {
        let pod = index.pods.get(key).filter(|pod| index.is_meshed(key, pod, own.on_kubernetes))?;
        Some(Caller::new(index, own, key, pod))
    }

    /// The caller for a pod, meshed or not.
    pub(super) fn new(index: &ClusterIndex, own: &LocalCluster, key: &PodKey, pod: &PodInfo) -> Self {
        let zone = node_zone(index, pod.node.as_deref()).or(own.locality.zone.as_ref()).cloned();
        Caller { pod: key.clone(), node: pod.node.as_deref().map(str::to_owned), zone }
    }

    /// The caller for any sidecar. If the index lacks its pod, it is on no node.
    pub(crate) fn of_sidecar(index: &ClusterIndex, own: &LocalCluster, key: &PodKey) -> Self {
        match index.pods.get(key) {
            Some(pod) => Caller::new(index, own, key, pod),
            None => Caller { pod: key.clone(), node: None, zone: own.locality.zone.clone() },
        }
    }

    pub(crate) fn namespace(&self) -> &Namespace {
        &self.pod.namespace
    }
}

fn node_zone<'a>(index: &'a ClusterIndex, node: Option<&str>) -> Option<&'a TopologyName> {
    index.nodes.get(node?)?.zone.as_ref()
}

/// What `address` is for a caller: a Service's cluster IP, a pod, an address with port mappings, or none of these.
#[must_use]
pub fn local_destination(
    index: &ClusterIndex,
    own: &LocalCluster,
    caller: &Caller,
    address: IpAddr,
) -> wire::LocalDestination {
    let kind = match index.service_at(address) {
        Some((key, _)) if is_api_server(key) => None,
        Some((key, service)) => Some(Kind::Service(
            ServiceLookup { index, own, caller, key, service, is_ipv4: address.is_ipv4() }
                .to_wire(MAX_ENDPOINTS),
        )),
        None => local_pod(index, own, address)
            .map(Kind::Pod)
            .or_else(|| port_mappings(index, own, address).map(Kind::PortMappings)),
    };
    let unmeshed_pod = index.newest_pod_at(address).filter(|_| kind.is_none());
    let unmeshed_pod = unmeshed_pod.map(|(key, _)| key.to_string()).unwrap_or_default();
    wire::LocalDestination { kind, unmeshed_pod, ..negative_answer(index, address) }
}

/// The answer for an address that is neither a cluster IP nor a pod.
pub(super) fn negative_answer(index: &ClusterIndex, address: IpAddr) -> wire::LocalDestination {
    wire::LocalDestination {
        address: field::address_bytes(address),
        in_cluster: index.is_cluster_address(address),
        ..wire::LocalDestination::default()
    }
}

/// The routes of `parent` for a sidecar, with the endpoints of their local backends.
pub(crate) fn sidecar_routes(
    routes: &RouteTables,
    index: &ClusterIndex,
    own: &LocalCluster,
    caller: &Caller,
    parent: &Target,
) -> Option<wire::Routing> {
    let (routing, encoded) = routes.sidecar_table(parent, caller.namespace())?;
    let local = routing.backends().filter_map(|backend| match backend {
        Backend::Local { service, address } => Some((address.ip(), service)),
        Backend::Import { .. } | Backend::Invalid(_) => None,
    });
    let backends = backend_destinations(index, own, caller, &local.collect());
    Some(wire::Routing { table: encoded.to_vec(), backends })
}

/// The destinations of the Services that routes name as backends, by cluster IP. They share the limit on endpoints. An address
/// that now belongs to another Service gets a negative answer.
fn backend_destinations(
    index: &ClusterIndex,
    own: &LocalCluster,
    caller: &Caller,
    backends: &BTreeMap<IpAddr, &ServiceKey>,
) -> Vec<wire::LocalDestination> {
    let destination = |(&address, &key): (&IpAddr, &&ServiceKey)| {
        let service = index.services.get(key).filter(|service| service.cluster_ips.contains(&address));
        let lookup = service.map(|service| ServiceLookup {
            index,
            own,
            caller,
            key,
            service,
            is_ipv4: address.is_ipv4(),
        });
        let kind = lookup.map(|lookup| Kind::Service(lookup.to_wire(MAX_ENDPOINTS / backends.len())));
        wire::LocalDestination { kind, ..negative_answer(index, address) }
    };
    backends.iter().map(destination).collect()
}

/// The existing Services among a proxy's authorizers, with their endpoints of the primary address family. They share the limit on
/// endpoints. `pod` is `None` for a gateway, which is on no node.
#[must_use]
pub fn authorizer_services(
    index: &ClusterIndex,
    own: &LocalCluster,
    pod: Option<&PodKey>,
    named: &BTreeSet<ServiceKey>,
) -> Vec<wire::LocalService> {
    let lookup = |key: &ServiceKey| {
        let (service, no_pod) =
            (index.services.get(key)?, PodKey { namespace: key.namespace.clone(), name: "".into() });
        let caller = &Caller::of_sidecar(index, own, pod.unwrap_or(&no_pod));
        let is_ipv4 = is_primary_family_ipv4(index, key, service);
        let mut found =
            ServiceLookup { index, own, caller, key, service, is_ipv4 }.to_wire(MAX_ENDPOINTS / named.len());
        if pod.is_none() && own.on_kubernetes {
            // Tenants can list any address in an EndpointSlice, and a gateway may reach more than their pods do.
            let is_own_pod = |endpoint: &wire::LocalEndpoint| {
                let owner = field::address(&endpoint.address, "address")
                    .ok()
                    .and_then(|address| index.newest_pod_at(address));
                owner.is_some_and(|(owner, _)| owner.namespace == key.namespace)
            };
            found.ports.iter_mut().for_each(|port| port.endpoints.retain(is_own_pod));
        }
        // A policy names an import as its authorizer by the kind ServiceImport.
        found.uses_import = false;
        // EgressPolicies restrict the application, and not its proxy.
        found
            .ports
            .iter_mut()
            .flat_map(|port| &mut port.endpoints)
            .for_each(|endpoint| endpoint.outside = false);
        Some(found)
    };
    named.iter().filter_map(lookup).collect()
}

/// A backend of an ingress, with its endpoints of the primary address family. It needs no cluster IP.
pub(crate) fn ingress_backend(
    index: &ClusterIndex,
    own: &LocalCluster,
    caller: &Caller,
    key: &ServiceKey,
) -> Option<wire::LocalService> {
    let service = index.services.get(key)?;
    let is_ipv4 = is_primary_family_ipv4(index, key, service);
    Some(ServiceLookup { index, own, caller, key, service, is_ipv4 }.to_wire(MAX_ENDPOINTS))
}

/// Without a cluster IP, the primary family is the first that has endpoints: such a Service may declare both families, or none.
fn is_primary_family_ipv4(index: &ClusterIndex, key: &ServiceKey, service: &ServiceInfo) -> bool {
    let has_endpoints = |family: &IpFamily| {
        index.slices_of(key).any(|(_, slice)| slice.family == *family && !slice.endpoints.is_empty())
    };
    let mut families = service.facts.ip_families.iter().copied().chain([IpFamily::V4, IpFamily::V6]);
    service
        .cluster_ips
        .first()
        .map_or_else(|| families.find(has_endpoints) != Some(IpFamily::V6), IpAddr::is_ipv4)
}

fn port_mappings(index: &ClusterIndex, own: &LocalCluster, address: IpAddr) -> Option<wire::PortMappings> {
    let mappings = own.on_kubernetes.then(|| index.port_mappings(address)).filter(|all| !all.is_empty())?;
    let ports = mappings.into_iter().map(|(port, target)| wire::PortMapping {
        port: port.into(),
        target_address: field::address_bytes(target.ip()),
        target_port: target.port().into(),
    });
    Some(wire::PortMappings { ports: ports.collect() })
}

fn local_pod(index: &ClusterIndex, own: &LocalCluster, address: IpAddr) -> Option<wire::LocalPod> {
    let (key, pod) = index.newest_pod_at(address)?;
    let meshed = Some(meshed_peer(index, own, key, pod)?);
    let ports =
        service_ports(index, key, pod).into_iter().map(|(app_port, (service, port))| wire::LocalPodPort {
            app_port: app_port.into(),
            service: Some(service.to_wire()),
            name: port.name.to_string(),
            app_protocol: port.app_protocol.clone(),
        });
    Some(wire::LocalPod {
        namespace: key.namespace.to_string(),
        name: key.name.to_string(),
        meshed,
        ports: ports.collect(),
    })
}

/// One caller's lookup of one Service.
struct ServiceLookup<'a> {
    index: &'a ClusterIndex,
    own: &'a LocalCluster,
    caller: &'a Caller,
    key: &'a ServiceKey,
    service: &'a ServiceInfo,
    /// The address family of the endpoints.
    is_ipv4: bool,
}

/// An endpoint that is ready, or terminating and still serving.
struct Candidate<'a> {
    endpoint: wire::LocalEndpoint,
    ready: bool,
    hints: &'a TopologyHints,
    /// The rank under the topology hints, or else under `trafficDistribution`. The lowest rank that has endpoints is preferred.
    rank: u8,
}

impl ServiceLookup<'_> {
    fn to_wire(&self, max_endpoints: usize) -> wire::LocalService {
        let facts = &self.service.facts;
        let tcp_ports = || facts.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
        let limit = (max_endpoints / tcp_ports().count().max(1)).max(1);
        let uses_import = self.index.uses_clusterset_name(self.key);
        let ports = tcp_ports().map(|port| wire::LocalServicePort {
            port: port.port.into(),
            name: port.name.to_string(),
            app_protocol: port.app_protocol.clone(),
            endpoints: self.endpoints(port, limit, uses_import),
        });
        wire::LocalService {
            service: Some(self.key.to_wire()),
            ports: ports.collect(),
            client_ip_affinity: facts.session_affinity == SessionAffinity::ClientIp,
            affinity_timeout_s: facts.session_affinity_timeout_s,
            routing: None,
            uses_import,
        }
    }

    fn endpoints(&self, port: &Port, limit: usize, uses_import: bool) -> Vec<wire::LocalEndpoint> {
        // An endpoint may be in two slices while the controller moves it.
        let mut candidates: BTreeMap<(IpAddr, u16), Candidate<'_>> = BTreeMap::new();
        for (_, slice) in self.index.slices_of(self.key) {
            let Some(app_port) = slice.target_port(port) else { continue };
            for endpoint in slice.endpoints.iter().filter(|e| e.address.is_ipv4() == self.is_ipv4) {
                let key = (endpoint.address, app_port);
                if candidates.get(&key).is_none_or(|other| !other.ready) {
                    candidates.extend(self.candidate(endpoint, app_port).map(|candidate| (key, candidate)));
                }
            }
        }
        let any_ready = candidates.values().any(|candidate| candidate.ready);
        candidates.retain(|_, candidate| candidate.ready == any_ready);
        if any_ready && let Some(scope) = self.hint_scope(candidates.values().map(|c| c.hints)) {
            candidates.values_mut().for_each(|c| c.rank = u8::from(c.hints.includes(scope) != Some(true)));
        }
        let best_rank = candidates.values().map(|candidate| candidate.rank).min();
        let finish = |c: Candidate<'_>| wire::LocalEndpoint {
            fallback: Some(c.rank) != best_rank,
            terminating: uses_import && !c.ready,
            ..c.endpoint
        };
        let mut endpoints: Vec<_> = candidates.into_values().map(finish).collect();
        if endpoints.len() > limit {
            endpoints.sort_by_cached_key(|endpoint| (endpoint.fallback, self.subset_hash(endpoint)));
            endpoints.truncate(limit);
        }
        endpoints
    }

    fn is_node_local(&self) -> bool {
        self.service.facts.internal_traffic_policy == InternalTrafficPolicy::Local
    }

    /// The scope whose hints the caller follows: its node, or else its zone. `ready` are the hints of the ready endpoints.
    fn hint_scope<'h>(
        &self,
        ready: impl Iterator<Item = &'h TopologyHints> + Clone,
    ) -> Option<HintScope<'_>> {
        let node = self.caller.node.as_deref().map(HintScope::Node);
        let zone = self.caller.zone.as_ref().map(|zone| HintScope::Zone(zone.as_str()));
        node.into_iter().chain(zone).find(|scope| !self.is_node_local() && scope.is_usable(ready.clone()))
    }

    fn subset_hash(&self, endpoint: &wire::LocalEndpoint) -> u64 {
        let mut hasher = DefaultHasher::new();
        (&self.caller.pod.name, &endpoint.address).hash(&mut hasher);
        hasher.finish()
    }

    fn candidate<'e>(&self, endpoint: &'e SliceEndpoint, app_port: u16) -> Option<Candidate<'e>> {
        let ServiceLookup { index, own, caller, .. } = *self;
        let pod = index.pod_of(&self.key.namespace, endpoint);
        let is_unknown_pod = own.on_kubernetes && endpoint.pod.is_some() && pod.is_none();
        // Pod and EndpointSlice events arrive in any order. The missing pod may be meshed, so plaintext is not safe.
        if is_unknown_pod && self.service.has_selector() {
            return None;
        }
        let ready = index.is_ready(endpoint, pod);
        let node = endpoint.node.as_deref().or_else(|| pod?.1.node.as_deref());
        let same_node = node == caller.node.as_deref();
        if !(ready || endpoint.draining) || (self.is_node_local() && !same_node) {
            return None;
        }
        let zone = node_zone(index, node).or(endpoint.zone.as_ref()).or(own.locality.zone.as_ref());
        let same_zone = zone.zip(caller.zone.as_ref()).map(|(zone, callers)| zone == callers);
        let rank = match self.service.facts.traffic_distribution.as_deref() {
            Some("PreferSameNode") if same_node && node.is_some() => 0,
            Some("PreferSameNode" | "PreferSameZone" | "PreferClose") if same_zone == Some(true) => 1,
            _ => 2,
        };
        // Without a selector, no controller corrects a stale pod reference. Use the pod at the address.
        let pod = if is_unknown_pod { index.pod_at(&self.key.namespace, endpoint.address) } else { pod };
        // A sidecar serves only the addresses in its pod's status. A new pod's status may not list them yet.
        let meshed = pod
            .filter(|(_, pod)| pod.ips.is_empty() || pod.ips.contains(&endpoint.address))
            .and_then(|(key, pod)| meshed_peer(index, own, key, pod))
            .filter(|peer| !peer.direct_ports.contains(&app_port.into()))
            .map(|peer| wire::MeshedPeer { direct_ports: Vec::new(), ..peer });
        let address = field::address_bytes(endpoint.address);
        // The UID is random, so the hash does not reveal the address.
        let digest = pod.and_then(|(_, pod)| {
            Some(sealane_trust::sha256(&[pod.uid.as_ref()?.as_bytes(), &address].concat()))
        });
        let pod_hash = digest.and_then(|digest| digest.first_chunk().copied().map(u64::from_be_bytes));
        let hints = &endpoint.hints;
        let outside = meshed.is_none() && index.is_outside_endpoint(self.key, endpoint);
        let endpoint = wire::LocalEndpoint {
            address,
            app_port: app_port.into(),
            meshed,
            fallback: false,
            terminating: false,
            pod_hash,
            outside,
            same_zone: same_zone.filter(|_| !outside),
        };
        Some(Candidate { endpoint, ready, hints, rank })
    }
}
