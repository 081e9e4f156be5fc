//! Turns the cluster's ForeignMeshes and ForeignServices into configuration for the proxies, and into reports.

use super::ProxyConfig;
use crate::app::agent::Agent;
use crate::app::handles::Handles;
use crate::connection_stats::ProxyStatsCollector;
use crate::foreign_bundles::BundleFollower;
use sealane_agent_identity::federation_client::FederationClient;
use sealane_agent_identity::root_rotation::reconciler::PublishedRoots;
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_model::catalog::{LocalCatalog, LocalCluster};
use sealane_agent_model::foreign::{ForeignConfig, ForeignInputs};
use sealane_agent_model::view::CachedView;
use sealane_agent_sink::kubernetes::foreign_status::ForeignStatuses;
use sealane_core::name::ServiceKey;
use sealane_runtime::watch_ext::{next_change, send_if_changed};
use sealane_trust::clock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// The least time between two updates. Each scans all exports, and the roots of all peers.
const MIN_UPDATE_INTERVAL: Duration = Duration::from_millis(250);
/// How often due fetches and expired roots are looked for, while there is a mesh.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// The inputs and outputs of [`ForeignMeshController::run`].
pub(super) struct ForeignMeshController {
    own: Arc<LocalCluster>,
    federation: Arc<FederationClient>,
    leadership: Leadership,
    bundles: BundleFollower,
    roots: watch::Receiver<PublishedRoots>,
    cached_view: watch::Receiver<Arc<CachedView>>,
    catalog: watch::Receiver<Option<Arc<LocalCatalog>>>,
    service_errors: watch::Receiver<Arc<BTreeMap<ServiceKey, String>>>,
    config: watch::Sender<Option<Arc<ForeignConfig>>>,
    statuses: watch::Sender<ForeignStatuses>,
    summaries: ProxyStatsCollector,
}

impl ForeignMeshController {
    pub(super) fn new(config: &ProxyConfig, agent: &Agent, handles: &Handles) -> Self {
        ForeignMeshController {
            own: agent.own.clone(),
            federation: agent.store.clone(),
            leadership: handles.election.leadership.clone(),
            bundles: BundleFollower::new(agent.key_store.clone()),
            roots: handles.roots.published.clone(),
            cached_view: handles.uplink.cached_view.clone(),
            catalog: handles.source.catalog.clone(),
            service_errors: handles.sinks.service_errors.clone(),
            config: config.foreign.clone(),
            statuses: config.foreign_statuses.clone(),
            summaries: handles.proxies.connection_stats.clone(),
        }
    }

    pub(super) async fn run(mut self, stop: CancellationToken) {
        let updates = async {
            loop {
                self.update().await;
                let has_meshes = self.config.borrow().as_ref().map(|config| !config.meshes.is_empty());
                if has_meshes.is_some() {
                    sleep(MIN_UPDATE_INTERVAL).await;
                }
                tokio::select! {
                    () = sleep(TICK_INTERVAL), if has_meshes == Some(true) => {}
                    () = self.bundles.fetched.notified() => {}
                    () = next_change(&mut self.catalog) => {}
                    () = next_change(&mut self.cached_view) => {}
                    () = next_change(&mut self.service_errors) => {}
                }
            }
        };
        stop.run_until_cancelled(updates).await;
    }

    async fn update(&mut self) {
        let cached_view = self.cached_view.borrow_and_update().clone();
        let service_errors = self.service_errors.borrow_and_update().clone();
        let Some(catalog) = self.catalog.borrow_and_update().clone() else { return };
        self.own = self.own.with_roots(&self.roots.borrow().bundle);
        let (federation, now) = (self.federation.roots(), clock::now());
        let inputs = ForeignInputs {
            own: &self.own,
            federation: &federation,
            cached_view: &cached_view,
            catalog: &catalog,
        };
        let meshes = inputs.accept_meshes();
        self.bundles.update(&inputs, &meshes.accepted, now).await;
        let (config, reports) =
            inputs.resolve(meshes, |name, spec| self.bundles.trust(name, spec, now), &service_errors);
        send_if_changed(&self.config, Some(Arc::new(config)));
        // To the servers, a working exit is an ordinary export.
        let reported = reports.iter().filter(|report| report.mesh.is_some() || !report.health.is_usable());
        self.summaries.set_foreign_reports(reported.cloned().collect());
        send_if_changed(&self.statuses, (catalog.foreign.clone(), reports));
        self.bundles.save(self.leadership.may_write()).await;
    }
}
