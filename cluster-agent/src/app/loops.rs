//! The agent's loops. Each waits for its inputs, makes one synchronous call, and publishes the result.

use super::import_addresses::AddressSource;
use crate::health::gateways::ExternalGatewayAddresses;
use crate::status::metrics::AgentMetrics;
use crate::status::{StatusJsonCache, StatusReporter};
use sealane_agent_identity::ca::ClusterCa;
use sealane_agent_identity::root_rotation::reconciler::PublishedRoots;
use sealane_agent_identity::state_dir::StateDir;
use sealane_agent_identity::workload::WorkloadTokenStore;
use sealane_agent_model::catalog::{LocalCatalog, LocalCluster};
use sealane_agent_model::desired::{AcknowledgedExports, ConfirmedExports, DesiredInputs};
use sealane_agent_model::foreign::ForeignConfig;
use sealane_agent_model::gateway_ports::GatewayPortMap;
use sealane_agent_model::lanes::{LaneEvent, LaneTracker, LaneVerdicts, ProbeTime};
use sealane_agent_model::proxy_config::{ProxyConfigChanges, ProxyConfigInputs, SharedProxyConfig};
use sealane_agent_model::routing::RouteStatuses;
use sealane_agent_model::view::{CachedView, ViewOrigin};
use sealane_agent_sink::SinkStatus;
use sealane_agent_sink::files::{self, DesiredFiles, OutputWriter};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::reply::Refusal;
use sealane_core::state::LaneVerdict;
use sealane_runtime::write_throttle::WriteThrottle;
use sealane_trust::clock;
use sealane_trust::tls::TlsIdentity;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, watch};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

const WRITE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often to check that the files written to the output directory still exist.
const OUTPUT_RESYNC_INTERVAL: Duration = Duration::from_secs(30);
/// The minimum interval between updates of the output directory, and the delay after a change so that related changes are
/// batched.
const OUTPUT_DEBOUNCE_DELAY: Duration = Duration::from_millis(20);
/// `status.json` is written at most this often.
const STATUS_WRITE_INTERVAL: Duration = Duration::from_millis(250);
/// How often the lane tracker, which decides whether each peer cluster is reachable, closes finished rounds of health
/// probes.
const PROBE_ROUND_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How often to check whether the agent's own certificate needs renewal.
const CERT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Expired workload tokens are removed once per this many certificate checks.
const CHECKS_PER_TOKEN_SWEEP: u32 = 60;

/// The inputs of the configuration that is common to all of this cluster's proxies.
pub(super) struct SharedConfigInputs {
    pub(super) own: Arc<LocalCluster>,
    pub(super) roots: watch::Receiver<PublishedRoots>,
    pub(super) external_addresses: watch::Receiver<ExternalGatewayAddresses>,
    pub(super) cached_view: watch::Receiver<Arc<CachedView>>,
    pub(super) catalog: watch::Receiver<Option<Arc<LocalCatalog>>>,
    pub(super) verdicts: watch::Receiver<Arc<LaneVerdicts>>,
    pub(super) foreign: watch::Receiver<Option<Arc<ForeignConfig>>>,
    pub(super) gateway_ports: watch::Receiver<Arc<GatewayPortMap>>,
    /// The sink's status, which says whether import addresses and gateway ports are known.
    pub(super) outcome: watch::Receiver<SinkStatus>,
}

/// Builds the shared proxy configuration once all inputs are known, and again on every change. A restarted agent must not
/// send imports without their addresses and gateway ports: sidecars would forward calls unencrypted, and gateways would
/// accept none.
pub(super) async fn run_shared_config_builder(
    mut inputs: SharedConfigInputs,
    mut addresses: AddressSource,
    published: watch::Sender<Option<Arc<SharedProxyConfig>>>,
    stop: CancellationToken,
) {
    loop {
        let before = published.borrow().clone();
        // Read the sink's status before the other inputs. The sink publishes import addresses and gateway ports before it
        // reports them as known.
        let is_awaited = before.is_none() && inputs.outcome.borrow_and_update().is_pending();
        if !is_awaited && let Some(common) = inputs.build(&mut addresses, &before.unwrap_or_default()) {
            published.send_replace(Some(Arc::new(common)));
        }
        let retry = addresses.is_unsaved();
        let changed = tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(WRITE_RETRY_DELAY), if retry => Ok(()),
            changed = inputs.cached_view.changed() => changed,
            changed = inputs.catalog.changed() => changed,
            changed = inputs.verdicts.changed() => changed,
            changed = inputs.foreign.changed() => changed,
            changed = inputs.roots.changed() => changed,
            changed = inputs.gateway_ports.changed() => changed,
            changed = inputs.external_addresses.changed() => changed,
            changed = inputs.outcome.changed(), if is_awaited => changed,
            () = addresses.changed() => Ok(()),
        };
        if changed.is_err() {
            return;
        }
    }
}

