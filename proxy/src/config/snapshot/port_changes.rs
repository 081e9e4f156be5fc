//! Finds the outbound ports that differ between two snapshots. The cost depends on the size of the change, and no import is built.

use super::imports::ImportEntry;
use super::ingress::IngressBackend;
use super::local::LocalDestination;
use super::{ConfigSnapshot, OutboundPort};
use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_route::drain::DrainObstacle;
use sealane_route::table::Backend;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// Every change replaces these entries of a snapshot, so they are equal only to themselves.
macro_rules! equal_by_address {
    ($($entry:ty),*) => {$(
        impl PartialEq for $entry {
            fn eq(&self, other: &Self) -> bool {
                std::ptr::eq(self, other)
            }
        }
    )*};
}
equal_by_address!(ImportEntry, LocalDestination, IngressBackend);

/// The parts of a snapshot whose ports can lead to other clusters: imports, and the local Services that are merged with them.
#[derive(Debug)]
pub(crate) struct PortOwners {
    imports: OrdMap<ServiceKey, Arc<ImportEntry>>,
    local: OrdMap<IpAddr, Arc<LocalDestination>>,
    ingress: OrdMap<ServiceKey, Arc<IngressBackend>>,
}

/// The ports of the changed entries, with the local backends of their routes.
#[derive(Debug, Default)]
pub(crate) struct PortChanges {
    pub(crate) old: Vec<Arc<OutboundPort>>,
    pub(crate) new: Vec<Arc<OutboundPort>>,
}

/// A route's backend that means the endpoints of a port in one cluster.
#[derive(Debug)]
pub(crate) struct PinnedBackend<'a> {
    pub(crate) port: &'a OutboundPort,
    pub(crate) cluster: &'a ClusterName,
    /// The share of its rule's calls that is pinned to this cluster, in hundredths of a percent.
    pub(crate) basis_points: u64,
    /// Whether the policy and the protocol of the route's parent let a drain move those calls.
    pub(crate) follows_drains: bool,
}

type Ports = BTreeMap<u16, Arc<OutboundPort>>;

fn service_ports(destination: &LocalDestination) -> Option<&Ports> {
    match destination {
        LocalDestination::Service(service) => Some(&service.ports),
        _ => None,
    }
}

fn with_backends(ports: &Ports) -> impl Iterator<Item = Arc<OutboundPort>> {
    // All ports of a service share its local backends.
    let routing = ports.values().find_map(|port| port.routing.as_ref());
    let backends = routing.into_iter().flat_map(|routing| routing.service.local_backends.values());
    ports.values().chain(backends.map(|(port, _)| port)).cloned()
}

impl PortChanges {
    fn add<K: Ord + Clone, V: PartialEq>(
        &mut self,
        before: &OrdMap<K, Arc<V>>,
        now: &OrdMap<K, Arc<V>>,
        ports: impl Fn(&V) -> Option<&Ports>,
    ) {
        for item in before.diff(now) {
            let (old, new) = match item {
                DiffItem::Add(_, new) => (None, new),
                DiffItem::Update { old: (_, old), new: (_, new) } => (Some(old), new),
                DiffItem::Remove(..) => continue,
            };
            self.old.extend(old.and_then(|old| ports(old)).into_iter().flat_map(with_backends));
            self.new.extend(ports(new).into_iter().flat_map(with_backends));
        }
    }
}

impl PortOwners {
    pub(crate) fn of(snapshot: &ConfigSnapshot) -> Self {
        PortOwners {
            imports: snapshot.outbound.entries.clone(),
            local: snapshot.local.clone(),
            ingress: snapshot.ingress.as_ref().map(|ingress| ingress.backends.clone()).unwrap_or_default(),
        }
    }

    /// The ports that are new or rebuilt since `before`, and their previous versions.
    pub(crate) fn changes_since(&self, before: &Self) -> PortChanges {
        let mut changes = PortChanges::default();
        changes.add(&before.imports, &self.imports, |entry| Some(&entry.built.get()?.ports));
        changes.add(&before.ingress, &self.ingress, |backend| Some(&backend.ports));
        changes.add(&before.local, &self.local, service_ports);
        changes
    }

    /// Lists the route backends that are pinned to a cluster. This reads the routes of all ports in use.
    pub(crate) fn pinned_backends(&self) -> Vec<PinnedBackend<'_>> {
        let imports = self.imports.values().filter_map(|entry| Some(&entry.built.get()?.ports));
        let local = self.local.values().filter_map(|destination| service_ports(destination));
        let ports = imports.chain(local).flat_map(BTreeMap::values);
        let rules = ports.filter_map(|parent| {
            let routing = parent.routing.as_ref()?;
            let routes = routing.matcher.as_ref()?.routes();
            let policy = routing.service.policy.as_ref().map(|policy| &policy.spec);
            let obstacle =
                DrainObstacle::restriction(policy, routes.kind.is_http(), parent.allows_tcp_failover);
            Some(routes.rules.iter().map(move |rule| (rule, obstacle.is_none())))
        });
        let mut pinned = Vec::new();
        for (rule, follows_drains) in rules.flatten() {
            let weight_at = |only: Option<&ClusterName>| -> u64 {
                let backends = rule.backends.iter().filter(|weighted| {
                    only.is_none() || matches!(&weighted.backend, Backend::Import { cluster, .. } if cluster.as_ref() == only)
                });
                backends.map(|weighted| u64::from(weighted.weight)).sum()
            };
            for weighted in rule.backends.iter().filter(|weighted| weighted.weight > 0) {
                if let Backend::Import { service, port, cluster: Some(cluster) } = &weighted.backend
                    && let Some(port) =
                        self.imports.get(service).and_then(|entry| entry.built.get()?.ports.get(port))
                {
                    let basis_points = weight_at(Some(cluster)) * 10_000 / weight_at(None);
                    pinned.push(PinnedBackend { port, cluster, basis_points, follows_drains });
                }
            }
        }
        pinned
    }
}
