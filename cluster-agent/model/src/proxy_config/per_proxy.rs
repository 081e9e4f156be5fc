//! Computes one proxy's part of the shared configuration, and its deltas. Pure.

use super::{
    GatewayImport, InboundPort, InboundService, InboundTarget, OutboundService, SharedProxyConfig,
    TrustedPeer, is_strict,
};
use crate::catalog::{ExportBackend, ExportShard};
use crate::shared_map::{self, SharedMap};
use sealane_agent_ingress::inputs::ObjectName;
use sealane_core::name::{ClusterName, PodKey, ServiceKey};
use sealane_route::access::AccessTable;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The key of an item in a proxy's configuration.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProxyConfigItemKey {
    /// The key of an import's outbound configuration.
    Outbound(ServiceKey),
    /// The key of an inbound service: a service of this cluster that the proxy accepts connections for.
    Inbound(ServiceKey),
    /// The key of a trusted peer cluster.
    Peer(ClusterName),
}

/// An item in a proxy's configuration.
#[derive(Debug, Clone, PartialEq)]
pub enum ProxyConfigItem {
    /// The outbound configuration of an import.
    Outbound(Arc<OutboundService>),
    /// An import that a gateway forwards calls to. Its key is `Outbound`.
    GatewayImport(Arc<GatewayImport>),
    /// An inbound service: a service of this cluster that the proxy accepts connections for.
    Inbound(Arc<InboundService>),
    /// A trusted peer cluster.
    Peer(Arc<TrustedPeer>),
}

impl ProxyConfigItem {
    /// The item's key.
    #[must_use]
    pub fn key(&self) -> ProxyConfigItemKey {
        match self {
            ProxyConfigItem::Outbound(outbound) => {
                ProxyConfigItemKey::Outbound(outbound.import.service.clone())
            }
            ProxyConfigItem::GatewayImport(gateway) => {
                ProxyConfigItemKey::Outbound(gateway.import.service.clone())
            }
            ProxyConfigItem::Inbound(inbound) => ProxyConfigItemKey::Inbound(inbound.service.clone()),
            ProxyConfigItem::Peer(peer) => ProxyConfigItemKey::Peer(peer.name.clone()),
        }
    }
}

/// A proxy's role, which selects its part of the configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProxyConfigRole {
    /// A gateway, which accepts connections for every exported service and all its endpoints.
    Gateway,
    /// A sidecar, which can dial every import. If it has a pod, it also accepts connections for the exported services that
    /// the pod backs.
    Sidecar(Option<PodKey>),
    /// A proxy of a Gateway, which dials the backends of its routes.
    Ingress {
        /// The Gateway.
        gateway: ObjectName,
        /// The proxy's own pod.
        pod: Option<PodKey>,
    },
}

impl ProxyConfigRole {
    /// The role's name in the status and in logs.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Gateway => "gateway",
            Self::Sidecar(_) => "sidecar",
            Self::Ingress { .. } => "ingress",
        }
    }

    /// The pod that the proxy has named.
    #[must_use]
    pub fn pod(&self) -> Option<&PodKey> {
        match self {
            Self::Gateway => None,
            Self::Sidecar(pod) | Self::Ingress { pod, .. } => pod.as_ref(),
        }
    }
}

/// The configuration sent to one proxy so far: its role's part of [`SharedProxyConfig`].
#[derive(Debug, Clone, Default)]
pub struct SentProxyConfig {
    /// Whether the proxy is a gateway that pods without a proxy may call.
    supports_gateway_ports: bool,
    common: Arc<SharedProxyConfig>,
    /// A sidecar's inbound services, each restricted to its own pod.
    pod_services: BTreeMap<ServiceKey, InboundService>,
}

impl SentProxyConfig {
    /// The initial state, with nothing sent yet, for a gateway that supports gateway ports (listen ports for calls from pods
    /// without a proxy).
    #[must_use]
    pub fn with_gateway_ports() -> Self {
        SentProxyConfig { supports_gateway_ports: true, ..SentProxyConfig::default() }
    }

