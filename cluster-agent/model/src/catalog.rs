//! Builds the cluster's catalog: the index joined into the domain values that are published to the servers.
//!
//! No I/O. A shard (one exported service) is rebuilt only when one of its inputs changed, and replaced only if it differs,
//! so two catalogs can be compared by pointer.

mod endpoints;
mod exit;
mod labels;
mod protection;

pub use endpoints::{ExportBackend, endpoint_id, locality_of};
pub use exit::{AllowedExternal, EXIT_ADDRESS, ExitRejection, ExportedExit, InvalidAllowedExternal};
pub use labels::is_exportable;
pub use labels::{MetadataError, annotation_error, exported_metadata, label_error};

use crate::gateway_state::{GatewayLiveness, GatewayState};
use crate::index::RoutingObjects;
use crate::index::foreign::ForeignObjects;
use crate::index::{AffectedKeys, ClusterIndex, IndexedPolicy, NamespaceSelector, PolicyKey, ServiceExport};
use crate::label_syntax::is_protocol;
use crate::shared_map::{self, SharedMap};
use sealane_core::model::endpoint::{Endpoint, Gateway, GatewayAddress, Locality};
use sealane_core::model::service::{Export, InvalidExportReason, IpFamily, TrafficPolicy, export_of};
use sealane_core::model::trust_bundle::Bundle;
use sealane_core::name::{ClusterName, EndpointId, Namespace, NetworkName, ServiceKey, TrustDomain};
use sealane_core::net::cidr::Cidr;
use sealane_core::reply::Refusal;
use sealane_core::state::CatalogLimits;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// This cluster's identity and the settings that apply to all its exports.
#[derive(Debug, Clone, PartialEq)]
pub struct LocalCluster {
    /// The cluster's name.
    pub cluster: ClusterName,
    /// The cluster's trust domain.
    pub trust_domain: TrustDomain,
    /// The default network of this cluster's endpoints.
    pub network: NetworkName,
    /// The default locality for endpoints without a region or zone.
    pub locality: Locality,
    /// The addresses at which this cluster's gateways are dialed and probed.
    pub gateways: Vec<GatewayAddress>,
    /// The IP ranges to which this cluster's gateways may connect, in addition to pod addresses.
    pub allowed: Vec<Cidr>,
    /// The outside hosts to which this cluster's gateways may connect as an exit.
    pub allowed_external: Vec<AllowedExternal>,
    /// Whether this is a Kubernetes cluster, where nodes are shared between workloads.
    pub on_kubernetes: bool,
    /// The default traffic policy, for services that set none.
    pub traffic: TrafficPolicy,
    /// Selects the namespaces that this cluster imports into.
    pub selector: NamespaceSelector,
    /// The cluster's root certificates.
    pub bundle: Bundle,
}

impl LocalCluster {
    /// Whether gateways may connect to an address that belongs to no pod. Loopback is never allowed, because it is the
    /// gateway's own host.
    #[must_use]
    pub fn allows(&self, address: IpAddr) -> bool {
        !address.to_canonical().is_loopback() && self.allowed.iter().any(|range| range.contains(address))
    }

    /// A copy of the cluster's settings with this trust bundle.
    #[must_use]
    pub fn with_roots(self: &Arc<Self>, bundle: &Bundle) -> Arc<Self> {
        if self.bundle == *bundle {
            return self.clone();
        }
        Arc::new(LocalCluster { bundle: bundle.clone(), ..LocalCluster::clone(self) })
    }

    /// A copy of the cluster's settings with these gateway addresses.
    #[must_use]
    pub fn with_gateways(self: &Arc<Self>, gateways: &[GatewayAddress]) -> Arc<Self> {
        if self.gateways == gateways {
            return self.clone();
        }
        Arc::new(LocalCluster { gateways: gateways.to_vec(), ..LocalCluster::clone(self) })
    }

