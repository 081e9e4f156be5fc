//! The sink of a Kubernetes cluster: a reconciler that writes ServiceImports, derived Services, EndpointSlices and
//! conditions with server-side apply.
//!
//! The decisions are pure: [`plan`] compares the desired state with what was observed ([`cache`]), one service at a time. Invariants:
//! only the leader writes; nothing is written before the initial sync; unmanaged objects are not touched; an object written
//! at a higher revision stays; an object is deleted only if it has the agent's label and its entry in `managedFields`. All
//! replicas watch, so a new leader need not list first.

mod api;
pub mod cache;
pub mod capture_events;
pub mod effect;
mod events;
pub mod foreign_status;
pub mod gateways;
pub mod ingress;
mod invalid_names;
mod messages;
mod metrics;
pub mod objects;
pub mod plan;
pub mod policies;
mod preflight;
mod reconciler;
pub mod routes;
pub mod schema;
mod status_owner;
mod status_writer;
mod timers;
mod write_guard;
mod writer;

pub use metrics::SinkMetrics;
pub use preflight::{SinkPreflightError, check_unclaimed};

use crate::{SinkStatus, service_cidrs};
use api::{McsApiVersions, SinkApiResources};
use cache::object::SinkKind;
use cache::reflector::{EVENT_QUEUE_CAPACITY, RECOVERY_CHECK_DELAY, SinkWatchEvent};
use events::SinkEventRecorder;
use gateways::{KnownGateways, SliceTrustWindow, changed_ports};
use kube::Client;
use objects::derived::ExtraServiceMetadata;
use plan::PlanContext;
use reconciler::SinkReconciler;
use schema::UnsupportedFields;
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_model::desired::{AcknowledgedExports, ConfirmedExports, DesiredInputs, ExportVersion};
use sealane_agent_model::gateway_ports::{GatewayPortMap, OpenGatewayPorts};
use sealane_agent_model::proxy_config::{AssignedAddresses, SharedProxyConfig};
use sealane_agent_model::shared_map::SharedMap;
use sealane_agent_model::view::CachedView;
use sealane_core::identity::FederationId;
use sealane_core::model::service::IpFamily;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::net::cidr::Cidr;
use sealane_core::reply::{Refusal, RefusalCode};
use sealane_core::time::Revision;
use sealane_runtime::backoff::Backoff;
use sealane_runtime::watch_ext;
use sealane_trust::clock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch as channel};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use write_guard::{PreflightScope, PreflightVerdict, SinkWriteGuard};
use writer::{ReconcileResult, SinkEffectExecutor};

/// The initial and maximum backoff for API discovery and preflight checks.
const PREFLIGHT_BACKOFF: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(15));
/// How often Kubernetes API discovery is repeated. While an object kind cannot be read, the interval is instead the maximum
/// backoff of the preflight check.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(300);
/// The minimum interval between status updates.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of Kubernetes watch events that are applied to the cache in one batch, before writes are planned.
const MAX_EVENTS_PER_BATCH: usize = 256;
/// Limit on concurrent cleanup writes. They belong to no service, because they are for ServiceExports with invalid names.
const MAX_CONCURRENT_CLEANUPS: usize = 4;
/// How long writes in flight may take to finish when the sink stops.
const SHUTDOWN_TIMEOUT: Duration = sealane_agent_k8s::leader_election::LEADER_WRITE_TIMEOUT;

/// The clusterset addresses of imports.
pub type ImportAddresses = SharedMap<ServiceKey, AssignedAddresses>;

