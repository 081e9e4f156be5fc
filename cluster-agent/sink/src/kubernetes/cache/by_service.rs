//! The cache of the sink's observed Kubernetes objects, by service.

use super::condition_counts::{self, ConditionCounts};
use super::object::{ObjectKey, ObservedObject, SinkKind};
use sealane_agent_model::gateway_ports::{GatewayPortKey, GatewayPortMap};
use sealane_core::name::{EndpointId, Namespace, ServiceKey};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// All Kubernetes objects that the reconciler's watches have seen in the API server, grouped by service.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ObservedObjects {
    by_service: BTreeMap<ServiceKey, ServiceObjects>,
    service_of: BTreeMap<ObjectKey, ServiceKey>,
    exports: usize,
    condition_counts: ConditionCounts,
}

/// One service's Kubernetes objects, as the reconciler's watches last saw them in the API server.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ServiceObjects {
    /// Behind pointers, because a map has room for eleven values and most services have one to three.
    objects: BTreeMap<ObjectKey, Arc<ObservedObject>>,
}

impl ServiceObjects {
    /// The service's observed objects, by key.
    pub fn iter(&self) -> impl Iterator<Item = (&ObjectKey, &ObservedObject)> {
        self.objects.iter().map(|(key, seen)| (key, &**seen))
    }

    /// Looks up one of the service's observed objects.
    #[must_use]
    pub fn get(&self, key: &ObjectKey) -> Option<&ObservedObject> {
        self.objects.get(key).map(Arc::as_ref)
    }

    /// The service's observed ServiceImport.
    #[must_use]
    pub fn import(&self) -> Option<&ObservedObject> {
        self.first(SinkKind::Import)
    }

    /// The service's observed ServiceExport.
    #[must_use]
    pub fn export(&self) -> Option<&ObservedObject> {
        self.first(SinkKind::Export)
    }

    /// The service's observed objects of one kind.
    pub fn of(&self, kind: SinkKind) -> impl Iterator<Item = (&ObjectKey, &ObservedObject)> {
        self.iter().filter(move |(key, _)| key.kind == kind)
    }

    fn first(&self, kind: SinkKind) -> Option<&ObservedObject> {
        self.of(kind).next().map(|(_, seen)| seen)
    }
}

impl ObservedObjects {
    /// The objects of a service.
    #[must_use]
    pub fn service_objects(&self, service: &ServiceKey) -> ServiceObjects {
        self.by_service.get(service).cloned().unwrap_or_default()
    }

    /// The services that have observed objects.
    pub fn services(&self) -> impl Iterator<Item = &ServiceKey> {
        self.by_service.keys()
    }

    /// All observed objects of all services.
    pub fn objects(&self) -> impl Iterator<Item = (&ObjectKey, &ObservedObject)> {
        self.by_service.values().flat_map(ServiceObjects::iter)
    }

    /// The number of objects, excluding ServiceExports.
    #[must_use]
    pub fn len(&self) -> usize {
        self.service_of.len() - self.exports
    }

    /// The number of status conditions by object kind, type, status and reason, for metrics.
    pub(crate) fn condition_counts(&self) -> &ConditionCounts {
        &self.condition_counts
    }

