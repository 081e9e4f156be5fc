//! The reconciler's work queue and state. Each out-of-date service is reconciled by one worker at a time, many services run
//! concurrently, and failures are retried with backoff.

pub(crate) mod retry;
mod steps;
pub(crate) mod work_queue;

use super::ImportAddresses;
use super::cache::by_service::ObservedObjects;
use super::cache::object::{ObjectKey, ObjectOwnership, ObservedObject, SinkKind};
use super::cache::reflector::{ObservedEntry, SinkWatchEvent};
use super::events::{EventRateLimiter, SharedEventRateLimiter};
use super::invalid_names::MisnamedExports;
use super::messages::service_problem;
use super::metrics::{SinkGauges, SinkMetrics};
use super::plan::{IP_FAMILY_NOT_SUPPORTED, WriteFeedback, unmanaged_object_message};
use super::timers::KeyedTimers;
use super::writer::{EffectOutcome, ReconcileResult};
use retry::WriteBackoffs;
use sealane_agent_model::desired::DesiredInputs;
use sealane_agent_model::gateway_ports::{GatewayPortAllocator, GatewayPortMap};
use sealane_agent_model::proxy_config::AssignedAddresses;
use sealane_agent_model::shared_map;
use sealane_core::model::service::ServiceType;
use sealane_core::name::{EndpointId, ServiceKey};
use sealane_runtime::backoff::Backoff;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;
use work_queue::ServiceWorkQueue;

/// The maximum number of services reconciled at once: about as many requests as one API server accepts from one client
/// without queueing.
const MAX_CONCURRENT_RECONCILES: usize = 16;
/// The initial and maximum backoff after a service fails to reconcile.
const RETRY_BACKOFF: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(30));
/// How often to recheck a conflicting unmanaged object that no watch covers.
const UNMANAGED_OBJECT_RECHECK_INTERVAL: Duration = Duration::from_secs(30);
/// How long an address may be denied before it counts as taken by another Service. The API server reports a deleted Service
/// before it frees the address.
const ADDRESS_RELEASE_GRACE_PERIOD: Duration = Duration::from_secs(5);
/// The number of watched Kubernetes kinds whose initial list must complete before the sink writes anything.
const WATCHED_KIND_COUNT: usize = 4;

/// The backoff and last error of a failed service.
#[derive(Debug)]
struct ServiceRetryState {
    backoff: Backoff,
    error: String,
}

/// Reconciles the cluster's objects with the desired state.
#[derive(Debug)]
pub(super) struct SinkReconciler {
    pub(super) observed: ObservedObjects,
    pub(super) misnamed: MisnamedExports,
    sources: Option<DesiredInputs>,
    listed: BTreeSet<SinkKind>,
    /// The kinds being listed, each with the objects for which a write response arrived during the list. The list may be
    /// older than those responses.
    listing: BTreeMap<SinkKind, BTreeSet<ObjectKey>>,
    unavailable: BTreeMap<SinkKind, String>,
    dirty: ServiceWorkQueue,
    retries: BTreeMap<ServiceKey, ServiceRetryState>,
    feedback: BTreeMap<ServiceKey, WriteFeedback>,
    /// Since when the API server has denied a derived Service its previous address.
    address_denied_since: BTreeMap<ServiceKey, Instant>,
    /// Services with an object that another agent replica wrote from a newer view of the federation.
    behind: BTreeSet<ServiceKey>,
    /// When to recheck conflicting unmanaged objects.
    rechecks: KeyedTimers<ServiceKey>,
    limiter: SharedEventRateLimiter,
    write_backoffs: WriteBackoffs,
    metrics: Arc<SinkMetrics>,
    /// The clusterset addresses of imports, as they were last seen.
    assigned: ImportAddresses,
    /// The error of each service.
    service_errors: Arc<BTreeMap<ServiceKey, String>>,
    /// The gateway port assignments.
    port_allocator: GatewayPortAllocator,
    /// The endpoints of headless imports that are not ready, and are giving up their addresses for ready ones.
    evicted: BTreeSet<(ServiceKey, EndpointId)>,
}

