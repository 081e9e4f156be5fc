//! Fetches the key sets (JWKS) of the issuers that token rules name, and hands them to the proxies' streams.
//!
//! Every replica fetches for its own proxies. Each fetch is a task of its own, so no issuer waits for another.

mod address_filter;
mod fetch;
mod metrics;
pub(crate) mod report;
mod schedule;
pub(crate) mod store;
mod subscriber;
#[cfg(test)]
pub(crate) mod testing;

pub(crate) use fetch::KeyFetcher;
pub use metrics::KeyMetrics;
pub(crate) use subscriber::KeySetSubscriber;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use schedule::FetchSchedule;
use sealane_agent_model::catalog::LocalCatalog;
use sealane_agent_model::token_keys::KeySetStatuses;
use sealane_runtime::watch_ext::next_change;
use sealane_trust::clock;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;

/// The channels between the key controller and the rest of the agent.
#[derive(Debug, Clone, Default)]
pub struct KeySetChannels {
    pub(crate) statuses: watch::Sender<Arc<KeySetStatuses>>,
    /// The IDs of the key sets that proxies want refreshed, until the controller takes them.
    pub(crate) refresh_requests: watch::Sender<BTreeSet<String>>,
}

impl KeySetChannels {
    fn take_refresh_requests(&self) -> BTreeSet<String> {
        let mut taken = BTreeSet::new();
        self.refresh_requests.send_if_modified(|ids| {
            taken = std::mem::take(ids);
            false
        });
        taken
    }
}

/// Runs the fetches that [`FetchSchedule`] asks for.
pub(crate) struct KeyController {
    pub(crate) catalog: watch::Receiver<Option<Arc<LocalCatalog>>>,
    /// At the start, its statuses are the stored keys.
    pub(crate) channels: KeySetChannels,
    pub(crate) fetcher: Arc<KeyFetcher>,
    pub(crate) metrics: KeyMetrics,
}

impl KeyController {
    /// Runs until it is dropped.
    pub(crate) async fn run(mut self) {
        let mut schedule = FetchSchedule::new(KeySetStatuses::clone(&self.channels.statuses.borrow()));
        let mut requests = self.channels.refresh_requests.subscribe();
        let mut fetches = FuturesUnordered::new();
        let mut policies = None;
        loop {
            let now = || Instant::now().into_std();
            let due = schedule.next_due().map(Instant::from_std);
            let has_new_policies = |catalog: &Option<Arc<LocalCatalog>>| {
                catalog
                    .as_ref()
                    .is_some_and(|new| policies.as_ref().is_none_or(|old| !Arc::ptr_eq(old, &new.policies)))
            };
            tokio::select! {
                Some(catalog) = async { self.catalog.wait_for(has_new_policies).await.ok()?.clone() } => {
                    schedule.set_policies(policies.insert(catalog.policies.clone()), now());
                }
                Some(joined) = fetches.next() => {
                    let (id, result): (String, _) = Result::expect(joined, "a key fetch panicked");
                    self.metrics.count_fetch(Result::is_ok(&result));
                    schedule.finish(&id, result, now(), clock::now());
                }
                () = next_change(&mut requests) => {
                    self.channels.take_refresh_requests().iter().for_each(|id| schedule.request_refresh(id));
                }
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
            }
            for (id, source) in schedule.start_due(now()) {
                let fetcher = self.fetcher.clone();
                fetches.push(AbortOnDropHandle::new(tokio::spawn(async move {
                    (id, fetcher.fetch(&source).await)
                })));
            }
            if **self.channels.statuses.borrow() != *schedule.statuses() {
                self.channels.statuses.send_replace(Arc::new(schedule.statuses().clone()));
            }
            self.metrics.set_statuses(schedule.statuses());
        }
    }
}
