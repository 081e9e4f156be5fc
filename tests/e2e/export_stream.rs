//! Helpers that export services continuously and check that acknowledged exports survive.

use anyhow::{Context, Result, anyhow, ensure};
use rustix::process::Signal;
use sealane_client::rest::StatusClient;
use sealane_demo::harness::{LabCluster, LabClusterSpec, LocalFederation, LocalLab, inspect, wait};
use sealane_lab::WAIT_TIMEOUT;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// How many exports in a row must fit into one [`WAIT_TIMEOUT`]. Each takes about a second.
const EXPORTS_PER_TIMEOUT: usize = 20;

/// A background task that keeps exporting new services from one cluster. It records each export once the cluster sees it
/// accepted.
pub(crate) struct ExportStream {
    acknowledged: Arc<Mutex<Vec<String>>>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<LabCluster>>,
}

impl ExportStream {
    /// Starts exporting services continuously from a cluster, continuing after the already acknowledged exports.
    pub(crate) fn start(site: LabCluster, acknowledged: Vec<String>) -> Self {
        let acknowledged = Arc::new(Mutex::new(acknowledged));
        let noted = Arc::clone(&acknowledged);
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            tokio::select! {
                broke = export_all(&site, &noted) => broke?,
                _ = stopped => {}
            }
            Ok(site)
        });
        ExportStream { acknowledged, stop, task }
    }

    /// The number of acknowledged exports.
    pub(crate) fn count(&self) -> usize {
        self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner).len()
    }

    /// Stops the stream of exports, and returns the acknowledged ones and the cluster.
    pub(crate) async fn stop(self) -> Result<(Vec<String>, LabCluster)> {
        let stopped = self.stop.send(()).is_ok();
        let site = self.task.await.context("the stream broke")??;
        ensure!(stopped, "the stream ended by itself");
        let acknowledged = std::mem::take(&mut *self.acknowledged.lock().map_err(|_| anyhow!("poisoned"))?);
        Ok((acknowledged, site))
    }
}

async fn export_all(site: &LabCluster, acknowledged: &Mutex<Vec<String>>) -> Result<()> {
    loop {
        let number = acknowledged.lock().map_err(|_| anyhow!("poisoned"))?.len();
        let name = format!("{}-{number}", site.name());
        site.serve("shop", &name, 80)?;
        site.export("shop", &name)?;
        let out = site.out();
        // Poll in a plain loop instead of with the wait helpers, because this future must be `Send`.
        let start = Instant::now();
        while !inspect::is_exported(&out, "shop", &name)? {
            ensure!(start.elapsed() < WAIT_TIMEOUT, "{name} was not acknowledged within {WAIT_TIMEOUT:?}");
            tokio::time::sleep(wait::POLL_INTERVAL).await;
        }
        acknowledged.lock().map_err(|_| anyhow!("poisoned"))?.push(format!("shop/{name}"));
    }
}

/// The names of the exports that the servers have acknowledged, and the cluster that made them.
pub(crate) type AcknowledgedExports = (Vec<String>, LabCluster);

/// Stops a cluster's continuous exports and freezes its agent, which would otherwise resync its catalog and hide any lost
/// write.
pub(crate) async fn stop_and_freeze(stream: ExportStream) -> Result<AcknowledgedExports> {
    let (acknowledged, site) = stream.stop().await?;
    agent(&site, Signal::STOP)?;
    Ok((acknowledged, site))
}

/// Stops both clusters' continuous exports, and freezes their agents.
pub(crate) async fn stop_and_freeze_both(
    [first, second]: [ExportStream; 2],
) -> Result<[AcknowledgedExports; 2]> {
    Ok([stop_and_freeze(first).await?, stop_and_freeze(second).await?])
}

/// Resumes both frozen agents, and restarts their clusters' continuous exports.
pub(crate) fn resume_both([first, second]: [AcknowledgedExports; 2]) -> Result<[ExportStream; 2]> {
    Ok([resume(first)?, resume(second)?])
}

/// Checks that the running servers have all acknowledged exports of the frozen clusters. Returns their number.
pub(crate) async fn nothing_is_lost(
    federation: &LocalFederation,
    exported: &[AcknowledgedExports; 2],
) -> Result<usize> {
    let acknowledged: Vec<String> = exported.iter().flat_map(|(services, _)| services.clone()).collect();
    let lost = lost(federation, &acknowledged).await?;
    ensure!(lost.is_empty(), "{} of {} are lost: {lost:?}", lost.len(), acknowledged.len());
    println!("{} exports, none lost", acknowledged.len());
    Ok(acknowledged.len())
}

/// Resumes a frozen agent, and restarts its cluster's continuous exports.
pub(crate) fn resume((acknowledged, site): AcknowledgedExports) -> Result<ExportStream> {
    agent(&site, Signal::CONT)?;
    Ok(ExportStream::start(site, acknowledged))
}

fn agent(site: &LabCluster, signal: Signal) -> Result<()> {
    site.agent.as_ref().context("no agent")?.signal(signal)
}

/// Waits until each cluster that exports continuously has this many more acknowledged exports.
pub(crate) async fn wait_for_progress(streams: &[ExportStream], by: usize) -> Result<Duration> {
    let before: Vec<usize> = streams.iter().map(|s| s.count()).collect();
    let timeout = WAIT_TIMEOUT * u32::try_from(by.div_ceil(EXPORTS_PER_TIMEOUT))?;
    wait::until_true("every stream goes on", timeout, async || {
        Ok(streams.iter().zip(&before).all(|(s, before)| s.count() >= before + by))
    })
    .await
}

/// Enrolls two clusters.
pub(crate) async fn sites(federation: &LocalFederation, lab: &LocalLab) -> Result<(LabCluster, LabCluster)> {
    let site = |spec| LabCluster::enrol(federation, lab, spec);
    tokio::try_join!(site(LabClusterSpec::new("east", 1)), site(LabClusterSpec::new("west", 3)))
}

/// Returns the services that a server does not know.
async fn unknown_services(client: &StatusClient, services: &[String]) -> Result<Vec<String>> {
    let known = client.services().await?.services;
    let known: BTreeSet<String> = known.iter().map(|s| format!("{}/{}", s.namespace, s.name)).collect();
    Ok(services.iter().filter(|s| !known.contains(*s)).cloned().collect())
}

/// Returns the services that any running server lacks. Uses each server's first answer after it has consulted the leader.
///
/// No agent may be running, because a reconnecting agent resyncs its catalog and hides a loss.
pub(crate) async fn lost(federation: &LocalFederation, services: &[String]) -> Result<BTreeSet<String>> {
    let mut lost = BTreeSet::new();
    for (at, server) in federation.servers.iter().enumerate().filter(|(_, s)| s.process.is_some()) {
        let client = federation.client_of(at)?.consistent(true);
        let what = format!("{} answers for the federation", server.name);
        let (missing, _) =
            wait::until(&what, WAIT_TIMEOUT, async || Ok(Some(unknown_services(&client, services).await?)))
                .await?;
        lost.extend(missing);
    }
    Ok(lost)
}
