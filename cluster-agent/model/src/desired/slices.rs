//! EndpointSlices of imports: one for each source cluster, family and set of target ports.

use super::imports::family_of;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use sealane_core::labels::{MANAGER_NAME, SLICE_MANAGER, SLICE_SERVICE, SLICE_SOURCE};
use sealane_core::model::endpoint::{GatewayHost, Locality};
use sealane_core::model::service::Port;
use sealane_core::name::{ClusterName, PortName, ServiceKey};
use sealane_core::view::{CandidateRoute, Import};
use std::collections::BTreeMap;

/// The Kubernetes API's limit on endpoints per EndpointSlice.
const MAX_ENDPOINTS_PER_SLICE: usize = 1_000;

/// The grouping key shared by all endpoints of one EndpointSlice.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct SliceGroup {
    cluster: ClusterName,
    /// The slice's address type: `IPv4`, `IPv6` or `FQDN`.
    addresses: &'static str,
    /// The path to the endpoints: `direct` or `gateway`.
    path: &'static str,
    ports: BTreeMap<PortName, u16>,
}

/// Builds the EndpointSlices of an import for file output.
#[must_use]
pub fn slices(import: &Import) -> Vec<EndpointSlice> {
    let mut groups: BTreeMap<SliceGroup, Vec<Endpoint>> = BTreeMap::new();
    for candidate in &import.candidates {
        let (group, endpoint) = group_and_endpoint(import, &candidate.cluster, &candidate.path);
        let endpoint = Endpoint { conditions: Some(endpoint_conditions(candidate.draining)), ..endpoint };
        groups.entry(group).or_default().push(endpoint);
    }
    let mut out = Vec::new();
    for (group, endpoints) in groups {
        for (number, chunk) in endpoints.chunks(MAX_ENDPOINTS_PER_SLICE).enumerate() {
            out.push(slice(import, &group, number, chunk.to_vec()));
        }
    }
    out
}

fn group_and_endpoint(
    import: &Import,
    cluster: &ClusterName,
    path: &CandidateRoute,
) -> (SliceGroup, Endpoint) {
    match path {
        CandidateRoute::Direct { address, ports, locality, hostname, .. } => {
            let group = SliceGroup {
                cluster: cluster.clone(),
                addresses: family_of(*address).as_str(),
                path: "direct",
                ports: ports.clone(),
            };
            let hostname = hostname.as_ref().map(ToString::to_string);
            (group, endpoint(address.to_string(), locality, hostname))
        }
        CandidateRoute::Gateway { address, locality, weights, .. } => {
            let addresses = match &address.host {
                GatewayHost::Ip(ip) => family_of(*ip).as_str(),
                GatewayHost::Dns(_) => "FQDN",
            };
            // Map all of the import's ports to the gateway's single port; the gateway routes by SNI.
            let names = import.ports.iter().map(|p| &p.name).filter(|name| weights.contains_key(*name));
            let ports = names.map(|name| (name.clone(), address.port)).collect();
            let group = SliceGroup { cluster: cluster.clone(), addresses, path: "gateway", ports };
            (group, endpoint(address.host.to_string(), locality, None))
        }
    }
}

/// Builds an endpoint's conditions as Kubernetes does, so that kube-proxy uses terminating endpoints while none is ready.
#[must_use]
pub fn endpoint_conditions(draining: bool) -> EndpointConditions {
    if draining {
        return EndpointConditions { ready: Some(false), serving: Some(true), terminating: Some(true) };
    }
    EndpointConditions { ready: Some(true), ..EndpointConditions::default() }
}

fn endpoint(address: String, locality: &Locality, hostname: Option<String>) -> Endpoint {
    Endpoint {
        addresses: vec![address],
        hostname,
        zone: locality.zone.as_ref().map(ToString::to_string),
        ..Endpoint::default()
    }
}

fn slice(import: &Import, group: &SliceGroup, number: usize, endpoints: Vec<Endpoint>) -> EndpointSlice {
    let label = |key: &str, value: &str| (key.to_owned(), value.to_owned());
    let labels = BTreeMap::from([
        label(SLICE_SERVICE, import.service.name.as_str()),
        label(SLICE_SOURCE, group.cluster.as_str()),
        label(SLICE_MANAGER, MANAGER_NAME),
    ]);
    let metadata = ObjectMeta {
        name: Some(name(import, group, number)),
        namespace: Some(import.service.namespace.to_string()),
        labels: Some(labels),
        annotations: Some(BTreeMap::from([label("sealane.dev/path", group.path)])),
        ..ObjectMeta::default()
    };
    EndpointSlice {
        address_type: group.addresses.to_owned(),
        endpoints: Some(endpoints),
        metadata,
        ports: Some(slice_ports(&import.ports, &group.ports)),
    }
}

/// Builds the ports of an EndpointSlice from the import's ports that have a target port.
#[must_use]
pub fn slice_ports(ports: &[Port], targets: &BTreeMap<PortName, u16>) -> Vec<EndpointPort> {
    let made = ports.iter().filter_map(|p| {
        let target = targets.get(&p.name)?;
        Some(EndpointPort {
            app_protocol: p.app_protocol.clone(),
            name: Some(p.name.to_string()),
            port: Some(i32::from(*target)),
            protocol: Some(p.protocol.as_str().to_owned()),
        })
    });
    made.collect()
}

fn name(import: &Import, group: &SliceGroup, number: usize) -> String {
    let ports: Vec<String> = group.ports.iter().map(|(name, port)| format!("{name}={port}")).collect();
    let discriminator = [group.addresses, group.path, &ports.join(","), &number.to_string()].join("/");
    slice_name(&import.service, &group.cluster, &discriminator)
}

/// Builds an EndpointSlice name from the service and cluster names, made unique by a hash that includes `discriminator`.
#[must_use]
pub fn slice_name(service: &ServiceKey, cluster: &ClusterName, discriminator: &str) -> String {
    let hash = sealane_trust::sha256(format!("{service}/{cluster}/{discriminator}").as_bytes());
    let hash = data_encoding::BASE32_NOPAD.encode(&hash).to_ascii_lowercase();
    format!("{}-{cluster}-{}", service.name, &hash[..10])
}
