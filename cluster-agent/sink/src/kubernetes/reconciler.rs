//! The reconciler's work queue and state. Each out-of-date service is reconciled by one worker at a time, many services run
//! concurrently, and failures are retried with backoff.

pub(crate) mod retry;
mod steps;
pub(crate) mod work_queue;

use super::ImportAddresses;
use super::cache::by_service::Observed;
use super::cache::object::{Kind, ObjectKey, Seen};
use super::cache::reflector::{Found, WatchEvent};
use super::events::{Limiter, SharedLimiter};
use super::invalid_names::MisnamedExports;
use super::messages::service_problem;
use super::metrics::{Now, SinkMetrics};
use super::plan::{Learnt, UNSUPPORTED, foreign};
use super::timers::Timers;
use super::writer::{Done, Outcome};
use retry::Paces;
use sealane_agent_model::desired::Sources;
use sealane_agent_model::gateway_ports::{Doors, Register};
use sealane_agent_model::proxy_config::Given;
use sealane_agent_model::shared_map;
use sealane_core::name::ServiceKey;
use sealane_runtime::backoff::Backoff;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;
use work_queue::Queue;

/// About as many requests as one API server accepts from one client without queueing.
const AT_ONCE: usize = 16;
/// The initial and maximum backoff after a failure.
const WAITS: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(30));
/// How often to recheck a conflicting unmanaged object that no watch covers.
const FOREIGN: Duration = Duration::from_secs(30);
/// How long an address may be denied before it counts as taken by another Service. The API server reports a deleted Service
/// before it frees the address.
const FREED: Duration = Duration::from_secs(5);
/// The number of kinds that must be listed before anything is written.
const KINDS: usize = 4;

/// The backoff and last error of a failed service.
#[derive(Debug)]
struct Wait {
    backoff: Backoff,
    error: String,
}

/// Reconciles the cluster's objects with the desired state.
#[derive(Debug)]
pub(super) struct Conductor {
    pub(super) observed: Observed,
    pub(super) misnamed: MisnamedExports,
    sources: Option<Sources>,
    listed: BTreeSet<Kind>,
    /// The kinds being listed, each with the objects for which a write response arrived meanwhile. The list may be older
    /// than those.
    listing: BTreeMap<Kind, BTreeSet<ObjectKey>>,
    unavailable: BTreeMap<Kind, String>,
    dirty: Queue,
    waits: BTreeMap<ServiceKey, Wait>,
    learnt: BTreeMap<ServiceKey, Learnt>,
    /// Since when the API server has denied a derived Service its previous address.
    denied: BTreeMap<ServiceKey, Instant>,
    /// Services with an object that a replica with a newer view wrote.
    behind: BTreeSet<ServiceKey>,
    /// When to recheck conflicting unmanaged objects.
    looks: Timers<ServiceKey>,
    limiter: SharedLimiter,
    paces: Paces,
    metrics: Arc<SinkMetrics>,
    /// The clusterset addresses of imports, as they were last seen.
    assigned: ImportAddresses,
    /// The error of each service.
    troubles: Arc<BTreeMap<ServiceKey, String>>,
    /// The gateway port assignments.
    register: Register,
}

impl Conductor {
    pub(super) fn new(now: Instant, metrics: Arc<SinkMetrics>) -> Self {
        Conductor {
            observed: Observed::default(),
            misnamed: MisnamedExports::default(),
            sources: None,
            listed: BTreeSet::new(),
            listing: BTreeMap::new(),
            unavailable: BTreeMap::new(),
            dirty: Queue::default(),
            waits: BTreeMap::new(),
            learnt: BTreeMap::new(),
            denied: BTreeMap::new(),
            behind: BTreeSet::new(),
            looks: Timers::default(),
            limiter: Arc::new(Mutex::new(Limiter::new(now))),
            paces: Paces::default(),
            metrics,
            assigned: ImportAddresses::new(),
            troubles: Arc::default(),
            register: Register::default(),
        }
    }

    /// The rate limiter for Events.
    pub(super) fn limiter(&self) -> SharedLimiter {
        self.limiter.clone()
    }