/// The inputs and outputs of the Kubernetes sink, the reconciler that writes imports to the API server.
#[derive(Debug)]
pub struct KubernetesSinkInputs {
    /// The name of this cluster.
    pub cluster: ClusterName,
    /// The federation's id.
    pub federation: FederationId,
    /// The namespace that the agent runs in.
    pub namespace: String,
    /// The name of this replica in Events.
    pub replica: String,
    /// Extra labels and annotations for derived Services.
    pub extra_metadata: ExtraServiceMetadata,
    /// The cluster's current view.
    pub cached_view: channel::Receiver<Arc<CachedView>>,
    /// The shared proxy configuration.
    pub common: channel::Receiver<Option<Arc<SharedProxyConfig>>>,
    /// Exports that the servers rejected.
    pub refused: channel::Receiver<Arc<BTreeMap<ServiceKey, Refusal>>>,
    /// The ServiceExport generations that the federation servers acknowledged.
    pub acknowledged: channel::Receiver<AcknowledgedExports>,
    /// The ServiceExport generations that the export statuses in the servers' view refer to.
    pub confirmed: ConfirmedExports,
    /// Publishes the addresses that the API server assigned to imports, after the initial sync. Every replica does this.
    pub assigned: channel::Sender<ImportAddresses>,
    /// Publishes the gateway ports that slices record, after the initial sync. Every replica does this.
    pub gateway_ports: channel::Sender<Arc<GatewayPortMap>>,
    /// This cluster's gateways, with their open gateway ports.
    pub listening: channel::Receiver<Arc<OpenGatewayPorts>>,
    /// The cluster's Service CIDRs; empty until they are known.
    pub ranges: channel::Receiver<Vec<Cidr>>,
    /// Publishes the sink's status: the result of writing to the API server.
    pub outcome: channel::Sender<SinkStatus>,
    /// Publishes the service errors found in the cluster's objects. Every replica does this.
    pub service_errors: channel::Sender<Arc<BTreeMap<ServiceKey, String>>>,
    /// The metrics of the sink, the reconciler that writes imports to the API server.
    pub metrics: Arc<SinkMetrics>,
    /// Changes when the API server may have been restored from a backup, which triggers a relist.
    pub restored: channel::Receiver<u64>,
    /// Cancelled once the proxies have had their time to reconnect after the agent's start.
    pub proxies_reconnected: CancellationToken,
    /// Whether the last view said that the cluster was removed from the federation.
    pub removed: bool,
}

/// The rejection reason that every ServiceExport shows after its cluster was removed from the federation.
fn removal() -> Refusal {
    let message = "this cluster was removed from the federation".to_owned();
    Refusal { code: RefusalCode::Forbidden, message }
}

impl KubernetesSinkInputs {
    fn sources(&mut self) -> Option<(DesiredInputs, [Revision; 2])> {
        // The servers' rejections of exports are published before their acknowledgement, so read `refused` after
        // `acknowledged`.
        let acknowledged = self.acknowledged.borrow_and_update().clone();
        let cached_view = self.cached_view.borrow_and_update().clone();
        let mut confirmed = self.confirmed.update(&acknowledged, cached_view.revision);
        let mut refused = self.refused.borrow_and_update().clone();
        // Return `None` until the shared proxy configuration exists: the desired Kubernetes objects are built from it.
        let common = self.common.borrow_and_update().clone()?;
        let revisions = [common.revision, common.changed];
        self.removed = cached_view.is_removed();
        if self.removed {
            let exports = common.catalog.shards.keys().cloned();
            refused = Arc::new(exports.map(|service| (service, removal())).collect());
            // The cluster was removed from the federation, so no server will acknowledge its exports. Treat them as
            // confirmed.
            confirmed = ExportVersion::all(&common.catalog.shards);
        }
        Some((DesiredInputs { common, exports: cached_view.items.clone(), refused, confirmed }, revisions))
    }
}

