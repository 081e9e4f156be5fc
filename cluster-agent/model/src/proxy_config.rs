//! The proxy configuration: derived from the servers' view, the cluster's exports and lane health, and sent to proxies as
//! deltas.
//!
//! Pure. All proxies share [`SharedProxyConfig`]; each proxy's own part is in [`per_proxy`].

pub mod authz;
mod denial_detail;
mod downgrade;
mod gateway_ports;
mod per_proxy;
mod pod_access;
mod pod_egress;
mod required_policy;
mod sent_rules;
mod source_workloads;
mod status;
pub mod wire;

pub use crate::config_inputs::{ProxyConfigInputs, apply_lane_verdicts};
pub use authz::DeniedCalls;
pub use denial_detail::DenialDetail;
pub use downgrade::downgrade;
pub use gateway_ports::{GatewayImport, GatewayImports};
pub use per_proxy::{ProxyConfigItem, ProxyConfigItemKey, ProxyConfigRole, SentProxyConfig};
pub use pod_access::SentPodAccess;
pub use pod_egress::PodEgress;
pub use required_policy::RequiredPolicy;
pub use sent_rules::SentRules;
pub use source_workloads::{OriginsSyncState, WorkloadOrigins};
pub use status::{OutdatedProxies, ProxyStatus, RuleVersion};

use crate::catalog::{ExportBackend, ExportShard, ExportedExit, LocalCatalog, LocalCluster};
use crate::drain::{DrainInputs, Drains, ImportDrain};
use crate::foreign::{ForeignConfig, ForeignImport};
use crate::gateway_ports::GatewayPortMap;
use crate::index::service::AFFINITY_TIMEOUT_RANGE_S;
use crate::label_syntax::is_protocol;
use crate::lanes::LaneVerdicts;
use crate::routing::{RouteTables, import_target};
use crate::shared_map::{self, SharedMap};
use crate::view::CachedView;
use imbl::OrdMap;
use sealane_core::intern::ArcStr;
use sealane_core::model::endpoint::GatewayAddress;
use sealane_core::model::foreign::{ForeignRoots, ForeignUpstream};
use sealane_core::model::service::{IpFamily, ServiceType, TrafficPolicy};
use sealane_core::model::trust_bundle::Bundle;
use sealane_core::name::{ClusterName, EndpointId, PortName, ServiceKey, TrustDomain};
use sealane_core::state::NamespaceGrant;
use sealane_core::time::Revision;
use sealane_core::view::{Candidate, Import, ViewItem, ViewKey};
use sealane_route::access::AccessTable;
use sealane_route::local_name::LocalPods;
use sealane_route::table::Routing;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// The outbound proxy configuration of one import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutboundService {
    /// The imported service. Endpoints and gateways in clusters that this cluster's probes cannot reach are marked as
    /// avoided.
    pub import: Arc<Import>,
    /// The import's virtual addresses.
    pub addresses: Vec<IpAddr>,
    /// The IP families for which the import still awaits an address; empty once its addresses are final.
    pub pending_families: Vec<IpFamily>,
    /// The import's traffic policy (`local`, `spread` or `zone`), which selects the endpoints that callers prefer.
    pub traffic: TrafficPolicy,
    /// The local addresses of a headless import's endpoints in other networks.
    pub instances: BTreeMap<EndpointId, IpAddr>,
    /// Set if this is a ForeignService, which has an ordinary Service and no name in the ClusterSet.
    pub foreign: Option<ForeignUpstream>,
    /// Set while one of the exporters is drained.
    pub drain: Option<Arc<ImportDrain>>,
    /// Whether this cluster has an invalid export of the service.
    pub has_invalid_export: bool,
    /// What replaces `drain` for calls to the local name, while this cluster is drained and does not export the service.
    pub local_name_drain: Option<Arc<ImportDrain>>,
}

/// The addresses of an import.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AssignedAddresses {
    /// The current addresses.
    pub addresses: Vec<IpAddr>,
    /// Whether the import's `addresses` are final. If they are empty and final, the import will get no address.
    pub settled: bool,
    /// The addresses of a headless import's endpoints in other networks, while a gateway routes to them.
    pub instances: BTreeMap<EndpointId, IpAddr>,
}