impl SharedConfigInputs {
    /// Builds the next shared proxy configuration; `None` if nothing changed or an input is still unknown.
    fn build(
        &mut self,
        addresses: &mut AddressSource,
        before: &SharedProxyConfig,
    ) -> Option<SharedProxyConfig> {
        let outside = self.external_addresses.borrow_and_update().clone();
        let cached_view = self.cached_view.borrow_and_update().clone();
        let catalog = self.catalog.borrow_and_update().clone();
        let verdicts = self.verdicts.borrow_and_update().clone();
        let gateway_ports = self.gateway_ports.borrow_and_update().clone();
        let foreign = self.foreign.borrow_and_update().clone();
        let (catalog, outside, foreign) = (catalog?, outside?, foreign?);
        self.own = self.own.with_roots(&self.roots.borrow_and_update().bundle).with_gateways(&outside);
        if cached_view.origin == ViewOrigin::Nothing {
            return None;
        }
        let inputs = ProxyConfigInputs {
            own: &self.own,
            cached_view: &cached_view,
            catalog: &catalog,
            verdicts: &verdicts,
            foreign: &foreign,
        };
        let mut changed = ProxyConfigChanges::since(before, &inputs);
        changed.mark_address_changed(addresses.update(&changed, &inputs));
        let next = before.next(&inputs, &changed, |service| addresses.addresses_of(service));
        let differs = next.is_some();
        let mut common = next.unwrap_or_else(|| before.clone());
        (common.update_gateway_ports(&self.own, &gateway_ports) || differs).then_some(common)
    }
}

/// The inputs of the loop that writes the output directory.
pub(super) struct OutputInputs {
    pub(super) cached_view: watch::Receiver<Arc<CachedView>>,
    pub(super) common: watch::Receiver<Option<Arc<SharedProxyConfig>>>,
    pub(super) routes: watch::Receiver<Option<RouteStatuses>>,
    pub(super) refused: watch::Receiver<Arc<BTreeMap<ServiceKey, Refusal>>>,
    pub(super) acknowledged: watch::Receiver<AcknowledgedExports>,
    pub(super) confirmed: ConfirmedExports,
}

/// Reconciles the output directory.
pub(super) async fn write_output(
    mut inputs: OutputInputs,
    mut writer: OutputWriter,
    outcome: watch::Sender<SinkStatus>,
    stop: CancellationToken,
) {
    let mut desired = DesiredFiles::default();
    let mut last_resync = Instant::now();
    loop {
        let resync = last_resync.elapsed() >= OUTPUT_RESYNC_INTERVAL;
        if resync {
            last_resync = Instant::now();
        }
        // Read `refused` after `acknowledged`: the servers' rejections of exports are published before their acknowledgement
        // of the exports.
        let acknowledged = inputs.acknowledged.borrow_and_update().clone();
        let cached_view = inputs.cached_view.borrow_and_update().clone();
        let confirmed = inputs.confirmed.update(&acknowledged, cached_view.revision);
        let refused = inputs.refused.borrow_and_update().clone();
        let common = inputs.common.borrow_and_update().clone();
        let routes = inputs.routes.borrow_and_update().clone();
        let (mut retry, mut took) = (None, Duration::ZERO);
        if let Some((common, routes)) = common.zip(routes) {
            let sources = DesiredInputs { common, exports: cached_view.items.clone(), refused, confirmed };
            let task = tokio::task::spawn_blocking(move || {
                if resync {
                    writer.detect_deleted();
                }
                let began = Instant::now();
                let result = write_once(&mut writer, &mut desired, sources, routes);
                (writer, desired, result, began.elapsed())
            });
            let result;
            (writer, desired, result, took) = match task.await {
                Ok(done) => done,
                Err(error) => {
                    tracing::error!(%error, "writing the output panicked");
                    return;
                }
            };
            retry = report_write_result(&outcome, &writer, result);
        }
        let throttle = WriteThrottle::begin(took, OUTPUT_DEBOUNCE_DELAY);
        let changed = tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(WRITE_RETRY_DELAY), if retry.is_some() => Ok(()),
            () = tokio::time::sleep(OUTPUT_RESYNC_INTERVAL.saturating_sub(last_resync.elapsed())) => Ok(()),
            changed = inputs.common.changed() => changed,
            changed = inputs.routes.changed() => changed,
            changed = inputs.refused.changed() => changed,
            changed = inputs.acknowledged.changed() => changed,
            changed = inputs.cached_view.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = throttle.wait(OUTPUT_DEBOUNCE_DELAY) => {}
        }
    }
}

