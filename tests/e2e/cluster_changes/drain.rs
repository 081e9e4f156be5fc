//! `sealane cluster drain` and `undrain`, as callers see them.

use super::fixture::{
    CONSECUTIVE_CALLS, ThreeClusters, address, annotate_export, check_load, wait_until_served_by,
};
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::canary::ShareMeter;
use sealane_demo::harness::{TrafficGenerator, wait};
use sealane_lab::WAIT_TIMEOUT;
use sealane_lab::fixtures::route_commands::run;
use sealane_lab::tiered_app::DatabaseConnection;
use std::net::SocketAddr;

async fn is_drained(world: &ThreeClusters, cluster: &str) -> Result<bool> {
    Ok(!world.member(cluster).await?["drain"].is_null())
}

/// Runs a drain that must fail with this exit code and mention `cause`, and must not drain north.
async fn check_refused(world: &ThreeClusters, arguments: &str, code: i32, cause: &str) -> Result<()> {
    let (exit, text) =
        run(&world.lab, &world.federation, &format!("cluster drain {arguments} --yes")).await?;
    ensure!(exit == code && text.contains(cause), "{arguments}: exit code {exit}:\n{text}");
    ensure!(!is_drained(world, "north").await?, "{arguments} has drained north");
    Ok(())
}

pub(super) async fn invalid_drains_change_nothing(world: &ThreeClusters) -> Result<()> {
    check_refused(world, "nroth", 3, "nroth").await?;
    check_refused(world, "north --keep 101%", 2, "100").await?;
    for cluster in ["east", "west"] {
        world.sealane(&format!("cluster drain {cluster} --yes")).await?;
        ensure!(is_drained(world, cluster).await?, "`sealane clusters` does not show the drain of {cluster}");
    }
    check_refused(world, "north", 4, "last cluster").await?;
    for cluster in [&world.east, &world.west] {
        wait_until_served_by(cluster, "stock", "north").await?;
    }
    for cluster in [&world.east, &world.west] {
        world.sealane(&format!("cluster undrain {}", cluster.name())).await?;
        wait_until_served_by(cluster, "stock", cluster.name()).await?;
    }
    Ok(())
}

/// Each cluster calls its own `stock`. East's share goes down and up again, and the others' calls stay where they are.
pub(super) async fn moves_only_the_drained_share(world: &ThreeClusters) -> Result<()> {
    let of_west = TrafficGenerator::start(address(&world.west, "stock")?);
    let of_north = TrafficGenerator::start(address(&world.north, "stock")?);
    let mut meter = ShareMeter::open(address(&world.east, "stock")?).await?;
    for percent in [50, 0, 10] {
        world.sealane(&format!("cluster drain east --keep {percent}% --yes")).await?;
        meter.wait_for_share("east/", percent).await?;
    }
    world.sealane("cluster undrain east").await?;
    meter.wait_for_share("east/", 100).await?;
    check_load(of_west, Some("west")).await?;
    check_load(of_north, Some("north")).await
}

async fn check_new_connections(database: SocketAddr, cluster: &str) -> Result<()> {
    for _ in 0..CONSECUTIVE_CALLS {
        let responder = DatabaseConnection::open(database).await?.query().await?;
        ensure!(responder == cluster, "a new connection went to {responder}, not to {cluster}");
    }
    Ok(())
}

async fn wait_for_new_connections(database: SocketAddr, cluster: &str) -> Result<()> {
    let check = async || check_new_connections(database, cluster).await;
    wait::until_ok(&format!("new connections go to {cluster}"), WAIT_TIMEOUT, check).await
}

/// Connects east's caller to east's `db`.
pub(super) async fn open_pooled_connection(world: &ThreeClusters) -> Result<DatabaseConnection> {
    let database = address(&world.east, "db")?;
    wait_for_new_connections(database, "east").await?;
    let mut pooled = DatabaseConnection::open(database).await?;
    ensure!(pooled.query().await? == "east", "the pool did not begin in east");
    Ok(pooled)
}

/// West has the standby of `db`.
pub(super) async fn moves_a_database_only_if_allowed(
    world: &ThreeClusters,
    mut pooled: DatabaseConnection,
) -> Result<()> {
    let database = address(&world.east, "db")?;
    world.sealane("cluster drain east --yes").await?;
    ShareMeter::open(address(&world.east, "stock")?).await?.wait_for_share("east/", 0).await?;
    check_new_connections(database, "east").await?;

    for cluster in [&world.west, &world.east] {
        annotate_export(cluster, "db", "sealane.dev/tcp-failover: enabled")?;
    }
    wait_for_new_connections(database, "west").await?;
    ensure!(pooled.query().await? == "east", "the pooled connection has moved");
    wait::until_ok("the servers show the pooled connection", WAIT_TIMEOUT, async || {
        let rows = world.federation.client()?.connections("").await?.context("no such path")?.rows;
        let open = rows.iter().filter(|row| row.service.as_deref() == Some("shop/db") && row.open > 0);
        ensure!(open.map(|row| (row.to_cluster.as_str(), row.open)).eq([("east", 1)]), "{rows:?}");
        Ok(())
    })
    .await?;

    world.sealane("cluster drain east --close-after 1s --wait --yes").await?;
    ensure!(pooled.query().await.is_err(), "`--wait` ended while the pooled connection was open");
    world.sealane("cluster undrain east").await?;
    wait_for_new_connections(database, "east").await
}

/// West's agent is dead when west is drained. West alone exports `search`.
pub(super) async fn needs_no_agent_and_expires(world: &mut ThreeClusters) -> Result<()> {
    const PREFER_WEST: &str = "apiVersion: sealane.dev/v1alpha1
kind: TrafficPolicy
metadata: {name: orders, namespace: shop}
spec:
  targetRef: {group: multicluster.x-k8s.io, kind: ServiceImport, name: orders}
  clusters: [{name: west, priority: 0}, {name: north, priority: 1}]
";
    world.east.apply("prefer-west", PREFER_WEST)?;
    wait_until_served_by(&world.east, "orders", "west").await?;
    wait_until_served_by(&world.east, "search", "west").await?;
    let orders = TrafficGenerator::start(address(&world.east, "orders")?);
    let search = TrafficGenerator::start(address(&world.east, "search")?);

    world.west.kill_agent();
    world.sealane("cluster drain west --reason upgrade --yes").await?;
    wait_until_served_by(&world.east, "orders", "north").await?;
    let drain = &world.member("west").await?["drain"];
    ensure!(drain["reason"] == "upgrade", "the drain is {drain}");
    world.west.start_agent().await?;
    ShareMeter::open(address(&world.west, "stock")?).await?.wait_for_share("west/", 0).await?;

    world.sealane("cluster drain west --for 1s --yes").await?;
    wait_until_served_by(&world.east, "orders", "west").await?;
    wait_until_served_by(&world.west, "stock", "west").await?;
    ensure!(!is_drained(world, "west").await?, "the drain has not expired");
    check_load(orders, None).await?;
    check_load(search, Some("west")).await?;
    world.east.remove("prefer-west")
}
