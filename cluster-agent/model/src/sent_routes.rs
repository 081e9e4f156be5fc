//! Adds routes and rate limits to the imports and exports that one proxy receives.

mod rate_limit;

use crate::catalog::LocalCluster;
use crate::index::ClusterIndex;
use crate::mesh::{Caller, sidecar_routes};
use crate::multimap::MultiMap;
use crate::proxy_config::{
    GatewayImport, ProxyConfigItem, ProxyConfigItemKey, ProxyConfigRole, SentProxyConfig, SharedProxyConfig,
    wire as convert,
};
use crate::routing::import_target;
use crate::shared_map;
use prost::Message;
use rate_limit::{export_rate_limit, namespaces_with_changed_limits};
use sealane_core::name::{Namespace, PodKey, ServiceKey};
use sealane_proto::agent::v1 as wire;
use sealane_proto::agent::v1::proxy_item::Kind;
use sealane_proto::federation::v1::Hello;
use sealane_proto::hello::{FEATURE_GATEWAY_PORTS, FEATURE_REQUEST_POLICIES, FEATURE_ROUTES, has_feature};
use sealane_route::access::AccessTable;
use sealane_route::object::{Target, TargetKind};
use sealane_route::table::Backend;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Whose routes a proxy gets.
#[derive(Debug, Clone)]
enum RouteReceiver {
    /// The proxy does not support routes.
    Unsupported,
    /// A sidecar. One without a pod has an empty name.
    Sidecar(PodKey),
    Gateway,
    /// An ingress, with the imports that its routes name. It gets their TrafficPolicies, but not their routes.
    Ingress(BTreeSet<ServiceKey>),
}

/// What one proxy has received, with its routes and rate limits.
#[derive(Debug, Clone)]
pub struct SentRoutes {
    role: ProxyConfigRole,
    receiver: RouteReceiver,
    supports_rate_limits: bool,
    config: SentProxyConfig,
    common: Arc<SharedProxyConfig>,
    /// The SHA-256 of the routes that each import was last sent with.
    digests: BTreeMap<ServiceKey, [u8; 32]>,
    /// The rate limits of the ports of each export that was last sent with any.
    rate_limits: BTreeMap<ServiceKey, Vec<Option<wire::RateLimit>>>,
    /// For a gateway: the imports with gateway ports whose routes name an import as a backend.
    backend_users: MultiMap<ServiceKey, ServiceKey>,
    /// For a gateway: the imports without gateway ports that it has as backends or as authorizers.
    backend_imports: BTreeMap<ServiceKey, Arc<GatewayImport>>,
    /// The imports that the proxy's policies name as authorizers or exits.
    policy_imports: BTreeSet<ServiceKey>,
    /// The imports that have joined or left that set since the last delta.
    changed_authorizers: BTreeSet<ServiceKey>,
}

impl SentRoutes {
    /// The state of a proxy that has received nothing. `namespace` is that of a sidecar's identity.
    #[must_use]
    pub fn new(role: ProxyConfigRole, namespace: Option<Namespace>, hello: &Hello) -> Self {
        let has_gateway_ports = role == ProxyConfigRole::Gateway && has_feature(hello, FEATURE_GATEWAY_PORTS);
        let receiver = match (&role, namespace) {
            (ProxyConfigRole::Ingress { .. }, _) => RouteReceiver::Ingress(BTreeSet::new()),
            _ if !has_feature(hello, FEATURE_ROUTES) => RouteReceiver::Unsupported,
            _ if has_gateway_ports => RouteReceiver::Gateway,
            (ProxyConfigRole::Sidecar(Some(pod)), _) => RouteReceiver::Sidecar(pod.clone()),
            (ProxyConfigRole::Sidecar(None), Some(namespace)) => {
                RouteReceiver::Sidecar(PodKey { namespace, name: "".into() })
            }
            _ => RouteReceiver::Unsupported,
        };
        SentRoutes {
            role,
            receiver,
            supports_rate_limits: has_feature(hello, FEATURE_REQUEST_POLICIES),
            config: if has_gateway_ports {
                SentProxyConfig::with_gateway_ports()
            } else {
                SentProxyConfig::default()
            },
            common: Arc::default(),
            digests: BTreeMap::new(),
            rate_limits: BTreeMap::new(),
            backend_users: MultiMap::default(),
            backend_imports: BTreeMap::new(),
            policy_imports: BTreeSet::new(),
            changed_authorizers: BTreeSet::new(),
        }
    }

    /// The imports that the proxy's policies name as authorizers or exits.
    #[must_use]
    pub fn policy_imports(&self) -> &BTreeSet<ServiceKey> {
        &self.policy_imports
    }

