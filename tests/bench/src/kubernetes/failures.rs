//! What the other cluster sees of a cluster whose API server or agent is away, also when its own agent starts anew meanwhile.
//!
//! "Nothing withdrawn" is looked up: every EndpointSlice that `east` has of `west` bears the version that it had before.

use super::wire::replace_slice;
use super::{PATIENCE, Watchers, World, services, within};
use crate::listener::{Listener, NAMESPACE, PROBE};
use anyhow::{Context, Result, ensure};
use kube::api::ListParams;
use sealane_demo::harness::wait::until_true;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::time::sleep_until;

/// What is asked of the first change after a return.
const GOAL: &str = "goal 2";

/// What failed, and what was seen of it.
pub(super) type Row = [String; 2];

/// Each failure in turn. Where one can not be measured its row says why, and the others are tried all the same.
pub(super) async fn run(world: &mut World, watchers: &mut Watchers, away: Duration) -> Vec<Row> {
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
    let seen = match world.mend().await {
        Ok(()) => exporting_agent(world, watchers, away).await,
        Err(error) => Err(error),
    };
    rows.push([format!("the agent of west is killed, and started again after {seconds} s"), told(seen)]);
    eprintln!("the agent of east starts anew");
    let seen = match world.mend().await {
        Ok(()) => importing_agent(world, watchers).await,
        Err(error) => Err(error),
    };
    rows.push(["the agent of east is killed, and started again".to_owned(), told(seen)]);
    rows
}

fn told(seen: Result<String>) -> String {
    seen.unwrap_or_else(|error| format!("not measured: {error:#}"))
}

/// What is seen of the exporter's API server, and of the importer's agent that starts anew in the middle of it.
async fn api_server(world: &mut World, watchers: &mut Watchers, away: Duration) -> Result<[String; 2]> {
    let before = imported(world).await?;
    let unavailable = async |world: &World| {
        let status = world.west.status().await?;
        anyhow::Ok(!status["source"]["unavailable"].is_null())
    };
    ensure!(!unavailable(world).await?, "the agent of west misses its API server while it is there");
    world.west.plane.kill_server();
    let killed = Instant::now();
    let said =
        until_true("the agent says that its API server is away", away, async || unavailable(world).await)
            .await;
    stays(world, &before, killed + away / 2).await?;
    let back = Back::of_importer(world, watchers).await?;
    stays(world, &before, killed + away).await?;
    world.west.plane.restart_server().await?;
    let first = again(world, watchers).await?;
    let said = said.map_or("never".to_owned(), |said| format!("after {:.1} s", said.as_secs_f64()));
    Ok([
        format!(
            "nothing withdrawn; the agent's status says so {said}; the first change after its return {first}"
        ),
        format!(
            "nothing withdrawn; {back}; the first change after the API server's return is that of the row above"
        ),
    ])
}

/// What is seen of an exporter without an agent, for several leases.
async fn exporting_agent(world: &mut World, watchers: &mut Watchers, away: Duration) -> Result<String> {
    let before = imported(world).await?;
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
    stays(world, &before, killed + away).await?;
    let standing = serde_json::to_value(world.federation.client()?.cluster("west").await?.cluster.standing)?;
    ensure!(standing == "suspect", "in the end west is {standing}");
    // Made while nobody looks, so that its way begins with the agent's start.
    let expected = Expected::change(world, watchers).await?;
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

async fn importing_agent(world: &mut World, watchers: &mut Watchers) -> Result<String> {
    let before = imported(world).await?;
    let back = Back::of_importer(world, watchers).await?;
    stays(world, &before, Instant::now()).await?;
    let first = again(world, watchers).await?;
    Ok(format!("nothing withdrawn; {back}; the first change then {first}"))
}

/// An importer's agent that was killed and started again.
struct Back {
    ready: Duration,
    known: Duration,
    services: u32,
}

impl Back {
    /// Kills it, starts it, and lets a proxy come that knows nothing: one that has its configuration goes on with that.
    async fn of_importer(world: &mut World, watchers: &mut Watchers) -> Result<Self> {
        // Made before, as that of any proxy.
        let token = world.east.listener().await?;
        world.east.agent.take().context("the agent of east runs")?.kill();
        let killed = Instant::now();
        world.east.start().await?;
        let ready = killed.elapsed();
        watchers.proxy = Listener::open(&token).await?;
        watchers.proxy.until_known(world.exported, PATIENCE).await?;
        Ok(Back { ready, known: killed.elapsed(), services: world.exported })
    }
}

impl std::fmt::Display for Back {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Back { ready, known, services } = self;
        let (ready, known) = (ready.as_secs_f64(), known.as_secs_f64());
        write!(
            f,
            "ready {ready:.2} s after the kill; a new proxy has all {services} services after {known:.2} s"
        )
    }
}

/// The next change of the measured Service, made and not yet arrived.
struct Expected(u32);

impl Expected {
    async fn change(world: &mut World, watchers: &mut Watchers) -> Result<Self> {
        let next = world.next();
        watchers.slice.forget();
        watchers.proxy.expect(next.count);
        replace_slice(&world.west.client, &next).await?;
        Ok(Expected(next.count))
    }

    /// How long after this moment it was there. The bare watch beside it may take longer to find its way back than the
    /// agents, and is not waited for.
    async fn since(self, start: Instant, watchers: &mut Watchers) -> Result<Arrived> {
        let (slice, proxy) = tokio::try_join!(
            within("the EndpointSlices of east", watchers.slice.endpoints(self.0 as usize)),
            within("the proxy", watchers.proxy.came()),
        )?;
        Ok(Arrived { slice: slice - start, proxy: proxy - start })
    }
}

struct Arrived {
    slice: Duration,
    proxy: Duration,
}

impl std::fmt::Display for Arrived {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (proxy, slice) = (self.proxy.as_secs_f64(), self.slice.as_secs_f64());
        write!(f, "is at the proxy after {proxy:.2} s and in the EndpointSlice after {slice:.2} s ({GOAL})")
    }
}

/// The next change from its beginning.
async fn again(world: &mut World, watchers: &mut Watchers) -> Result<Arrived> {
    let start = Instant::now();
    Expected::change(world, watchers).await?.since(start, watchers).await
}

/// The slices that east has of west, with their versions: each write makes another one.
async fn imported(world: &World) -> Result<BTreeMap<String, String>> {
    let of_west = ListParams::default().labels("multicluster.kubernetes.io/source-cluster=west");
    let found = services::slices(&world.east.client).list_metadata(&of_west).await?;
    let found = found.items.into_iter().map(|slice| slice.metadata);
    let found: BTreeMap<_, _> =
        found.filter_map(|metadata| Some((metadata.name?, metadata.resource_version?))).collect();
    ensure!(!found.is_empty(), "east has nothing of west in {NAMESPACE}, not even {PROBE}");
    Ok(found)
}

/// Waits until then, and refuses when one of them was written or removed meanwhile.
async fn stays(world: &World, before: &BTreeMap<String, String>, until: Instant) -> Result<()> {
    sleep_until(until.into()).await;
    let now = imported(world).await?;
    let changed = before.iter().filter(|(name, version)| now.get(*name) != Some(version));
    let changed: Vec<&str> = changed.map(|(name, _)| name.as_str()).collect();
    ensure!(changed.is_empty(), "{} slices of east changed: {}", changed.len(), changed.join(", "));
    Ok(())
}
