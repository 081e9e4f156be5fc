//! The FIFO work queue of services. In any other order a service could starve when changes arrive faster than the API server
//! accepts writes.
//!
//! Invariant: a service that is being reconciled or is in backoff keeps its position and does not block others. Taking the
//! next one never scans the waiting services.

use crate::kubernetes::timers::KeyedTimers;
use sealane_core::name::ServiceKey;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// A queue that holds each service once, at its first position.
#[derive(Debug, Default)]
pub(crate) struct ServiceWorkQueue {
    positions: BTreeMap<ServiceKey, u64>,
    /// The services that can be reconciled now, by position.
    ready: BTreeMap<u64, ServiceKey>,
    busy: BTreeSet<ServiceKey>,
    delayed: KeyedTimers<ServiceKey>,
    next: u64,
}

impl ServiceWorkQueue {
    /// Appends a service unless it is already queued.
    pub(crate) fn insert(&mut self, service: ServiceKey) {
        if !self.positions.contains_key(&service) {
            self.positions.insert(service.clone(), self.next);
            self.next += 1;
            self.update_ready(&service);
        }
    }

    /// Removes and returns the first ready service.
    pub(crate) fn take(&mut self) -> Option<ServiceKey> {
        let (_, service) = self.ready.pop_first()?;
        self.positions.remove(&service);
        Some(service)
    }

    /// Marks a service as in progress until [`ServiceWorkQueue::end`].
    pub(crate) fn begin(&mut self, service: ServiceKey) {
        self.busy.insert(service.clone());
        self.update_ready(&service);
    }

    /// Marks a service as no longer in progress.
    pub(crate) fn end(&mut self, service: &ServiceKey) {
        self.busy.remove(service);
        self.update_ready(service);
    }

    /// The number of services in progress.
    pub(crate) fn busy(&self) -> usize {
        self.busy.len()
    }

    /// Queues a service, but holds it back until `until`.
    pub(crate) fn insert_after(&mut self, service: ServiceKey, until: Instant) {
        self.delayed.set(service.clone(), until);
        self.insert(service.clone());
        self.update_ready(&service);
    }

    /// When the next delayed service is due.
    pub(crate) fn next_wakeup(&self) -> Option<Instant> {
        self.delayed.next_deadline()
    }

    /// Moves the services whose delay has ended to the ready set.
    pub(crate) fn release_due(&mut self, now: Instant) {
        while let Some(service) = self.delayed.pop_due(now) {
            self.update_ready(&service);
        }
    }

    /// Adds a queued service to the ready set or removes it, according to its state.
    fn update_ready(&mut self, service: &ServiceKey) {
        let Some(position) = self.positions.get(service) else { return };
        if self.busy.contains(service) || self.delayed.contains(service) {
            self.ready.remove(position);
        } else {
            self.ready.insert(*position, service.clone());
        }
    }
}

impl Extend<ServiceKey> for ServiceWorkQueue {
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
    fn frequently_changing_service_does_not_starve_others() {
        let mut queue = ServiceWorkQueue::default();
        queue.extend(["a", "z", "a"].map(service));
        let mut served = Vec::new();
        for _ in 0..4 {
            served.extend(queue.take());
            queue.insert(service("a"));
        }
        assert_eq!(served, ["a", "z", "a", "a"].map(service));
        assert_eq!((queue.take(), queue.take()), (Some(service("a")), None));
        assert_eq!((queue.ready.len(), queue.positions.len()), (0, 0));
    }

    #[test]
    fn busy_or_delayed_service_keeps_its_position() {
        let (mut queue, start) = (ServiceWorkQueue::default(), Instant::now());
        let later = start + Duration::from_secs(1);
        queue.begin(service("a"));
        queue.insert_after(service("b"), later);
        queue.extend(["a", "b", "c", "d"].map(service));
        assert_eq!((queue.take(), queue.busy()), (Some(service("c")), 1));
        queue.end(&service("a"));
        queue.release_due(start);
        assert_eq!((queue.take(), queue.next_wakeup()), (Some(service("a")), Some(later)));
        queue.release_due(later);
        assert_eq!(
            (queue.take(), queue.take(), queue.take()),
            (Some(service("b")), Some(service("d")), None)
        );
        assert_eq!((queue.next_wakeup(), queue.busy()), (None, 0));
    }

    /// With 50,000 delayed services, a quadratic work queue would make this test take hours.
    #[test]
    fn many_delayed_services_do_not_slow_the_queue() {
        let (mut queue, start) = (ServiceWorkQueue::default(), Instant::now());
        let later = start + Duration::from_secs(1);
        let (many, web) = (50_000, service("web"));
        (0..many).for_each(|n| queue.insert_after(service(&format!("resting-{n}")), later));
        for _ in 0..many {
            queue.insert(web.clone());
            queue.release_due(start);
            assert_eq!((queue.take().as_ref(), queue.next_wakeup()), (Some(&web), Some(later)));
        }
        queue.release_due(later);
        assert_eq!(std::iter::from_fn(|| queue.take()).count(), many);
    }
}
