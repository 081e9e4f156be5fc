//! Starts the loops that fetch, store and report the keys of token issuers.

use super::ProxyConfig;
use crate::app::agent::Agent;
use crate::app::handles::Handles;
use crate::app::platform::AgentPlatform;
use crate::token_keys::{KeyController, KeyFetcher, report, store};
use sealane_agent_model::token_keys::KeySetStatuses;
use sealane_runtime::egress::Egress;
use sealane_trust::clock;
use std::sync::Arc;

impl ProxyConfig {
    /// Publishes the stored keys before it returns, so that a proxy's first delta has them.
    pub(in crate::app) fn start_token_keys(
        &self,
        agent: &Agent,
        handles: &Handles,
        platform: &AgentPlatform,
    ) {
        let (Agent { tasks, stop, .. }, path) = (agent, agent.state.token_keys());
        let stored = Arc::new(store::load(&path, clock::now()).unwrap_or_else(|error| {
            tracing::error!(%error, path = %path.display(), "cannot use the stored keys of token issuers: fetching them again");
            KeySetStatuses::new()
        }));
        self.key_sets.statuses.send_replace(stored.clone());
        tasks.spawn(store::persist(path, stored, self.key_sets.statuses.subscribe(), stop.clone()));
        let controller = KeyController {
            catalog: handles.source.catalog.clone(),
            channels: self.key_sets.clone(),
            fetcher: Arc::new(
                KeyFetcher::new(Egress::from_env(), agent.args.jwks_allowed_ranges.clone())
                    .with_api_server(platform.kube_client()),
            ),
            metrics: handles.metrics.token_keys.clone(),
        };
        let reports = report::publish(
            handles.source.catalog.clone(),
            self.key_sets.statuses.subscribe(),
            self.key_errors.clone(),
        );
        let stop = stop.clone();
        tasks.spawn(async move {
            stop.run_until_cancelled(futures::future::join(controller.run(), reports)).await;
        });
    }
}