    /// Returns the upserts and deletes that bring the proxy up to date, in key order.
    pub fn next_delta(
        &mut self,
        role: &ProxyConfigRole,
        now: &Arc<SharedProxyConfig>,
    ) -> (Vec<ProxyConfigItem>, Vec<ProxyConfigItemKey>) {
        let before = std::mem::replace(&mut self.common, now.clone());
        let mut delta = ProxyConfigDiff::default();
        match role {
            ProxyConfigRole::Gateway => {
                if self.supports_gateway_ports {
                    let (before, now) = (before.gateway_imports.all(), now.gateway_imports.all());
                    delta.diff_shared(
                        before,
                        now,
                        ProxyConfigItemKey::Outbound,
                        ProxyConfigItem::GatewayImport,
                    );
                }
                delta.diff_shared(
                    &before.inbound,
                    &now.inbound,
                    ProxyConfigItemKey::Inbound,
                    ProxyConfigItem::Inbound,
                );
            }
            ProxyConfigRole::Sidecar(_) | ProxyConfigRole::Ingress { .. } => {
                delta.diff_shared(
                    &before.outbound,
                    &now.outbound,
                    ProxyConfigItemKey::Outbound,
                    ProxyConfigItem::Outbound,
                );
                if let ProxyConfigRole::Sidecar(Some(pod)) = role {
                    self.diff_pod_services(pod, &before, now, &mut delta);
                }
            }
        }
        delta.diff_shared(&before.peers, &now.peers, ProxyConfigItemKey::Peer, ProxyConfigItem::Peer);
        (delta.upserts, delta.deletes)
    }

    /// The item that the proxy has for an import.
    pub(crate) fn outbound(&self, role: &ProxyConfigRole, service: &ServiceKey) -> Option<ProxyConfigItem> {
        match role {
            ProxyConfigRole::Gateway if !self.supports_gateway_ports => None,
            ProxyConfigRole::Gateway => {
                self.common.gateway_imports.all().get(service).cloned().map(ProxyConfigItem::GatewayImport)
            }
            ProxyConfigRole::Sidecar(_) | ProxyConfigRole::Ingress { .. } => {
                self.common.outbound.get(service).cloned().map(ProxyConfigItem::Outbound)
            }
        }
    }

    /// The item that the proxy has for an export.
    pub(crate) fn inbound(&self, role: &ProxyConfigRole, service: &ServiceKey) -> Option<ProxyConfigItem> {
        let inbound = match role {
            ProxyConfigRole::Gateway => self.common.inbound.get(service).cloned(),
            ProxyConfigRole::Sidecar(_) => self.pod_services.get(service).cloned().map(Arc::new),
            ProxyConfigRole::Ingress { .. } => None,
        };
        inbound.map(ProxyConfigItem::Inbound)
    }

    /// The policies with which a sidecar serves an export that requires one; `None` if it serves no such export.
    pub(crate) fn required_access(&self) -> Option<&AccessTable> {
        let is_met =
            |export: &&InboundService| export.required_policy.as_ref().is_some_and(|it| !it.is_missing);
        let ports = self.pod_services.values().filter(is_met).flat_map(|export| &export.ports);
        ports.flat_map(|port| &port.targets).map(|target| &target.access).next()
    }

    fn diff_pod_services(
        &mut self,
        pod: &PodKey,
        before: &SharedProxyConfig,
        now: &SharedProxyConfig,
        delta: &mut ProxyConfigDiff,
    ) {
        let exports = shared_map::changed(&before.inbound, &now.inbound);
        let shards = shared_map::changed(&before.catalog.shards, &now.catalog.shards);
        let changed: BTreeSet<&ServiceKey> = exports.chain(shards).collect();
        for service in changed {
            let made = inbound_for_pod(now, service, pod);
            let sent = self.pod_services.get(service);
            match made {
                Some(made) if sent == Some(&made) => {}
                Some(made) => {
                    delta.upserts.push(ProxyConfigItem::Inbound(Arc::new(made.clone())));
                    self.pod_services.insert(service.clone(), made);
                }
                None => {
                    if self.pod_services.remove(service).is_some() {
                        delta.deletes.push(ProxyConfigItemKey::Inbound(service.clone()));
                    }
                }
            }
        }
    }
}

