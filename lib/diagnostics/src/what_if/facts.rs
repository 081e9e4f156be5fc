//! What-if assumptions about a cluster, translated to the catalog changes that its agent would write.

use super::WhatIfError;
use sealane_core::command::CatalogChange;
use sealane_core::identity::SpiffeId;
use sealane_core::model::endpoint::{Endpoint, Locality};
use sealane_core::model::service::Export;
use sealane_core::name::{ClusterName, EndpointId, ServiceAccount, ServiceKey};
use sealane_core::state::{Cluster, Shard, State, StoredEndpoint};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

/// Maximum number of endpoints in one simulated catalog change.
const MAX_ENDPOINTS_PER_CHANGE: usize = 100;
/// Maximum number of addresses listed in an error.
const MAX_LISTED_ADDRESSES: usize = 10;
/// The port at which sidecars accept inbound connections.
const SIDECAR_INBOUND_PORT: u16 = 15_008;

/// Selects the gateways or endpoints that a what-if assumption applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AddressSelector {
    /// The assumption applies to all gateways or endpoints.
    All,
    /// The assumption applies to the gateways or endpoints at these addresses.
    At(BTreeSet<String>),
}

/// An assumption about one cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WhatIfAssumption {
    /// Gateways are not ready.
    GatewaysNotReady(AddressSelector),
    /// Endpoints of a service are not ready.
    EndpointsNotReady(ServiceKey, AddressSelector),
    /// The cluster does not export a service.
    NotExported(ServiceKey),
    /// The cluster exports a service with these properties. A new export gets one ready pod with a sidecar. An existing one
    /// keeps its routes and its AccessPolicies.
    Exported(ServiceKey, Export),
}

/// The catalog changes that the cluster's agent would write if the assumption were true.
pub(super) fn changes(
    state: &State,
    cluster: &Cluster,
    fact: &WhatIfAssumption,
) -> Result<Vec<CatalogChange>, WhatIfError> {
    let shard = |service: &ServiceKey| {
        state.shard(service, cluster.id).cloned().ok_or_else(|| WhatIfError::NotExported {
            cluster: cluster.name.clone(),
            service: service.clone(),
        })
    };
    match fact {
        WhatIfAssumption::GatewaysNotReady(which) => {
            let mut gateways = (*cluster.gateways).clone();
            let existing = gateways.iter().map(|gateway| gateway.address.to_string()).collect();
            check_addresses_exist(&cluster.name, "gateway", which, &existing)?;
            for gateway in gateways.iter_mut().filter(|gateway| which.has(&gateway.address.to_string())) {
                // Keep the weight at 1 or more: a gateway that is not ready and has weight 0 would count as draining.
                (gateway.ready, gateway.weight) = (false, gateway.weight.max(1));
            }
            Ok(vec![CatalogChange::PutGateways { gateways }])
        }
        WhatIfAssumption::EndpointsNotReady(service, which) => {
            let shard = shard(service)?;
            not_ready(&cluster.name, service, &shard, which)
        }
        WhatIfAssumption::NotExported(service) => {
            shard(service)?;
            Ok(vec![CatalogChange::RemoveExport { service: service.clone() }])
        }
        WhatIfAssumption::Exported(service, export) => {
            let mut assumed = export.clone();
            if let (Ok(spec), Ok(existing)) = (&mut assumed.spec, shard(service)) {
                spec.routing = existing.export.routing().to_vec();
                let enforced = existing.export.spec.iter().flat_map(|it| &it.protection.enforced_policies);
                spec.protection.enforced_policies.extend(enforced.cloned());
            }
            let mut changes = vec![CatalogChange::PutExport { service: service.clone(), export: assumed }];
            if state.shard(service, cluster.id).is_none() && export.spec.is_ok() {
                let endpoints = vec![assumed_endpoint(cluster, service, export)];
                changes.push(CatalogChange::PutEndpoints { service: service.clone(), endpoints });
            }
            Ok(changes)
        }
    }
}

impl AddressSelector {
    fn has(&self, address: &str) -> bool {
        match self {
            AddressSelector::All => true,
            AddressSelector::At(addresses) => addresses.contains(address),
        }
    }
}

/// Checks that the cluster has a gateway or endpoint at every address that the assumption selects.
fn check_addresses_exist(
    cluster: &ClusterName,
    what: &'static str,
    which: &AddressSelector,
    known: &BTreeSet<String>,
) -> Result<(), WhatIfError> {
    let AddressSelector::At(addresses) = which else { return Ok(()) };
    match addresses.difference(known).next() {
        None => Ok(()),
        Some(address) => {
            let listed: Vec<&str> = known.iter().take(MAX_LISTED_ADDRESSES).map(String::as_str).collect();
            let known = if listed.is_empty() { "none".to_owned() } else { listed.join(", ") };
            Err(WhatIfError::UnknownAddress {
                cluster: cluster.clone(),
                what,
                address: address.clone(),
                known,
            })
        }
    }
}

fn not_ready(
    cluster: &ClusterName,
    service: &ServiceKey,
    shard: &Shard,
    which: &AddressSelector,
) -> Result<Vec<CatalogChange>, WhatIfError> {
    let existing = shard.endpoints.iter().map(|endpoint| endpoint.address.to_string()).collect();
    check_addresses_exist(cluster, "endpoint", which, &existing)?;
    let meant = |endpoint: &&StoredEndpoint| which.has(&endpoint.address.to_string());
    let unready = |endpoint: &StoredEndpoint| Endpoint { ready: false, draining: false, ..endpoint.into() };
    let endpoints: Vec<Endpoint> = shard.endpoints.iter().filter(meant).map(unready).collect();
    let chunks = endpoints
        .chunks(MAX_ENDPOINTS_PER_CHANGE)
        .map(|chunk| CatalogChange::PutEndpoints { service: service.clone(), endpoints: chunk.to_vec() });
    Ok(chunks.collect())
}

/// The endpoint assumed for a new export. Its IP address is from the documentation range (RFC 5737) and is never shown.
fn assumed_endpoint(cluster: &Cluster, service: &ServiceKey, export: &Export) -> Endpoint {
    let ports = export.spec.iter().flat_map(|spec| &spec.ports);
    let account = ServiceAccount::parse("default").ok();
    Endpoint {
        id: EndpointId::parse("e-aaaaaaaaaaaaa").expect("the literal is a valid endpoint id"),
        address: Ipv4Addr::new(192, 0, 2, 1).into(),
        ports: Arc::new(ports.map(|port| (port.name.clone(), port.port)).collect()),
        ready: true,
        draining: false,
        locality: Locality::default(),
        spiffe_id: account
            .map(|account| SpiffeId::workload(&cluster.trust_domain, &service.namespace, &account)),
        inbound_port: Some(SIDECAR_INBOUND_PORT),
        hostname: None,
        network: None,
        stray: false,
    }
}
