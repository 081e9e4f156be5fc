//! When an object may be written again: what the API server refused, or stored otherwise, after a while; what somebody else
//! keeps changing, at a bounded rate. Other objects of the same service do not wait for it.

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

/// The first wait after a refusal, and the longest.
const REFUSED: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));

/// How one part of an object is waited for.
#[derive(Debug)]
struct Rest {
    backoff: Backoff,
    until: Instant,
    why: String,
}

/// What is written at its own pace.
#[derive(Debug, Default)]
pub(crate) struct Paces {
    refused: BTreeMap<ServiceKey, BTreeMap<Target, Rest>>,
    altered: Alterations,
    contests: Contests,
    /// Services of which a step was kept back, and until when.
    later: Timers<ServiceKey>,
}

impl Paces {
    /// A step was refused: it rests.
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

    /// A step was taken, and the API server holds something else than was written: it rests, unless it is to be something else.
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

    /// A step was taken: this was written, or an object removed. Says whether it puts back what somebody else changed.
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

    /// Forgets what came of steps that are not planned any more.
    pub(crate) fn keep(&mut self, service: &ServiceKey, planned: &BTreeSet<Target>) {
        self.altered.keep(service, planned);
        keep(&mut self.refused, service, |target| planned.contains(target));
    }

    /// The objects whose main part is kept back because it does not stay as it is written.
    pub(crate) fn contested(
        &self,
        service: &ServiceKey,
        effects: &[Effect],
        now: Instant,
    ) -> BTreeSet<ObjectKey> {
        let held = effects.iter().filter(|e| self.contest(service, e, now).is_some());
        held.filter_map(Effect::target).filter(|(_, part)| *part == Part::Main).map(|(key, _)| key).collect()
    }

    /// Until when a step is kept back because what it writes does not stay.
    fn contest(&self, service: &ServiceKey, effect: &Effect, now: Instant) -> Option<Instant> {
        let Effect::Apply(apply) = effect else { return None };
        let target = apply.target();
        let altered = self.altered.until(service, &target, apply.content, now);
        altered.max(self.contests.until(&target, apply.content, now))
    }

    /// Keeps steps back that rest still, and those that wait for them. Gives those that are fought over. `again` is when to look
    /// at the service anyway.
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

    /// Until when it is not known whether somebody goes on changing a part of an object.
    pub(crate) fn unsettled(&self, target: &Target, now: Instant) -> Option<Instant> {
        self.contests.unsettled(target, now)
    }

    /// Everything that does not stay as it is written.
    pub(crate) fn fought_over(&self, now: Instant) -> impl Iterator<Item = &Target> {
        self.contests.fought_over(now).chain(self.altered.targets())
    }

    /// When a step that was kept back may be taken.
    pub(crate) fn wakes(&self) -> Option<Instant> {
        self.later.first()
    }

    /// A service of which a step was kept back and may be taken now.
    pub(crate) fn due(&mut self, now: Instant) -> Option<ServiceKey> {
        self.later.due(now)
    }

    /// Something that is refused, or stored otherwise, and why.
    pub(crate) fn refusal(&self) -> Option<String> {
        let refused = self.refused.values().flatten().next();
        let refused = refused.map(|(target, rest)| format!("{}: {}", target.0, rest.why));
        refused.or_else(|| self.altered.first().map(str::to_owned))
    }
}

/// Forgets what is known of the other parts of a service's objects.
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
