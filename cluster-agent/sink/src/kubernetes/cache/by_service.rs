//! The cache of the sink's observed Kubernetes objects, by service.

use super::condition_counts::{self, Standings};
use super::object::{Kind, ObjectKey, Seen};
use sealane_agent_model::gateway_ports::{DoorKey, Doors};
use sealane_core::name::{EndpointId, Namespace, ServiceKey};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// All observed objects, by service.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Observed {
    scenes: BTreeMap<ServiceKey, Scene>,
    service_of: BTreeMap<ObjectKey, ServiceKey>,
    exports: usize,
    standings: Standings,
}

/// The observed objects of one service.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Scene {
    /// The service's observed objects, by key.
    pub objects: BTreeMap<ObjectKey, Seen>,
}

impl Scene {
    /// The service's observed ServiceImport.
    #[must_use]
    pub fn import(&self) -> Option<&Seen> {
        self.first(Kind::Import)
    }

    /// The service's observed ServiceExport.
    #[must_use]
    pub fn export(&self) -> Option<&Seen> {
        self.first(Kind::Export)
    }

    /// The service's observed objects of one kind.
    pub fn of(&self, kind: Kind) -> impl Iterator<Item = (&ObjectKey, &Seen)> {
        self.objects.iter().filter(move |(key, _)| key.kind == kind)
    }

    fn first(&self, kind: Kind) -> Option<&Seen> {
        self.of(kind).next().map(|(_, seen)| seen)
    }
}

impl Observed {
    /// The objects of a service.
    #[must_use]
    pub fn scene(&self, service: &ServiceKey) -> Scene {
        self.scenes.get(service).cloned().unwrap_or_default()
    }

    /// The services that have observed objects.
    pub fn services(&self) -> impl Iterator<Item = &ServiceKey> {
        self.scenes.keys()
    }

    /// All observed objects of all services.
    pub fn objects(&self) -> impl Iterator<Item = (&ObjectKey, &Seen)> {
        self.scenes.values().flat_map(|scene| &scene.objects)
    }

    /// The number of objects, excluding ServiceExports.
    #[must_use]
    pub fn len(&self) -> usize {
        self.service_of.len() - self.exports
    }

    /// The number of conditions in each state.
    pub(crate) fn standings(&self) -> &Standings {
        &self.standings
    }

    /// Whether no object was observed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.service_of.is_empty()
    }

    /// Stores an object and returns the affected services. Ignores an unchanged object, and an older one: a write response
    /// is often ahead of the watch.
    pub fn put(&mut self, key: ObjectKey, service: ServiceKey, seen: Seen) -> BTreeSet<ServiceKey> {
        match self.get(&key).is_some_and(|before| before.newer_than(&seen)) {
            true => BTreeSet::new(),
            false => self.believe(key, service, seen),
        }
    }

    /// Stores an object even if it is older than the cached one, as happens after etcd is restored from a backup.
    pub fn believe(&mut self, key: ObjectKey, service: ServiceKey, mut seen: Seen) -> BTreeSet<ServiceKey> {
        let mut touched = BTreeSet::new();
        if let Some(before) = self.get(&key) {
            seen.remember(before);
            if *before == seen && self.service_of.get(&key) == Some(&service) {
                return touched;
            }
        }
        touched.extend(self.remove(&key).filter(|former| *former != service));
        self.exports += usize::from(key.kind == Kind::Export);
        condition_counts::count(&mut self.standings, &key, &seen, true);
        self.service_of.insert(key.clone(), service.clone());
        self.scenes.entry(service.clone()).or_default().objects.insert(key, seen);
        touched.insert(service);
        touched
    }

    /// The ServiceImport of a service.
    #[must_use]
    pub fn import(&self, service: &ServiceKey) -> Option<&Seen> {
        self.scenes.get(service)?.import()
    }

    /// The ServiceExport of a service.
    #[must_use]
    pub fn export(&self, service: &ServiceKey) -> Option<&Seen> {
        self.scenes.get(service)?.export()
    }

    /// The gateway ports that the slices of a service record.
    #[must_use]
    pub fn doors(&self, service: &ServiceKey) -> Doors {
        let slices = self.scenes.get(service).into_iter().flat_map(|scene| scene.of(Kind::Slice));
        let mut doors = Doors::new();
        for (_, seen) in slices {
            for (port, door) in &seen.doors {
                let (service, endpoint) = (service.clone(), seen.endpoint.clone());
                doors.entry(DoorKey { service, endpoint, port: *port }).or_insert(*door);
            }
        }
        doors
    }

    /// The local addresses of a headless import's endpoints in other networks, while a gateway routes to them.
    #[must_use]
    pub fn instances(&self, service: &ServiceKey) -> BTreeMap<EndpointId, IpAddr> {
        let Some(scene) = self.scenes.get(service) else { return BTreeMap::new() };
        let led = scene.of(Kind::Slice).filter(|(_, slice)| !slice.addresses.is_empty());
        let led: BTreeSet<&EndpointId> = led.filter_map(|(_, slice)| slice.endpoint.as_ref()).collect();
        let services = scene.of(Kind::Service);
        let known = services.filter_map(|(_, seen)| {
            let endpoint = seen.endpoint.as_ref().filter(|endpoint| led.contains(*endpoint))?;
            Some((endpoint.clone(), *seen.addresses.first()?))
        });
        known.collect()
    }

    /// Looks up an observed object by key.
    #[must_use]
    pub fn get(&self, key: &ObjectKey) -> Option<&Seen> {
        self.scenes.get(self.service_of.get(key)?)?.objects.get(key)
    }

    /// Removes an object. Returns its service.
    pub fn remove(&mut self, key: &ObjectKey) -> Option<ServiceKey> {
        let service = self.service_of.remove(key)?;
        self.exports -= usize::from(key.kind == Kind::Export);
        if let Some(scene) = self.scenes.get_mut(&service) {
            if let Some(seen) = scene.objects.remove(key) {
                condition_counts::count(&mut self.standings, key, &seen, false);
            }
            if scene.objects.is_empty() {
                self.scenes.remove(&service);
            }
        }
        Some(service)
    }

    /// Removes the objects of a kind that a full list did not contain. Returns the affected services.
    pub fn retain(&mut self, kind: Kind, listed: &BTreeSet<(Namespace, String)>) -> BTreeSet<ServiceKey> {
        let gone = self
            .service_of
            .keys()
            .filter(|key| key.kind == kind && !listed.contains(&(key.namespace.clone(), key.name.clone())));
        let gone: Vec<ObjectKey> = gone.cloned().collect();
        gone.iter().filter_map(|key| self.remove(key)).collect()
    }
}