fn write_once(
    writer: &mut OutputWriter,
    desired: &mut DesiredFiles,
    sources: DesiredInputs,
    routes: RouteStatuses,
) -> Result<Vec<String>, String> {
    let (history, now) = (writer.transitions(), clock::now());
    let mut touched = desired.update(sources, history, now).map_err(|e| e.to_string())?;
    touched.extend(desired.update_routes(routes, history, now).map_err(|e| e.to_string())?);
    writer.apply(desired.output(), touched).map_err(|e| e.to_string())
}

/// Publishes the write result. Returns `Some` if the write should be retried.
fn report_write_result(
    outcome: &watch::Sender<SinkStatus>,
    writer: &OutputWriter,
    result: Result<Vec<String>, String>,
) -> Option<()> {
    // Notify subscribers even if the write result is unchanged, so that a deleted `status.json` is rewritten.
    let report = |foreign, error| {
        outcome.send_modify(|outcome| {
            outcome.record_write(writer.files(), foreign, error);
        });
    };
    match result {
        Ok(foreign) => {
            for path in &foreign {
                tracing::warn!(
                    path,
                    "cannot write this file: it already exists and the agent did not create it"
                );
            }
            report(foreign, None);
            None
        }
        Err(error) => {
            tracing::error!(error, "cannot write the output directory");
            report(Vec::new(), Some(error));
            Some(())
        }
    }
}

/// Keeps `status.json` up to date.
pub(super) async fn write_status(mut reporter: StatusReporter, path: PathBuf, stop: CancellationToken) {
    let (mut status, mut written) = (StatusJsonCache::default(), String::new());
    loop {
        let began = Instant::now();
        match status.render(&reporter) {
            Ok(text) if text != written || !path.exists() => match files::replace(&path, &text) {
                Ok(()) => written = text,
                Err(error) => tracing::warn!(error = %error, "cannot write status.json"),
            },
            Ok(_) => {}
            Err(error) => tracing::warn!(%error, "cannot encode the status"),
        }
        let throttle = WriteThrottle::begin(began.elapsed(), STATUS_WRITE_INTERVAL);
        tokio::select! {
            () = stop.cancelled() => return,
            () = reporter.receivers.changed() => {}
            changed = reporter.cached_view.changed() => if changed.is_err() { return },
            changed = reporter.catalog.changed() => if changed.is_err() { return },
        }
        tokio::select! {
            // On shutdown, skip the throttle but still write `status.json` one last time.
            () = stop.cancelled() => {}
            () = throttle.wait(OUTPUT_DEBOUNCE_DELAY) => {}
        }
    }
}