    /// Whether no object was observed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.service_of.is_empty()
    }

    /// Stores an object and returns the affected services. Ignores an unchanged object, and an older one: a write response
    /// is often ahead of the watch.
    pub fn put(&mut self, key: ObjectKey, service: ServiceKey, seen: ObservedObject) -> BTreeSet<ServiceKey> {
        match self.get(&key).is_some_and(|before| before.newer_than(&seen)) {
            true => BTreeSet::new(),
            false => self.force_put(key, service, seen),
        }
    }

    /// Stores an object even if it is older than the cached one, as happens after etcd is restored from a backup.
    pub fn force_put(
        &mut self,
        key: ObjectKey,
        service: ServiceKey,
        mut seen: ObservedObject,
    ) -> BTreeSet<ServiceKey> {
        let mut touched = BTreeSet::new();
        if let Some(before) = self.get(&key) {
            seen.inherit_applied(before);
            if *before == seen && self.service_of.get(&key) == Some(&service) {
                return touched;
            }
        }
        touched.extend(self.remove(&key).filter(|previous| *previous != service));
        self.exports += usize::from(key.kind == SinkKind::Export);
        condition_counts::count(&mut self.condition_counts, &key, &seen, true);
        self.service_of.insert(key.clone(), service.clone());
        self.by_service.entry(service.clone()).or_default().objects.insert(key, Arc::new(seen));
        touched.insert(service);
        touched
    }

    /// The ServiceImport of a service.
    #[must_use]
    pub fn import(&self, service: &ServiceKey) -> Option<&ObservedObject> {
        self.by_service.get(service)?.import()
    }

    /// The ServiceExport of a service.
    #[must_use]
    pub fn export(&self, service: &ServiceKey) -> Option<&ObservedObject> {
        self.by_service.get(service)?.export()
    }

    /// The gateway ports that the slices of a service record.
    #[must_use]
    pub fn gateway_ports(&self, service: &ServiceKey) -> GatewayPortMap {
        let slices =
            self.by_service.get(service).into_iter().flat_map(|observed| observed.of(SinkKind::Slice));
        let mut gateway_ports = GatewayPortMap::new();
        for (_, seen) in slices {
            for (port, gateway_port) in &seen.gateway_ports {
                let (service, endpoint) = (service.clone(), seen.endpoint.clone());
                gateway_ports
                    .entry(GatewayPortKey { service, endpoint, port: *port })
                    .or_insert(*gateway_port);
            }
        }
        gateway_ports
    }

    /// The local addresses of a headless import's endpoints in other networks, while a gateway routes to them.
    #[must_use]
    pub fn instances(&self, service: &ServiceKey) -> BTreeMap<EndpointId, IpAddr> {
        let Some(observed) = self.by_service.get(service) else { return BTreeMap::new() };
        let routed = observed.of(SinkKind::Slice).filter(|(_, slice)| !slice.addresses.is_empty());
        let routed: BTreeSet<&EndpointId> = routed.filter_map(|(_, slice)| slice.endpoint.as_ref()).collect();
        let services = observed.of(SinkKind::Service);
        let matches = services.filter_map(|(_, seen)| {
            let endpoint = seen.endpoint.as_ref().filter(|endpoint| routed.contains(*endpoint))?;
            Some((endpoint.clone(), *seen.addresses.first()?))
        });
        matches.collect()
    }

    /// Looks up an observed object by key.
    #[must_use]
    pub fn get(&self, key: &ObjectKey) -> Option<&ObservedObject> {
        self.by_service.get(self.service_of.get(key)?)?.get(key)
    }

    /// Removes an object. Returns its service.
    pub fn remove(&mut self, key: &ObjectKey) -> Option<ServiceKey> {
        let service = self.service_of.remove(key)?;
        self.exports -= usize::from(key.kind == SinkKind::Export);
        if let Some(observed) = self.by_service.get_mut(&service) {
            if let Some(seen) = observed.objects.remove(key) {
                condition_counts::count(&mut self.condition_counts, key, &seen, false);
            }
            if observed.objects.is_empty() {
                self.by_service.remove(&service);
            }
        }
        Some(service)
    }

    /// Removes the objects of a kind that a full list did not contain. Returns the affected services.
    pub fn retain(&mut self, kind: SinkKind, listed: &BTreeSet<(Namespace, String)>) -> BTreeSet<ServiceKey> {
        let gone = self
            .service_of
            .keys()
            .filter(|key| key.kind == kind && !listed.contains(&(key.namespace.clone(), key.name.clone())));
        let gone: Vec<ObjectKey> = gone.cloned().collect();
        gone.iter().filter_map(|key| self.remove(key)).collect()
    }
}