impl SinkReconciler {
    pub(super) fn new(now: Instant, metrics: Arc<SinkMetrics>) -> Self {
        SinkReconciler {
            observed: ObservedObjects::default(),
            misnamed: MisnamedExports::default(),
            sources: None,
            listed: BTreeSet::new(),
            listing: BTreeMap::new(),
            unavailable: BTreeMap::new(),
            dirty: ServiceWorkQueue::default(),
            retries: BTreeMap::new(),
            feedback: BTreeMap::new(),
            address_denied_since: BTreeMap::new(),
            behind: BTreeSet::new(),
            rechecks: KeyedTimers::default(),
            limiter: Arc::new(Mutex::new(EventRateLimiter::new(now))),
            write_backoffs: WriteBackoffs::default(),
            metrics,
            assigned: ImportAddresses::new(),
            service_errors: Arc::default(),
            port_allocator: GatewayPortAllocator::default(),
            evicted: BTreeSet::new(),
        }
    }

    /// The rate limiter for Events.
    pub(super) fn limiter(&self) -> SharedEventRateLimiter {
        self.limiter.clone()
    }

    /// Whether the initial sync of all kinds and of the desired state is complete.
    pub(super) fn is_synced(&self) -> bool {
        self.listed.len() == WATCHED_KIND_COUNT && self.sources.is_some()
    }

    /// Whether all watched object kinds are currently readable.
    pub(super) fn all_kinds_readable(&self) -> bool {
        self.unavailable.is_empty()
    }

    /// Applies a new desired state.
    pub(super) fn update_sources(&mut self, sources: DesiredInputs) {
        match &self.sources {
            Some(before) => {
                let changed = sources.changed_since(before);
                self.sources = Some(sources);
                for subject in changed {
                    self.update_service_error(subject.service());
                    self.dirty.insert(subject.service().clone());
                }
            }
            None => {
                self.sources = Some(sources);
                self.requeue_all();
                let observed: Vec<ServiceKey> = self.observed.services().cloned().collect();
                observed.iter().for_each(|service| self.update_service_error(service));
            }
        }
    }

    /// Requeues the services that were skipped because another replica wrote their objects from a newer view of the
    /// federation.
    pub(super) fn requeue_behind(&mut self) {
        self.dirty.extend(std::mem::take(&mut self.behind));
    }

    /// Recomputes a service's error.
    fn update_service_error(&mut self, service: &ServiceKey) {
        let wanted = self.sources.as_ref().is_some_and(|sources| sources.import(service).is_some());
        let service_error =
            service_problem::service_error(&self.observed, service, wanted, self.feedback.get(service));
        if self.service_errors.get(service) != service_error.as_ref() {
            let service_errors = Arc::make_mut(&mut self.service_errors);
            match service_error {
                Some(service_error) => service_errors.insert(service.clone(), service_error),
                None => service_errors.remove(service),
            };
        }
    }

    /// The error of each service.
    pub(super) fn service_errors(&self) -> &Arc<BTreeMap<ServiceKey, String>> {
        &self.service_errors
    }

    /// Requeues every service.
    pub(super) fn requeue_all(&mut self) {
        let Some(sources) = &self.sources else { return };
        self.dirty.extend(sources.common.outbound.keys().cloned());
        self.dirty.extend(sources.common.catalog.shards.keys().cloned());
        self.dirty.extend(self.observed.services().cloned());
    }

