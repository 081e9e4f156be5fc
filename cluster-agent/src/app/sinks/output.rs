//! The loops that write the output directory of a manifest cluster.

use super::Sinks;
use crate::app::agent::Agent;
use crate::app::handles::Handles;
use crate::status::{StatusJsonCache, StatusReporter};
use sealane_agent_model::desired::{AcknowledgedExports, ConfirmedExports, DesiredInputs};
use sealane_agent_model::proxy_config::SharedProxyConfig;
use sealane_agent_model::routing::RouteStatuses;
use sealane_agent_model::view::CachedView;
use sealane_agent_sink::SinkStatus;
use sealane_agent_sink::files::{self, DesiredFiles, OutputWriter};
use sealane_core::name::ServiceKey;
use sealane_core::reply::Refusal;
use sealane_runtime::write_throttle::WriteThrottle;
use sealane_trust::clock;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

const WRITE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often to check that the files written to the output directory still exist.
const OUTPUT_RESYNC_INTERVAL: Duration = Duration::from_secs(30);
/// The minimum interval between updates of the output directory, and the delay after a change so that related changes are
/// batched.
const OUTPUT_DEBOUNCE_DELAY: Duration = Duration::from_millis(20);
/// `status.json` is written at most this often.
const STATUS_WRITE_INTERVAL: Duration = Duration::from_millis(250);

impl Sinks {
    pub(super) fn start_output(&self, agent: &Agent, handles: &Handles, out: &Path, writer: OutputWriter) {
        let Agent { tasks, stop, .. } = agent;
        let inputs = OutputInputs {
            routes: handles.config.route_statuses.clone(),
            cached_view: handles.uplink.cached_view.clone(),
            common: handles.config.common.clone(),
            refused: handles.uplink.refused.clone(),
            acknowledged: handles.uplink.acknowledged.clone(),
            confirmed: ConfirmedExports::default(),
        };
        tasks.spawn(write_output(inputs, writer, self.outcome.clone(), stop.clone()));
        tasks.spawn(write_status(handles.status_reporter(agent), out.join("status.json"), stop.clone()));
    }
}

/// The inputs of the loop that writes the output directory.
struct OutputInputs {
    cached_view: watch::Receiver<Arc<CachedView>>,
    common: watch::Receiver<Option<Arc<SharedProxyConfig>>>,
    routes: watch::Receiver<Option<RouteStatuses>>,
    refused: watch::Receiver<Arc<BTreeMap<ServiceKey, Refusal>>>,
    acknowledged: watch::Receiver<AcknowledgedExports>,
    confirmed: ConfirmedExports,
}

/// Reconciles the output directory.
async fn write_output(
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
async fn write_status(mut reporter: StatusReporter, path: PathBuf, stop: CancellationToken) {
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
