//! The FIFO work queue of services. In any other order a service could starve when changes arrive faster than the API server
//! accepts writes.
//!
//! Invariant: a service that is being reconciled or is in backoff keeps its position and does not block others. Taking the
//! next one never scans the waiting services.

use crate::kubernetes::timers::Timers;
use sealane_core::name::ServiceKey;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// A queue that holds each service once, at its first position.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    places: BTreeMap<ServiceKey, u64>,
    /// The services that can be reconciled now, by position.
    ready: BTreeMap<u64, ServiceKey>,
    busy: BTreeSet<ServiceKey>,
    rests: Timers<ServiceKey>,
    next: u64,
}

impl Queue {
    /// Appends a service unless it is already queued.
    pub(crate) fn insert(&mut self, service: ServiceKey) {
        if !self.places.contains_key(&service) {
            self.places.insert(service.clone(), self.next);
            self.next += 1;
            self.sort(&service);
        }
    }

    /// Removes and returns the first ready service.
    pub(crate) fn take(&mut self) -> Option<ServiceKey> {
        let (_, service) = self.ready.pop_first()?;
        self.places.remove(&service);
        Some(service)
    }

    /// Marks a service as in progress until [`ServiceWorkQueue::end`].
    pub(crate) fn begin(&mut self, service: ServiceKey) {
        self.busy.insert(service.clone());
        self.sort(&service);
    }

    /// Marks a service as no longer in progress.
    pub(crate) fn end(&mut self, service: &ServiceKey) {
        self.busy.remove(service);
        self.sort(service);
    }

    /// The number of services in progress.
    pub(crate) fn busy(&self) -> usize {
        self.busy.len()
    }

    /// Queues a service, but holds it back until `until`.
    pub(crate) fn rest(&mut self, service: ServiceKey, until: Instant) {
        self.rests.set(service.clone(), until);
        self.insert(service.clone());
        self.sort(&service);
    }

    /// When the next delayed service is due.
    pub(crate) fn wakes(&self) -> Option<Instant> {
        self.rests.first()
    }

    /// Makes the delayed services that are due ready.
    pub(crate) fn wake(&mut self, now: Instant) {
        while let Some(service) = self.rests.due(now) {
            self.sort(&service);
        }
    }

    /// Adds a queued service to the ready set or removes it, according to its state.
    fn sort(&mut self, service: &ServiceKey) {
        let Some(place) = self.places.get(service) else { return };
        if self.busy.contains(service) || self.rests.contains(service) {
            self.ready.remove(place);
        } else {
            self.ready.insert(*place, service.clone());
        }
    }
}

impl Extend<ServiceKey> for Queue {
    fn extend<T: IntoIterator<Item = ServiceKey>>(&mut self, services: T) {
        services.into_iter().for_each(|service| self.insert(service));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn service(name: &str) -> ServiceKey {
        ServiceKey::parse(&format!("shop/{name}")).unwrap()
    }

    #[test]
    fn who_changes_all_the_time_does_not_get_before_who_waits() {
        let mut queue = Queue::default();
        queue.extend(["a", "z", "a"].map(service));
        let mut served = Vec::new();
        for _ in 0..4 {
            served.extend(queue.take());
            queue.insert(service("a"));
        }
        assert_eq!(served, ["a", "z", "a", "a"].map(service));
        assert_eq!((queue.take(), queue.take()), (Some(service("a")), None));
        assert_eq!((queue.ready.len(), queue.places.len()), (0, 0));
    }

    #[test]
    fn who_is_worked_on_or_rests_keeps_its_place() {
        let (mut queue, start) = (Queue::default(), Instant::now());
        let later = start + Duration::from_secs(1);
        queue.begin(service("a"));
        queue.rest(service("b"), later);
        queue.extend(["a", "b", "c", "d"].map(service));
        assert_eq!((queue.take(), queue.busy()), (Some(service("c")), 1));
        queue.end(&service("a"));
        queue.wake(start);
        assert_eq!((queue.take(), queue.wakes()), (Some(service("a")), Some(later)));
        queue.wake(later);
        assert_eq!(
            (queue.take(), queue.take(), queue.take()),
            (Some(service("b")), Some(service("d")), None)
        );
        assert_eq!((queue.wakes(), queue.busy()), (None, 0));
    }

    /// A quadratic implementation would take hours.
    #[test]
    fn many_that_rest_are_in_nobody_s_way() {
        let (mut queue, start) = (Queue::default(), Instant::now());
        let later = start + Duration::from_secs(1);
        let (many, web) = (50_000, service("web"));
        (0..many).for_each(|n| queue.rest(service(&format!("resting-{n}")), later));
        for _ in 0..many {
            queue.insert(web.clone());
            queue.wake(start);
            assert_eq!((queue.take().as_ref(), queue.wakes()), (Some(&web), Some(later)));
        }
        queue.wake(later);
        assert_eq!(std::iter::from_fn(|| queue.take()).count(), many);
    }
}
