//! The uplink: sends the catalog and the reports to the federation servers, receives the view, and renews the agent's
//! certificate.

use super::agent::Agent;
use super::handles::Handles;
use super::platform::AgentPlatform;
use crate::config_findings::watch_policies;
use crate::connection_stats::SummarySources;
use crate::displacement::{DisplacementSources, watch_displacements};
use crate::ingress_findings::watch_gateways;
use crate::route_queries::{ForeignSources, ListSources, RouteQuerySources};
use crate::uplink::diagnostics::QueryHandler;
use crate::uplink::{
    self, AccessLines, AccessReporter, CatalogStreamPublisher, CatalogStreamState, ExportLoop,
    ServiceErrorReceivers, ViewDiskStatus, ViewStreamState, ViewWatchLoop,
};
use sealane_agent_identity::ca::rotation_plan::BundleHolders;
use sealane_agent_identity::enroll::certificate_status::CertificateStanding;
use sealane_agent_identity::enroll::{self, CredentialRenewer};
use sealane_agent_identity::removal::RemovalSignal;
use sealane_agent_identity::state_dir::{ClusterMembership, StateDir, StateError};
use sealane_agent_model::desired::AcknowledgedExports;
use sealane_agent_model::view::{self, CachedView};
use sealane_core::diagnostics::route_coverage::ImporterCoverage;
use sealane_core::name::ServiceKey;
use sealane_core::reply::Refusal;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

const WRITE_RETRY_DELAY: Duration = Duration::from_secs(1);

pub(super) struct Uplink {
    cached_view: watch::Sender<Arc<CachedView>>,
    view_stream: watch::Sender<ViewStreamState>,
    on_disk: watch::Sender<ViewDiskStatus>,
    importer_coverage: watch::Sender<Vec<ImporterCoverage>>,
    catalog_stream: CatalogStreamPublisher,
    removal: RemovalSignal,
    standing: watch::Sender<CertificateStanding>,
    /// Descriptions of how AccessPolicies affect the callers of this cluster's exported services.
    access: watch::Sender<Arc<AccessLines>>,
}

pub(super) struct UplinkHandle {
    pub(super) cached_view: watch::Receiver<Arc<CachedView>>,
    pub(super) view_stream: watch::Receiver<ViewStreamState>,
    pub(super) on_disk: watch::Receiver<ViewDiskStatus>,
    /// Which callers of other clusters this cluster's routes miss.
    pub(super) importer_coverage: watch::Receiver<Vec<ImporterCoverage>>,
    pub(super) catalog_stream: watch::Receiver<CatalogStreamState>,
    pub(super) refused: watch::Receiver<Arc<BTreeMap<ServiceKey, Refusal>>>,
    pub(super) acknowledged: watch::Receiver<AcknowledgedExports>,
    /// Which clusters have not received this cluster's roots yet.
    pub(super) holders: watch::Receiver<Option<BundleHolders>>,
    /// The servers' warnings about expiring certificates.
    pub(super) expiring: watch::Receiver<Vec<String>>,
    pub(super) removal: watch::Receiver<Option<String>>,
    pub(super) standing: watch::Receiver<CertificateStanding>,
}

impl Uplink {
    /// Begins with what the previous run stored: the cached view, and whether the cluster was removed.
    pub(super) fn new(agent: &Agent) -> Result<(Self, UplinkHandle), StateError> {
        let cached_view = load_cached_view(&agent.state, &agent.credentials.membership);
        let on_disk = ViewDiskStatus { ephemeral: agent.args.ephemeral, ..ViewDiskStatus::default() };
        let uplink = Uplink {
            cached_view: watch::Sender::new(Arc::new(cached_view)),
            view_stream: watch::Sender::default(),
            on_disk: watch::Sender::new(on_disk),
            importer_coverage: watch::Sender::default(),
            catalog_stream: CatalogStreamPublisher::default(),
            removal: RemovalSignal::new(agent.state.removed()?),
            standing: watch::Sender::default(),
            access: watch::Sender::default(),
        };
        let handle = UplinkHandle {
            cached_view: uplink.cached_view.subscribe(),
            view_stream: uplink.view_stream.subscribe(),
            on_disk: uplink.on_disk.subscribe(),
            importer_coverage: uplink.importer_coverage.subscribe(),
            catalog_stream: uplink.catalog_stream.stream(),
            refused: uplink.catalog_stream.refused(),
            acknowledged: uplink.catalog_stream.acknowledged(),
            holders: uplink.catalog_stream.holders(),
            expiring: uplink.catalog_stream.expiring(),
            removal: uplink.removal.subscribe(),
            standing: uplink.standing.subscribe(),
        };
        Ok((uplink, handle))
    }

