//! Backoff for objects that an admission rule mutates: a few quick retries, then occasional ones. New desired content is
//! written immediately.
//!
//! Such a rule often mutates thousands of objects, so the backoff grows with their number. Once one is stored intact, the
//! rule may be gone, and all others are retried.

use crate::kubernetes::cache::object::OwnedFieldsDigest;
use crate::kubernetes::effect::WriteTarget;
use sealane_core::name::ServiceKey;
use sealane_runtime::backoff::Backoff;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// The initial backoff for rewriting an object that admission mutated, and the maximum backoff while few services are
/// affected.
const MUTATION_BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// The backoff multiplier grows by one per this many services with mutated objects, which keeps the total at a few writes
/// per second.
const SERVICES_PER_BACKOFF_MULTIPLE: u32 = 120;

#[derive(Debug)]
struct MutatedWrite {
    backoff: Backoff,
    content: OwnedFieldsDigest,
    until: Instant,
    reason: String,
}

/// The write backoff state of objects that an admission webhook or policy mutates.
#[derive(Debug, Default)]
pub(super) struct MutationBackoffs {
    by_service: BTreeMap<ServiceKey, BTreeMap<WriteTarget, MutatedWrite>>,
}

impl MutationBackoffs {
    /// Records that the API server stored something other than `content`.
    pub(super) fn add(
        &mut self,
        service: &ServiceKey,
        target: WriteTarget,
        content: OwnedFieldsDigest,
        why: String,
        now: Instant,
    ) {
        let multiplier = u32::try_from(self.by_service.len())
            .unwrap_or(u32::MAX)
            .div_ceil(SERVICES_PER_BACKOFF_MULTIPLE)
            .max(1);
        let fresh = || MutatedWrite {
            backoff: Backoff::new(MUTATION_BACKOFF.0, MUTATION_BACKOFF.1),
            content,
            until: now,
            reason: String::new(),
        };
        let entry = self.by_service.entry(service.clone()).or_default().entry(target).or_insert_with(fresh);
        if entry.content != content {
            entry.backoff.reset();
        }
        let until = now + entry.backoff.next_delay().saturating_mul(multiplier);
        (entry.content, entry.until, entry.reason) = (content, until, why);
    }

    /// When this content, which admission mutated, may be written again; `None` for immediately.
    pub(super) fn until(
        &self,
        service: &ServiceKey,
        target: &WriteTarget,
        content: OwnedFieldsDigest,
        now: Instant,
    ) -> Option<Instant> {
        let entry = self.by_service.get(service)?.get(target)?;
        (entry.content == content && entry.until > now).then_some(entry.until)
    }

    /// Drops the backoffs of a service's objects and statuses that no longer have a planned write.
    pub(super) fn retain_planned(&mut self, service: &ServiceKey, planned: &BTreeSet<WriteTarget>) {
        super::retain_targets(&mut self.by_service, service, |target| planned.contains(target));
    }

    /// Records a write that no admission webhook or policy mutated. If this object was mutated before, clears the backoffs
    /// of all mutated objects and returns their services.
    pub(super) fn on_stored_intact(&mut self, service: &ServiceKey, target: &WriteTarget) -> Vec<ServiceKey> {
        match self.by_service.get(service).is_some_and(|entries| entries.contains_key(target)) {
            true => std::mem::take(&mut self.by_service).into_keys().collect(),
            false => Vec::new(),
        }
    }

    /// Describes how admission mutated the first of the tracked objects, if there is one.
    pub(super) fn first(&self) -> Option<&str> {
        self.by_service.values().flat_map(BTreeMap::values).next().map(|entry| entry.reason.as_str())
    }

    /// The objects and statuses that admission mutated.
    pub(super) fn targets(&self) -> impl Iterator<Item = &WriteTarget> {
        self.by_service.values().flat_map(BTreeMap::keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::cache::object::{ObjectKey, ObjectPart, SinkKind};
    use serde_json::json;

    fn service(number: u32) -> ServiceKey {
        ServiceKey::parse(&format!("shop/s{number}")).unwrap()
    }

    fn target(number: u32) -> WriteTarget {
        (ObjectKey::of_service(SinkKind::Service, &service(number)), ObjectPart::Main)
    }

    fn content(text: &str) -> OwnedFieldsDigest {
        OwnedFieldsDigest::of(SinkKind::Service, ObjectPart::Main, &json!({ "spec": text }))
    }

    /// How often the first service is written within `seconds`, if every write is mutated.
    fn count_attempts(all: &mut MutationBackoffs, start: Instant, seconds: u64) -> usize {
        let (mut now, mut tries) = (start, 0);
        while now < start + Duration::from_secs(seconds) {
            all.add(&service(0), target(0), content("a"), String::new(), now);
            tries += 1;
            now = all.until(&service(0), &target(0), content("a"), now).unwrap_or(now);
        }
        tries
    }

    #[test]
    fn mutated_write_is_retried_with_backoff() {
        let start = Instant::now();
        // Each retry delay is jittered: 5% to 100% of an exponential backoff of 1, 2, 4, ... 60 seconds.
        let first = count_attempts(&mut MutationBackoffs::default(), start, 4);
        assert!((2..=40).contains(&first), "{first}");
        let all = count_attempts(&mut MutationBackoffs::default(), start, 3_600);
        assert!((60..=250).contains(&all), "{all}");
        let mut multiplier = MutationBackoffs::default();
        (1..12_000).for_each(|n| multiplier.add(&service(n), target(n), content("a"), String::new(), start));
        let among_many = count_attempts(&mut multiplier, start, 3_600);
        assert!(among_many < 20, "{among_many}");
    }

    #[test]
    fn new_content_skips_backoff_and_intact_write_retries_all() {
        let (mut all, now) = (MutationBackoffs::default(), Instant::now());
        for number in 0..3 {
            all.add(&service(number), target(number), content("a"), "why".to_owned(), now);
        }
        assert!(all.until(&service(0), &target(0), content("a"), now).is_some());
        assert_eq!(all.until(&service(0), &target(0), content("b"), now), None);
        assert!(all.on_stored_intact(&service(7), &target(7)).is_empty());
        all.retain_planned(&service(1), &[].into());
        assert_eq!((all.targets().count(), all.first()), (2, Some("why")));
        assert_eq!(all.on_stored_intact(&service(0), &target(0)), [service(0), service(2)]);
        assert_eq!((all.until(&service(2), &target(2), content("a"), now), all.first()), (None, None));
    }
}
