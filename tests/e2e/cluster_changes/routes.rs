//! West and north export `cart`, whose callers in east need a federation-wide route that rewrites the path. West owns it.

use super::fixture::{
    CART_PATH, ThreeClusters, address, check_load, wait_for_candidates, wait_until_served_by,
};
use anyhow::{Result, ensure};
use sealane_demo::harness::{LabCluster, TrafficGenerator, wait};
use sealane_lab::fixtures::http_mesh::wait_for_status;
use sealane_lab::fixtures::route_commands::expect;
use sealane_lab::tiered_app::rewriting_route;
use sealane_lab::{WAIT_TIMEOUT, terminal};
use serde_json::json;

const TRANSFER_TO_NORTH: &str = "cluster transfer west north --service shop/cart";

/// The route's backend is a Service, so it means the pods of one cluster that sends the route.
fn apply_route(cluster: &LabCluster, path: &str) -> Result<()> {
    cluster.apply("route", &rewriting_route(path, "{name: cart, port: 80}"))
}

/// Only west has the route. It holds during a drain, and returns after west has deleted its export and exported again.
pub(super) async fn only_copy_outlasts_a_drain(world: &ThreeClusters) -> Result<()> {
    let cart = address(&world.east, "cart")?;
    wait_for_status(cart, "/", 404).await?;
    apply_route(&world.west, CART_PATH)?;
    wait_until_served_by(&world.east, "cart", "west").await?;
    let load = TrafficGenerator::start(cart);
    world.sealane("cluster drain west --yes").await?;
    wait_until_served_by(&world.east, "cart", "north").await?;
    world.sealane("cluster undrain west").await?;
    wait_until_served_by(&world.east, "cart", "west").await?;
    check_load(load, None).await?;

    world.west.unexport("shop", "cart")?;
    wait_for_candidates(&world.east, "cart", &["north"]).await?;
    world.west.export("shop", "cart")?;
    wait_until_served_by(&world.east, "cart", "west").await
}

pub(super) async fn equal_copies_are_no_conflict(world: &ThreeClusters) -> Result<()> {
    apply_route(&world.north, CART_PATH)?;
    for cluster in ["north", "west"] {
        let line = format!("wait httproute/shop/cart --cluster {cluster}");
        expect(&world.lab, &world.federation, &line, 0, &[]).await?;
    }
    wait::until_ok("no problem is about the route", WAIT_TIMEOUT, async || {
        let mut problems = world.problems_with("HTTPRoute shop/cart").await?;
        // The problems of earlier requests name the route as their service's last change.
        problems.retain(|problem| problem["message"].to_string().contains("HTTPRoute"));
        ensure!(problems.is_empty(), "{problems:?}");
        Ok(())
    })
    .await
}

/// West sends a bad route, and its agent stops. The correct route in both clusters takes effect by the command that `status` names.
pub(super) async fn transfer_ends_a_bad_route(world: &mut ThreeClusters) -> Result<()> {
    apply_route(&world.west, "/wrong")?;
    wait_for_status(address(&world.east, "cart")?, "/", 404).await?;
    world.west.kill_agent();
    apply_route(&world.west, CART_PATH)?;
    world.wait_for_problem("sealane cluster transfer west north").await?;
    unconfirmed_transfer_changes_nothing(world).await?;
    let (code, text) = terminal::run(&world.lab, &world.federation, TRANSFER_TO_NORTH, "y").await?;
    ensure!(code == 0 && text.contains("[y/N]") && text.contains("north owns shop/cart"), "{text}");
    wait_until_served_by(&world.east, "cart", "north").await?;

    world.west.start_agent().await?;
    expect(&world.lab, &world.federation, "wait httproute/shop/cart --cluster west", 0, &[]).await?;
    // The copies are equal, so the command does not ask.
    let line = "cluster transfer north west --service shop/cart";
    expect(&world.lab, &world.federation, &format!("{line} --dry-run"), 0, &["nothing would be dropped"])
        .await?;
    let (code, text) = terminal::run(&world.lab, &world.federation, line, "n").await?;
    ensure!(code == 0 && !text.contains("[y/N]") && text.contains("west owns shop/cart"), "{text}");
    wait_until_served_by(&world.east, "cart", "west").await
}

/// West's bad route is in force, and north has another version. Neither a dry run nor the answer "no" replaces it.
async fn unconfirmed_transfer_changes_nothing(world: &ThreeClusters) -> Result<()> {
    let route = "HTTPRoute shop/cart for shop/cart";
    let (code, text) = terminal::run(&world.lab, &world.federation, TRANSFER_TO_NORTH, "n").await?;
    let prompt =
        format!("replaced by the version in north:\n  {route}\n\nTransfer the ownership to north? [y/N]");
    ensure!(code == 1 && text.contains(&prompt) && text.contains("you did not confirm"), "{code}: {text}");
    // The second dry run shows that the first changed nothing.
    for _ in 0..2 {
        let output = world.json(&format!("{TRANSFER_TO_NORTH} --dry-run")).await?;
        ensure!(output["revision"].is_null() && output["preview"]["replaced"] == json!([route]), "{output}");
    }
    wait_for_status(address(&world.east, "cart")?, "/", 404).await.map(drop)
}

/// West loses its power. The calls go to north, and are still rewritten after the servers have withdrawn west.
pub(super) async fn equal_copy_outlasts_the_owner(world: &mut ThreeClusters) -> Result<()> {
    world.west.kill_all();
    wait_until_served_by(&world.east, "cart", "north").await?;
    let load = TrafficGenerator::start(address(&world.east, "cart")?);
    wait_for_candidates(&world.east, "cart", &["north"]).await?;
    wait_until_served_by(&world.north, "cart", "north").await?;
    wait_until_served_by(&world.east, "cart", "north").await?;
    check_load(load, Some("north")).await
}