    pub(super) fn start(&self, agent: &Agent, handles: &Handles, platform: &AgentPlatform) {
        let Agent { tasks, stop, .. } = agent;
        tasks.spawn(uplink::run_catalog_stream(self.export_loop(agent, handles), stop.clone()));
        tasks.spawn(uplink::run_view_stream(self.view_watch_loop(agent, handles, platform), stop.clone()));
        let displacements = watch_displacements(DisplacementSources {
            own: agent.own.clone(),
            config: handles.config.common.clone(),
            cached_view: self.cached_view.subscribe(),
            index: handles.source.index.clone(),
            connection_stats: handles.proxies.connection_stats.clone(),
        });
        tasks.spawn(stop.clone().run_until_cancelled_owned(displacements));
        tasks.spawn(uplink::persist(
            agent.state.view(),
            agent.store.membership().federation,
            self.cached_view.subscribe(),
            self.on_disk.clone(),
            stop.clone(),
        ));
        let renewer = CredentialRenewer {
            key_store: agent.key_store.clone(),
            stored: agent.credentials.clone(),
            store: agent.store.clone(),
            leadership: handles.election.leadership.clone(),
            removal: self.removal.clone(),
            state: agent.state.clone(),
            cached_view: self.cached_view.clone(),
            projected: agent.args.projected.projected(agent.uid.clone()),
            join_token: agent.join_token.clone(),
            standing: self.standing.clone(),
        };
        renewer.publish_initial_standing();
        tasks.spawn(enroll::run_renewer(renewer, stop.clone()));
    }

    /// Keeps the reports about AccessPolicies and Gateways up to date, which the view stream sends to the servers.
    pub(super) fn start_policy_reporters(&self, agent: &Agent, handles: &Handles) {
        let (Agent { tasks, stop, .. }, Handles { source, proxies, config, .. }) = (agent, handles);
        let access = AccessReporter {
            index: source.index.clone(),
            catalog: source.catalog.clone(),
            proxies: proxies.registry.subscribe(),
            others: proxies.of_other_replicas.clone(),
            lines: self.access.clone(),
        };
        tasks.spawn(uplink::run_access_reporter(access, stop.clone()));
        let summaries = proxies.connection_stats.clone();
        let publish = move |findings| summaries.set_ingress_findings(findings);
        let gateways = watch_gateways(config.ingress.clone(), proxies.registry.subscribe(), publish);
        tasks.spawn(stop.clone().run_until_cancelled_owned(gateways));
        let summaries = proxies.connection_stats.clone();
        let publish = move |check| summaries.set_policy_check(check);
        let policies = watch_policies(handles.policy_status_inputs(), publish);
        tasks.spawn(stop.clone().run_until_cancelled_owned(policies));
    }

    pub(super) fn persist_removal(&self, agent: &Agent) {
        agent.tasks.spawn(persist_removal(agent.state.clone(), self.removal.subscribe(), agent.stop.clone()));
    }

    fn export_loop(&self, agent: &Agent, handles: &Handles) -> ExportLoop {
        ExportLoop {
            last_session_number: 0,
            leadership: handles.election.leadership.clone(),
            store: agent.store.clone(),
            instance: agent.instance,
            own: agent.own.clone(),
            uid: agent.uid.clone(),
            catalog: handles.source.catalog.clone(),
            lanes: handles.proxies.verdicts.clone(),
            external_addresses: handles.gateways.external_addresses.clone(),
            gateways: handles.gateways.liveness.clone(),
            roots: handles.roots.published.clone(),
            publisher: self.catalog_stream.clone(),
            removal: self.removal.clone(),
        }
    }