impl AssignedAddresses {
    /// Creates the address assignment of an import from `addresses`. An empty list means that its addresses are still to be
    /// assigned.
    #[must_use]
    pub fn provisional(addresses: Vec<IpAddr>) -> Self {
        let settled = !addresses.is_empty();
        AssignedAddresses { addresses, settled, instances: BTreeMap::new() }
    }
}

impl OutboundService {
    /// Combines an import with its addresses. `traffic` is the default traffic policy.
    #[must_use]
    pub fn of(import: Arc<Import>, assigned: AssignedAddresses, traffic: TrafficPolicy) -> Self {
        let pending_families = match (assigned.settled, import.ip_families.as_slice()) {
            (true, _) => Vec::new(),
            (false, []) => vec![IpFamily::V4, IpFamily::V6],
            (false, families) => families.to_vec(),
        };
        let traffic = TrafficPolicy::from_annotations(&import.annotations).unwrap_or(traffic);
        let mut import = sanitize_import(import);
        // Proxies get only routes that this agent has checked and compiled.
        if import.routing.is_some() {
            Arc::make_mut(&mut import).routing = None;
        }
        OutboundService {
            import,
            addresses: assigned.addresses,
            pending_families,
            traffic,
            instances: assigned.instances,
            foreign: None,
            drain: None,
            has_invalid_export: false,
            local_name_drain: None,
        }
    }

    /// The place of the local pods for calls to the local name; `None` if no Service can be merged with this import.
    #[must_use]
    pub fn local_pods(&self, own: &ClusterName) -> Option<LocalPods> {
        (self.foreign.is_none() && self.import.service_type == ServiceType::ClusterSetIp)
            .then(|| LocalPods::of(&self.import, own, self.has_invalid_export))
    }

    /// The import for EndpointSlices, with the drains that they can express.
    #[must_use]
    pub fn marked_import(&self) -> Cow<'_, Import> {
        self.drain.as_ref().map_or(Cow::Borrowed(&*self.import), |drain| Cow::Owned(drain.mark(&self.import)))
    }
}

/// A service of this cluster that proxies admit connections for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InboundService {
    /// The namespace and name of the local service.
    pub service: ServiceKey,
    /// The service's ports and their backends.
    pub ports: Vec<InboundPort>,
    /// The clusters whose workloads may connect, including this one.
    pub importers: BTreeSet<ClusterName>,
    /// Whether the service is headless. A call that names an endpoint then reaches it also while it is not ready.
    pub is_headless: bool,
    /// Whether the service's owner disabled proxy sessions.
    pub without_sessions: bool,
    /// The patterns of the foreign SPIFFE IDs that may connect.
    pub foreign_callers: Vec<String>,
    /// Set if the service is an exit.
    pub exit: Option<Arc<ExportedExit>>,
    /// Set if the service requires an AccessPolicy.
    pub required_policy: Option<RequiredPolicy>,
}

/// One port of an inbound service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InboundPort {
    /// The Service port.
    pub port: u16,
    /// The port's name.
    pub name: PortName,
    /// The backends of the port.
    pub targets: Vec<InboundTarget>,
    /// Whether the port declares HTTP/2.
    pub is_http2: bool,
}

/// A backend of a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InboundTarget {
    /// The id of the local endpoint.
    pub endpoint: EndpointId,
    /// The endpoint's IP address.
    pub address: IpAddr,
    /// The application's port.
    pub app_port: u16,
    /// The port of the endpoint's inbound proxy.
    pub inbound_port: Option<u16>,
    /// Whether the endpoint accepts new connections.
    pub ready: bool,
    /// The SPIFFE ID of the endpoint's workload.
    pub spiffe_id: Option<sealane_core::identity::SpiffeId>,
    /// The [`PolicySubject`](crate::index::policy::PolicySubject) as text, if a gateway enforces the policies.
    pub policy_subject: Option<ArcStr>,
    /// The access policies that apply.
    pub access: AccessTable,
}

/// A cluster that proxies verify or probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrustedPeer {
    /// The peer cluster's name.
    pub name: ClusterName,
    /// The peer cluster's trust domain.
    pub trust_domain: TrustDomain,
    /// The cluster's root certificates.
    pub bundle: Option<Bundle>,
    /// Whether this cluster imports from the peer.
    pub exports_to_us: bool,
    /// Whether the peer imports from this cluster.
    pub imports_from_us: bool,
    /// The peer cluster's gateway addresses to probe.
    pub probes: Vec<GatewayAddress>,
    /// Whether the peer is this cluster itself.
    pub own: bool,
    /// The roots, if the peer is a foreign mesh.
    pub foreign: Option<ForeignRoots>,
    /// The namespaces whose identities proxies accept from the peer.
    pub identities: NamespaceGrant,
}

