//! From a change in one Kubernetes cluster to its arrival in another: at the EndpointSlices there, and at a proxy.
//!
//! Two real API servers on loopback, an agent beside each, one federation of three servers, one flat network; no nodes
//! and no pods, so that the machine measures Sealane and not kubelets. One cluster exports alone, the other imports. The
//! clock starts before the request that changes the EndpointSlice of one exported Service; each time the number of its
//! endpoints is another one. It stops when a bare watch in the other cluster tells of a slice with that number, and when
//! the agent's delta with it is here: this process is a proxy of that cluster (see [`crate::listener`]). Beside it a bare
//! watch in the first cluster, for the same change: the floor. Nothing waits for silence. What can not be measured is told
//! as such, and takes no other figure away.

mod arrivals;
mod failures;
mod load;
mod member;
mod services;
pub(crate) mod size;
mod tell;
mod wire;

use crate::agents::binary;
use crate::listener::Listener;
use crate::quantile::Samples;
use crate::report::Report;
use anyhow::{Context, Result, ensure};
use arrivals::Arrivals;
use load::{Going, Load};
use member::Member;
use sealane_demo::harness::{Federation, Lab};
use services::{Endpoints, FIRST, Others};
use std::time::{Duration, Instant};
use tokio::time::timeout;
use wire::replace_slice;

/// How long a change may take before it is given up.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long the other changes run before the first measured one.
const WARM_UP: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// How many changes are measured under each load.
    #[arg(long, default_value_t = 200)]
    changes: u32,
    /// For how long at most under each load; what was measured by then is told.
    #[arg(long, default_value = "120", value_name = "SECONDS")]
    limit: u64,
    /// How many other Services the first cluster exports; as many more it has and does not export.
    #[arg(long, default_value_t = 300)]
    services: u32,
    /// How many endpoints each of them has.
    #[arg(long, default_value_t = 13)]
    endpoints: u32,
    /// The other changes a second, each rate evenly spaced and as a Poisson process, each in a run of its own.
    #[arg(long, value_delimiter = ',', default_values_t = [50, 500])]
    rates: Vec<u32>,
    /// The time from one arrival to the next change, half of it to one and a half.
    #[arg(long, default_value = "150", value_name = "MILLISECONDS")]
    pause: u64,
    /// How many exports are measured.
    #[arg(long, default_value_t = 50)]
    exports: u32,
    /// For how long the API server and the agent of the first cluster are away.
    #[arg(long, default_value = "30", value_name = "SECONDS")]
    away: u64,
}

impl Args {
    fn others(&self, exported: bool) -> Others {
        Others { services: self.services, endpoints: self.endpoints, pods: false, exported }
    }
}

/// What one load showed.
struct Measured {
    load: Load,
    floor: Samples,
    slice: Samples,
    proxy: Samples,
    slice_over: Samples,
    proxy_over: Samples,
    /// Other changes a second, as they were made.
    made: f64,
    /// The share of the other changes that was made; the others came too close upon each other.
    share: f64,
    /// Why it ended before its last change.
    broken: Option<String>,
}

/// Whoever waits for the measured Service.
struct Watchers {
    floor: Arrivals,
    slice: Arrivals,
    proxy: Listener,
}

/// The two clusters.
struct World {
    west: Member,
    east: Member,
    federation: Federation,
    /// How many changes of the measured Service there were.
    changes: u32,
    /// How many Services are exported.
    exported: u32,
}

impl World {
    async fn begin(lab: &Lab) -> Result<Self> {
        let federation = Federation::of(lab, 3).await?;
        let west = Member::enrol(&federation, lab, "west", 1).await?;
        west.import_nothing().await?;
        let east = Member::enrol(&federation, lab, "east", 2).await?;
        Ok(World { west, east, federation, changes: 0, exported: 0 })
    }

    /// The next change of the measured Service.
    fn next(&mut self) -> Endpoints {
        let next = Endpoints::of_probe(self.changes);
        self.changes += 1;
        next
    }

    /// Starts what a measurement that broke off left away.
    async fn mend(&mut self) -> Result<()> {
        if self.west.plane.server().is_none() {
            self.west.plane.restart_server().await?;
        }
        for member in [&mut self.west, &mut self.east] {
            if member.agent.is_none() {
                member.start().await?;
            }
        }
        Ok(())
    }
}

