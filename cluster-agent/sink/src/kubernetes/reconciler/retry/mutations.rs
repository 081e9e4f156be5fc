//! Backoff for objects that an admission rule mutates: a few quick retries, then occasional ones. New desired content is
//! written immediately.
//!
//! Such a rule often mutates thousands of objects, so the backoff grows with their number. Once one is stored intact, the
//! rule may be gone, and all others are retried.

use crate::kubernetes::cache::object::Digest;
use crate::kubernetes::effect::Target;
use sealane_core::name::ServiceKey;
use sealane_runtime::backoff::Backoff;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// The initial backoff, and the maximum while few services are affected.
const WAITS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// The backoff is multiplied once per this many affected services, which keeps the total at a few writes per second.
const FEW: u32 = 120;

#[derive(Debug)]
struct Rest {
    backoff: Backoff,
    content: Digest,
    until: Instant,
    why: String,
}

/// The backoff state of mutated objects.
#[derive(Debug, Default)]
pub(super) struct Alterations {
    rests: BTreeMap<ServiceKey, BTreeMap<Target, Rest>>,
}

impl Alterations {
    /// Records that the API server stored something other than `content`.
    pub(super) fn add(
        &mut self,
        service: &ServiceKey,
        target: Target,
        content: Digest,
        why: String,
        now: Instant,
    ) {
        let many = u32::try_from(self.rests.len()).unwrap_or(u32::MAX).div_ceil(FEW).max(1);
        let fresh =
            || Rest { backoff: Backoff::new(WAITS.0, WAITS.1), content, until: now, why: String::new() };
        let rest = self.rests.entry(service.clone()).or_default().entry(target).or_insert_with(fresh);
        if rest.content != content {
            rest.backoff.reset();
        }
        let until = now + rest.backoff.pause().saturating_mul(many);
        (rest.content, rest.until, rest.why) = (content, until, why);
    }

    /// When this content may be written again; `None` for immediately.
    pub(super) fn until(
        &self,
        service: &ServiceKey,
        target: &Target,
        content: Digest,
        now: Instant,
    ) -> Option<Instant> {
        let rest = self.rests.get(service)?.get(target)?;
        (rest.content == content && rest.until > now).then_some(rest.until)
    }

    /// Drops the targets that are no longer planned.
    pub(super) fn keep(&mut self, service: &ServiceKey, planned: &BTreeSet<Target>) {
        super::keep(&mut self.rests, service, |target| planned.contains(target));
    }

    /// Records an intact write. If the target was mutated before, clears all backoffs and returns their services.
    pub(super) fn stored(&mut self, service: &ServiceKey, target: &Target) -> Vec<ServiceKey> {
        match self.rests.get(service).is_some_and(|rests| rests.contains_key(target)) {
            true => std::mem::take(&mut self.rests).into_keys().collect(),
            false => Vec::new(),
        }
    }

    /// The description of one mutation, if any.
    pub(super) fn first(&self) -> Option<&str> {
        self.rests.values().flat_map(BTreeMap::values).next().map(|rest| rest.why.as_str())
    }

    /// The mutated targets.
    pub(super) fn targets(&self) -> impl Iterator<Item = &Target> {
        self.rests.values().flat_map(BTreeMap::keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::cache::object::{Kind, ObjectKey, Part};
    use serde_json::json;

    fn service(number: u32) -> ServiceKey {
        ServiceKey::parse(&format!("shop/s{number}")).unwrap()
    }

    fn target(number: u32) -> Target {
        (ObjectKey::of_service(Kind::Service, &service(number)), Part::Main)
    }

    fn content(text: &str) -> Digest {
        Digest::of(Kind::Service, Part::Main, &json!({ "spec": text }))
    }

    /// How often the first service is written within `seconds`, if every write is mutated.
    fn tries(all: &mut Alterations, start: Instant, seconds: u64) -> usize {
        let (mut now, mut tries) = (start, 0);
        while now < start + Duration::from_secs(seconds) {
            all.add(&service(0), target(0), content("a"), String::new(), now);
            tries += 1;
            now = all.until(&service(0), &target(0), content("a"), now).unwrap_or(now);
        }
        tries
    }

    #[test]
    fn a_few_tries_come_soon_and_then_one_now_and_then() {
        let start = Instant::now();
        // Each delay is random, from 5% to 100% of 1, 2, 4, ... 60 seconds.
        let first = tries(&mut Alterations::default(), start, 4);
        assert!((2..=40).contains(&first), "{first}");
        let all = tries(&mut Alterations::default(), start, 3_600);
        assert!((60..=250).contains(&all), "{all}");
        let mut many = Alterations::default();
        (1..12_000).for_each(|n| many.add(&service(n), target(n), content("a"), String::new(), start));
        let among_many = tries(&mut many, start, 3_600);
        assert!(among_many < 20, "{among_many}");
    }

    #[test]
    fn what_should_be_something_else_does_not_wait_and_one_that_is_stored_right_wakes_all() {
        let (mut all, now) = (Alterations::default(), Instant::now());
        for number in 0..3 {
            all.add(&service(number), target(number), content("a"), "why".to_owned(), now);
        }
        assert!(all.until(&service(0), &target(0), content("a"), now).is_some());
        assert_eq!(all.until(&service(0), &target(0), content("b"), now), None);
        assert!(all.stored(&service(7), &target(7)).is_empty());
        all.keep(&service(1), &[].into());
        assert_eq!((all.targets().count(), all.first()), (2, Some("why")));
        assert_eq!(all.stored(&service(0), &target(0)), [service(0), service(2)]);
        assert_eq!((all.until(&service(2), &target(2), content("a"), now), all.first()), (None, None));
    }
}
