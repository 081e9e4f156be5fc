//! What the API server holds of the sink's objects, by the service that they are about.

use super::condition_counts::{self, Standings};
use super::object::{Kind, ObjectKey, Seen};
use sealane_agent_model::gateway_ports::{DoorKey, Doors};
use sealane_core::name::{EndpointId, Namespace, ServiceKey};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// Every object that was seen, by service.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Observed {
    scenes: BTreeMap<ServiceKey, Scene>,
    service_of: BTreeMap<ObjectKey, ServiceKey>,
    exports: usize,
    standings: Standings,
}

/// The objects about one service.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Scene {
    /// Its objects.
    pub objects: BTreeMap<ObjectKey, Seen>,
}

impl Scene {
    /// The ServiceImport.
    #[must_use]
    pub fn import(&self) -> Option<&Seen> {
        self.first(Kind::Import)
    }

    /// The ServiceExport.
    #[must_use]
    pub fn export(&self) -> Option<&Seen> {
        self.first(Kind::Export)
    }

    /// The objects of a kind.
    pub fn of(&self, kind: Kind) -> impl Iterator<Item = (&ObjectKey, &Seen)> {
        self.objects.iter().filter(move |(key, _)| key.kind == kind)
    }

    fn first(&self, kind: Kind) -> Option<&Seen> {
        self.of(kind).next().map(|(_, seen)| seen)
    }
}

impl Observed {
    /// The objects about a service.
    #[must_use]
    pub fn scene(&self, service: &ServiceKey) -> Scene {
        self.scenes.get(service).cloned().unwrap_or_default()
    }

    /// The services that objects were seen of.
    pub fn services(&self) -> impl Iterator<Item = &ServiceKey> {
        self.scenes.keys()
    }

    /// Every object.
    pub fn objects(&self) -> impl Iterator<Item = (&ObjectKey, &Seen)> {
        self.scenes.values().flat_map(|scene| &scene.objects)
    }

    /// How many objects are there, but for ServiceExports.
    #[must_use]
    pub fn len(&self) -> usize {
        self.service_of.len() - self.exports
    }

    /// How many conditions stand where.
    pub(crate) fn standings(&self) -> &Standings {
        &self.standings
    }

    /// Whether nothing was seen.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.service_of.is_empty()
    }

    /// Takes in how an object is now. Gives the services that this is about: none when it is older than what is known
    /// (an answer to a request is often ahead of the watch) or the same.
    pub fn put(&mut self, key: ObjectKey, service: ServiceKey, seen: Seen) -> BTreeSet<ServiceKey> {
        match self.get(&key).is_some_and(|before| before.newer_than(&seen)) {
            true => BTreeSet::new(),
            false => self.believe(key, service, seen),
        }
    }

    /// The same, even where it is older than what is known: after its etcd was restored from a backup, a cluster is as it was.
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

    /// The doors that the slices of a service record.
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

    /// The addresses that endpoints of a headless import in other networks have here, while a gateway leads there.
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

    /// An object.
    #[must_use]
    pub fn get(&self, key: &ObjectKey) -> Option<&Seen> {
        self.scenes.get(self.service_of.get(key)?)?.objects.get(key)
    }

    /// An object is gone. Gives the service that it was about.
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

    /// A kind was listed whole: what was not listed is gone. Gives the services that lost something.
    pub fn retain(&mut self, kind: Kind, listed: &BTreeSet<(Namespace, String)>) -> BTreeSet<ServiceKey> {
        let gone = self
            .service_of
            .keys()
            .filter(|key| key.kind == kind && !listed.contains(&(key.namespace.clone(), key.name.clone())));
        let gone: Vec<ObjectKey> = gone.cloned().collect();
        gone.iter().filter_map(|key| self.remove(key)).collect()
    }
}