/// The configuration shared by all proxies of the cluster. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct SharedProxyConfig {
    /// The revision of the view that this was built from.
    pub revision: Revision,
    /// The revision at which the cluster's view last changed.
    pub changed: Revision,
    /// The outbound configuration of every import.
    pub outbound: SharedMap<ServiceKey, OutboundService>,
    /// Every export with all its endpoints, as gateways need them.
    pub inbound: SharedMap<ServiceKey, InboundService>,
    /// Every cluster whose certificates the proxies verify or that they probe, including this cluster.
    pub peers: SharedMap<ClusterName, TrustedPeer>,
    /// The imports that pods without a proxy call through gateways.
    pub gateway_imports: GatewayImports,
    /// The catalog of exports that this configuration was built from, kept for incremental updates.
    pub catalog: Arc<LocalCatalog>,
    /// The routes and TrafficPolicies of all Services and imports.
    pub routes: Arc<RouteTables>,
    /// The drains of this cluster and its partners.
    pub drains: Arc<Drains>,
    items: OrdMap<ViewKey, ViewItem>,
    verdicts: Arc<LaneVerdicts>,
    foreign: Arc<ForeignConfig>,
}

/// The imports, exports and peer clusters whose entries may differ in the next [`SharedProxyConfig`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxyConfigChanges {
    outbound: BTreeSet<ServiceKey>,
    inbound: BTreeSet<ServiceKey>,
    peers: BTreeSet<ClusterName>,
}

impl ProxyConfigChanges {
    /// Computes the imports, exports and peer clusters that may have changed since the configuration `before`.
    #[must_use]
    pub fn since(before: &SharedProxyConfig, inputs: &ProxyConfigInputs<'_>) -> ProxyConfigChanges {
        let ProxyConfigInputs { own, cached_view, catalog, verdicts, foreign } = inputs;
        let inbound: BTreeSet<ServiceKey> =
            shared_map::changed(&before.catalog.shards, &catalog.shards).cloned().collect();
        let peers = BTreeSet::from([own.cluster.clone()]);
        let mut changed = ProxyConfigChanges { outbound: BTreeSet::clone(&inbound), inbound, peers };
        for key in shared_map::changed(&before.items, &cached_view.items) {
            match key {
                ViewKey::Import(service) => drop(changed.outbound.insert(service.clone())),
                ViewKey::Export(service) => {
                    changed.inbound.insert(service.clone());
                    // Also rebuild the service's import, because it includes this cluster's own endpoints.
                    changed.outbound.insert(service.clone());
                }
                ViewKey::Peer(cluster) => drop(changed.peers.insert(cluster.clone())),
            }
        }
        if before.foreign != **foreign {
            for config in [&before.foreign, *foreign] {
                changed.outbound.extend(config.hidden_imports.iter().cloned());
                changed.peers.extend(config.meshes.keys().cloned());
            }
        }
        changed.mark_drained_imports(before, inputs);
        if before.verdicts != **verdicts {
            // Rebuild all imports: any may have an endpoint in a cluster whose reachability changed, and such changes are
            // rare.
            changed.outbound.extend(cached_view.imports().map(|i| i.service.clone()));
        }
        changed
    }

    /// Marks the imports of the clusters whose drain has changed. While any is drained, also those of the clusters that got their
    /// first gateway or lost their last, because that decides whether they can take the calls.
    fn mark_drained_imports(&mut self, before: &SharedProxyConfig, inputs: &ProxyConfigInputs<'_>) {
        let view = inputs.cached_view;
        let has_changed = |cluster: &&ClusterName| {
            let peer = view.peer(cluster);
            let has_other_gateways = peer.is_some_and(|peer| {
                peer.is_partner() && peer.probes.is_empty() == before.has_gateways(cluster)
            });
            before.drains.get(*cluster).copied() != inputs.drain(cluster)
                || (has_other_gateways && !before.drains.is_empty())
        };
        let clusters: Vec<&ClusterName> = self.peers.iter().filter(has_changed).collect();
        if !clusters.is_empty() {
            // This cluster's drain also moves the calls to the local names of Services that it does not export.
            let is_own = clusters.contains(&&inputs.own.cluster);
            let imports = view
                .imports()
                .filter(|import| is_own || clusters.iter().any(|cluster| import.clusters.contains(*cluster)));
            self.outbound.extend(imports.map(|import| import.service.clone()));
        }
    }

