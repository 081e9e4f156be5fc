//! Computes one proxy's part of the shared configuration, and its deltas. Pure.

use super::{Common, Entrance, Inbound, InboundPort, InboundTarget, Outbound, TrustedPeer, is_strict};
use crate::catalog::{Backend, Shard};
use crate::shared_map::{self, Shared};
use sealane_core::name::{ClusterName, PodKey, ServiceKey};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The key of a configuration item.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ItemKey {
    /// The key of an import's outbound configuration.
    Outbound(ServiceKey),
    /// An inbound service.
    Inbound(ServiceKey),
    /// The key of a trusted peer cluster.
    Peer(ClusterName),
}

/// A configuration item.
#[derive(Debug, Clone, PartialEq)]
pub enum Item {
    /// The outbound configuration of an import.
    Outbound(Arc<Outbound>),
    /// An import that a gateway forwards calls to. Its key is `Outbound`.
    Entrance(Arc<Entrance>),
    /// An inbound service.
    Inbound(Arc<Inbound>),
    /// A trusted peer cluster.
    Peer(Arc<TrustedPeer>),
}

/// A proxy's role, which selects its part of the configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    /// Serves every export, with every endpoint.
    Gateway,
    /// Dials every import, and serves the exports that its pod backs, if it has a pod.
    Sidecar(Option<PodKey>),
}

/// The configuration sent to one proxy so far: its role's part of [`SharedProxyConfig`].
#[derive(Debug, Clone, Default)]
pub struct Told {
    /// Whether the proxy is a gateway that pods without a proxy may call.
    has_doors: bool,
    common: Arc<Common>,
    /// A sidecar's inbound services, each restricted to its own pod.
    own: BTreeMap<ServiceKey, Inbound>,
}

impl Told {
    /// The empty state for a gateway that supports gateway ports.
    #[must_use]
    pub fn with_doors() -> Self {
        Told { has_doors: true, ..Told::default() }
    }

    /// Returns the upserts and deletes that bring the proxy up to date, in key order.
    pub fn tell(&mut self, role: &Role, now: &Arc<Common>) -> (Vec<Item>, Vec<ItemKey>) {
        let before = std::mem::replace(&mut self.common, now.clone());
        let mut delta = Delta::default();
        match role {
            Role::Gateway => {
                if self.has_doors {
                    let (before, now) = (before.entrances.all(), now.entrances.all());
                    delta.shared(before, now, ItemKey::Outbound, Item::Entrance);
                }
                delta.shared(&before.inbound, &now.inbound, ItemKey::Inbound, Item::Inbound);
            }
            Role::Sidecar(pod) => {
                delta.shared(&before.outbound, &now.outbound, ItemKey::Outbound, Item::Outbound);
                if let Some(pod) = pod {
                    self.serve(pod, &before, now, &mut delta);
                }
            }
        }
        delta.shared(&before.peers, &now.peers, ItemKey::Peer, Item::Peer);
        (delta.upserts, delta.deletes)
    }

    fn serve(&mut self, pod: &PodKey, before: &Common, now: &Common, delta: &mut Delta) {
        let exports = shared_map::changed(&before.inbound, &now.inbound);
        let shards = shared_map::changed(&before.catalog.shards, &now.catalog.shards);
        let changed: BTreeSet<&ServiceKey> = exports.chain(shards).collect();
        for service in changed {
            let made = backed(now, service, pod);
            let told = self.own.get(service);
            match made {
                Some(made) if told == Some(&made) => {}
                Some(made) => {
                    delta.upserts.push(Item::Inbound(Arc::new(made.clone())));
                    self.own.insert(service.clone(), made);
                }
                None => {
                    if self.own.remove(service).is_some() {
                        delta.deletes.push(ItemKey::Inbound(service.clone()));
                    }
                }
            }
        }
    }
}

/// The part of a service that a pod's sidecar serves. `None` if the pod does not back it or is in another namespace: only
/// the owner of a pod's namespace decides who may call it.
fn backed(common: &Common, service: &ServiceKey, pod: &PodKey) -> Option<Inbound> {
    if pod.namespace != service.namespace {
        return None;
    }
    let whole = common.inbound.get(service)?;
    let shard = common.catalog.shards.get(service)?;
    let strict = is_strict(&common.items, service);
    let backed = |b: &Backend| b.pod.as_ref() == Some(pod) && !(strict && b.endpoint.stray);
    if !shard.backends.values().any(backed) {
        return None;
    }
    inbound(service, shard, whole.importers.clone(), backed)
}

#[derive(Default)]
struct Delta {
    upserts: Vec<Item>,
    deletes: Vec<ItemKey>,
}

impl Delta {
    /// Adds the differences between two maps that all proxies of a role share.
    fn shared<K: Ord + Clone, V: Eq>(
        &mut self,
        before: &Shared<K, V>,
        now: &Shared<K, V>,
        key: impl Fn(K) -> ItemKey,
        item: impl Fn(Arc<V>) -> Item,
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
    shard: &Shard,
    importers: BTreeSet<ClusterName>,
    serves: impl Fn(&Backend) -> bool,
) -> Option<Inbound> {
    let spec = shard.export.spec.as_ref().ok()?;
    let target = |backend: &Backend, app_port: u16| InboundTarget {
        endpoint: backend.endpoint.id.clone(),
        address: backend.endpoint.address,
        app_port,
        inbound_port: backend.endpoint.inbound_port,
        ready: backend.endpoint.ready,
        spiffe_id: backend.endpoint.spiffe_id.clone(),
        access: backend.access.clone(),
    };
    // Proxies carry only TCP.
    let tcp = spec.ports.iter().filter(|p| p.protocol == sealane_core::model::service::Protocol::Tcp);
    let served = || shard.backends.values().filter(|backend| serves(backend));
    let ports = tcp.map(|port| {
        let has = |backend: &&Backend| backend.endpoint.ports.contains_key(&port.name);
        // Use draining backends if none is ready: the caller found nothing ready elsewhere, or addressed this pod.
        let none_is_ready = !served().filter(has).any(|backend| backend.endpoint.ready);
        let target = |backend: &Backend| {
            let mut target = target(backend, *backend.endpoint.ports.get(&port.name)?);
            target.ready |= none_is_ready && backend.endpoint.draining;
            Some(target)
        };
        let targets = served().filter_map(target).collect();
        InboundPort { port: port.port, name: port.name.clone(), targets }
    });
    // A terminating pod is used only while no other is ready, so callers must choose again for each connection.
    let without_sessions = shard.without_sessions || !served().any(|backend| backend.endpoint.ready);
    Some(Inbound { service: service.clone(), ports: ports.collect(), importers, without_sessions })
}
