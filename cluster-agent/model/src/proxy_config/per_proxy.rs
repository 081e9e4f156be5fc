//! One proxy's part of what all share, and how it changes. Pure.

use super::{Common, Entrance, Inbound, InboundPort, InboundTarget, Outbound, TrustedPeer, is_strict};
use crate::catalog::{Backend, Shard};
use crate::shared_map::{self, Shared};
use sealane_core::name::{ClusterName, PodKey, ServiceKey};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Which item.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ItemKey {
    /// An import.
    Outbound(ServiceKey),
    /// A service that is served.
    Inbound(ServiceKey),
    /// A cluster.
    Peer(ClusterName),
}

/// An item.
#[derive(Debug, Clone, PartialEq)]
pub enum Item {
    /// An import.
    Outbound(Arc<Outbound>),
    /// An import that a gateway carries calls to; its key is that of an import.
    Entrance(Arc<Entrance>),
    /// A service that is served.
    Inbound(Arc<Inbound>),
    /// A cluster.
    Peer(Arc<TrustedPeer>),
}

/// What a proxy is to its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    /// It serves every export, with every endpoint.
    Gateway,
    /// It carries every import, and serves the exports that its pod backs, where it has one.
    Sidecar(Option<PodKey>),
}

/// What one proxy was told: as a whole it is its role's part of [`Common`].
#[derive(Debug, Clone, Default)]
pub struct Told {
    /// Whether it is a gateway that pods without a proxy may call.
    has_doors: bool,
    common: Arc<Common>,
    /// What a sidecar serves: of each service its own pod alone.
    own: BTreeMap<ServiceKey, Inbound>,
}

impl Told {
    /// What a gateway was told that pods without a proxy may call: nothing yet.
    #[must_use]
    pub fn with_doors() -> Self {
        Told { has_doors: true, ..Told::default() }
    }

    /// Tells a proxy the latest: what to put, and what to drop, in the order of keys.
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

/// What a pod's own sidecar serves of a service; `None` when the pod does not back it, or lives in another namespace: who may call
/// a pod is for the owner of its namespace to say.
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
    /// What differs between two maps that all proxies of a role share.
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

/// What is admitted for a shard; `None` for one that exports nothing.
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
    // A proxy knows streams of TCP only.
    let tcp = spec.ports.iter().filter(|p| p.protocol == sealane_core::model::service::Protocol::Tcp);
    let served = || shard.backends.values().filter(|backend| serves(backend));
    let ports = tcp.map(|port| {
        let has = |backend: &&Backend| backend.endpoint.ports.contains_key(&port.name);
        // Who comes here has found nothing ready elsewhere, or comes to this pod.
        let none_is_ready = !served().filter(has).any(|backend| backend.endpoint.ready);
        let target = |backend: &Backend| {
            let mut target = target(backend, *backend.endpoint.ports.get(&port.name)?);
            target.ready |= none_is_ready && backend.endpoint.draining;
            Some(target)
        };
        let targets = served().filter_map(target).collect();
        InboundPort { port: port.port, name: port.name.clone(), targets }
    });
    // A pod that ends is called only while no other is ready: callers must choose anew for each connection.
    let without_sessions = shard.without_sessions || !served().any(|backend| backend.endpoint.ready);
    Some(Inbound { service: service.clone(), ports: ports.collect(), importers, without_sessions })
}