    /// The changed imports, each with whether it needs a virtual IP. An import needs one if it still exists and is not
    /// headless.
    pub fn addressed<'a>(
        &'a self,
        inputs: &'a ProxyConfigInputs<'_>,
    ) -> impl Iterator<Item = (&'a ServiceKey, bool)> {
        let needs_address = move |service| {
            inputs.foreign.services.contains_key(service)
                || inputs.import(service).is_some_and(|i| i.service_type != ServiceType::Headless)
        };
        self.outbound.iter().map(move |service| (service, needs_address(service)))
    }

    /// Marks imports whose addresses changed, so that their outbound configuration is rebuilt.
    pub fn mark_address_changed(&mut self, services: Vec<ServiceKey>) {
        self.outbound.extend(services);
    }
}

impl SharedProxyConfig {
    /// The foreign meshes and services that this was built from.
    #[must_use]
    pub fn foreign(&self) -> &ForeignConfig {
        &self.foreign
    }

    /// Whether a cluster has gateways, which accept calls on behalf of endpoints without an inbound proxy.
    #[must_use]
    pub fn has_gateways(&self, cluster: &ClusterName) -> bool {
        self.peers.get(cluster).is_some_and(|peer| !peer.probes.is_empty())
    }

    /// Whether this cluster is drained so that its Gateways fail their health check.
    #[must_use]
    pub fn drains_gateways(&self, own: &LocalCluster) -> bool {
        let own = self.items.get(&ViewKey::Peer(own.cluster.clone()));
        matches!(own, Some(ViewItem::Peer(peer)) if peer.drain.as_ref().is_some_and(|drain| drain.spec.gateways))
    }

    /// Applies this cluster's gateway ports. Returns whether anything changed.
    pub fn update_gateway_ports(&mut self, own: &LocalCluster, gateway_ports: &Arc<GatewayPortMap>) -> bool {
        self.gateway_imports.update(&own.cluster, &self.outbound, gateway_ports)
    }

    /// Builds the next version of the shared proxy configuration; `None` if nothing changed. Unchanged parts are shared with
    /// the current version.
    #[must_use]
    pub fn next(
        &self,
        inputs: &ProxyConfigInputs<'_>,
        changed: &ProxyConfigChanges,
        assigned: impl Fn(&ServiceKey) -> AssignedAddresses,
    ) -> Option<SharedProxyConfig> {
        let ProxyConfigInputs { own, cached_view, catalog, verdicts, foreign } = *inputs;
        let mut next = SharedProxyConfig {
            revision: cached_view.revision,
            changed: cached_view.changed,
            catalog: catalog.clone(),
            items: cached_view.items.clone(),
            verdicts: verdicts.clone(),
            foreign: foreign.clone(),
            ..self.clone()
        };
        let mut differs = self.revision != cached_view.revision || !Arc::ptr_eq(&self.catalog, catalog);
        for service in &changed.inbound {
            let made = catalog.shards.get(service).and_then(|shard| {
                let strict = is_strict(&cached_view.items, service);
                let serves = |backend: &ExportBackend| !(strict && backend.endpoint.stray);
                let inbound =
                    per_proxy::inbound(service, shard, importers(own, cached_view, service), serves)?;
                let status = cached_view.export(service).map(AsRef::as_ref);
                Some(inbound.with_required_policy(RequiredPolicy::of(shard, status)))
            });
            differs |= shared_map::set(&mut next.inbound, service, made);
        }
        for cluster in &changed.peers {
            let made = if *cluster == own.cluster {
                Some(own_peer(own))
            } else {
                cached_view.peer(cluster).map(peer).or_else(|| foreign_peer(foreign, cluster))
            };
            differs |= shared_map::set(&mut next.peers, cluster, made);
            let drain = inputs.drain(cluster);
            if next.drains.get(cluster) != drain.as_ref() {
                let drains = Arc::make_mut(&mut next.drains);
                drains.remove(cluster);
                drains.extend(drain.map(|drain| (cluster.clone(), drain)));
                differs = true;
            }
        }
        differs |= next.update_imports(inputs, &changed.outbound, assigned);
        differs.then_some(next)
    }

