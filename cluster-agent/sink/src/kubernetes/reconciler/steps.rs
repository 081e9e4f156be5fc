//! Picks the next service and its effects: the plan, minus the effects in backoff.

use super::super::effect::{SinkEffect, WriteTarget};
use super::super::plan::{PlanContext, WriteFeedback, plan};
use super::{MAX_CONCURRENT_RECONCILES, SinkReconciler, UNMANAGED_OBJECT_RECHECK_INTERVAL};
use crate::kubernetes::cache::object::SinkKind;
use crate::kubernetes::messages::conflict;
use crate::kubernetes::objects::remote_networks;
use sealane_agent_model::gateway_ports::GatewayPortMap;
use sealane_core::name::ServiceKey;
use std::collections::BTreeSet;
use std::sync::PoisonError;
use tokio::time::Instant;

impl SinkReconciler {
    /// The next service to reconcile, with its planned effects (API server actions).
    pub(crate) fn next(
        &mut self,
        setting: &PlanContext,
        now: Instant,
    ) -> Option<(ServiceKey, Vec<SinkEffect>)> {
        if self.dirty.busy() >= MAX_CONCURRENT_RECONCILES || self.sources.is_none() {
            return None;
        }
        while let Some(service) = self.dirty.take() {
            let effects = self.ready_effects(setting, &service, now);
            self.update_service_error(&service);
            if effects.is_empty() {
                self.retries.remove(&service);
                continue;
            }
            self.dirty.begin(service.clone());
            return Some((service, effects));
        }
        None
    }

    /// Allocates a service's gateway ports, and says whether some are missing.
    fn grant_gateway_ports(&mut self, service: &ServiceKey, address_budget: usize) -> (GatewayPortMap, bool) {
        self.evicted.retain(|(service, endpoint)| self.port_allocator.has_endpoint(service, endpoint));
        let wanted = self.sources.as_ref().and_then(|sources| sources.import(service)).map(|outbound| {
            remote_networks::required_gateway_ports(&outbound.import, |endpoint| {
                self.port_allocator.has_endpoint(service, endpoint)
                    && !self.evicted.contains(&(service.clone(), endpoint.clone()))
            })
        });
        let wanted = wanted.unwrap_or_default();
        let granted = self.port_allocator.grant(service, &wanted, address_budget);
        let missing = wanted.iter().filter(|key| !granted.contains_key(key));
        self.evict_unready(BTreeSet::from_iter(missing.filter_map(|key| key.endpoint.as_ref())).len());
        let lacks_ports = granted.len() < wanted.len();
        (granted, lacks_ports)
    }

    /// Frees `missing` addresses. Those that are being released count first, and endpoints that are not ready give up the rest.
    fn evict_unready(&mut self, mut missing: usize) {
        let Some(sources) = self.sources.as_ref().filter(|_| missing > 0) else { return };
        let keys = self.port_allocator.gateway_ports().keys();
        let addressed =
            BTreeSet::from_iter(keys.filter_map(|key| Some((key.service.clone(), key.endpoint.clone()?))));
        let mut unready = Vec::new();
        for entries in Vec::from_iter(addressed).chunk_by(|a, b| a.0 == b.0) {
            let instances = sources.import(&entries[0].0).map(|outbound| outbound.import.remote_instances());
            for entry in entries {
                match instances.as_ref().and_then(|all| all.get(&entry.1)) {
                    Some(instance) if instance.ready.is_some() => {}
                    Some(_) if !self.evicted.contains(entry) => unready.push(entry.clone()),
                    _ => missing = missing.saturating_sub(1),
                }
            }
        }
        for entry in unready.into_iter().take(missing) {
            self.dirty.insert(entry.0.clone());
            self.evicted.insert(entry);
        }
    }

    /// The effects for a service that can run now.
    fn ready_effects(
        &mut self,
        setting: &PlanContext,
        service: &ServiceKey,
        now: Instant,
    ) -> Vec<SinkEffect> {
        let (gateway_ports, lacks_ports) = self.grant_gateway_ports(service, setting.address_budget);
        let Some(sources) = &self.sources else { return Vec::new() };
        let observed = self.observed.service_objects(service);
        if observed.iter().any(|(_, seen)| seen.is_ahead_of(setting.federation, setting.revision)) {
            self.behind.insert(service.clone());
        }
        let feedback = self.feedback.entry(service.clone()).or_default();
        if observed.of(SinkKind::Service).next().is_some() || sources.import(service).is_none() {
            feedback.taken_addresses = None;
            self.address_denied_since.remove(service);
        }
        feedback.contested.clear();
        feedback.gateway_ports = gateway_ports;
        let mut effects = plan(sources, setting, service, &observed, feedback);
        feedback.contested = self.write_backoffs.contested(service, &effects, now);
        if !feedback.contested.is_empty() {
            // Plan again, so that a status update does not wait for objects whose write is in backoff.
            effects = plan(sources, setting, service, &observed, feedback);
        }
        let planned: BTreeSet<WriteTarget> = effects.iter().filter_map(SinkEffect::target).collect();
        self.write_backoffs.retain_planned(service, &planned);
        let count_before = feedback.refused_writes.len() + feedback.altered.len();
        feedback.refused_writes.retain(|target, _| planned.contains(target));
        // Keep the report of how another writer changed an object as long as that writer may change it again.
        let unsettled = |target: &WriteTarget| self.write_backoffs.unsettled_until(target, now);
        feedback.altered.retain(|target, _| planned.contains(target) || unsettled(target).is_some());
        let recheck_at = feedback.altered.keys().filter_map(unsettled).min();
        if feedback.refused_writes.len() + feedback.altered.len() < count_before {
            effects = plan(sources, setting, service, &observed, feedback);
        }
        // Forget unmanaged objects that no longer conflict.
        feedback.foreign.retain(|key, _| effects.contains(&SinkEffect::CheckUnmanaged(key.clone())));
        if self.rechecks.contains(service) {
            effects.retain(|effect| !matches!(effect, SinkEffect::CheckUnmanaged(_)));
        } else if !feedback.foreign.is_empty() {
            self.rechecks.set(service.clone(), now + UNMANAGED_OBJECT_RECHECK_INTERVAL);
        }
        // Some gateway ports could not be allocated. Poll, because no event signals that other services released theirs.
        if lacks_ports && !self.rechecks.contains(service) {
            self.rechecks.set(service.clone(), now + UNMANAGED_OBJECT_RECHECK_INTERVAL);
        }
        for apply in self.write_backoffs.defer_effects(service, &mut effects, recheck_at, now) {
            let target = apply.target();
            let Some(note) = conflict::contention_event(&observed, &target) else { continue };
            effects.push(SinkEffect::RecordEvent(note));
            if feedback.altered.get(&target).is_none_or(|altered| altered.stale) {
                effects.push(SinkEffect::Compare(apply));
            }
        }
        if *feedback == WriteFeedback::default() {
            self.feedback.remove(service);
        }
        let limiter = self.limiter.lock().unwrap_or_else(PoisonError::into_inner);
        effects.retain(|effect| match effect {
            SinkEffect::RecordEvent(note) => limiter.is_new(note, now),
            _ => true,
        });
        effects
    }
}