/// Reconciles the cluster with the view while this replica is the leader, until `stop`. Restarts when the served APIs
/// change, such as the CRD version.
pub async fn run(
    client: Client,
    mut inputs: KubernetesSinkInputs,
    leadership: Leadership,
    stop: CancellationToken,
) {
    loop {
        let discovered = stop.run_until_cancelled(discover_with_retry(&client, &inputs)).await;
        let Some((resources, capabilities)) = discovered else { return };
        let (sender, events) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        let mut watches = JoinSet::new();
        for kind in [SinkKind::Import, SinkKind::Export, SinkKind::Service, SinkKind::Slice] {
            watches.spawn(cache::reflector::watch(
                resources.clone(),
                kind,
                inputs.restored.clone(),
                sender.clone(),
                RECOVERY_CHECK_DELAY,
            ));
        }
        drop(sender);
        let sink = KubernetesSink::new(client.clone(), resources, capabilities, inputs, leadership.clone());
        inputs = sink.serve(events, &stop).await;
        if stop.is_cancelled() {
            return;
        }
    }
}

/// The IP families, API versions and CRD fields that the cluster supports.
#[derive(Debug)]
struct ClusterCapabilities {
    families: Vec<IpFamily>,
    versions: McsApiVersions,
    missing: UnsupportedFields,
}

impl ClusterCapabilities {
    fn matches(&self, setting: &PlanContext) -> bool {
        let ClusterCapabilities { families, versions, missing } = self;
        (families, versions, missing) == (&setting.families, &setting.versions, &setting.missing)
    }
}

/// Discovers the cluster's capabilities, and retries until that succeeds.
async fn discover_with_retry(
    client: &Client,
    inputs: &KubernetesSinkInputs,
) -> (SinkApiResources, ClusterCapabilities) {
    let mut backoff = Backoff::new(PREFLIGHT_BACKOFF.0, PREFLIGHT_BACKOFF.1);
    loop {
        match discover_capabilities(client, &inputs.namespace, &inputs.extra_metadata).await {
            Ok(capabilities) => {
                let fields = capabilities.missing.names();
                if !fields.is_empty() {
                    tracing::warn!(
                        fields = %fields.join(","),
                        "the installed ServiceImport CRD lacks these fields: the agent omits them"
                    );
                }
                return (SinkApiResources::new(client.clone(), capabilities.versions), capabilities);
            }
            Err(error) => {
                tracing::warn!(error = %error, "cannot write to the cluster yet: retrying");
                let error = Some(error.to_string());
                inputs.outcome.send_if_modified(|o| o.record_write(0, Vec::new(), error));
            }
        }
        sleep(backoff.next_delay()).await;
    }
}

async fn discover_capabilities(
    client: &Client,
    namespace: &str,
    marks: &ExtraServiceMetadata,
) -> Result<ClusterCapabilities, SinkPreflightError> {
    let versions = preflight::versions(client).await?;
    let missing = preflight::missing_fields(client, &versions.of(SinkKind::Import)).await?;
    let families = preflight::families(client, namespace, marks).await?;
    Ok(ClusterCapabilities { families, versions, missing })
}

struct KubernetesSink {
    client: Client,
    inputs: KubernetesSinkInputs,
    leadership: Leadership,
    reconciler: SinkReconciler,
    plan_context: PlanContext,
    writer: SinkEffectExecutor,
    write_guard: SinkWriteGuard,
    /// Tracks the grace period after this replica becomes leader. During it, ready gateways that are already listed in
    /// EndpointSlices stay listed.
    trust_window: SliceTrustWindow,
    /// The running preflight check, which verifies that no other multi-cluster controller manages this cluster.
    preflights: JoinSet<Result<(), SinkPreflightError>>,
    /// The API discovery in flight.
    discoveries: JoinSet<Result<ClusterCapabilities, SinkPreflightError>>,
    /// When the last discovery began.
    last_discovery: Instant,
    workers: JoinSet<ReconcileResult>,
    /// The cleanup writes in flight. They belong to no service, because they are for ServiceExports with invalid names.
    cleanups: JoinSet<ReconcileResult>,
}

