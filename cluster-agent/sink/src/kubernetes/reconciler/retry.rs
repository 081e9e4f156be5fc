//! Per-object write backoff. A write that the API server rejected or mutated is retried after a delay, and an object that
//! another writer keeps changing is rewritten at a limited rate. Other objects of the same service do not wait.

mod conflicts;
mod mutations;

use crate::kubernetes::cache::object::{ObjectKey, ObjectPart, OwnedFieldsDigest};
use crate::kubernetes::effect::{ApplyRequest, SinkEffect, WriteTarget};
use crate::kubernetes::timers::KeyedTimers;
use conflicts::ContentionTracker;
use mutations::MutationBackoffs;
use sealane_core::name::ServiceKey;
use sealane_runtime::backoff::Backoff;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// The initial and maximum backoff after the API server rejects a write.
const REFUSAL_BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));

/// The backoff state of a rejected write.
#[derive(Debug)]
struct RefusedWrite {
    backoff: Backoff,
    until: Instant,
    reason: String,
}

/// The backoff state of all rejected, mutated and contested writes.
#[derive(Debug, Default)]
pub(crate) struct WriteBackoffs {
    refused: BTreeMap<ServiceKey, BTreeMap<WriteTarget, RefusedWrite>>,
    altered: MutationBackoffs,
    contests: ContentionTracker,
    /// The services with a deferred effect, and when it is due.
    deferred: KeyedTimers<ServiceKey>,
}

impl WriteBackoffs {
    /// Backs off after a rejected write.
    pub(crate) fn on_refused(
        &mut self,
        service: &ServiceKey,
        target: WriteTarget,
        why: String,
        min_delay: Duration,
        now: Instant,
    ) {
        let fresh = || RefusedWrite {
            backoff: Backoff::new(REFUSAL_BACKOFF.0, REFUSAL_BACKOFF.1),
            until: now,
            reason: String::new(),
        };
        let refusal = self.refused.entry(service.clone()).or_default().entry(target).or_insert_with(fresh);
        refusal.until = now + refusal.backoff.next_delay().max(min_delay);
        refusal.reason = why;
    }

    /// Backs off after the API server stored a mutated object, unless the desired content changes.
    pub(crate) fn on_altered(
        &mut self,
        service: &ServiceKey,
        target: WriteTarget,
        content: OwnedFieldsDigest,
        why: String,
        now: Instant,
    ) {
        retain_targets(&mut self.refused, service, |other| *other != target);
        self.altered.add(service, target, content, why, now);
    }

    /// Records a successful apply or delete. Returns whether it reverted another writer's change.
    pub(crate) fn on_written(
        &mut self,
        service: &ServiceKey,
        target: &WriteTarget,
        content: Option<OwnedFieldsDigest>,
        now: Instant,
    ) -> bool {
        retain_targets(&mut self.refused, service, |other| other != target);
        for other in self.altered.on_stored_intact(service, target) {
            self.deferred.set(other, now);
        }
        self.contests.record_write(target.clone(), content, now)
    }

    /// Drops the backoff state of a service's objects and statuses that no longer have a planned write.
    pub(crate) fn retain_planned(&mut self, service: &ServiceKey, planned: &BTreeSet<WriteTarget>) {
        self.altered.retain_planned(service, planned);
        retain_targets(&mut self.refused, service, |target| planned.contains(target));
    }

    /// The objects whose write (apart from the status) is in backoff, because admission or another writer keeps changing
    /// them.
    pub(crate) fn contested(
        &self,
        service: &ServiceKey,
        effects: &[SinkEffect],
        now: Instant,
    ) -> BTreeSet<ObjectKey> {
        let deferred = effects.iter().filter(|e| self.contested_until(service, e, now).is_some());
        deferred
            .filter_map(SinkEffect::target)
            .filter(|(_, part)| *part == ObjectPart::Main)
            .map(|(key, _)| key)
            .collect()
    }

    /// Until when an effect is deferred because its target keeps being changed.
    fn contested_until(&self, service: &ServiceKey, effect: &SinkEffect, now: Instant) -> Option<Instant> {
        let SinkEffect::Apply(apply) = effect else { return None };
        let target = apply.target();
        let altered = self.altered.until(service, &target, apply.content, now);
        altered.max(self.contests.until(&target, apply.content, now))
    }

    /// Removes the effects in backoff, and those that depend on them. Returns the removed applies whose object another
    /// writer keeps changing. `recheck_at` schedules a reconcile even if no effect was removed.
    pub(crate) fn defer_effects(
        &mut self,
        service: &ServiceKey,
        effects: &mut Vec<SinkEffect>,
        recheck_at: Option<Instant>,
        now: Instant,
    ) -> Vec<ApplyRequest> {
        let refusals = self.refused.get(service);
        let refused = |target: &WriteTarget| {
            refusals?.get(target).map(|refusal| refusal.until).filter(|until| *until > now)
        };
        let until = |effect: &SinkEffect| {
            let target = effect.target()?;
            let until = refused(&target).max(self.contested_until(service, effect, now))?;
            Some((target, until))
        };
        let deferred: BTreeMap<WriteTarget, Instant> = effects.iter().filter_map(until).collect();
        if let Some(until) = deferred.values().copied().chain(recheck_at).min() {
            self.deferred.set(service.clone(), until);
        }
        let deferred: BTreeSet<WriteTarget> = deferred.into_keys().collect();
        let is_deferred =
            |e: &mut SinkEffect| e.waits_for(&deferred) || e.target().is_some_and(|t| deferred.contains(&t));
        let contested = effects.extract_if(.., is_deferred).filter_map(|effect| match effect {
            SinkEffect::Apply(apply) if self.contests.is_contested(&apply.target(), now) => Some(apply),
            _ => None,
        });
        contested.collect()
    }

    /// When an object or status that another writer keeps changing will count as stable, if the agent's last write stays;
    /// `None` if no such wait is running.
    pub(crate) fn unsettled_until(&self, target: &WriteTarget, now: Instant) -> Option<Instant> {
        self.contests.unsettled_until(target, now)
    }

    /// All objects and statuses that admission or another writer keeps changing.
    pub(crate) fn contested_targets(&self, now: Instant) -> impl Iterator<Item = &WriteTarget> {
        self.contests.contested_targets(now).chain(self.altered.targets())
    }

    /// When the next deferred effect is due.
    pub(crate) fn next_wakeup(&self) -> Option<Instant> {
        self.deferred.next_deadline()
    }

    /// Takes a service whose deferred effect is due.
    pub(crate) fn due(&mut self, now: Instant) -> Option<ServiceKey> {
        self.deferred.pop_due(now)
    }

    /// The error message of the first write that the API server rejected or admission mutated, if any.
    pub(crate) fn first_error(&self) -> Option<String> {
        let refused = self.refused.values().flatten().next();
        let refused = refused.map(|(target, refusal)| format!("{}: {}", target.0, refusal.reason));
        refused.or_else(|| self.altered.first().map(str::to_owned))
    }
}

/// Keeps only those write targets (objects or statuses) of a service that match `kept`.
fn retain_targets<T>(
    entries: &mut BTreeMap<ServiceKey, BTreeMap<WriteTarget, T>>,
    service: &ServiceKey,
    kept: impl Fn(&WriteTarget) -> bool,
) {
    if let Some(targets) = entries.get_mut(service) {
        targets.retain(|target, _| kept(target));
        if targets.is_empty() {
            entries.remove(service);
        }
    }
}