    /// Whether the initial sync of all kinds and of the desired state is complete.
    pub(super) fn knows(&self) -> bool {
        self.listed.len() == KINDS && self.sources.is_some()
    }

    /// Whether all watched object kinds are currently readable.
    pub(super) fn reads_all(&self) -> bool {
        self.unavailable.is_empty()
    }

    /// Applies a new desired state.
    pub(super) fn follow(&mut self, sources: Sources) {
        match &self.sources {
            Some(before) => {
                let changed = sources.changed_since(before);
                self.sources = Some(sources);
                for subject in changed {
                    self.judge(subject.service());
                    self.dirty.insert(subject.service().clone());
                }
            }
            None => {
                self.sources = Some(sources);
                self.doubt();
                let observed: Vec<ServiceKey> = self.observed.services().cloned().collect();
                observed.iter().for_each(|service| self.judge(service));
            }
        }
    }

    /// Requeues the services that waited for this replica's view to catch up.
    pub(super) fn catch_up(&mut self) {
        self.dirty.extend(std::mem::take(&mut self.behind));
    }

    /// Recomputes a service's error.
    fn judge(&mut self, service: &ServiceKey) {
        let wanted = self.sources.as_ref().is_some_and(|sources| sources.import(service).is_some());
        let trouble = service_problem::of(&self.observed, service, wanted, self.learnt.get(service));
        if self.troubles.get(service) != trouble.as_ref() {
            let troubles = Arc::make_mut(&mut self.troubles);
            match trouble {
                Some(trouble) => troubles.insert(service.clone(), trouble),
                None => troubles.remove(service),
            };
        }
    }

    /// The error of each service.
    pub(super) fn troubles(&self) -> &Arc<BTreeMap<ServiceKey, String>> {
        &self.troubles
    }

    /// Requeues every service.
    pub(super) fn doubt(&mut self) {
        let Some(sources) = &self.sources else { return };
        self.dirty.extend(sources.common.outbound.keys().cloned());
        self.dirty.extend(sources.common.catalog.shards.keys().cloned());
        self.dirty.extend(self.observed.services().cloned());
    }

    /// Applies a watch event.
    pub(super) fn observe(&mut self, event: WatchEvent) {
        match event {
            WatchEvent::Listing(kind) => drop(self.listing.insert(kind, BTreeSet::new())),
            WatchEvent::Listed(kind, found) => {
                let answered = self.listing.remove(&kind).unwrap_or_default();
                let there = found.iter().map(|(key, ..)| (key.namespace.clone(), key.name.clone())).collect();
                let gone = self.observed.retain(kind, &there);
                self.readdress(gone.iter());
                self.dirty.extend(gone);
                for found in found {
                    match answered.contains(&found.0) {
                        true => self.put(found),
                        false => self.believe(found),
                    }
                }
                self.unavailable.remove(&kind);
                self.listed.insert(kind);
            }
            WatchEvent::Put(found) => {
                self.unavailable.remove(&found.0.kind);
                self.put(*found);
            }
            WatchEvent::Gone(key) => {
                self.unavailable.remove(&key.kind);
                self.misnamed.remove(&key);
                self.gone(&key);
            }
            WatchEvent::ListedMisnamed(all) => self.misnamed.list(all),
            WatchEvent::PutMisnamed(one) => self.misnamed.put(*one),
            WatchEvent::Alive(kind) => drop(self.unavailable.remove(&kind)),
            WatchEvent::Unavailable(kind, error) => {
                tracing::warn!(kind = kind.as_str(), error, "cannot read objects from the API server");
                self.unavailable.insert(kind, error);
            }
        }
    }

    fn put(&mut self, (key, service, seen): Found) {
        let touched = self.observed.put(key, service, seen);
        self.touch(touched);
    }

    fn believe(&mut self, (key, service, seen): Found) {
        let touched = self.observed.believe(key, service, seen);
        self.touch(touched);
    }

    fn touch(&mut self, touched: BTreeSet<ServiceKey>) {
        self.readdress(touched.iter());
        self.dirty.extend(touched);
    }

    fn gone(&mut self, key: &ObjectKey) {
        if let Some(service) = self.observed.remove(key) {
            self.readdress(std::iter::once(&service));
            self.dirty.insert(service);
        }
    }

