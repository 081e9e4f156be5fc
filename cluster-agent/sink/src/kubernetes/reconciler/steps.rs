//! The steps for the next service: the plan, without what has to wait.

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
    /// The next service to work on, with its steps.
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

    /// The steps for a service that can be taken now.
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
            // What its status says does not wait for it.
            effects = plan(sources, setting, service, &scene, learnt);
        }
        let planned: BTreeSet<Target> = effects.iter().filter_map(Effect::target).collect();
        self.paces.keep(service, &planned);
        let known = learnt.refused.len() + learnt.altered.len();
        learnt.refused.retain(|target, _| planned.contains(target));
        // Who changed an object again and again may do so once more.
        let unsettled = |target: &Target| self.paces.unsettled(target, now);
        learnt.altered.retain(|target, _| planned.contains(target) || unsettled(target).is_some());
        let again = learnt.altered.keys().filter_map(unsettled).min();
        if learnt.refused.len() + learnt.altered.len() < known {
            effects = plan(sources, setting, service, &scene, learnt);
        }
        // What is in nobody's way any more is forgotten.
        learnt.foreign.retain(|key, _| effects.contains(&Effect::Look(key.clone())));
        if self.looks.contains(service) {
            effects.retain(|effect| !matches!(effect, Effect::Look(_)));
        } else if !learnt.foreign.is_empty() {
            self.looks.set(service.clone(), now + FOREIGN);
        }
        // Nobody says when other services need fewer doors.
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
