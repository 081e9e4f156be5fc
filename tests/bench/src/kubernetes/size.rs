//! Measures an agent's memory and CPU with very many Services, endpoints and Pods. One cluster only exports them, and the
//! other only imports them.
//!
//! The exporter's agent is stopped while the objects are created, and lists them all when it starts, as after any restart.
//! If a step fails, earlier measurements are still reported.

mod looks;

use super::load::{Going, Load, Spacing};
use super::member::Member;
use super::services::{Others, export, make};
use super::wire::Pods;
use crate::agents::binary;
use crate::report::Report;
use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use looks::{Looks, REST};
use sealane_demo::harness::{Federation, Lab, wait};
use std::time::Duration;
use tokio::time::sleep;

/// The number of Services created concurrently.
const AT_ONCE: usize = 32;
/// The timeout for an agent's initial sync, and for the import in the other cluster.
const PATIENCE: Duration = Duration::from_secs(420);
/// How long agents are measured, idle and under changes.
const LOOK: Duration = Duration::from_secs(20);
/// Endpoint changes per second during the measurement under load.
const RATE: u32 = 50;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The number of Services that the first cluster exports.
    #[arg(long, default_value_t = 10_000)]
    services: u32,
    /// The number of endpoints per Service, each with its own Pod.
    #[arg(long, default_value_t = 10)]
    endpoints: u32,
}

/// The exporting and the importing cluster.
struct World {
    west: Member,
    east: Member,
    others: Others,
}

pub(crate) async fn run(args: Args) -> Result<Report> {
    ensure!(args.services > 0 && args.endpoints > 1, "there is nothing to measure");
    ensure!(args.services <= 10_000, "a federation takes 10000 Services of a cluster");
    ensure!(args.endpoints < 250, "there are not so many addresses");
    let lab = Lab::new(binary()?, &std::env::temp_dir(), "warn,sealane=info")?;
    let federation = Federation::of(&lab, 3).await?;
    let west = Member::enrol(&federation, &lab, "west", 1).await?;
    let east = Member::enrol(&federation, &lab, "east", 2).await?;
    let others = Others { services: args.services, endpoints: args.endpoints, pods: true, exported: true };
    let mut world = World { west, east, others };
    let mut looks = Looks::default();
    let measured = measure(&mut world, &mut looks).await;
    Ok(looks.report(&args, measured.err()))
}

async fn measure(world: &mut World, looks: &mut Looks) -> Result<()> {
    let total = world.others.services;
    looks.look("both clusters are empty", world)?;
    world.west.import_nothing().await?;
    world.west.agent.take().context("the agent of west runs")?.kill();
    looks.begin();
    fill(&world.west, world.others).await?;
    looks.time("to make everything in west, while its agent is away");

    eprintln!("the agent of west reads them");
    looks.begin();
    world.west.start_within(PATIENCE).await?;
    looks.time("the agent of west starts: ready");
    exported(&world.west).await?;
    looks.time("... and the store has its whole catalog");
    looks.look("west has read and exported everything", world)?;
    imported(&world.east, total).await?;
    looks.time("... and east has written every import, its Service and its slice");
    looks.look("east has imported everything", world)?;
    sleep(LOOK).await;
    looks.look(REST, world)?;

    eprintln!("{RATE} changes a second");
    let going = Going::begin(
        &world.west.client,
        Load { rate: RATE, spacing: Spacing::Even, exported: true },
        world.others,
    );
    sleep(LOOK).await;
    looks.look(&format!("under {} changes, {RATE} a second", going.so_far()[0]), world)?;
    going.end().await?;

    eprintln!("both agents start anew");
    world.west.agent.take().context("the agent of west runs")?.kill();
    looks.begin();
    world.west.start_within(PATIENCE).await?;
    looks.time("the agent of west starts anew: ready");
    exported(&world.west).await?;
    looks.time("... and the store has its whole catalog");
    world.east.agent.take().context("the agent of east runs")?.kill();
    looks.begin();
    world.east.start_within(PATIENCE).await?;
    looks.time("the agent of east starts anew: ready");
    imported(&world.east, total).await?;
    looks.time("... and has seen that everything is written");
    looks.look("both started anew", world)
}

/// Creates and exports the Services, with a Pod for each endpoint.
async fn fill(west: &Member, others: Others) -> Result<()> {
    let (client, pods, total) = (&west.client, &Pods::at(west.plane.address().ip())?, others.services);
    let making = stream::iter(0..total).map(async |number| {
        if number % 1000 == 0 {
            eprintln!("Service {number} of {total}, with {} Pods each", others.endpoints);
        }
        let endpoints = others.whole(number);
        for at in 0..endpoints.count {
            pods.put(&endpoints, at).await?;
        }
        make(client, &endpoints).await?;
        export(client, &endpoints.service).await
    });
    making.buffer_unordered(AT_ONCE).try_collect::<Vec<()>>().await.context("can not make the Services")?;
    Ok(())
}

async fn exported(west: &Member) -> Result<()> {
    let synced = wait::until_true("all is exported", PATIENCE, async || {
        Ok(west.status().await?["session"]["synced"] == true)
    });
    synced.await.map(drop)
}

async fn imported(east: &Member, services: u32) -> Result<()> {
    let written = wait::until_true("all is imported", PATIENCE, async || {
        let status = east.status().await?;
        // Three objects per service: the ServiceImport, its Service and its EndpointSlice.
        let objects = status["output"]["files"].as_u64().unwrap_or(0);
        ensure!(objects >= u64::from(services) * 3, "{objects} objects");
        Ok(true)
    });
    written.await.map(drop)
}