/// Records on disk whether the cluster was removed from the federation, for the agent's next start.
pub(super) async fn persist_removal(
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

/// Aggregates probe results into lane verdicts: whether each other cluster is reachable from this one.
pub(super) async fn run_lane_tracker(
    mut events: mpsc::Receiver<LaneEvent>,
    mut cached_view: watch::Receiver<Arc<CachedView>>,
    published: watch::Sender<Arc<LaneTracker>>,
    verdicts: watch::Sender<Arc<LaneVerdicts>>,
    metrics: Arc<AgentMetrics>,
    stop: CancellationToken,
) {
    let mut lanes = LaneTracker::default();
    let began = Instant::now();
    let now = || ProbeTime { monotonic: began.elapsed(), wall: clock::now() };
    let mut rounds = interval(PROBE_ROUND_CHECK_INTERVAL);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let transitions = tokio::select! {
            () = stop.cancelled() => return,
            event = events.recv() => match event {
                Some(event) => on_event(&mut lanes, event, now()),
                None => return,
            },
            _ = rounds.tick() => lanes.tick(now()),
            changed = cached_view.changed() => {
                if changed.is_err() {
                    return;
                }
                let cached_view = cached_view.borrow_and_update();
                let peers: BTreeSet<ClusterName> =
                    cached_view.peers().filter(|p| p.is_partner()).map(|p| p.name.clone()).collect();
                lanes.retain(&peers);
                Vec::new()
            }
        };
        for t in &transitions {
            let verdict = match t.verdict {
                Some(LaneVerdict::Up) => "up",
                Some(LaneVerdict::Down) => "down",
                None => "unknown",
            };
            tracing::info!(
                cluster = %t.cluster, %verdict, rtt_us = t.rtt_us,
                "lane verdict changed"
            );
            metrics.lane_transitions.inc();
        }
        let verdicts_only =
            |v: &LaneVerdicts| v.iter().map(|(c, (v, _))| (c.clone(), *v)).collect::<Vec<_>>();
        verdicts.send_if_modified(|now| {
            let next = lanes.verdicts();
            let differs = verdicts_only(&next) != verdicts_only(now);
            if differs {
                *now = Arc::new(next);
            }
            differs
        });
        published.send_if_modified(|now| {
            let differs = **now != lanes;
            if differs {
                *now = Arc::new(lanes.clone());
            }
            differs
        });
    }
}

fn on_event(
    lanes: &mut LaneTracker,
    event: LaneEvent,
    now: ProbeTime,
) -> Vec<sealane_agent_model::lanes::LaneTransition> {
    match event {
        LaneEvent::Join(reporter) => {
            lanes.join(reporter);
            Vec::new()
        }
        LaneEvent::Leave(reporter) => {
            lanes.leave(reporter);
            Vec::new()
        }
        LaneEvent::Report(reporter, probes) => {
            probes.into_iter().flat_map(|probe| lanes.report(reporter, probe, now)).collect()
        }
    }
}

/// Renews the agent's own certificate and removes expired tokens.
pub(super) async fn run_maintenance(
    ca: Arc<ClusterCa>,
    serving: TlsIdentity,
    ttl: Duration,
    grants: Arc<WorkloadTokenStore>,
    stop: CancellationToken,
) {
    let mut ticks = interval(CERT_CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut number: u32 = 0;
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = ticks.tick() => {}
        }
        if serving.current().half_life() <= clock::now() {
            let renewed =
                ca.issue_own(ttl).and_then(|(issued, key)| Ok(serving.replace(issued.chain, &key)?));
            if let Err(error) = renewed {
                tracing::error!(error = %error, "cannot renew the agent's serving certificate for proxies");
            }
        }
        if number.is_multiple_of(CHECKS_PER_TOKEN_SWEEP)
            && let Err(error) = grants.sweep()
        {
            tracing::warn!(%error, "cannot remove expired tokens");
        }
        number = number.wrapping_add(1);
    }
}

/// Logs once when the agent is ready to serve proxies.
pub(super) async fn log_when_ready(mut reporter: StatusReporter, stop: CancellationToken) {
    while reporter.not_ready().is_some() {
        tokio::select! {
            () = stop.cancelled() => return,
            () = reporter.receivers.changed() => {}
            changed = reporter.cached_view.changed() => if changed.is_err() { return },
        }
    }
    tracing::info!(cluster = %reporter.store.membership().cluster, "ready");
}

#[cfg(test)]
mod tests;
