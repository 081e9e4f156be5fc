//! Translates the Gateways after each change. Every replica does, because each serves proxies.

use super::ProxyConfig;
use crate::app::agent::Agent;
use crate::app::handles::Handles;
use crate::app::platform::AgentPlatform;
use sealane_agent_model::ingress::IngressStateBuilder;
use sealane_runtime::watch_ext::next_change;
use std::sync::PoisonError;

impl ProxyConfig {
    /// Does nothing if the agent runs no Gateways.
    pub(in crate::app) fn start_ingress_translation(
        &self,
        agent: &Agent,
        handles: &Handles,
        platform: &AgentPlatform,
    ) {
        let Some(options) = platform.ingress_options(agent.args.ingress_namespaces.clone()) else { return };
        let (mut common, mut versions) = (self.common.subscribe(), handles.source.ingress_versions.clone());
        let (index, published, stop) =
            (handles.source.index.clone(), self.ingress.clone(), agent.stop.clone());
        let mut builder = IngressStateBuilder::new(options);
        agent.tasks.spawn(async move {
            loop {
                // The shared configuration exists only once the cluster's Services and its imports are known.
                let config = common.borrow_and_update().clone();
                let next = config.and_then(|config| {
                    builder.update(&index.read().unwrap_or_else(PoisonError::into_inner), &config)
                });
                if next.is_some() {
                    published.send_replace(next);
                }
                tokio::select! {
                    () = stop.cancelled() => return,
                    () = next_change(&mut common) => {}
                    () = next_change(&mut versions) => {}
                }
            }
        });
    }
}
