//! Translates the Gateways after each change. Every replica does, because each serves proxies.

use super::Agent;
use super::tasks::TaskSupervisor;
use sealane_agent_ingress::inputs::IngressOptions;
use sealane_agent_model::index::ClusterIndex;
use sealane_agent_model::ingress::IngressStateBuilder;
use sealane_runtime::watch_ext::next_change;
use std::sync::{Arc, PoisonError, RwLock};
use tokio_util::sync::CancellationToken;

impl Agent {
    pub(super) fn spawn_ingress_translation(
        &self,
        tasks: &TaskSupervisor,
        stop: &CancellationToken,
        index: Arc<RwLock<ClusterIndex>>,
        options: IngressOptions,
    ) {
        let (mut common, mut versions) =
            (self.channels.common.subscribe(), self.channels.ingress_versions.subscribe());
        let (published, stop) = (self.channels.ingress.clone(), stop.clone());
        let mut builder = IngressStateBuilder::new(options);
        tasks.spawn(async move {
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