    /// Rebuilds these imports, the routes, and the drains that depend on either. Returns whether anything changed.
    fn update_imports(
        &mut self,
        inputs: &ProxyConfigInputs<'_>,
        services: &BTreeSet<ServiceKey>,
        assigned: impl Fn(&ServiceKey) -> AssignedAddresses,
    ) -> bool {
        let ProxyConfigInputs { own, cached_view, catalog, verdicts, foreign } = *inputs;
        let current = |service: &ServiceKey| {
            let import = apply_lane_verdicts(inputs.import(service)?, verdicts);
            let required = self.inbound.get(service).and_then(|inbound| inbound.required_policy.as_ref());
            let import = required_policy::apply_to_import(import, &own.cluster, required);
            Some(with_local_endpoints(
                &import,
                own,
                catalog.shards.get(service),
                is_strict(&cached_view.items, service),
            ))
        };
        let mut imports: BTreeMap<ServiceKey, Option<Arc<Import>>> =
            services.iter().map(|service| (service.clone(), current(service))).collect();
        let routes = self.routes.next(inputs, &imports, &self.drains);
        let mut differs = routes.is_some();
        if let Some(routes) = routes {
            for parent in routes.changed_parents(&self.routes).into_iter().filter(|_| !self.drains.is_empty())
            {
                imports.entry(parent.service).or_insert_with_key(current);
            }
            self.routes = Arc::new(routes);
        }
        for (service, import) in imports {
            let made = match foreign.services.get(&service) {
                Some(ForeignImport { import, upstream }) => Some(OutboundService {
                    foreign: Some(upstream.clone()),
                    ..OutboundService::of(import.clone(), assigned(&service), TrafficPolicy::Spread)
                }),
                None => import.map(|import| {
                    let mut made = OutboundService::of(import, assigned(&service), own.traffic);
                    made.has_invalid_export =
                        catalog.shards.get(&service).is_some_and(|shard| shard.export.spec.is_err());
                    made.local_name_drain = self
                        .plan_local_name_drain(&own.cluster, &made, &self.drains, &self.routes)
                        .map(Arc::new);
                    let drain = self.plan_drain(&own.cluster, &made, &self.drains, &self.routes);
                    OutboundService { drain: drain.map(Arc::new), ..made }
                }),
            };
            differs |= shared_map::set(&mut self.outbound, &service, made);
        }
        differs
    }

    /// What `drains` do to an import under these routes. Both may be simulated.
    #[must_use]
    pub fn plan_drain(
        &self,
        own: &ClusterName,
        outbound: &OutboundService,
        drains: &Drains,
        routes: &RouteTables,
    ) -> Option<ImportDrain> {
        self.with_drain_inputs(own, &outbound.import.service, drains, routes, |inputs, routing| {
            ImportDrain::plan(inputs, &outbound.import, outbound.traffic, routing)
        })
    }

    /// What `drains` do to the calls to an import's local name, where that differs from [`Self::plan_drain`].
    #[must_use]
    pub fn plan_local_name_drain(
        &self,
        own: &ClusterName,
        outbound: &OutboundService,
        drains: &Drains,
        routes: &RouteTables,
    ) -> Option<ImportDrain> {
        outbound.local_pods(own).filter(|pods| *pods == LocalPods::Preferred)?;
        self.with_drain_inputs(own, &outbound.import.service, drains, routes, |inputs, routing| {
            ImportDrain::plan_unexported(inputs, &outbound.import, routing)
        })
    }