    fn view_watch_loop(&self, agent: &Agent, handles: &Handles, platform: &AgentPlatform) -> ViewWatchLoop {
        let Handles { source, proxies, .. } = handles;
        ViewWatchLoop {
            store: agent.store.clone(),
            cached_view: self.cached_view.clone(),
            leadership: handles.election.leadership.clone(),
            service_errors: ServiceErrorReceivers {
                source_errors: source.status.errors(),
                exports: source.status.export_errors(),
                sink_errors: handles.sinks.service_errors.clone(),
                refused: self.catalog_stream.refused(),
                access: self.access.subscribe(),
                key_errors: handles.config.key_errors.clone(),
            },
            stream_state: self.view_stream.clone(),
            removal: self.removal.clone(),
            importer_coverage: self.importer_coverage.clone(),
            catalog_stream: self.catalog_stream.stream(),
            summaries: SummarySources {
                sharing: agent.args.telemetry.config_sharing(),
                connection_stats: proxies.connection_stats.clone(),
                proxies: proxies.registry.subscribe(),
                sync_state: source.status.sync_state(),
                dns: handles.metrics.dns.clone(),
                index: source.index.clone(),
                network: agent.own.network.clone(),
            },
            queries: query_handler(agent, handles, platform),
        }
    }
}

/// Answers the queries that the servers pass on from `sealane`.
fn query_handler(agent: &Agent, handles: &Handles, platform: &AgentPlatform) -> QueryHandler {
    let Handles { proxies, config, .. } = handles;
    QueryHandler::new(proxies.registry.clone())
        .with_callers(proxies.connection_stats.clone())
        .with_name_step(platform.is_in_cluster())
        .with_taps(agent.args.telemetry.allow_tap.then(|| proxies.connection_stats.clone()))
        .with_routes(RouteQuerySources {
            lists: ListSources {
                ingress: config.ingress.clone(),
                routes: config.route_statuses.clone(),
                access: handles.policy_status_inputs(),
                sharing: agent.args.telemetry.config_sharing(),
            },
            cluster: agent.own.cluster.clone(),
            foreign: ForeignSources {
                statuses: config.foreign_statuses.clone(),
                config: config.foreign.clone(),
            },
            common: config.common.clone(),
            index: handles.source.index.clone(),
            source: platform.object_source(),
        })
}

/// Loads the view saved by the previous run. A corrupt file is moved aside and logged; the servers resend the view.
fn load_cached_view(state: &StateDir, membership: &ClusterMembership) -> CachedView {
    match view::load(&state.view(), membership.federation) {
        Ok(Some(cached_view)) => {
            let (revision, imports) = (cached_view.revision, cached_view.imports().count());
            tracing::info!(
                %revision, imports,
                "serving the cached view from disk until a federation server responds"
            );
            cached_view
        }
        Ok(None) => CachedView::empty(),
        Err(error) => {
            let aside = state.view().with_extension("damaged");
            let moved = std::fs::rename(state.view(), &aside).is_ok();
            tracing::error!(
                error = %error, moved, aside = %aside.display(),
                "cannot use the cached view on disk: waiting for a federation server to send a new one"
            );
            CachedView::empty()
        }
    }
}

/// Records on disk whether the cluster was removed from the federation, for the agent's next start.
async fn persist_removal(
    state: StateDir,
    mut removal: watch::Receiver<Option<String>>,
    stop: CancellationToken,
) {
    // If the file that records the cluster's removal from the federation is unreadable, treat it as absent, so that it gets
    // rewritten.
    let mut persisted = state.removed().ok().flatten();
    loop {
        let now = removal.borrow_and_update().clone();
        if now != persisted {
            match state.set_removed(now.as_deref()) {
                Ok(()) => persisted.clone_from(&now),
                Err(error) => {
                    tracing::warn!(error = %error, "cannot record on disk that the cluster was removed");
                }
            }
        }
        let changed = tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(WRITE_RETRY_DELAY), if now != persisted => Ok(()),
            changed = removal.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}
