//! Joins the compiled routes with what the proxies and the servers support, for the sinks and for `sealane status`.

use super::ProxyConfig;
use crate::app::agent::Agent;
use crate::app::handles::Handles;
use crate::connection_stats::ProxyStatsCollector;
use crate::uplink::CatalogStreamState;
use sealane_agent_model::ingress::IngressState;
use sealane_agent_model::proxy_config::{ProxyStatus, SharedProxyConfig};
use sealane_agent_model::routing::{ProxyNames, RouteStatuses, RouteSupport};
use sealane_agent_model::view::CachedView;
use sealane_agent_source::SourceStatusPublisher;
use sealane_core::diagnostics::route_coverage::ImporterCoverage;
use sealane_proto::hello::FEATURE_TRAFFIC_POLICY_V2;
use sealane_runtime::watch_ext::next_change;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The least time between two updates. Each scans all proxies, and all routes if one changed.
const MIN_UPDATE_INTERVAL: Duration = Duration::from_millis(200);

/// The inputs and outputs of [`RouteStatusBuilder::run`].
pub(super) struct RouteStatusBuilder {
    common: watch::Receiver<Option<Arc<SharedProxyConfig>>>,
    ingress: watch::Receiver<Option<Arc<IngressState>>>,
    /// Whether the first statuses wait for the Gateways, so that a restart does not delete their status files.
    awaits_ingress: bool,
    cached_view: watch::Receiver<Arc<CachedView>>,
    catalog_stream: watch::Receiver<CatalogStreamState>,
    proxies: watch::Receiver<BTreeMap<u64, ProxyStatus>>,
    other_proxies: watch::Receiver<Vec<ProxyStatus>>,
    importers: watch::Receiver<Vec<ImporterCoverage>>,
    summaries: ProxyStatsCollector,
    statuses: watch::Sender<Option<RouteStatuses>>,
    problems: SourceStatusPublisher,
}

impl RouteStatusBuilder {
    pub(super) fn new(config: &ProxyConfig, agent: &Agent, handles: &Handles) -> Self {
        RouteStatusBuilder {
            common: config.common.subscribe(),
            ingress: config.ingress.subscribe(),
            awaits_ingress: !agent.own.on_kubernetes,
            cached_view: handles.uplink.cached_view.clone(),
            catalog_stream: handles.uplink.catalog_stream.clone(),
            proxies: handles.proxies.registry.subscribe(),
            other_proxies: handles.proxies.of_other_replicas.clone(),
            importers: handles.uplink.importer_coverage.clone(),
            summaries: handles.proxies.connection_stats.clone(),
            statuses: config.route_statuses.clone(),
            problems: handles.source.status.clone(),
        }
    }

    pub(super) async fn run(mut self, stop: CancellationToken) {
        loop {
            self.update();
            let is_started = self.statuses.borrow().is_some();
            let changed = async {
                if is_started {
                    tokio::time::sleep(MIN_UPDATE_INTERVAL).await;
                }
                tokio::select! {
                    () = next_change(&mut self.common) => {}
                    () = next_change(&mut self.ingress) => {}
                    () = next_change(&mut self.cached_view) => {}
                    () = next_change(&mut self.catalog_stream) => {}
                    () = next_change(&mut self.proxies) => {}
                    () = next_change(&mut self.other_proxies) => {}
                    () = next_change(&mut self.importers) => {}
                }
            };
            if stop.run_until_cancelled(changed).await.is_none() {
                return;
            }
        }
    }

    fn update(&mut self) {
        let support = Arc::new(self.support());
        let ingress = self.ingress.borrow_and_update().clone();
        let Some(tables) = self.common.borrow_and_update().as_ref().map(|common| common.routes.clone())
        else {
            return;
        };
        if self.awaits_ingress && ingress.is_none() {
            return;
        }
        let is_same = |old: &RouteStatuses| {
            Arc::ptr_eq(&old.tables, &tables)
                && old.support == support
                && old.ingress.as_ref().map(Arc::as_ptr) == ingress.as_ref().map(Arc::as_ptr)
        };
        if self.statuses.borrow().as_ref().is_some_and(is_same) {
            return;
        }
        let statuses = RouteStatuses { tables, support, ingress };
        self.summaries.set_route_findings(statuses.findings());
        self.problems.route_problems(statuses.problems());
        self.summaries.set_route_coverage(statuses.coverage());
        self.statuses.send_replace(Some(statuses));
    }

    fn support(&mut self) -> RouteSupport {
        let are_servers_outdated = self.catalog_stream.borrow_and_update().lacks_routes();
        let is_removed = self.cached_view.borrow_and_update().is_removed();
        let (own, others) = (self.proxies.borrow_and_update(), self.other_proxies.borrow_and_update());
        let names = |is_selected: fn(&ProxyStatus) -> bool| {
            let [sidecars, gateways] = ["sidecar", "gateway"].map(|role| {
                let all = own.values().chain(others.iter());
                all.filter(|proxy| is_selected(proxy) && proxy.role == role).map(ProxyStatus::name).collect()
            });
            ProxyNames { sidecars, gateways }
        };
        RouteSupport {
            are_servers_outdated,
            is_removed,
            without_routes: names(|proxy| proxy.is_outdated),
            without_traffic_policy_v2: names(|proxy| proxy.lacks(FEATURE_TRAFFIC_POLICY_V2)),
            importers: self
                .importers
                .borrow_and_update()
                .iter()
                .map(|c| (c.service.clone(), c.clone()))
                .collect(),
        }
    }
}