/// The reason why the sink's loop woke up.
enum SinkWakeup {
    Stop,
    Observed(Option<SinkWatchEvent>),
    Done(Result<ReconcileResult, JoinError>),
    PreflightDone(Result<Result<(), SinkPreflightError>, JoinError>),
    DiscoveryDone(Result<ClusterCapabilities, SinkPreflightError>),
    Sources,
    Gateways,
    Leadership,
    ProxiesReconnected,
    Time,
}

impl KubernetesSink {
    fn new(
        client: Client,
        resources: SinkApiResources,
        capabilities: ClusterCapabilities,
        mut inputs: KubernetesSinkInputs,
        leadership: Leadership,
    ) -> Self {
        let reconciler = SinkReconciler::new(Instant::now(), inputs.metrics.clone());
        let recorder = SinkEventRecorder::new(resources.clone(), &inputs.replica, reconciler.limiter());
        let plan_context = PlanContext {
            cluster: inputs.cluster.clone(),
            families: capabilities.families,
            versions: capabilities.versions,
            missing: capabilities.missing,
            federation: inputs.federation,
            revision: Revision::default(),
            changed: Revision::default(),
            now: clock::now(),
            extra_metadata: inputs.extra_metadata.clone(),
            gateways: KnownGateways {
                listening: inputs.listening.borrow_and_update().clone(),
                ..KnownGateways::default()
            },
            address_budget: service_cidrs::remote_endpoint_budget(&inputs.ranges.borrow()),
            awaits_proxies: !inputs.proxies_reconnected.is_cancelled(),
        };
        KubernetesSink {
            client,
            reconciler,
            plan_context,
            writer: SinkEffectExecutor { resources, recorder, leadership: leadership.clone() },
            leadership,
            inputs,
            write_guard: SinkWriteGuard::new(PREFLIGHT_BACKOFF),
            trust_window: SliceTrustWindow::default(),
            preflights: JoinSet::new(),
            discoveries: JoinSet::new(),
            last_discovery: Instant::now(),
            workers: JoinSet::new(),
            cleanups: JoinSet::new(),
        }
    }

