//! Pools the health reports of this replica's proxies, and wakes the streams that have advice to send. `fan_out` decides.
//!
//! Invariant: advice is only in memory, and no timer runs unless a change of advice waits for its rate limit.

mod fan_out;

use fan_out::{Effects, FanOut};
use sealane_core::name::ServiceKey;
use sealane_proto_policy::health_advice::{HealthAdvice, HealthReport, ServicePort};
use sealane_runtime::monotonic_clock::now_ms;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;

#[derive(Debug, Default)]
struct State {
    fan_out: FanOut,
    wakers: BTreeMap<u64, Arc<Notify>>,
}

/// The health advice of all ports, and its subscribers.
#[derive(Debug, Clone, Default)]
pub struct AdviceRegistry(Arc<Mutex<State>>);

impl AdviceRegistry {
    fn state(&self) -> MutexGuard<'_, State> {
        // Ignore poisoning: a half-done update only loses advice.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds the stream of a proxy. It gets the current advice about the services that it may call.
    pub(super) fn subscribe(
        &self,
        proxy: u64,
        caller: u64,
        may_call: impl Fn(&ServiceKey) -> bool,
    ) -> AdviceSubscriber {
        let waker = Arc::<Notify>::default();
        self.state().wakers.insert(proxy, Arc::clone(&waker));
        self.update(|fan_out, now| fan_out.connect(proxy, caller, may_call, now));
        AdviceSubscriber { registry: self.clone(), proxy, waker }
    }

    fn update(&self, change: impl FnOnce(&mut FanOut, u64) -> Effects) {
        let mut state = self.state();
        let Effects { wake, deferred } = change(&mut state.fan_out, now_ms());
        wake.iter().filter_map(|proxy| state.wakers.get(proxy)).for_each(|waker| waker.notify_one());
        deferred.into_iter().for_each(|(port, delay_ms)| self.publish_later(port, delay_ms));
    }

    fn publish_later(&self, port: ServicePort, delay_ms: u64) {
        let registry = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
            registry.update(|fan_out, now| fan_out.publish_deferred(&port, now));
        });
    }
}

/// One proxy's stream. Dropping it ends its subscriptions.
#[derive(Debug)]
pub(super) struct AdviceSubscriber {
    registry: AdviceRegistry,
    proxy: u64,
    waker: Arc<Notify>,
}

impl AdviceSubscriber {
    /// Records a report of the proxy.
    pub(super) fn record(&self, report: HealthReport) {
        self.registry.update(|fan_out, now| fan_out.record(self.proxy, report, now));
    }

    /// Waits until there may be advice to take.
    pub(super) async fn changed(&self) {
        self.waker.notified().await;
    }

    /// The next message for the proxy.
    pub(super) fn take(&self) -> Option<HealthAdvice> {
        let advice = self.registry.state().fan_out.take(self.proxy, now_ms());
        // One message may not hold all pending advice.
        advice.inspect(|_| self.waker.notify_one())
    }
}

impl Drop for AdviceSubscriber {
    fn drop(&mut self) {
        let mut state = self.registry.state();
        state.fan_out.disconnect(self.proxy);
        state.wakers.remove(&self.proxy);
    }
}
