//! Builds the cluster's catalog: the index joined into the domain values that are published to the servers.
//!
//! Pure. A shard is rebuilt only when one of its inputs changed, and replaced only if it differs, so two catalogs can be
//! compared by pointer.

mod endpoints;
mod labels;

pub use endpoints::{Backend, endpoint_id, locality_of};
pub use labels::crosses;
pub(crate) use labels::is_protocol;
pub use labels::{flaw_of_annotation, flaw_of_label};

use crate::gateway_state::{GatewayState, Living};
use crate::index::{Index, Policy, PolicyKey, Selector, ServiceExport, Touched};
use crate::shared_map::{self, Shared};
use labels::Field;
use sealane_core::model::endpoint::{Endpoint, Gateway, GatewayAddress, Locality};
use sealane_core::model::service::{Export, Invalid, IpFamily, TRAFFIC, Traffic, export_of};
use sealane_core::model::trust_bundle::Bundle;
use sealane_core::name::{ClusterName, EndpointId, Namespace, NetworkName, ServiceKey, TrustDomain};
use sealane_core::net::cidr::Cidr;
use sealane_core::reply::Refusal;
use sealane_core::state::Limits;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// This cluster's identity and the settings that apply to all its exports.
#[derive(Debug, Clone, PartialEq)]
pub struct Own {
    /// The cluster's name.
    pub cluster: ClusterName,
    /// The cluster's trust domain.
    pub trust_domain: TrustDomain,
    /// The default network of this cluster's endpoints.
    pub network: NetworkName,
    /// The default locality for endpoints without a region or zone.
    pub locality: Locality,
    /// The addresses at which its gateways are dialed and probed.
    pub gateways: Vec<GatewayAddress>,
    /// The ranges to which its gateways may connect, besides its pods.
    pub allowed: Vec<Cidr>,
    /// Whether it is a Kubernetes cluster, where nodes are shared between workloads.
    pub on_kubernetes: bool,
    /// The default traffic policy, for services that set none.
    pub traffic: Traffic,
    /// Selects the namespaces that this cluster imports into.
    pub selector: Selector,
    /// The cluster's root certificates.
    pub bundle: Bundle,
}

impl Own {
    /// Whether gateways may connect to an address that belongs to no pod. Loopback is never allowed, because it is the
    /// gateway's own host.
    #[must_use]
    pub fn allows(&self, address: IpAddr) -> bool {
        !address.to_canonical().is_loopback() && self.allowed.iter().any(|range| range.contains(address))
    }

    /// A copy with these roots.
    #[must_use]
    pub fn with_roots(self: &Arc<Self>, bundle: &Bundle) -> Arc<Self> {
        if self.bundle == *bundle {
            return self.clone();
        }
        Arc::new(Own { bundle: bundle.clone(), ..Own::clone(self) })
    }

    /// A copy with these gateway addresses.
    #[must_use]
    pub fn with_gateways(self: &Arc<Self>, gateways: &[GatewayAddress]) -> Arc<Self> {
        if self.gateways == gateways {
            return self.clone();
        }
        Arc::new(Own { gateways: gateways.to_vec(), ..Own::clone(self) })
    }

    /// The gateway records to publish. A gateway has no locality or weight of its own yet.
    #[must_use]
    pub fn gateway_records(&self, living: &Living) -> Vec<Gateway> {
        let gateway = |address: &GatewayAddress| {
            let state = living.state_at(address, &self.gateways);
            Gateway {
                address: address.clone(),
                network: self.network.clone(),
                locality: self.locality.clone(),
                // A draining gateway has weight 0; see `Gateway::is_draining`.
                weight: u32::from(state != GatewayState::Draining),
                ready: state == GatewayState::Ready,
            }
        };
        self.gateways.iter().map(gateway).collect()
    }
}

/// One exported service: the export and its backends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shard {
    /// The exported service's definition.
    pub export: Export,
    /// The service's endpoints; empty while the export is invalid.
    pub backends: BTreeMap<EndpointId, Backend>,
    /// Notes for the export's author about what was omitted or assumed.
    pub notes: Vec<String>,
    /// The generation of the ServiceExport, if it has one.
    pub generation: Option<i64>,
    /// Whether the owner disabled proxy sessions for the service. Only this cluster's proxies learn it.
    pub without_sessions: bool,
}

impl Shard {
    /// The endpoints to publish.
    pub fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.backends.values().map(|b| &b.endpoint)
    }

    /// The `/status` entry, with the servers' rejection if any.
    #[must_use]
    pub fn report(&self, refused: Option<&Refusal>) -> ExportReport {
        let refused = refused.map(|refusal| refusal.message.clone());
        ExportReport { endpoints: self.backends.len(), refused, notes: self.notes.clone() }
    }
}

/// One export as `/status` shows it.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ExportReport {
    /// The number of endpoints.
    pub endpoints: usize,
    /// Why the servers rejected the export.
    pub refused: Option<String>,
    /// Notes about what was omitted or assumed.
    pub notes: Vec<String>,
}

