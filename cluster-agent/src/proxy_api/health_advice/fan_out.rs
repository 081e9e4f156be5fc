//! Decides which proxy gets which advice, and when. It has no I/O or clock.
//!
//! Reports drive the repeats, so advice expires at the proxies when the reports stop.

use sealane_balance::HealthAdvisor;
use sealane_balance::advice::ClusterAdvice;
use sealane_core::name::ServiceKey;
use sealane_proto_policy::health_advice::{HealthAdvice, HealthReport, MAX_PORTS, ServicePort};
use std::collections::{BTreeMap, BTreeSet};

/// The most ports with an advisor. Reports about further ports are ignored, and their callers learn alone.
const MAX_ADVISORS: usize = 4_096;
/// The shortest time between two messages about a port.
const MIN_PUBLISH_INTERVAL_MS: u64 = 1_000;
/// Unchanged advice is repeated after this time. It is below the 5 s between reports, so that their jitter skips no repeat.
const REPEAT_INTERVAL_MS: u64 = 4_000;
/// Advice that was published longer ago is not sent to a new subscriber or a slow proxy.
const MAX_ADVICE_AGE_MS: u64 = 10_000;
/// The results in a caller's more frequent reports are ignored, so that it cannot outvote the others.
const MIN_REPORT_INTERVAL_MS: u64 = 1_000;
/// A proxy gets the advice about a service for this long after it has reported a call.
const SUBSCRIPTION_TTL_MS: u64 = 300_000;
/// The same for the services that have advice when the proxy connects. Its application may need this long to start.
const INITIAL_SUBSCRIPTION_TTL_MS: u64 = 60_000;
/// How often reports and connections trigger the removal of empty advisors.
const SWEEP_INTERVAL_MS: u64 = 5_000;

/// What the shell must do after a change.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Effects {
    /// The proxies that have new advice to take.
    pub(super) wake: BTreeSet<u64>,
    /// The ports for [`FanOut::publish_deferred`], each with its delay in milliseconds.
    pub(super) deferred: Vec<(ServicePort, u64)>,
}

#[derive(Debug, Default)]
struct PortState {
    advisor: HealthAdvisor,
    published: Vec<ClusterAdvice>,
    published_ms: Option<u64>,
    /// Whether a change waits for the rate limit.
    is_deferred: bool,
}

impl PortState {
    fn is_recent(&self, now: u64) -> bool {
        self.published_ms.is_some_and(|at| now < at + MAX_ADVICE_AGE_MS)
    }

    fn has_advice(&self, now: u64) -> bool {
        self.is_recent(now) && !self.published.is_empty()
    }
}

#[derive(Debug, Default)]
struct Subscriber {
    /// Proxies with the same number count as one caller.
    caller: u64,
    /// When the subscription to each service expires.
    services: BTreeMap<ServiceKey, u64>,
    /// The ports whose advice the proxy has not taken yet.
    pending: BTreeSet<ServicePort>,
    next_report_ms: u64,
}

/// The advisors of all ports, and the subscriptions of all proxies.
#[derive(Debug, Default)]
pub(super) struct FanOut {
    ports: BTreeMap<ServicePort, PortState>,
    proxies: BTreeMap<u64, Subscriber>,
    /// The index of [`Subscriber::services`].
    subscribers: BTreeMap<ServiceKey, BTreeSet<u64>>,
    next_sweep_ms: u64,
}

impl FanOut {
    /// Adds a proxy, and subscribes it to the services that have advice now.
    pub(super) fn connect(
        &mut self,
        proxy: u64,
        caller: u64,
        may_call: impl Fn(&ServiceKey) -> bool,
        now: u64,
    ) -> Effects {
        self.sweep(now);
        self.proxies.insert(proxy, Subscriber { caller, ..Subscriber::default() });
        let advised =
            self.ports.iter().filter(|((service, _), port)| port.has_advice(now) && may_call(service));
        let services: BTreeSet<_> = advised.map(|((service, _), _)| service.clone()).collect();
        let mut effects = Effects::default();
        for service in &services {
            self.subscribe(proxy, service, INITIAL_SUBSCRIPTION_TTL_MS, now, &mut effects);
        }
        effects
    }

    pub(super) fn disconnect(&mut self, proxy: u64) {
        self.expire_subscriptions(proxy, u64::MAX);
        self.proxies.remove(&proxy);
    }