    /// Applies a watch event.
    pub(super) fn observe(&mut self, event: SinkWatchEvent) {
        match event {
            SinkWatchEvent::Listing(kind) => drop(self.listing.insert(kind, BTreeSet::new())),
            SinkWatchEvent::Listed(kind, found) => {
                let answered = self.listing.remove(&kind).unwrap_or_default();
                let there = found.iter().map(|(key, ..)| (key.namespace.clone(), key.name.clone())).collect();
                let gone = self.observed.retain(kind, &there);
                self.refresh_addresses(gone.iter());
                self.dirty.extend(gone);
                for found in found {
                    match answered.contains(&found.0) {
                        true => self.put(found),
                        false => self.force_put(found),
                    }
                }
                self.unavailable.remove(&kind);
                self.listed.insert(kind);
            }
            SinkWatchEvent::Put(found) => {
                self.unavailable.remove(&found.0.kind);
                self.put(*found);
            }
            SinkWatchEvent::Deleted(key) => {
                self.unavailable.remove(&key.kind);
                self.misnamed.remove(&key);
                self.on_deleted(&key);
            }
            SinkWatchEvent::ListedMisnamed(all) => self.misnamed.list(all),
            SinkWatchEvent::PutMisnamed(one) => self.misnamed.put(*one),
            SinkWatchEvent::Recovered(kind) => drop(self.unavailable.remove(&kind)),
            SinkWatchEvent::Unavailable(kind, error) => {
                tracing::warn!(kind = kind.as_str(), error, "cannot read objects from the API server");
                self.unavailable.insert(kind, error);
            }
        }
    }

    fn put(&mut self, (key, service, seen): ObservedEntry) {
        let touched = self.observed.put(key, service, seen);
        self.touch(touched);
    }

    fn force_put(&mut self, (key, service, seen): ObservedEntry) {
        let touched = self.observed.force_put(key, service, seen);
        self.touch(touched);
    }

    fn touch(&mut self, touched: BTreeSet<ServiceKey>) {
        self.refresh_addresses(touched.iter());
        self.dirty.extend(touched);
    }

    fn on_deleted(&mut self, key: &ObjectKey) {
        if let Some(service) = self.observed.remove(key) {
            self.refresh_addresses(std::iter::once(&service));
            self.dirty.insert(service);
        }
    }