/// The exports of this cluster. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Catalog {
    /// The exported services.
    pub shards: Shared<ServiceKey, Shard>,
    /// Configuration errors per service, reported to the servers for diagnostics.
    pub mistakes: Arc<BTreeMap<ServiceKey, String>>,
    /// The namespaces of this cluster that match the interest selector.
    pub interest: Arc<BTreeSet<Namespace>>,
    /// The zones of the cluster's nodes, each with its region.
    pub zones: Arc<BTreeSet<Locality>>,
    /// The cluster's AccessPolicies. Each backend lists those that apply to it.
    pub policies: Arc<BTreeMap<PolicyKey, Policy>>,
}

impl Catalog {
    /// Applies a change of the index. Returns whether the catalog changed.
    pub fn update(&mut self, index: &Index, own: &Own, touched: &Touched) -> bool {
        let mut changed = false;
        for key in &touched.services {
            let made = index.exports.get(key).map(|export| shard(index, own, key, export));
            let (made, mistakes) = made.unzip();
            changed |= shared_map::set(&mut self.shards, key, made);
            let mistakes = mistakes.filter(|told| !told.is_empty());
            if self.mistakes.get(key) != mistakes.as_ref() {
                let all = Arc::make_mut(&mut self.mistakes);
                match mistakes {
                    Some(told) => all.insert(key.clone(), told),
                    None => all.remove(key),
                };
                changed = true;
            }
        }
        if touched.namespaces {
            let selected = index.namespaces.iter().filter(|(_, n)| n.imports() && own.selector.selects(n));
            let interest: BTreeSet<Namespace> = selected.map(|(name, _)| name.clone()).collect();
            if interest != *self.interest {
                self.interest = Arc::new(interest);
                changed = true;
            }
        }
        if touched.nodes {
            let zones = endpoints::zones(index, own);
            if zones != *self.zones {
                self.zones = Arc::new(zones);
                changed = true;
            }
        }
        if touched.policies {
            self.policies = Arc::new(index.policies.clone());
            changed = true;
        }
        changed
    }
}

/// Messages about an export for its author.
#[derive(Debug, Default)]
struct Told {
    /// Errors. They are also reported to the servers for diagnostics.
    mistakes: Vec<String>,
    /// Conditions that may be intended or transient.
    notes: Vec<String>,
}

/// Builds a service's shard. Also returns the errors in its objects.
fn shard(index: &Index, own: &Own, key: &ServiceKey, export: &ServiceExport) -> (Shard, String) {
    let mut told = Told { mistakes: export.notes.clone(), notes: Vec::new() };
    told.mistakes.extend(index.mistakes.get(key).cloned());
    let mut room = labels::ROOM - labels::OURS;
    let labels = labels::keep(Field::Labels, &export.labels, &mut room, &mut told);
    let mut annotations = labels::keep(Field::Annotations, &export.annotations, &mut room, &mut told);
    annotations.extend(export.traffic.map(|traffic| (TRAFFIC.to_owned(), traffic.to_string())));
    let mut spec = export_of(index.services.get(key), labels, annotations);
    let mut backends = BTreeMap::new();
    if let Ok(spec) = &mut spec {
        if spec.ip_families.is_empty() {
            spec.ip_families = families(index, key);
        }
        for port in &mut spec.ports {
            let number = port.port;
            let left_out = port.app_protocol.take_if(|protocol| !is_protocol(protocol));
            told.mistakes.extend(left_out.map(|protocol| {
                format!("spec.ports: the appProtocol {protocol:?} of port {number} is not valid, so it is left out")
            }));
        }
        let most = Limits::default();
        surplus("ports", spec.ports.len(), most.ports, &mut told);
        spec.ports.truncate(most.ports as usize);
        backends = endpoints::join(index, own, key, spec, &mut told);
        surplus("endpoints", backends.len(), most.endpoints, &mut told);
        endpoints::shorten(&mut backends, most.endpoints as usize);
    }
    let Told { mistakes, notes } = told;
    let said = mistakes.join("; ");
    let notes = [mistakes, notes].concat();
    let made = Export { spec, importers: export.importers.clone(), created: export.created };
    let ServiceExport { generation, without_sessions, .. } = *export;
    (Shard { export: made, backends, notes, generation, without_sessions }, said)
}

/// Reports a count above the servers' limit, for which they would reject the whole export.
fn surplus(what: &str, count: usize, most: u32, told: &mut Told) {
    if count > most as usize {
        told.mistakes
            .push(format!("only {most} of its {count} {what} are exported: no service may have more"));
    }
}

/// The IP families of a service's slices, for a service that states none.
fn families(index: &Index, key: &ServiceKey) -> Vec<IpFamily> {
    let found: BTreeSet<IpFamily> = index.slices_of(key).map(|(_, slice)| slice.family).collect();
    found.into_iter().collect()
}

/// The condition `Valid` of an export.
pub fn validity(shard: &Shard) -> Result<(), Invalid> {
    shard.export.spec.as_ref().map(|_| ()).map_err(|reason| *reason)
}

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
