//! Picks the next service and its effects: the plan, minus the effects in backoff.

use super::super::effect::{Effect, Target};
use super::super::plan::{Learnt, Setting, plan};
use super::{AT_ONCE, Conductor, FOREIGN};
use crate::kubernetes::cache::object::Kind;
use crate::kubernetes::messages::conflict;
use crate::kubernetes::objects::remote_networks;
use sealane_core::name::ServiceKey;
use std::collections::BTreeSet;
use std::sync::PoisonError;
use tokio::time::Instant;

impl Conductor {
    /// The next service to reconcile, with its effects.
    pub(crate) fn next(&mut self, setting: &Setting, now: Instant) -> Option<(ServiceKey, Vec<Effect>)> {
        if self.dirty.busy() >= AT_ONCE || self.sources.is_none() {
            return None;
        }
        while let Some(service) = self.dirty.take() {
            let effects = self.steps(setting, &service, now);
            self.judge(&service);
            if effects.is_empty() {
                self.waits.remove(&service);
                continue;
            }
            self.dirty.begin(service.clone());
            return Some((service, effects));
        }
        None
    }

    /// The effects for a service that can run now.
    fn steps(&mut self, setting: &Setting, service: &ServiceKey, now: Instant) -> Vec<Effect> {
        let Some(sources) = &self.sources else { return Vec::new() };
        let scene = self.observed.scene(service);
        if scene.objects.values().any(|seen| seen.is_ahead_of(setting.federation, setting.revision)) {
            self.behind.insert(service.clone());
        }
        let learnt = self.learnt.entry(service.clone()).or_default();
        if scene.of(Kind::Service).next().is_some() || sources.import(service).is_none() {
            learnt.taken = None;
            self.denied.remove(service);
        }
        learnt.contested.clear();
        let wanted = sources
            .import(service)
            .map(|outbound| {
                remote_networks::wanted(&outbound.import, |endpoint| self.register.knows(service, endpoint))
            })
            .unwrap_or_default();
        learnt.doors = self.register.grant(service, &wanted, setting.addressed);
        let is_short = learnt.doors.len() < wanted.len();
        let mut effects = plan(sources, setting, service, &scene, learnt);
        learnt.contested = self.paces.contested(service, &effects, now);
        if !learnt.contested.is_empty() {
            // Replan, so that the status does not wait for the contested objects.
            effects = plan(sources, setting, service, &scene, learnt);
        }
        let planned: BTreeSet<Target> = effects.iter().filter_map(Effect::target).collect();
        self.paces.keep(service, &planned);
        let known = learnt.refused.len() + learnt.altered.len();
        learnt.refused.retain(|target, _| planned.contains(target));
        // Keep drift reports while another writer may change the object again.
        let unsettled = |target: &Target| self.paces.unsettled(target, now);
        learnt.altered.retain(|target, _| planned.contains(target) || unsettled(target).is_some());
        let again = learnt.altered.keys().filter_map(unsettled).min();
        if learnt.refused.len() + learnt.altered.len() < known {
            effects = plan(sources, setting, service, &scene, learnt);
        }
        // Forget unmanaged objects that no longer conflict.
        learnt.foreign.retain(|key, _| effects.contains(&Effect::Look(key.clone())));
        if self.looks.contains(service) {
            effects.retain(|effect| !matches!(effect, Effect::Look(_)));
        } else if !learnt.foreign.is_empty() {
            self.looks.set(service.clone(), now + FOREIGN);
        }
        // Poll, because no event signals that other services released gateway ports.
        if is_short && !self.looks.contains(service) {
            self.looks.set(service.clone(), now + FOREIGN);
        }
        for apply in self.paces.hold(service, &mut effects, again, now) {
            let target = apply.target();
            let Some(note) = conflict::note(&scene, &target) else { continue };
            effects.push(Effect::Tell(note));
            if learnt.altered.get(&target).is_none_or(|altered| altered.former) {
                effects.push(Effect::Compare(apply));
            }
        }
        if *learnt == Learnt::default() {
            self.learnt.remove(service);
        }
        let limiter = self.limiter.lock().unwrap_or_else(PoisonError::into_inner);
        effects.retain(|effect| match effect {
            Effect::Tell(note) => limiter.is_news(note, now),
            _ => true,
        });
        effects
    }
}