    fn readdress<'a>(&mut self, services: impl Iterator<Item = &'a ServiceKey>) {
        for service in services {
            let instances = || self.observed.instances(service);
            let given = self.observed.import(service);
            let given = given.map(|import| Given { instances: instances(), ..given_to(import) });
            shared_map::set(&mut self.assigned, service, given);
            self.register.record(service, &self.observed.doors(service));
            self.judge(service);
        }
    }

    /// The addresses of imports, after the initial list.
    pub(super) fn assigned(&self) -> Option<&ImportAddresses> {
        self.listed.contains(&Kind::Import).then_some(&self.assigned)
    }

    /// The gateway ports that slices record, after the initial list.
    pub(super) fn doors(&self) -> Option<&Arc<Doors>> {
        self.listed.contains(&Kind::Slice).then(|| self.register.doors())
    }

    /// Requeues the services of these gateway ports, because the set of listening gateways changed.
    pub(super) fn reopen(&mut self, doors: &BTreeSet<u16>) {
        let owners = doors.iter().flat_map(|door| self.register.owners(*door));
        self.dirty.extend(owners.map(|key| key.service.clone()));
    }

    /// Requeues every service that has gateway ports.
    pub(super) fn reopen_all(&mut self) {
        self.dirty.extend(self.register.doors().keys().map(|key| key.service.clone()));
    }

    /// Applies the outcomes of a service's effects.
    pub(super) fn done(&mut self, done: Done, now: Instant) {
        let Done { service, outcomes } = done;
        self.dirty.end(&service);
        let mut failure = None;
        for outcome in outcomes {
            match outcome {
                Outcome::Seen(found) => {
                    if let Some(answered) = self.listing.get_mut(&found.0.kind) {
                        answered.insert(found.0.clone());
                    }
                    self.forget(&service, &found.0);
                    self.put(*found);
                }
                Outcome::Gone(key) => {
                    self.forget(&service, &key);
                    self.gone(&key);
                    self.dirty.insert(service.clone());
                }
                Outcome::Foreign(key, writers) => {
                    let known = &mut self.learnt.entry(service.clone()).or_default().foreign;
                    if known.get(&key) != Some(&writers) {
                        tracing::warn!(
                            object = %key, ?writers,
                            "cannot write this object: an object with this name exists that Sealane does not manage"
                        );
                        known.insert(key, writers);
                    }
                    self.looks.set(service.clone(), now + FOREIGN);
                    self.dirty.insert(service.clone());
                }
                Outcome::Denied(addresses) => {
                    if let Some(error) = self.deny(&service, addresses, now) {
                        failure = Some((error, Duration::ZERO));
                    }
                }
                Outcome::Took(target, content) => {
                    if self.paces.took(&service, &target, content, now) {
                        self.metrics.repair(&target);
                    }
                    if self.learnt.get_mut(&service).is_some_and(|learnt| learnt.took(&target)) {
                        self.dirty.insert(service.clone());
                    }
                }
                Outcome::Altered(target, content, altered) => {
                    tracing::warn!(object = %target.0, what = altered.said, "the API server stored a different object than was sent");
                    let why = altered.said.clone();
                    self.learnt.entry(service.clone()).or_default().altered.insert(target.clone(), altered);
                    self.paces.alter(&service, target, content, why, now);
                    self.dirty.insert(service.clone());
                }
                Outcome::Compared(target, altered) => {
                    let known = &mut self.learnt.entry(service.clone()).or_default().altered;
                    match altered {
                        Some(altered) => drop(known.insert(target, altered)),
                        None => drop(known.remove(&target)),
                    }
                    self.dirty.insert(service.clone());
                }
                Outcome::Refused { target, error, reason, wait } => {
                    self.metrics.refuse(target.0.kind, reason);
                    tracing::warn!(object = %target.0, error, "the API server refuses an object");
                    let learnt = self.learnt.entry(service.clone()).or_default();
                    learnt.refused.insert(target.clone(), error.clone());
                    self.paces.refuse(&service, target, error, wait, now);
                    self.dirty.insert(service.clone());
                }
                Outcome::Conflict => {
                    failure = Some(("it was modified concurrently".to_owned(), Duration::ZERO))
                }
                Outcome::Lost => self.dirty.insert(service.clone()),
                Outcome::Failed { key, error, reason, wait } => {
                    self.metrics.refuse(key.kind, reason);
                    tracing::warn!(object = %key, error, "cannot write an object");
                    failure = Some((format!("{key}: {error}"), wait));
                }
            }
        }
        match failure {
            Some((error, least)) => self.wait(service, error, least, now),
            None => drop(self.waits.remove(&service)),
        }
    }

    /// Handles a denied address of a derived Service. Returns the reason to retry during the grace period; after it, the
    /// address counts as taken.
    fn deny(&mut self, service: &ServiceKey, addresses: Vec<IpAddr>, now: Instant) -> Option<String> {
        let since = *self.denied.entry(service.clone()).or_insert(now);
        if now.duration_since(since) < FREED {
            return Some(format!("the address of the import {service} is not free yet"));
        }
        tracing::warn!(%service, ?addresses, "another Service took the addresses of an import");
        self.learnt.entry(service.clone()).or_default().taken = Some(addresses);
        self.dirty.insert(service.clone());
        None
    }

    /// Records that an object no longer conflicts.
    fn forget(&mut self, service: &ServiceKey, key: &ObjectKey) {
        let known = self.learnt.get_mut(service).map(|learnt| &mut learnt.foreign);
        if known.is_some_and(|known| known.remove(key).is_some()) {
            self.dirty.insert(service.clone());
        }
    }

    fn wait(&mut self, service: ServiceKey, error: String, least: Duration, now: Instant) {
        let fresh = || Wait { backoff: Backoff::new(WAITS.0, WAITS.1), error: String::new() };
        let wait = self.waits.entry(service.clone()).or_insert_with(fresh);
        wait.error = error;
        self.dirty.rest(service, now + wait.backoff.pause().max(least));
    }

    /// The next timer deadline.
    pub(super) fn wakes(&self) -> Option<Instant> {
        [self.dirty.wakes(), self.looks.first(), self.paces.wakes()].into_iter().flatten().min()
    }

    /// Requeues the services whose retry, recheck or write backoff is due, and frees quarantined gateway ports.
    pub(super) fn forgive(&mut self, now: Instant) {
        self.register.pass(now);
        self.dirty.wake(now);
        while let Some(service) = self.looks.due(now).or_else(|| self.paces.due(now)) {
            self.dirty.insert(service);
        }
    }

    /// The current values of the sink's gauges.
    pub(super) fn counted(&self, now: Instant) -> Now {
        let objects: BTreeSet<&ObjectKey> = self.paces.fought_over(now).map(|(key, _)| key).collect();
        let mut contested = BTreeMap::new();
        for key in objects {
            *contested.entry(key.kind).or_default() += 1;
        }
        Now {
            conditions: self.observed.standings().clone(),
            contested,
            unreadable: self.unavailable.keys().copied().collect(),
        }
    }

    /// The number of managed objects, the conflicting unmanaged objects, and the first error.
    pub(super) fn told(&self) -> (usize, Vec<String>, Option<String>) {
        let learnt = self.learnt.values().flat_map(|learnt| &learnt.foreign);
        let foreign = learnt.map(|(key, writers)| foreign(key, writers));
        let unavailable = self.unavailable.iter().next();
        let unavailable = unavailable.map(|(kind, error)| format!("cannot read {}s: {error}", kind.as_str()));
        let failed = || self.waits.values().next().map(|wait| wait.error.clone());
        let failed = || failed().or_else(|| self.paces.refusal());
        (self.observed.len(), foreign.collect(), unavailable.or_else(failed))
    }
}

/// The addresses of an import. They are final and empty while its status says that this cluster supports none of its IP
/// families.
fn given_to(import: &Seen) -> Given {
    let unsupported = import.conditions.iter().any(|c| c.kind == "Ready" && c.reason == UNSUPPORTED);
    let given = Given::so_far(import.addresses.clone());
    Given { settled: given.settled || unsupported, ..given }
}
