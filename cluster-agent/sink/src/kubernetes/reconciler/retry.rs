//! Per-object write backoff. A write that the API server rejected or mutated is retried after a delay, and an object that
//! another writer keeps changing is rewritten at a limited rate. Other objects of the same service do not wait.

mod conflicts;
mod mutations;

use crate::kubernetes::cache::object::{Digest, ObjectKey, Part};
use crate::kubernetes::effect::{Apply, Effect, Target};
use crate::kubernetes::timers::Timers;
use conflicts::Contests;
use mutations::Alterations;
use sealane_core::name::ServiceKey;
use sealane_runtime::backoff::Backoff;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// The initial and maximum backoff after a rejection.
const REFUSED: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));

/// The backoff state of a rejected write.
#[derive(Debug)]
struct Rest {
    backoff: Backoff,
    until: Instant,
    why: String,
}

/// The backoff state of all rejected, mutated and contested writes.
#[derive(Debug, Default)]
pub(crate) struct Paces {
    refused: BTreeMap<ServiceKey, BTreeMap<Target, Rest>>,
    altered: Alterations,
    contests: Contests,
    /// The services with a deferred effect, and when it is due.
    later: Timers<ServiceKey>,
}

impl Paces {
    /// Backs off after a rejected write.
    pub(crate) fn refuse(
        &mut self,
        service: &ServiceKey,
        target: Target,
        why: String,
        least: Duration,
        now: Instant,
    ) {
        let fresh = || Rest { backoff: Backoff::new(REFUSED.0, REFUSED.1), until: now, why: String::new() };
        let rest = self.refused.entry(service.clone()).or_default().entry(target).or_insert_with(fresh);
        rest.until = now + rest.backoff.pause().max(least);
        rest.why = why;
    }

    /// Backs off after the API server stored a mutated object, unless the desired content changes.
    pub(crate) fn alter(
        &mut self,
        service: &ServiceKey,
        target: Target,
        content: Digest,
        why: String,
        now: Instant,
    ) {
        keep(&mut self.refused, service, |other| *other != target);
        self.altered.add(service, target, content, why, now);
    }

    /// Records a successful apply or delete. Returns whether it reverted another writer's change.
    pub(crate) fn took(
        &mut self,
        service: &ServiceKey,
        target: &Target,
        content: Option<Digest>,
        now: Instant,
    ) -> bool {
        keep(&mut self.refused, service, |other| other != target);
        for other in self.altered.stored(service, target) {
            self.later.set(other, now);
        }
        self.contests.wrote(target.clone(), content, now)
    }

    /// Drops the state of targets that are no longer planned.
    pub(crate) fn keep(&mut self, service: &ServiceKey, planned: &BTreeSet<Target>) {
        self.altered.keep(service, planned);
        keep(&mut self.refused, service, |target| planned.contains(target));
    }

    /// The objects whose main part is deferred because it keeps being changed.
    pub(crate) fn contested(
        &self,
        service: &ServiceKey,
        effects: &[Effect],
        now: Instant,
    ) -> BTreeSet<ObjectKey> {
        let held = effects.iter().filter(|e| self.contest(service, e, now).is_some());
        held.filter_map(Effect::target).filter(|(_, part)| *part == Part::Main).map(|(key, _)| key).collect()
    }

    /// Until when an effect is deferred because its target keeps being changed.
    fn contest(&self, service: &ServiceKey, effect: &Effect, now: Instant) -> Option<Instant> {
        let Effect::Apply(apply) = effect else { return None };
        let target = apply.target();
        let altered = self.altered.until(service, &target, apply.content, now);
        altered.max(self.contests.until(&target, apply.content, now))
    }

    /// Removes the effects in backoff, and those that depend on them. Returns the removed applies that are contested.
    /// `recheck_at` schedules a reconcile regardless.
    pub(crate) fn hold(
        &mut self,
        service: &ServiceKey,
        effects: &mut Vec<Effect>,
        again: Option<Instant>,
        now: Instant,
    ) -> Vec<Apply> {
        let rests = self.refused.get(service);
        let refused =
            |target: &Target| rests?.get(target).map(|rest| rest.until).filter(|until| *until > now);
        let until = |effect: &Effect| {
            let target = effect.target()?;
            let until = refused(&target).max(self.contest(service, effect, now))?;
            Some((target, until))
        };
        let held: BTreeMap<Target, Instant> = effects.iter().filter_map(until).collect();
        if let Some(until) = held.values().copied().chain(again).min() {
            self.later.set(service.clone(), until);
        }
        let held: BTreeSet<Target> = held.into_keys().collect();
        let is_held = |e: &mut Effect| e.waits_for(&held) || e.target().is_some_and(|t| held.contains(&t));
        let fought_over = effects.extract_if(.., is_held).filter_map(|effect| match effect {
            Effect::Apply(apply) if self.contests.is_fought_over(&apply.target(), now) => Some(apply),
            _ => None,
        });
        fought_over.collect()
    }

    /// Until when it is unknown whether another writer will change the target again.
    pub(crate) fn unsettled(&self, target: &Target, now: Instant) -> Option<Instant> {
        self.contests.unsettled(target, now)
    }

    /// All targets that do not stay as written.
    pub(crate) fn fought_over(&self, now: Instant) -> impl Iterator<Item = &Target> {
        self.contests.fought_over(now).chain(self.altered.targets())
    }

    /// When the next deferred effect is due.
    pub(crate) fn wakes(&self) -> Option<Instant> {
        self.later.first()
    }

    /// Takes a service whose deferred effect is due.
    pub(crate) fn due(&mut self, now: Instant) -> Option<ServiceKey> {
        self.later.due(now)
    }

    /// The reason of one rejected or mutated write, if any.
    pub(crate) fn refusal(&self) -> Option<String> {
        let refused = self.refused.values().flatten().next();
        let refused = refused.map(|(target, rest)| format!("{}: {}", target.0, rest.why));
        refused.or_else(|| self.altered.first().map(str::to_owned))
    }
}

/// Keeps only the targets of a service that match `kept`.
fn keep<T>(
    known: &mut BTreeMap<ServiceKey, BTreeMap<Target, T>>,
    service: &ServiceKey,
    kept: impl Fn(&Target) -> bool,
) {
    if let Some(targets) = known.get_mut(service) {
        targets.retain(|target, _| kept(target));
        if targets.is_empty() {
            known.remove(service);
        }
    }
}