    /// The policies with which a sidecar serves an export that requires one; `None` if it serves no such export.
    #[must_use]
    pub fn required_access(&self) -> Option<&AccessTable> {
        self.config.required_access()
    }

    /// Sets these imports for the next delta. Returns whether they changed.
    pub fn set_policy_imports(&mut self, imports: BTreeSet<ServiceKey>) -> bool {
        self.changed_authorizers.extend(imports.symmetric_difference(&self.policy_imports).cloned());
        self.policy_imports = imports;
        !self.changed_authorizers.is_empty()
    }

    /// Sets the imports that the routes of an ingress name, for the next delta.
    pub fn set_ingress_imports(&mut self, imports: BTreeSet<ServiceKey>) {
        self.receiver = RouteReceiver::Ingress(imports);
    }

    /// The configuration without the imports that an ingress does not need.
    fn select_imports(&self, all: &Arc<SharedProxyConfig>) -> Arc<SharedProxyConfig> {
        let RouteReceiver::Ingress(backends) = &self.receiver else { return all.clone() };
        let import = |service: &ServiceKey| Some((service.clone(), all.outbound.get(service)?.clone()));
        let mut selected = SharedProxyConfig::clone(all);
        selected.outbound = backends.union(&self.policy_imports).filter_map(import).collect();
        Arc::new(selected)
    }

    /// Returns the upserts and deletes that bring the proxy up to date.
    pub fn next_delta(
        &mut self,
        index: &ClusterIndex,
        own: &LocalCluster,
        now: &Arc<SharedProxyConfig>,
    ) -> (Vec<wire::ProxyItem>, Vec<wire::ProxyItemKey>) {
        let now = &self.select_imports(now);
        let before = std::mem::replace(&mut self.common, now.clone());
        let (upserts, mut deletes) = self.config.next_delta(&self.role, now);
        let mut upserts: BTreeMap<_, _> = upserts.into_iter().map(|item| (item.key(), item)).collect();
        let parents = match Arc::ptr_eq(&before.routes, &now.routes) {
            true => BTreeSet::new(),
            false => now.routes.changed_parents(&before.routes),
        };
        if self.supports_rate_limits {
            let exports = self.update_rate_limits(index, &before, upserts.keys().chain(&deletes));
            upserts.extend(exports.into_iter().map(|item| (item.key(), item)));
        }
        let imports = parents.into_iter().filter(|parent| parent.kind == TargetKind::Import);
        let mut imports: BTreeSet<ServiceKey> = imports.map(|parent| parent.service).collect();
        imports.extend(upserts.keys().chain(&deletes).filter_map(|key| match key {
            ProxyConfigItemKey::Outbound(service) => Some(service.clone()),
            ProxyConfigItemKey::Inbound(_) | ProxyConfigItemKey::Peer(_) => None,
        }));
        imports.append(&mut self.changed_authorizers);
        let mut routes = BTreeMap::new();
        for service in &imports {
            let item = self.config.outbound(&self.role, service);
            let routing = item.as_ref().and_then(|_| self.routing(index, own, &import_target(service)));
            let digest = routing.as_ref().map(|routing| sealane_trust::sha256(&routing.encode_to_vec()));
            let sent = match digest {
                Some(digest) => self.digests.insert(service.clone(), digest),
                None => self.digests.remove(service),
            };
            upserts.extend(item.filter(|_| sent != digest).map(|item| (item.key(), item)));
            routes.extend(routing.map(|routing| (ProxyConfigItemKey::Outbound(service.clone()), routing)));
        }
        if matches!(self.receiver, RouteReceiver::Gateway) {
            for (service, import) in self.update_backend_imports(own, &before, imports) {
                let key = ProxyConfigItemKey::Outbound(service);
                deletes.retain(|deleted| *deleted != key);
                match import {
                    Some(import) => drop(upserts.insert(key, ProxyConfigItem::GatewayImport(import))),
                    None => deletes.push(key),
                }
            }
        }
        let upserts = upserts.iter().map(|(key, item)| self.encode(item, routes.remove(key)));
        (upserts.collect(), deletes.iter().map(convert::key).collect())
    }