    fn refresh_addresses<'a>(&mut self, services: impl Iterator<Item = &'a ServiceKey>) {
        for service in services {
            let instances = || self.observed.instances(service);
            let foreign_service = || self.observed.get(&ObjectKey::of_service(SinkKind::Service, service));
            let is_own = |seen: &&ObservedObject| !matches!(seen.owner, ObjectOwnership::Unmanaged(_));
            let assigned = foreign_service().filter(is_own).or_else(|| self.observed.import(service));
            let assigned = assigned
                .map(|import| AssignedAddresses { instances: instances(), ..assigned_addresses(import) });
            shared_map::set(&mut self.assigned, service, assigned);
            self.port_allocator.record(service, &self.observed.gateway_ports(service));
            self.update_service_error(service);
        }
    }

    /// The addresses assigned to imports; `None` until the initial lists of ServiceImports and Services are complete.
    pub(super) fn assigned(&self) -> Option<&ImportAddresses> {
        [SinkKind::Import, SinkKind::Service]
            .iter()
            .all(|kind| self.listed.contains(kind))
            .then_some(&self.assigned)
    }

    /// The gateway port assignments that the EndpointSlices record; `None` until the initial list of slices is complete.
    pub(super) fn gateway_ports(&self) -> Option<&Arc<GatewayPortMap>> {
        self.listed.contains(&SinkKind::Slice).then(|| self.port_allocator.gateway_ports())
    }

    /// Requeues the services of these gateway ports, because the set of listening gateways changed.
    pub(super) fn requeue_gateway_ports(&mut self, gateway_ports: &BTreeSet<u16>) {
        let owners = gateway_ports.iter().flat_map(|gateway_port| self.port_allocator.owners(*gateway_port));
        self.dirty.extend(owners.map(|key| key.service.clone()));
    }

    /// Requeues every headless import.
    pub(super) fn requeue_headless(&mut self) {
        let imports = self.sources.iter().flat_map(|sources| sources.common.outbound.values());
        let headless = imports.filter(|outbound| outbound.import.service_type == ServiceType::Headless);
        self.dirty.extend(headless.map(|outbound| outbound.import.service.clone()));
    }

    /// Requeues every service that has gateway ports.
    pub(super) fn requeue_all_gateway_ports(&mut self) {
        self.dirty.extend(self.port_allocator.gateway_ports().keys().map(|key| key.service.clone()));
    }

    /// Applies the outcomes of a service's effects.
    pub(super) fn on_done(&mut self, done: ReconcileResult, now: Instant) {
        let ReconcileResult { service, outcomes } = done;
        self.dirty.end(&service);
        let mut failure = None;
        for outcome in outcomes {
            match outcome {
                EffectOutcome::Observed(found) => {
                    if let Some(answered) = self.listing.get_mut(&found.0.kind) {
                        answered.insert(found.0.clone());
                    }
                    self.clear_unmanaged(&service, &found.0);
                    self.put(*found);
                }
                EffectOutcome::Deleted(key) => {
                    self.clear_unmanaged(&service, &key);
                    self.on_deleted(&key);
                    self.dirty.insert(service.clone());
                }
                EffectOutcome::Unmanaged(key, writers) => {
                    let foreign = &mut self.feedback.entry(service.clone()).or_default().foreign;
                    if foreign.get(&key) != Some(&writers) {
                        tracing::warn!(
                            object = %key, writers = %writers.join(","),
                            "cannot write this object: an object with this name exists that Sealane does not manage"
                        );
                        foreign.insert(key, writers);
                    }
                    self.rechecks.set(service.clone(), now + UNMANAGED_OBJECT_RECHECK_INTERVAL);
                    self.dirty.insert(service.clone());
                }
                EffectOutcome::AddressDenied(addresses) => {
                    if let Some(error) = self.on_address_denied(&service, addresses, now) {
                        failure = Some((error, Duration::ZERO));
                    }
                }
                EffectOutcome::Written(target, content) => {
                    if self.write_backoffs.on_written(&service, &target, content, now) {
                        self.metrics.count_repair(&target);
                    }
                    if self.feedback.get_mut(&service).is_some_and(|feedback| feedback.on_written(&target)) {
                        self.dirty.insert(service.clone());
                    }
                }
                EffectOutcome::Altered(target, content, altered) => {
                    tracing::warn!(object = %target.0, what = altered.message, "the API server stored a different object than was sent");
                    let why = altered.message.clone();
                    self.feedback.entry(service.clone()).or_default().altered.insert(target.clone(), altered);
                    self.write_backoffs.on_altered(&service, target, content, why, now);
                    self.dirty.insert(service.clone());
                }
                EffectOutcome::Compared(target, altered) => {
                    let foreign = &mut self.feedback.entry(service.clone()).or_default().altered;
                    match altered {
                        Some(altered) => drop(foreign.insert(target, altered)),
                        None => drop(foreign.remove(&target)),
                    }
                    self.dirty.insert(service.clone());
                }
                EffectOutcome::Refused { target, error, reason, wait } => {
                    self.metrics.count_refusal(target.0.kind, reason);
                    tracing::warn!(object = %target.0, error, "the API server refuses an object");
                    let feedback = self.feedback.entry(service.clone()).or_default();
                    feedback.refused_writes.insert(target.clone(), error.clone());
                    self.write_backoffs.on_refused(&service, target, error, wait, now);
                    self.dirty.insert(service.clone());
                }
                EffectOutcome::Conflict => {
                    failure = Some(("it was modified concurrently".to_owned(), Duration::ZERO))
                }
                EffectOutcome::LostLeadership => self.dirty.insert(service.clone()),
                EffectOutcome::Failed { key, error, reason, wait } => {
                    self.metrics.count_refusal(key.kind, reason);
                    tracing::warn!(object = %key, error, "cannot write an object");
                    failure = Some((format!("{key}: {error}"), wait));
                }
            }
        }
        match failure {
            Some((error, min_delay)) => self.schedule_retry(service, error, min_delay, now),
            None => drop(self.retries.remove(&service)),
        }
    }

    /// Handles the API server's refusal to give a derived Service its previous address. Returns the reason to retry during
    /// `ADDRESS_RELEASE_GRACE_PERIOD`; after that, the address counts as taken.
    fn on_address_denied(
        &mut self,
        service: &ServiceKey,
        addresses: Vec<IpAddr>,
        now: Instant,
    ) -> Option<String> {
        let since = *self.address_denied_since.entry(service.clone()).or_insert(now);
        if now.duration_since(since) < ADDRESS_RELEASE_GRACE_PERIOD {
            return Some(format!("the address of the import {service} is not free yet"));
        }
        let taken: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        tracing::warn!(%service, addresses = %taken.join(","), "another Service took the addresses of an import");
        self.feedback.entry(service.clone()).or_default().taken_addresses = Some(addresses);
        self.dirty.insert(service.clone());
        None
    }

    /// Records that an object no longer conflicts.
    fn clear_unmanaged(&mut self, service: &ServiceKey, key: &ObjectKey) {
        let foreign = self.feedback.get_mut(service).map(|feedback| &mut feedback.foreign);
        if foreign.is_some_and(|foreign| foreign.remove(key).is_some()) {
            self.dirty.insert(service.clone());
        }
    }

    fn schedule_retry(&mut self, service: ServiceKey, error: String, min_delay: Duration, now: Instant) {
        let fresh = || ServiceRetryState {
            backoff: Backoff::new(RETRY_BACKOFF.0, RETRY_BACKOFF.1),
            error: String::new(),
        };
        let wait = self.retries.entry(service.clone()).or_insert_with(fresh);
        wait.error = error;
        self.dirty.insert_after(service, now + wait.backoff.next_delay().max(min_delay));
    }

    /// The next timer deadline.
    pub(super) fn next_wakeup(&self) -> Option<Instant> {
        [self.dirty.next_wakeup(), self.rechecks.next_deadline(), self.write_backoffs.next_wakeup()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Requeues the services whose retry, recheck or write backoff is due, and frees quarantined gateway ports.
    pub(super) fn requeue_due(&mut self, now: Instant) {
        self.port_allocator.expire_quarantine(now);
        self.dirty.release_due(now);
        while let Some(service) = self.rechecks.pop_due(now).or_else(|| self.write_backoffs.due(now)) {
            self.dirty.insert(service);
        }
    }

    /// The current values of the sink's gauges.
    pub(super) fn gauges(&self, now: Instant) -> SinkGauges {
        let objects: BTreeSet<&ObjectKey> =
            self.write_backoffs.contested_targets(now).map(|(key, _)| key).collect();
        let mut contested = BTreeMap::new();
        for key in objects {
            *contested.entry(key.kind).or_default() += 1;
        }
        SinkGauges {
            conditions: self.observed.condition_counts().clone(),
            contested,
            unreadable: self.unavailable.keys().copied().collect(),
        }
    }

    /// The number of managed objects, the conflicting unmanaged objects, and the first error.
    pub(super) fn status(&self) -> (usize, Vec<String>, Option<String>) {
        let feedback = self.feedback.values().flat_map(|feedback| &feedback.foreign);
        let foreign = feedback.map(|(key, writers)| unmanaged_object_message(key, writers));
        let unavailable = self.unavailable.iter().next();
        let unavailable = unavailable.map(|(kind, error)| format!("cannot read {}s: {error}", kind.as_str()));
        let failed = || self.retries.values().next().map(|wait| wait.error.clone());
        let failed = || failed().or_else(|| self.write_backoffs.first_error());
        (self.observed.len(), foreign.collect(), unavailable.or_else(failed))
    }
}

/// The clusterset addresses of an import. While its status says that this cluster supports none of its IP families, the list
/// is empty and counts as final, not pending.
fn assigned_addresses(import: &ObservedObject) -> AssignedAddresses {
    let unsupported =
        import.conditions.iter().any(|c| c.kind == "Ready" && c.reason == IP_FAMILY_NOT_SUPPORTED);
    let assigned = AssignedAddresses::provisional(import.addresses.clone());
    AssignedAddresses { settled: assigned.settled || unsupported, ..assigned }
}
