//! What the cluster exports, as the store should have it: the index joined into domain values.
//!
//! Pure. A shard is made anew only when something that it is made of changed, and it is a new value only when it
//! differs, so that comparing two catalogs is comparing pointers.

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

/// Who this cluster is and what its configuration says of all its exports.
#[derive(Debug, Clone, PartialEq)]
pub struct Own {
    /// Its name.
    pub cluster: ClusterName,
    /// Its trust domain.
    pub trust_domain: TrustDomain,
    /// The default network of its endpoints.
    pub network: NetworkName,
    /// The locality of endpoints that have none of their own.
    pub locality: Locality,
    /// Where its gateways are dialled and probed.
    pub gateways: Vec<GatewayAddress>,
    /// Where its gateways may connect to, beside its pods.
    pub allowed: Vec<Cidr>,
    /// Whether it is a Kubernetes cluster, whose machines serve many.
    pub on_kubernetes: bool,
    /// Where its callers go first, where the owner of a service did not choose.
    pub traffic: Traffic,
    /// Which namespaces it imports into.
    pub selector: Selector,
    /// Its roots.
    pub bundle: Bundle,
}

impl Own {
    /// Whether gateways may connect to an address that is no pod's. A loopback address is the gateway's own machine.
    #[must_use]
    pub fn allows(&self, address: IpAddr) -> bool {
        !address.to_canonical().is_loopback() && self.allowed.iter().any(|range| range.contains(address))
    }

    /// The same with these roots.
    #[must_use]
    pub fn with_roots(self: &Arc<Self>, bundle: &Bundle) -> Arc<Self> {
        if self.bundle == *bundle {
            return self.clone();
        }
        Arc::new(Own { bundle: bundle.clone(), ..Own::clone(self) })
    }

    /// The same with gateways at these addresses.
    #[must_use]
    pub fn with_gateways(self: &Arc<Self>, gateways: &[GatewayAddress]) -> Arc<Self> {
        if self.gateways == gateways {
            return self.clone();
        }
        Arc::new(Own { gateways: gateways.to_vec(), ..Own::clone(self) })
    }

    /// The gateways as the store knows them. A gateway has no locality or weight of its own yet.
    #[must_use]
    pub fn gateway_records(&self, living: &Living) -> Vec<Gateway> {
        let gateway = |address: &GatewayAddress| {
            let state = living.state_at(address, &self.gateways);
            Gateway {
                address: address.clone(),
                network: self.network.clone(),
                locality: self.locality.clone(),
                // See `Gateway::is_draining`.
                weight: u32::from(state != GatewayState::Draining),
                ready: state == GatewayState::Ready,
            }
        };
        self.gateways.iter().map(gateway).collect()
    }
}

/// One exported service: the export and its endpoints with what stands behind them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shard {
    /// The export.
    pub export: Export,
    /// The endpoints, none while the export is invalid.
    pub backends: BTreeMap<EndpointId, Backend>,
    /// What was left out or guessed, as sentences for the export's author.
    pub notes: Vec<String>,
    /// The generation of the ServiceExport, where it states one.
    pub generation: Option<i64>,
    /// Whether callers keep no sessions with it. It is for this cluster's proxies alone to know.
    pub without_sessions: bool,
}

impl Shard {
    /// The endpoints as the store takes them.
    pub fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.backends.values().map(|b| &b.endpoint)
    }

    /// For `/status`, with why the store refused it.
    #[must_use]
    pub fn report(&self, refused: Option<&Refusal>) -> ExportReport {
        let refused = refused.map(|refusal| refusal.message.clone());
        ExportReport { endpoints: self.backends.len(), refused, notes: self.notes.clone() }
    }
}

/// One export as `/status` shows it.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ExportReport {
    /// How many endpoints it has.
    pub endpoints: usize,
    /// Why the store refused it.
    pub refused: Option<String>,
    /// What was left out or guessed.
    pub notes: Vec<String>,
}

/// What the cluster exports. A clone is cheap.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Catalog {
    /// The exported services.
    pub shards: Shared<ServiceKey, Shard>,
    /// What is wrong with them, for those who ask about a service elsewhere.
    pub mistakes: Arc<BTreeMap<ServiceKey, String>>,
    /// The namespaces that exist here and are selected.
    pub interest: Arc<BTreeSet<Namespace>>,
    /// The zones that its nodes are in, each with its region.
    pub zones: Arc<BTreeSet<Locality>>,
    /// The cluster's AccessPolicies. Which apply to an endpoint is said there.
    pub policies: Arc<BTreeMap<PolicyKey, Policy>>,
}

impl Catalog {
    /// Follows a change of the index. Says whether anything is different now.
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

/// What is told of an export, as sentences for its author.
#[derive(Debug, Default)]
struct Told {
    /// What is wrong: also told where somebody asks about the service elsewhere.
    mistakes: Vec<String>,
    /// What may be so on purpose, or only until the next object comes.
    notes: Vec<String>,
}

/// The export of a service, and what is wrong with its objects.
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

/// Tells that there are more than the store takes: it would refuse all of them.
fn surplus(what: &str, count: usize, most: u32, told: &mut Told) {
    if count > most as usize {
        told.mistakes
            .push(format!("only {most} of its {count} {what} are exported: no service may have more"));
    }
}

/// The families of a service that states none: those of its slices.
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