    /// Recomputes the rate limits of the `changed` items, and of the exports that another Service's limit may affect. Returns
    /// the exports whose limits changed.
    fn update_rate_limits<'a>(
        &mut self,
        index: &ClusterIndex,
        before: &SharedProxyConfig,
        changed: impl Iterator<Item = &'a ProxyConfigItemKey>,
    ) -> Vec<ProxyConfigItem> {
        let now = &self.common;
        let mut exports = BTreeSet::new();
        for key in changed {
            if let ProxyConfigItemKey::Inbound(service) = key {
                exports.insert(service);
            }
        }
        for namespace in namespaces_with_changed_limits(before, now) {
            let services = now.inbound.range(ServiceKey::first_of(namespace)..).map(|(service, _)| service);
            exports.extend(services.take_while(|service| service.namespace == *namespace));
        }
        let mut items = Vec::new();
        for service in exports {
            let sent = self.rate_limits.remove(service);
            let Some(ProxyConfigItem::Inbound(export)) = self.config.inbound(&self.role, service) else {
                continue;
            };
            let limit = |port| export_rate_limit(&now.routes, index, &self.role, service, port);
            let limits: Vec<_> = export.ports.iter().map(limit).collect();
            if limits.iter().any(Option::is_some) {
                self.rate_limits.insert(service.clone(), limits);
            }
            if self.rate_limits.get(service) != sent.as_ref() {
                items.push(ProxyConfigItem::Inbound(export));
            }
        }
        items
    }

    fn routing(&self, index: &ClusterIndex, own: &LocalCluster, parent: &Target) -> Option<wire::Routing> {
        let routes = &self.common.routes;
        match &self.receiver {
            RouteReceiver::Unsupported => None,
            RouteReceiver::Gateway => routes.gateway_message(parent),
            RouteReceiver::Ingress(_) => routes.policy_message(parent),
            RouteReceiver::Sidecar(pod) => {
                sidecar_routes(routes, index, own, &Caller::of_sidecar(index, own, pod), parent)
            }
        }
    }

    fn encode(&self, item: &ProxyConfigItem, routing: Option<wire::Routing>) -> wire::ProxyItem {
        let mut message = convert::item(item);
        match (&mut message.kind, item) {
            (Some(Kind::Outbound(outbound)), ProxyConfigItem::GatewayImport(gateway)) => {
                // An import without gateway ports is only a backend of routes, or an authorizer.
                outbound.by_request = routing.is_some() || gateway.gateway_ports.is_empty();
                outbound.routing = routing;
            }
            (Some(Kind::Outbound(outbound)), _) => outbound.routing = routing,
            (Some(Kind::Inbound(inbound)), ProxyConfigItem::Inbound(service)) => {
                let limits = self.rate_limits.get(&service.service).into_iter().flatten();
                for (port, limit) in inbound.ports.iter_mut().zip(limits) {
                    port.rate_limit.clone_from(limit);
                }
            }
            _ => {}
        }
        message
    }

    /// Returns the changes to the imports that a gateway has only as backends or as authorizers. `imports` are those whose
    /// gateway ports, routes or use may have changed.
    fn update_backend_imports(
        &mut self,
        own: &LocalCluster,
        before: &SharedProxyConfig,
        imports: BTreeSet<ServiceKey>,
    ) -> Vec<(ServiceKey, Option<Arc<GatewayImport>>)> {
        let now = self.common.clone();
        let mut affected: BTreeSet<&ServiceKey> =
            shared_map::changed(&before.outbound, &now.outbound).collect();
        for parent in &imports {
            affected.insert(parent);
            for backend in gateway_backends(before, parent) {
                self.backend_users.remove(backend, parent);
                affected.insert(backend);
            }
            for backend in gateway_backends(&now, parent) {
                self.backend_users.insert(backend.clone(), parent.clone());
                affected.insert(backend);
            }
        }
        let mut changes = Vec::new();
        for service in affected {
            let has_ports = now.gateway_imports.all().contains_key(service);
            let is_authorizer = self.policy_imports.contains(service);
            let is_backend = self.backend_users.contains_key(service);
            let is_needed = !has_ports && (is_authorizer || is_backend);
            let import = now.outbound.get(service).filter(|_| is_needed).map(|outbound| {
                let backend = GatewayImport::new(outbound, &own.cluster, Vec::new());
                // The gateway itself calls an authorizer, so it needs the endpoints of its own network too. Routed calls must not get them.
                Arc::new(if !is_backend {
                    GatewayImport { import: outbound.import.clone(), ..backend }
                } else {
                    backend
                })
            });
            let sent = match &import {
                Some(import) => self.backend_imports.insert(service.clone(), import.clone()),
                None => self.backend_imports.remove(service),
            };
            if sent != import && !has_ports {
                changes.push((service.clone(), import));
            }
        }
        changes
    }
}

/// The imports that the gateways' routes for `parent` name; none if it has no gateway port.
fn gateway_backends<'a>(config: &'a SharedProxyConfig, parent: &ServiceKey) -> Vec<&'a ServiceKey> {
    let routing =
        config.routes.gateway_routing(parent).filter(|_| config.gateway_imports.all().contains_key(parent));
    let backends = routing.into_iter().flat_map(|routing| routing.backends());
    let imports = backends.filter_map(|backend| match backend {
        Backend::Import { service, .. } => Some(service),
        Backend::Local { .. } | Backend::Invalid(_) => None,
    });
    imports.collect()
}
