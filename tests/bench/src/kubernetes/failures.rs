//! Measures what the importing cluster sees during an outage of the exporting cluster's API server or agent, also if the
//! importing agent restarts during the outage.
//!
//! "Nothing withdrawn" is verified: every EndpointSlice that `east` imports from `west` keeps its resource version.

use super::wire::replace_slice;
use super::{CHANGE_TIMEOUT, KubernetesFixture, ProbeWatchers, await_arrival, services};
use crate::simulated_proxy::{NAMESPACE, PROBE_SERVICE, SimulatedProxy};
use anyhow::{Context, Result, ensure};
use kube::api::ListParams;
use sealane_demo::harness::wait::until_true;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::time::sleep_until;

/// The report's label for the latency goal, in seconds, of the first change after recovery from an outage.
const GOAL: &str = "goal 2";

/// A row of the failure table: the injected failure, and what was observed.
pub(super) type FailureRow = [String; 2];

/// Injects and measures each failure in turn. If one cannot be measured, its report row says why and the others still run.
pub(super) async fn run(
    world: &mut KubernetesFixture,
    watchers: &mut ProbeWatchers,
    away: Duration,
) -> Vec<FailureRow> {
    let seconds = away.as_secs();
    let mut rows = Vec::new();
    eprintln!("the API server of west is away for {seconds} s, and the agent of east starts anew meanwhile");
    let outage = api_server(world, watchers, away).await;
    let [server, importer] = match outage {
        Ok(seen) => seen,
        Err(error) => [(); 2].map(|()| format!("not measured: {error:#}")),
    };
    rows.push([format!("the API server of west is away for {seconds} s"), server]);
    rows.push(["the agent of east is killed meanwhile, and started again".to_owned(), importer]);
    eprintln!("the agent of west is away for {seconds} s");
    let seen = match world.restart_missing().await {
        Ok(()) => exporting_agent(world, watchers, away).await,
        Err(error) => Err(error),
    };
    rows.push([
        format!("the agent of west is killed, and started again after {seconds} s"),
        describe_outcome(seen),
    ]);
    eprintln!("the agent of east starts anew");
    let seen = match world.restart_missing().await {
        Ok(()) => importing_agent(world, watchers).await,
        Err(error) => Err(error),
    };
    rows.push(["the agent of east is killed, and started again".to_owned(), describe_outcome(seen)]);
    rows
}

fn describe_outcome(seen: Result<String>) -> String {
    seen.unwrap_or_else(|error| format!("not measured: {error:#}"))
}

/// Measures an outage of the exporter's API server, with a restart of the importer's agent halfway through.
async fn api_server(
    world: &mut KubernetesFixture,
    watchers: &mut ProbeWatchers,
    away: Duration,
) -> Result<[String; 2]> {
    let before = imported_slice_versions(world).await?;
    let unavailable = async |world: &KubernetesFixture| {
        let status = world.west.status().await?;
        anyhow::Ok(!status["source"]["unavailable"].is_null())
    };
    ensure!(!unavailable(world).await?, "the agent of west misses its API server while it is there");
    world.west.plane.kill_server();
    let killed = Instant::now();
    let reported =
        until_true("the agent says that its API server is away", away, async || unavailable(world).await)
            .await;
    assert_unchanged_until(world, &before, killed + away / 2).await?;
    let back = ImporterRestart::of_importer(world, watchers).await?;
    assert_unchanged_until(world, &before, killed + away).await?;
    world.west.plane.restart_server().await?;
    let first = measure_next_change(world, watchers).await?;
    let reported =
        reported.map_or("never".to_owned(), |reported| format!("after {:.1} s", reported.as_secs_f64()));
    Ok([
        format!(
            "nothing withdrawn; the agent's status says so {reported}; the first change after its return {first}"
        ),
        format!(
            "nothing withdrawn; {back}; the first change after the API server's return is that of the row above"
        ),
    ])
}

/// Measures an outage of the exporter's agent that lasts several leases.
async fn exporting_agent(
    world: &mut KubernetesFixture,
    watchers: &mut ProbeWatchers,
    away: Duration,
) -> Result<String> {
    let before = imported_slice_versions(world).await?;
    world.west.agent.take().context("the agent of west runs")?.kill();
    let killed = Instant::now();
    until_true("the store suspects west", away, async || {
        let west = world.federation.client()?.cluster("west").await?.cluster;
        let standing = serde_json::to_value(west.standing)?;
        ensure!(standing == "suspect", "west is {standing}");
        Ok(true)
    })
    .await?;
    let suspected = killed.elapsed();
    assert_unchanged_until(world, &before, killed + away).await?;
    let standing = serde_json::to_value(world.federation.client()?.cluster("west").await?.cluster.standing)?;
    ensure!(standing == "suspect", "in the end west is {standing}");
    // Make the change while the agent is down, so that its latency counts from the agent's start.
    let expected = PendingChange::change(world, watchers).await?;
    let start = Instant::now();
    world.west.start().await?;
    let ready = start.elapsed();
    let first = expected.since(start, watchers).await?;
    Ok(format!(
        "nothing withdrawn; the store's status says `suspect` after {:.1} s, and to the end; ready {:.2} s after its start; \
         what changed meanwhile {first}, after its start",
        suspected.as_secs_f64(),
        ready.as_secs_f64()
    ))
}

