//! Starts the loops that fetch, store and report the keys of token issuers.

use super::Agent;
use super::tasks::TaskSupervisor;
use crate::token_keys::{KeyController, KeyFetcher, report, store};
use sealane_agent_model::token_keys::KeySetStatuses;
use sealane_runtime::egress::Egress;
use sealane_trust::clock;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

impl Agent {
    /// Publishes the stored keys before it returns, so that a proxy's first delta has them.
    pub(super) fn spawn_token_keys(&self, tasks: &TaskSupervisor, stop: &CancellationToken) {
        let (c, path) = (&self.channels, self.state.token_keys());
        let stored = Arc::new(store::load(&path, clock::now()).unwrap_or_else(|error| {
            tracing::error!(%error, path = %path.display(), "cannot use the stored keys of token issuers: fetching them again");
            KeySetStatuses::new()
        }));
        c.key_sets.statuses.send_replace(stored.clone());
        tasks.spawn(store::persist(path, stored, c.key_sets.statuses.subscribe(), stop.clone()));
        let controller = KeyController {
            catalog: c.catalog.subscribe(),
            channels: c.key_sets.clone(),
            fetcher: Arc::new(KeyFetcher::new(Egress::from_env(), self.args.jwks_allowed_ranges.clone())),
            metrics: self.metrics.token_keys.clone(),
        };
        let reports =
            report::publish(c.catalog.subscribe(), c.key_sets.statuses.subscribe(), c.key_errors.clone());
        let stop = stop.clone();
        tasks.spawn(async move {
            stop.run_until_cancelled(futures::future::join(controller.run(), reports)).await;
        });
    }
}