    /// Records a report, which must name only ports that the proxy may call.
    pub(super) fn record(&mut self, proxy: u64, report: HealthReport, now: u64) -> Effects {
        let mut effects = Effects::default();
        self.sweep(now);
        self.expire_subscriptions(proxy, now);
        for service in report.called.iter().chain(report.ports.keys().map(|(service, _)| service)) {
            self.subscribe(proxy, service, SUBSCRIPTION_TTL_MS, now, &mut effects);
        }
        let Some(reporter) = self.proxies.get_mut(&proxy) else { return effects };
        if report.ports.is_empty() || now < reporter.next_report_ms {
            return effects;
        }
        reporter.next_report_ms = now + MIN_REPORT_INTERVAL_MS;
        let caller = reporter.caller;
        for (key, clusters) in report.ports {
            if self.ports.len() < MAX_ADVISORS || self.ports.contains_key(&key) {
                self.ports.entry(key.clone()).or_default().advisor.record(caller, &clusters, now);
                self.publish(&key, now, &mut effects);
            }
        }
        effects
    }

    /// Publishes a change that has waited for the rate limit.
    pub(super) fn publish_deferred(&mut self, key: &ServicePort, now: u64) -> Effects {
        let mut effects = Effects::default();
        if let Some(port) = self.ports.get_mut(key) {
            port.is_deferred = false;
        }
        self.publish(key, now, &mut effects);
        effects
    }

    /// The next message for a proxy, with the latest advice of each pending port.
    pub(super) fn take(&mut self, proxy: u64, now: u64) -> Option<HealthAdvice> {
        let pending = &mut self.proxies.get_mut(&proxy)?.pending;
        let advice = std::iter::from_fn(|| pending.pop_first()).filter_map(|key| {
            let clusters = self.ports.get(&key).filter(|port| port.is_recent(now))?.published.clone();
            Some((key, clusters))
        });
        Some(HealthAdvice(advice.take(MAX_PORTS).collect())).filter(|advice| !advice.0.is_empty())
    }

    /// Queues a port's advice for its subscribers, if it has changed or is due for a repeat.
    fn publish(&mut self, key: &ServicePort, now: u64, effects: &mut Effects) {
        let Some(port) = self.ports.get_mut(key).filter(|port| !port.is_deferred) else { return };
        let advice = port.advisor.advice(now);
        let age_ms = port.published_ms.map_or(u64::MAX, |at| now.saturating_sub(at));
        if advice == port.published && (advice.is_empty() || age_ms < REPEAT_INTERVAL_MS) {
            return;
        }
        if age_ms < MIN_PUBLISH_INTERVAL_MS {
            port.is_deferred = true;
            effects.deferred.push((key.clone(), MIN_PUBLISH_INTERVAL_MS - age_ms));
            return;
        }
        (port.published, port.published_ms) = (advice, Some(now));
        for proxy in self.subscribers.get(&key.0).into_iter().flatten() {
            if let Some(subscriber) = self.proxies.get_mut(proxy)
                && subscriber.services.get(&key.0).is_some_and(|expires_ms| now < *expires_ms)
                && subscriber.pending.len() < MAX_ADVISORS
            {
                subscriber.pending.insert(key.clone());
                effects.wake.insert(*proxy);
            }
        }
    }

    /// Adds or renews a subscription. A new subscriber gets the service's current advice.
    fn subscribe(&mut self, proxy: u64, service: &ServiceKey, ttl_ms: u64, now: u64, effects: &mut Effects) {
        let Some(subscriber) = self.proxies.get_mut(&proxy) else { return };
        if subscriber.services.insert(service.clone(), now + ttl_ms).is_some() {
            return;
        }
        self.subscribers.entry(service.clone()).or_default().insert(proxy);
        let ports = self.ports.range((service.clone(), 0)..=(service.clone(), u16::MAX));
        for (key, _) in ports.filter(|(_, port)| port.has_advice(now)) {
            subscriber.pending.insert(key.clone());
            effects.wake.insert(proxy);
        }
    }

    fn expire_subscriptions(&mut self, proxy: u64, now: u64) {
        let Some(subscriber) = self.proxies.get_mut(&proxy) else { return };
        subscriber.services.retain(|service, expires_ms| {
            let is_expired = now >= *expires_ms;
            if is_expired && let Some(proxies) = self.subscribers.get_mut(service) {
                proxies.remove(&proxy);
                if proxies.is_empty() {
                    self.subscribers.remove(service);
                }
            }
            !is_expired
        });
    }

    /// Drops the advisors whose reports have all expired.
    fn sweep(&mut self, now: u64) {
        if now < self.next_sweep_ms {
            return;
        }
        self.next_sweep_ms = now + SWEEP_INTERVAL_MS;
        self.ports.retain(|_, port| !port.advisor.is_empty(now));
    }
}

#[cfg(test)]
mod tests;