async fn importing_agent(world: &mut KubernetesFixture, watchers: &mut ProbeWatchers) -> Result<String> {
    let before = imported_slice_versions(world).await?;
    let back = ImporterRestart::of_importer(world, watchers).await?;
    assert_unchanged_until(world, &before, Instant::now()).await?;
    let first = measure_next_change(world, watchers).await?;
    Ok(format!("nothing withdrawn; {back}; the first change then {first}"))
}

/// The timings of a restart of the importer's agent.
struct ImporterRestart {
    ready: Duration,
    known: Duration,
    services: u32,
}

impl ImporterRestart {
    /// Kills and restarts the agent, then connects a fresh proxy. An existing proxy would just keep its configuration.
    async fn of_importer(world: &mut KubernetesFixture, watchers: &mut ProbeWatchers) -> Result<Self> {
        // Create the simulated proxy's workload token before the restart is timed.
        let token = world.east.listener_token().await?;
        world.east.agent.take().context("the agent of east runs")?.kill();
        let killed = Instant::now();
        world.east.start().await?;
        let ready = killed.elapsed();
        watchers.proxy = SimulatedProxy::open(&token).await?;
        watchers.proxy.until_known(world.exported, CHANGE_TIMEOUT).await?;
        Ok(ImporterRestart { ready, known: killed.elapsed(), services: world.exported })
    }
}

impl std::fmt::Display for ImporterRestart {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ImporterRestart { ready, known, services } = self;
        let (ready, known) = (ready.as_secs_f64(), known.as_secs_f64());
        write!(
            f,
            "ready {ready:.2} s after the kill; a new proxy has all {services} services after {known:.2} s"
        )
    }
}

/// A change of the measured Service that has not reached the importing cluster yet.
struct PendingChange(u32);

impl PendingChange {
    async fn change(world: &mut KubernetesFixture, watchers: &mut ProbeWatchers) -> Result<Self> {
        let next = world.next();
        watchers.slice.clear();
        watchers.proxy.expect(next.count);
        replace_slice(&world.west.client, &next).await?;
        Ok(PendingChange(next.count))
    }

    /// Waits until the change reaches the importing cluster, and returns its latency from `start`. Skips the baseline watch
    /// in the exporting cluster, which may reconnect more slowly than the agents.
    async fn since(self, start: Instant, watchers: &mut ProbeWatchers) -> Result<ArrivalLatency> {
        let (slice, proxy) = tokio::try_join!(
            await_arrival("the EndpointSlices of east", watchers.slice.endpoints(self.0 as usize)),
            await_arrival("the proxy", watchers.proxy.wait_for_arrival()),
        )?;
        Ok(ArrivalLatency { slice: slice - start, proxy: proxy - start })
    }
}

struct ArrivalLatency {
    slice: Duration,
    proxy: Duration,
}

impl std::fmt::Display for ArrivalLatency {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (proxy, slice) = (self.proxy.as_secs_f64(), self.slice.as_secs_f64());
        write!(f, "is at the proxy after {proxy:.2} s and in the EndpointSlice after {slice:.2} s ({GOAL})")
    }
}

/// Changes the measured Service once more, and measures how long the change takes to reach the importing cluster.
async fn measure_next_change(
    world: &mut KubernetesFixture,
    watchers: &mut ProbeWatchers,
) -> Result<ArrivalLatency> {
    let start = Instant::now();
    PendingChange::change(world, watchers).await?.since(start, watchers).await
}

/// The EndpointSlices that cluster `east` imports from `west`, with their resource versions.
async fn imported_slice_versions(world: &KubernetesFixture) -> Result<BTreeMap<String, String>> {
    let of_west = ListParams::default().labels("multicluster.kubernetes.io/source-cluster=west");
    let found = services::slices(&world.east.client).list_metadata(&of_west).await?;
    let found = found.items.into_iter().map(|slice| slice.metadata);
    let found: BTreeMap<_, _> =
        found.filter_map(|metadata| Some((metadata.name?, metadata.resource_version?))).collect();
    ensure!(!found.is_empty(), "east has nothing of west in {NAMESPACE}, not even {PROBE_SERVICE}");
    Ok(found)
}

/// Waits until `until`, and fails if any imported EndpointSlice in `before` has been rewritten or removed by then.
async fn assert_unchanged_until(
    world: &KubernetesFixture,
    before: &BTreeMap<String, String>,
    until: Instant,
) -> Result<()> {
    sleep_until(until.into()).await;
    let now = imported_slice_versions(world).await?;
    let changed = before.iter().filter(|(name, version)| now.get(*name) != Some(version));
    let changed: Vec<&str> = changed.map(|(name, _)| name.as_str()).collect();
    ensure!(changed.is_empty(), "{} slices of east changed: {}", changed.len(), changed.join(", "));
    Ok(())
}