pub(crate) async fn run(args: Args) -> Result<Report> {
    ensure!(args.changes > 0 && args.services > 0 && args.endpoints > 1, "there is nothing to measure");
    ensure!(args.endpoints < 250 && args.services < 30_000, "there are not so many addresses");
    let lab = Lab::new(binary()?, &std::env::temp_dir(), "warn,sealane=info")?;
    let mut world = World::begin(&lab).await?;
    eprintln!("{} Services are on their way to east", args.services + 1);
    services::begin(&world.west).await?;
    for exported in [true, false] {
        services::begin_others(&world.west, args.others(exported)).await?;
    }
    world.exported = args.services + 1;
    let mut watchers = Watchers {
        floor: Arrivals::of_probe(&world.west.client, "kubernetes.io/service-name"),
        slice: Arrivals::of_probe(&world.east.client, "multicluster.kubernetes.io/service-name"),
        proxy: Listener::open(&world.east.listener().await?).await?,
    };
    watchers.proxy.until_known(world.exported, PATIENCE).await?;
    timeout(PATIENCE, watchers.slice.endpoints(FIRST as usize)).await.context("no slice came to east")??;
    let mut all = Vec::new();
    for load in Load::all(&args.rates) {
        eprintln!("{} changes, {load}", args.changes);
        all.push(measure(&args, load, &mut world, &mut watchers).await);
    }
    let exports = exports(&args, &mut world).await;
    let failures = failures::run(&mut world, &mut watchers, Duration::from_secs(args.away)).await;
    Ok(tell::report(&args, &all, &exports, failures))
}

async fn measure(args: &Args, load: Load, world: &mut World, watchers: &mut Watchers) -> Measured {
    let going = Going::begin(&world.west.client, load, args.others(load.exported));
    tokio::time::sleep(WARM_UP).await;
    let (began, before) = (Instant::now(), going.so_far());
    let samples = Samples::default;
    let mut measured = Measured {
        load,
        floor: samples(),
        slice: samples(),
        proxy: samples(),
        slice_over: samples(),
        proxy_over: samples(),
        made: 0.0,
        share: 1.0,
        broken: None,
    };
    let limit = Duration::from_secs(args.limit);
    let changes = timeout(limit, measured.take(args, world, watchers)).await;
    let [made, dropped] = [0, 1].map(|at| (going.so_far()[at] - before[at]) as f64);
    measured.made = made / began.elapsed().as_secs_f64();
    measured.share = made / (made + dropped).max(1.0);
    let ended = going.end().await;
    let late = |_| Err(anyhow::anyhow!("{} s were over", args.limit));
    measured.broken = changes.unwrap_or_else(late).and(ended).err().map(|error| format!("{error:#}"));
    measured
}

impl Measured {
    /// One change after another.
    async fn take(&mut self, args: &Args, world: &mut World, watchers: &mut Watchers) -> Result<()> {
        for number in 0..args.changes {
            // No two pauses alike in a row, or the change would keep step with the other changes.
            let pause = args.pause / 2 + u64::from(number.wrapping_mul(7919)) % args.pause.max(1);
            tokio::time::sleep(Duration::from_millis(pause)).await;
            let [floor, slice, proxy] = once(world, watchers).await?;
            self.floor.push(floor);
            self.slice.push(slice);
            self.proxy.push(proxy);
            self.slice_over.push(slice.saturating_sub(floor));
            self.proxy_over.push(proxy.saturating_sub(floor));
        }
        Ok(())
    }
}

/// Changes the measured Service once. Gives the time to the bare watch beside it, to the slice and to the proxy.
async fn once(world: &mut World, watchers: &mut Watchers) -> Result<[Duration; 3]> {
    let next = world.next();
    let count = next.count as usize;
    watchers.floor.forget();
    watchers.slice.forget();
    watchers.proxy.expect(next.count);
    let start = Instant::now();
    replace_slice(&world.west.client, &next).await?;
    let (floor, slice, proxy) = tokio::try_join!(
        within("the bare watch", watchers.floor.endpoints(count)),
        within("the EndpointSlices of east", watchers.slice.endpoints(count)),
        within("the proxy", watchers.proxy.came()),
    )?;
    Ok([floor - start, slice - start, proxy - start])
}

/// Waits for an arrival; an error names where it did not come.
async fn within(place: &str, came: impl Future<Output = Result<Instant>>) -> Result<Instant> {
    timeout(PATIENCE, came).await.with_context(|| format!("a change did not arrive at {place}"))?
}

/// What the loads before left to write is written in that time.
const SETTLE: Duration = Duration::from_secs(5);

/// From the making of a ServiceExport to its ServiceImport in the other cluster; those that came before one did not.
async fn exports(args: &Args, world: &mut World) -> (Samples, Option<String>) {
    eprintln!("{} exports", args.exports);
    tokio::time::sleep(SETTLE).await;
    let mut samples = Samples::default();
    let broken = export_each(args, world, &mut samples).await.err();
    (samples, broken.map(|error| format!("{error:#}")))
}

async fn export_each(args: &Args, world: &mut World, samples: &mut Samples) -> Result<()> {
    let mut imports = Arrivals::of_imports(&world.east.client);
    for number in 0..args.exports {
        let late = Endpoints::new(&format!("late-{number}"), 2, 2);
        services::make(&world.west.client, &late).await?;
        tokio::time::sleep(Duration::from_millis(args.pause)).await;
        let start = Instant::now();
        services::export(&world.west.client, &late.service).await?;
        world.exported += 1;
        samples.push(within("the ServiceImports of east", imports.named(&late.service)).await? - start);
    }
    Ok(())
}