/// The part of a service that a pod's sidecar serves. `None` if the pod does not back it or is in another namespace: only
/// the owner of a pod's namespace decides who may call it.
fn inbound_for_pod(common: &SharedProxyConfig, service: &ServiceKey, pod: &PodKey) -> Option<InboundService> {
    if pod.namespace != service.namespace {
        return None;
    }
    let whole = common.inbound.get(service)?;
    let shard = common.catalog.shards.get(service)?;
    let strict = is_strict(&common.items, service);
    let backed = |b: &ExportBackend| b.pod.as_ref() == Some(pod) && !(strict && b.endpoint.stray);
    if !shard.backends.values().any(backed) {
        return None;
    }
    Some(
        inbound(service, shard, whole.importers.clone(), backed)?
            .with_required_policy(whole.required_policy.clone()),
    )
}

#[derive(Default)]
struct ProxyConfigDiff {
    upserts: Vec<ProxyConfigItem>,
    deletes: Vec<ProxyConfigItemKey>,
}

impl ProxyConfigDiff {
    /// Adds upserts and deletes to the delta for the differences between two versions of a configuration map that all
    /// proxies of a role share.
    fn diff_shared<K: Ord + Clone, V: Eq>(
        &mut self,
        before: &SharedMap<K, V>,
        now: &SharedMap<K, V>,
        key: impl Fn(K) -> ProxyConfigItemKey,
        item: impl Fn(Arc<V>) -> ProxyConfigItem,
    ) {
        for changed in shared_map::changed(before, now) {
            match now.get(changed) {
                Some(value) => self.upserts.push(item(value.clone())),
                None => self.deletes.push(key(changed.clone())),
            }
        }
    }
}

/// The inbound service for a shard; `None` if the export is invalid.
pub(super) fn inbound(
    service: &ServiceKey,
    shard: &ExportShard,
    importers: BTreeSet<ClusterName>,
    serves: impl Fn(&ExportBackend) -> bool,
) -> Option<InboundService> {
    let spec = shard.export.spec.as_ref().ok()?;
    let exit = shard.exit.clone().and_then(Result::ok);
    let target = |backend: &ExportBackend, app_port: u16| InboundTarget {
        endpoint: backend.endpoint.id.clone(),
        address: backend.endpoint.address,
        app_port,
        inbound_port: backend.endpoint.inbound_port,
        // A gateway that does not know exits must not dial their placeholder address.
        ready: backend.endpoint.ready && exit.is_none(),
        spiffe_id: backend.endpoint.spiffe_id.clone(),
        policy_subject: backend.policy_subject.clone(),
        access: backend.access.clone(),
    };
    // Proxies carry only TCP.
    let tcp = spec.ports.iter().filter(|p| p.protocol == sealane_core::model::service::Protocol::Tcp);
    let served = || shard.backends.values().filter(|backend| serves(backend));
    let ports = tcp.map(|port| {
        let has = |backend: &&ExportBackend| backend.endpoint.ports.contains_key(&port.name);
        // Use draining backends if none is ready: the caller found no ready endpoint in another cluster, or addressed this
        // pod directly.
        let none_is_ready = !served().filter(has).any(|backend| backend.endpoint.ready);
        let target = |backend: &ExportBackend| {
            let mut target = target(backend, *backend.endpoint.ports.get(&port.name)?);
            target.ready |= none_is_ready && backend.endpoint.draining;
            Some(target)
        };
        let mut targets: Vec<_> = served().filter_map(target).collect();
        targets.shrink_to_fit();
        InboundPort { port: port.port, name: port.name.clone(), targets, is_http2: port.is_http2() }
    });
    // Disable multiplexed sessions while no backend is ready: a terminating pod is used only until another is ready, so
    // callers must pick a backend for each connection.
    let without_sessions = shard.without_sessions || !served().any(|backend| backend.endpoint.ready);
    Some(InboundService {
        service: service.clone(),
        ports: ports.collect(),
        importers,
        is_headless: spec.service_type == sealane_core::model::service::ServiceType::Headless,
        without_sessions,
        foreign_callers: shard.foreign_callers.clone(),
        exit,
        required_policy: None,
    })
}