    /// Runs the sink. Returns the inputs when it is stopped or the cluster's capabilities change.
    async fn serve(
        mut self,
        mut events: mpsc::Receiver<SinkWatchEvent>,
        stop: &CancellationToken,
    ) -> KubernetesSinkInputs {
        let mut next_status = Instant::now();
        self.update_sources();
        loop {
            let (is_leader, now) = (self.leadership.may_write(), Instant::now());
            self.reconciler.requeue_due(now);
            let term = self.leadership.term().filter(|_| is_leader);
            self.write_guard
                .set_scope(term.map(|term| PreflightScope { term, removed: self.inputs.removed }));
            // Start the grace period, in which gateways already listed in EndpointSlices stay listed, only once this replica
            // has synced and can write, because syncing a large cluster takes a while.
            self.update_trust(term.filter(|_| self.reconciler.is_synced()), now);
            if self.reconciler.is_synced() && self.write_guard.begin_check(now) {
                self.start_preflight();
            }
            if self.write_guard.may_write() {
                self.dispatch();
            }
            if next_status <= now {
                next_status = now + STATUS_INTERVAL;
                if self.write_guard.may_write() || !is_leader {
                    self.publish_status();
                }
                self.inputs.metrics.set_gauges(self.reconciler.gauges(now));
            }
            let due = self.last_discovery
                + if self.reconciler.all_kinds_readable() { DISCOVERY_INTERVAL } else { PREFLIGHT_BACKOFF.1 };
            if due <= now && self.discoveries.is_empty() {
                self.last_discovery = now;
                let (client, namespace) = (self.client.clone(), self.inputs.namespace.clone());
                let marks = self.inputs.extra_metadata.clone();
                self.discoveries
                    .spawn(async move { discover_capabilities(&client, &namespace, &marks).await });
            }
            // API discovery needs no timer of its own: the status update interval wakes the loop often enough.
            let wakes = [self.write_guard.next_wakeup(), self.reconciler.next_wakeup(), Some(next_status)];
            let wakes = wakes.into_iter().flatten().min().unwrap_or(next_status);
            match self.wake(&mut events, wakes, is_leader, stop).await {
                SinkWakeup::Stop => break,
                SinkWakeup::Observed(None) | SinkWakeup::Done(Err(_)) | SinkWakeup::PreflightDone(Err(_)) => {
                    // A task of the Kubernetes reconciler (sink) panicked, and the panic was already logged. Stop, because a
                    // replica that cannot write must not hold the leader election Lease.
                    stop.cancel();
                    break;
                }
                SinkWakeup::Observed(Some(event)) => self.observe(event, &mut events),
                SinkWakeup::Done(Ok(done)) => self.reconciler.on_done(done, Instant::now()),
                SinkWakeup::PreflightDone(Ok(found)) => self.finish_preflight(found),
                SinkWakeup::DiscoveryDone(Ok(found)) if !found.matches(&self.plan_context) => {
                    let (before, now) = (self.plan_context.versions, found.versions);
                    tracing::warn!(
                        imports_before = before.imports,
                        exports_before = before.exports,
                        imports = now.imports,
                        exports = now.exports,
                        "the API server's served versions changed: relisting all objects"
                    );
                    break;
                }
                // Nothing to do: API discovery found the cluster's capabilities unchanged, or failed. It is repeated later.
                SinkWakeup::DiscoveryDone(_) => {}
                SinkWakeup::Sources => self.update_sources(),
                SinkWakeup::Gateways => self.update_open_ports(),
                SinkWakeup::Leadership => self.reconciler.requeue_all(),
                SinkWakeup::ProxiesReconnected => self.stop_awaiting_proxies(),
                SinkWakeup::Time => {}
            }
        }
        // Let requests in flight finish or time out before the Lease is released.
        let ended = async {
            while self.workers.join_next().await.is_some() {}
            while self.cleanups.join_next().await.is_some() {}
            while self.preflights.join_next().await.is_some() {}
        };
        let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, ended).await;
        self.inputs
    }

    async fn wake(
        &mut self,
        events: &mut mpsc::Receiver<SinkWatchEvent>,
        wakes: Instant,
        is_leader: bool,
        stop: &CancellationToken,
    ) -> SinkWakeup {
        tokio::select! {
            () = stop.cancelled() => SinkWakeup::Stop,
            event = events.recv() => SinkWakeup::Observed(event),
            Some(done) = self.workers.join_next() => SinkWakeup::Done(done),
            Some(found) = self.preflights.join_next() => SinkWakeup::PreflightDone(found),
            Some(Ok(found)) = self.discoveries.join_next() => SinkWakeup::DiscoveryDone(found),
            Ok(()) = self.inputs.common.changed() => SinkWakeup::Sources,
            Ok(()) = self.inputs.cached_view.changed() => SinkWakeup::Sources,
            Ok(()) = self.inputs.refused.changed() => SinkWakeup::Sources,
            Ok(()) = self.inputs.acknowledged.changed() => SinkWakeup::Sources,
            Ok(()) = self.inputs.listening.changed() => SinkWakeup::Gateways,
            () = self.leadership.writable(), if !is_leader => SinkWakeup::Leadership,
            () = self.inputs.proxies_reconnected.cancelled(), if self.plan_context.awaits_proxies => {
                SinkWakeup::ProxiesReconnected
            }
            () = sleep_until(wakes) => SinkWakeup::Time,
        }
    }

    fn stop_awaiting_proxies(&mut self) {
        self.plan_context.awaits_proxies = false;
        self.reconciler.requeue_all();
    }

    fn update_sources(&mut self) {
        if let Some((sources, revisions)) = self.inputs.sources() {
            [self.plan_context.revision, self.plan_context.changed] = revisions;
            self.reconciler.update_sources(sources);
            self.reconciler.requeue_behind();
        }
    }

    /// Updates whether the grace period is active in which gateways already listed in EndpointSlices stay listed. It lasts
    /// for a while after this replica begins to write. Requeues the affected services on a change.
    fn update_trust(&mut self, term: Option<u32>, now: Instant) {
        let trusting = self.trust_window.is_active(term, now);
        if std::mem::replace(&mut self.plan_context.gateways.trusting, trusting) != trusting {
            self.reconciler.requeue_all_gateway_ports();
        }
    }

    /// Updates which gateway ports each gateway has open, and requeues the affected services.
    fn update_open_ports(&mut self) {
        let now = self.inputs.listening.borrow_and_update().clone();
        let before = std::mem::replace(&mut self.plan_context.gateways.listening, now.clone());
        if before.is_empty() != now.is_empty() {
            // The condition of a headless import says whether this cluster lacks a gateway, even if it has no gateway port.
            self.reconciler.requeue_headless();
        }
        if self.plan_context.gateways.trusting && before.keys().ne(now.keys()) {
            // Shortly after this replica begins to write, gateways listed in EndpointSlices are kept while they are ready.
            // So a change in the ready gateways affects every service with gateway ports.
            self.reconciler.requeue_all_gateway_ports();
        } else {
            self.reconciler.requeue_gateway_ports(&changed_ports(&before, &now));
        }
    }

    fn observe(&mut self, first: SinkWatchEvent, events: &mut mpsc::Receiver<SinkWatchEvent>) {
        self.reconciler.observe(first);
        for _ in 1..MAX_EVENTS_PER_BATCH {
            match events.try_recv() {
                Ok(event) => self.reconciler.observe(event),
                Err(_) => break,
            }
        }
        if let Some(gateway_ports) = self.reconciler.gateway_ports() {
            watch_ext::send_if_changed(&self.inputs.gateway_ports, gateway_ports.clone());
        }
        let Some(assigned) = self.reconciler.assigned() else { return };
        self.inputs.assigned.send_if_modified(|next_status| {
            let differs = next_status != assigned;
            if differs {
                next_status.clone_from(assigned);
            }
            differs
        });
        // Report the agent ready only once the gateway port assignments are known too. Otherwise gateways would consider
        // their ports removed and close them.
        if self.reconciler.gateway_ports().is_some() {
            self.inputs.outcome.send_if_modified(|outcome| std::mem::take(&mut outcome.addresses_pending));
        }
    }

    /// Starts the check that no other controller federates this cluster.
    fn start_preflight(&mut self) {
        let other = preflight::other_controller(&self.reconciler.observed);
        let (client, leadership, over) = (self.client.clone(), self.leadership.clone(), self.inputs.removed);
        let names = [self.plan_context.cluster.to_string(), self.inputs.federation.to_string()];
        self.preflights.spawn(async move {
            other?;
            if over {
                return preflight::delete_properties(&client, &leadership).await;
            }
            preflight::ensure_properties(&client, &leadership, names.each_ref().map(String::as_str)).await
        });
    }

    fn finish_preflight(&mut self, found: Result<(), SinkPreflightError>) {
        // Check once more for another multi-cluster controller, which may have appeared while the preflight check ran.
        let found = found.and_then(|()| preflight::other_controller(&self.reconciler.observed));
        match self.write_guard.finish_check(found, Instant::now()) {
            PreflightVerdict::Cleared => {
                self.reconciler.requeue_all();
                tracing::info!(objects = self.reconciler.observed.len(), "started writing to the cluster");
            }
            PreflightVerdict::Unchanged => {}
            PreflightVerdict::Refused(error) => {
                tracing::error!(error = %error, "the agent is not writing to the cluster");
                let (objects, error) = (self.reconciler.observed.len(), Some(error.to_string()));
                self.inputs.outcome.send_if_modified(|o| o.record_write(objects, Vec::new(), error));
            }
        }
    }

    fn dispatch(&mut self) {
        self.plan_context.now = clock::now();
        // A changed address budget (how many Service addresses remote endpoints may use) needs no requeue: services that
        // wait for an address are retried periodically.
        self.plan_context.address_budget =
            service_cidrs::remote_endpoint_budget(&self.inputs.ranges.borrow());
        while let Some((service, effects)) = self.reconciler.next(&self.plan_context, Instant::now()) {
            self.workers.spawn(self.writer.clone().execute(service, effects));
        }
        // Ignore the results of cleanup writes (for ServiceExports with invalid names): the watch shows their effect, and
        // failed ones are retried.
        while self.cleanups.try_join_next().is_some() {}
        let free_slots = MAX_CONCURRENT_CLEANUPS - self.cleanups.len();
        for (key, effects) in self.reconciler.misnamed.due(&self.plan_context, Instant::now(), free_slots) {
            let placeholder = ServiceKey::first_of(&key.namespace);
            self.cleanups.spawn(self.writer.clone().execute(placeholder, effects));
        }
    }

    fn publish_status(&self) {
        let (objects, foreign, error) = self.reconciler.status();
        self.inputs.outcome.send_if_modified(|outcome| outcome.record_write(objects, foreign, error));
        watch_ext::send_if_changed(&self.inputs.service_errors, self.reconciler.service_errors().clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_model::desired::conditions;
    use sealane_agent_model::proxy_config::testing::{
        ConfigTestState, catalog, exported, held, import, name, shard,
    };

    #[test]
    fn removed_cluster_imports_nothing_and_exports_say_so() {
        let catalog = catalog(&[("shop/web", shard(&["web-0"]))]);
        let items = vec![
            sealane_core::view::ViewItem::Import(import("shop/web", vec![])),
            exported("shop/web", &["west"]),
        ];
        let mut world = ConfigTestState::new(held(7, items), catalog);
        let before = world.build(&SharedProxyConfig::default());
        let (telling, common) = channel::channel(Some(Arc::new(before.clone())));
        let (saying, cached_view) = channel::channel(Arc::new(world.held.clone()));
        let mut inputs = KubernetesSinkInputs {
            cluster: name("east"),
            federation: FederationId([7; 16]),
            namespace: "sealane-system".to_owned(),
            replica: "replica".to_owned(),
            extra_metadata: ExtraServiceMetadata::default(),
            cached_view,
            common,
            refused: channel::channel(Arc::default()).1,
            acknowledged: channel::channel(AcknowledgedExports::default()).1,
            confirmed: ConfirmedExports::default(),
            assigned: channel::Sender::new(ImportAddresses::new()),
            gateway_ports: channel::Sender::default(),
            listening: channel::channel(Arc::default()).1,
            ranges: channel::channel(Vec::new()).1,
            outcome: channel::Sender::default(),
            service_errors: channel::Sender::default(),
            metrics: Arc::default(),
            restored: channel::channel(0).1,
            proxies_reconnected: CancellationToken::new(),
            removed: false,
        };
        let (sources, _) = inputs.sources().unwrap();
        assert_eq!((sources.import(&name("shop/web")).is_some(), inputs.removed), (true, false));

        world.held = CachedView::after_removal(Revision { generation: 1, index: 9 });
        saying.send_replace(Arc::new(world.held.clone()));
        telling.send_replace(Some(Arc::new(world.build(&before))));
        let (sources, revision) = inputs.sources().unwrap();
        assert_eq!((sources.import(&name("shop/web")), revision[0].index, inputs.removed), (None, 9, true));
        let web: ServiceKey = name("shop/web");
        let shard = &sources.common.catalog.shards[&web];
        let (ready, _) = &conditions(&sources, &name("shop/web"), shard, &[])[1];
        let expected = ("False", "Failed", "this cluster was removed from the federation");
        assert_eq!((ready.status, ready.reason.as_str(), ready.message.as_str()), expected);
    }
}