    /// Calls `plan` with the drain inputs and the routing of an import.
    fn with_drain_inputs(
        &self,
        own: &ClusterName,
        service: &ServiceKey,
        drains: &Drains,
        routes: &RouteTables,
        plan: impl FnOnce(DrainInputs<'_>, Option<&Routing>) -> Option<ImportDrain>,
    ) -> Option<ImportDrain> {
        let inputs = DrainInputs { own, drains, has_gateways: &|cluster| self.has_gateways(cluster) };
        plan(inputs, routes.routing_for(&import_target(service), None))
    }
}

/// Replaces the import's endpoints in this cluster with those from the agent's own catalog of exports, so that they stay
/// correct while the servers are unreachable. If the catalog lacks the service (before the initial sync), the servers'
/// version stays. `strict` says whether to avoid stray endpoints: addresses that belong to no pod and are in no allowed
/// range (see `is_strict`).
#[must_use]
pub fn with_local_endpoints(
    import: &Arc<Import>,
    own: &LocalCluster,
    shard: Option<&Arc<ExportShard>>,
    strict: bool,
) -> Arc<Import> {
    let Some((shard, spec)) = shard.and_then(|shard| Some((shard, shard.export.spec.as_ref().ok()?))) else {
        return import.clone();
    };
    if !import.clusters.contains(&own.cluster) {
        return import.clone();
    }
    let (cluster, locality) = (&own.cluster, &own.locality);
    let local =
        sealane_core::compute::local_candidates(import, cluster, locality, spec, shard.endpoints(), strict);
    let others = import.candidates.iter().filter(|c| c.cluster != own.cluster).cloned();
    let mut candidates: Vec<Candidate> = local.into_iter().chain(others).collect();
    candidates.sort();
    if candidates == import.candidates {
        return import.clone();
    }
    Arc::new(Import { candidates, ..Import::clone(import) })
}

/// Removes an import's invalid `appProtocol` and session affinity timeout values, for which an API server would reject the
/// whole Service. Agents of the first version export such values from manifest files.
fn sanitize_import(mut import: Arc<Import>) -> Arc<Import> {
    let is_bad = |protocol: &String| !is_protocol(protocol);
    if import.ports.iter().any(|port| port.app_protocol.as_ref().is_some_and(is_bad)) {
        for port in &mut Arc::make_mut(&mut import).ports {
            port.app_protocol = port.app_protocol.take().filter(|protocol| !is_bad(protocol));
        }
    }
    if import.session_affinity_timeout_s.is_some_and(|seconds| !AFFINITY_TIMEOUT_RANGE_S.contains(&seconds)) {
        Arc::make_mut(&mut import).session_affinity_timeout_s = None;
    }
    import
}

/// Whether proxies must avoid an export's stray endpoints: addresses that belong to no pod and are in no allowed range. True
/// unless the servers mark the export as legacy.
fn is_strict(items: &OrdMap<ViewKey, ViewItem>, service: &ServiceKey) -> bool {
    match items.get(&ViewKey::Export(service.clone())) {
        Some(ViewItem::Export(status)) => status.strict,
        _ => true,
    }
}

/// The clusters that may call a service: its importers according to the servers, and this cluster.
fn importers(own: &LocalCluster, cached_view: &CachedView, service: &ServiceKey) -> BTreeSet<ClusterName> {
    let mut importers = cached_view.export(service).map(|e| e.importers.clone()).unwrap_or_default();
    importers.insert(own.cluster.clone());
    importers
}

fn peer(peer: &Arc<sealane_core::view::Peer>) -> TrustedPeer {
    TrustedPeer {
        name: peer.name.clone(),
        trust_domain: peer.trust_domain.clone(),
        bundle: peer.bundle.as_deref().cloned(),
        exports_to_us: peer.exports_to_us,
        imports_from_us: peer.imports_from_us,
        probes: peer.probes.to_vec(),
        own: false,
        foreign: None,
        identities: peer.identities.clone(),
    }
}

fn foreign_peer(foreign: &ForeignConfig, name: &ClusterName) -> Option<TrustedPeer> {
    let (trust_domain, roots) = foreign.meshes.get(name)?.clone();
    Some(TrustedPeer {
        name: name.clone(),
        trust_domain,
        bundle: None,
        exports_to_us: false,
        imports_from_us: false,
        probes: Vec::new(),
        own: false,
        foreign: Some(roots),
        identities: NamespaceGrant::all(),
    })
}

fn own_peer(own: &LocalCluster) -> TrustedPeer {
    TrustedPeer {
        name: own.cluster.clone(),
        trust_domain: own.trust_domain.clone(),
        bundle: Some(own.bundle.clone()),
        exports_to_us: true,
        imports_from_us: true,
        probes: own.gateways.clone(),
        own: true,
        foreign: None,
        identities: NamespaceGrant::all(),
    }
}

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