    /// The gateway records to publish. A gateway has no locality or weight of its own yet.
    #[must_use]
    pub fn gateway_records(&self, liveness: &GatewayLiveness) -> Vec<Gateway> {
        let gateway = |address: &GatewayAddress| {
            let state = liveness.state_at(address, &self.gateways);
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
pub struct ExportShard {
    /// The exported service's definition.
    pub export: Export,
    /// The service's endpoints; empty while the export is invalid.
    pub backends: BTreeMap<EndpointId, ExportBackend>,
    /// Notes for the export's author about what was omitted or assumed.
    pub notes: Vec<String>,
    /// The generation of the ServiceExport, if it has one.
    pub generation: Option<i64>,
    /// Whether the service's owner disabled multiplexed proxy sessions for it. Only this cluster's proxies receive this
    /// flag.
    pub without_sessions: bool,
    /// The patterns of the foreign SPIFFE IDs that may call the service. Only this cluster's proxies receive them.
    pub foreign_callers: Vec<String>,
    /// Whether this cluster admits other callers than the other exporters on purpose.
    pub is_access_difference_intended: bool,
    /// Set if a ForeignService of the type `External` has the export's name. Only this cluster's gateways receive it.
    pub exit: Option<Result<Arc<ExportedExit>, ExitRejection>>,
}

impl ExportShard {
    /// The endpoints to publish.
    pub fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.backends.values().map(|b| &b.endpoint)
    }

    /// The export's entry in `/status`, with the servers' reason if they rejected the export.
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
    /// Notes for the export's author about what the agent omitted or assumed.
    pub notes: Vec<String>,
}

/// The exports of this cluster. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct LocalCatalog {
    /// The exported services.
    pub shards: SharedMap<ServiceKey, ExportShard>,
    /// Configuration errors per service, reported to the servers for diagnostics.
    pub errors: Arc<BTreeMap<ServiceKey, String>>,
    /// The namespaces that this cluster imports into: those that match its namespace selector.
    pub interest: Arc<BTreeSet<Namespace>>,
    /// The zones of the cluster's nodes, each with its region.
    pub zones: Arc<BTreeSet<Locality>>,
    /// The cluster's AccessPolicies. Each backend lists those that apply to it.
    pub policies: Arc<BTreeMap<PolicyKey, IndexedPolicy>>,
    /// The cluster's routes and TrafficPolicies.
    pub routing: RoutingObjects,
    /// The cluster's ForeignMeshes and ForeignServices.
    pub foreign: Arc<ForeignObjects>,
    /// The ForeignServices whose name a Service of the cluster has.
    pub taken_foreign_names: BTreeSet<ServiceKey>,
    /// The cluster's address ranges with which the exits were built.
    pub cluster_ranges: Vec<Cidr>,
}

impl LocalCatalog {
    /// Updates the catalog (this cluster's exported services) after a change in the index of the cluster's objects. Returns
    /// whether the catalog changed.
    pub fn update(&mut self, index: &ClusterIndex, own: &LocalCluster, touched: &AffectedKeys) -> bool {
        let mut changed = false;
        for key in touched.services.union(&self.affected_exits(index, touched)) {
            let made = index.exports.get(key).map(|export| build_shard(index, own, self, key, export));
            let (made, errors) = made.unzip();
            changed |= shared_map::set(&mut self.shards, key, made);
            let errors = errors.filter(|diagnostics| !diagnostics.is_empty());
            if self.errors.get(key) != errors.as_ref() {
                let all = Arc::make_mut(&mut self.errors);
                match errors {
                    Some(diagnostics) => all.insert(key.clone(), diagnostics),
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
        if self.routing != index.routing {
            self.routing = index.routing.clone();
            changed = true;
        }
        let taken = index.foreign.services.keys().filter(|key| index.services.contains_key(key));
        if self.foreign != index.foreign || !taken.clone().eq(&self.taken_foreign_names) {
            (self.foreign, self.taken_foreign_names) = (index.foreign.clone(), taken.cloned().collect());
            changed = true;
        }
        changed
    }

    /// The present and former ForeignServices, if anything has changed that an exit depends on.
    fn affected_exits(&mut self, index: &ClusterIndex, touched: &AffectedKeys) -> BTreeSet<ServiceKey> {
        let ranges = if index.foreign.services.is_empty() { Vec::new() } else { index.lookup_ranges() };
        if !touched.policies && self.foreign == index.foreign && self.cluster_ranges == ranges {
            return BTreeSet::new();
        }
        self.cluster_ranges = ranges;
        self.foreign.services.keys().chain(index.foreign.services.keys()).cloned().collect()
    }
}

/// Messages about an export for its author.
#[derive(Debug, Default)]
struct ExportDiagnostics {
    /// Errors in the export's objects. They are also reported to the servers for diagnostics.
    errors: Vec<String>,
    /// Notes about situations that may be intended or transient, and so are not errors.
    notes: Vec<String>,
}

/// Builds a service's shard: its export with its endpoints. Also returns the errors in the service's Kubernetes objects.
fn build_shard(
    index: &ClusterIndex,
    own: &LocalCluster,
    before: &LocalCatalog,
    key: &ServiceKey,
    export: &ServiceExport,
) -> (ExportShard, String) {
    let mut diagnostics = ExportDiagnostics { errors: export.notes.clone(), notes: Vec::new() };
    diagnostics.errors.extend(index.service_errors.get(key).cloned());
    let (labels, annotations) = labels::filter_metadata(export, &mut diagnostics);
    let exit = exit::accept(index, own, key);
    if let Some(Err(reason)) = &exit {
        diagnostics.notes.push(format!("ForeignService {key}: {reason}"));
    }
    let exit_facts = exit.as_ref().and_then(|exit| exit.as_deref().ok()).map(exit::service_facts);
    let facts = index.services.get(key).map(|service| &service.facts).or(exit_facts.as_ref());
    let mut spec = export_of(facts, labels, annotations);
    let mut backends = BTreeMap::new();
    if let Ok(spec) = &mut spec {
        if spec.ip_families.is_empty() {
            spec.ip_families = families(index, key);
        }
        for port in &mut spec.ports {
            let number = port.port;
            let left_out = port.app_protocol.take_if(|protocol| !is_protocol(protocol));
            diagnostics.errors.extend(left_out.map(|protocol| {
                format!("spec.ports: the appProtocol {protocol:?} of port {number} is not valid, so it is left out")
            }));
        }
        let limit = CatalogLimits::default();
        report_over_limit("ports", spec.ports.len(), limit.ports, &mut diagnostics);
        spec.ports.truncate(limit.ports as usize);
        // The objects' conditions say so if they are too large.
        spec.routing = index.routing.federated(key, index.services.get(key)).unwrap_or_default();
        backends = match exit_facts {
            Some(_) => exit::backends(index, own, key, spec),
            None => endpoints::join(index, own, key, spec, &mut diagnostics),
        };
        report_over_limit("endpoints", backends.len(), limit.endpoints, &mut diagnostics);
        endpoints::truncate_backends(&mut backends, limit.endpoints as usize);
        *spec.protection = protection::of_export(index, before, (key, export), &backends, &mut diagnostics);
    }
    let ExportDiagnostics { errors, notes } = diagnostics;
    let error_text = errors.join("; ");
    let notes = [errors, notes].concat();
    let made = Export { spec, importers: export.importers.clone(), created: export.created };
    let ServiceExport { generation, without_sessions, is_access_difference_intended, .. } = *export;
    let foreign_callers = export.foreign_callers.clone();
    (
        ExportShard {
            export: made,
            backends,
            notes,
            generation,
            without_sessions,
            foreign_callers,
            is_access_difference_intended,
            exit,
        },
        error_text,
    )
}

/// Reports an error if an export has more ports or endpoints than the servers allow. They would reject the whole export.
fn report_over_limit(what: &str, count: usize, limit: u32, diagnostics: &mut ExportDiagnostics) {
    if count > limit as usize {
        diagnostics
            .errors
            .push(format!("only {limit} of its {count} {what} are exported: no service may have more"));
    }
}

/// The IP families of a Service's EndpointSlices, used if the Service itself states none.
fn families(index: &ClusterIndex, key: &ServiceKey) -> Vec<IpFamily> {
    let found: BTreeSet<IpFamily> = index.slices_of(key).map(|(_, slice)| slice.family).collect();
    found.into_iter().collect()
}

/// The condition `Valid` of an export.
pub fn validity(shard: &ExportShard) -> Result<(), InvalidExportReason> {
    shard.export.spec.as_ref().map(|_| ()).map_err(|reason| *reason)
}

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
