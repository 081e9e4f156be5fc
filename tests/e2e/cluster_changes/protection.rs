//! Callers that no failover may admit.

use super::fixture::{
    CONSECUTIVE_CALLS, ThreeClusters, annotate_export, start_other_caller, wait_for_candidates,
    wait_until_served_by,
};
use anyhow::{Result, ensure};
use sealane_demo::harness::{TrafficGenerator, http, wait};
use sealane_lab::WAIT_TIMEOUT;
use sealane_lab::fixtures::http_mesh::wait_for_status;
use sealane_lab::fixtures::route_commands::run;
use std::net::SocketAddr;

const DENY_GUESTS: &str = "apiVersion: sealane.dev/v1alpha1
kind: AccessPolicy
metadata: {name: no-guests, namespace: shop}
spec: {rules: [{deny: {identities: ['*/ns/shop/sa/guest']}}]}
";

async fn check_refused(address: SocketAddr) -> Result<()> {
    for _ in 0..CONSECUTIVE_CALLS {
        let is_admitted = http::get(address, "/").await.is_ok_and(|response| response.status == 200);
        ensure!(!is_admitted, "a request was admitted");
    }
    Ok(())
}

/// Waits until the preview of a drain of north lists the guest as refused, or does not.
async fn wait_for_drain_preview(world: &ThreeClusters, lists_guest: bool) -> Result<()> {
    wait::until_ok(&format!("the preview lists the guest: {lists_guest}"), WAIT_TIMEOUT, async || {
        let (exit, text) = run(&world.lab, &world.federation, "cluster drain north --dry-run").await?;
        let expected = (if lists_guest { 7 } else { 0 }, lists_guest);
        ensure!((exit, text.contains("east/shop/guest")) == expected, "exit code {exit}:\n{text}");
        Ok(())
    })
    .await
}

/// West requires its deny rule for `orders`. North's copy is missing at first, arrives, and is deleted.
pub(super) async fn required_policy_cannot_be_bypassed(world: &mut ThreeClusters) -> Result<()> {
    let guest = start_other_caller(&world.lab, &mut world.east, ("shop", "guest"), "orders").await?;
    wait_for_status(guest, "/", 200).await?;
    let ThreeClusters { east, west, north, .. } = &*world;
    west.apply("no-guests", DENY_GUESTS)?;
    wait_for_drain_preview(world, true).await?;
    annotate_export(west, "orders", "sealane.dev/require-policy: no-guests")?;
    let wait_until_omitted = async || {
        wait_for_candidates(east, "orders", &["west"]).await?;
        wait_until_served_by(north, "orders", "west").await
    };
    wait_until_omitted().await?;
    wait::until_ok("the guest is refused", WAIT_TIMEOUT, async || check_refused(guest).await).await?;
    let attempts = TrafficGenerator::start(guest);
    world.wait_for_problem("no-guests").await?;

    north.apply("no-guests", DENY_GUESTS)?;
    wait_for_candidates(east, "orders", &["north", "west"]).await?;
    wait_until_served_by(north, "orders", "north").await?;
    check_refused(guest).await?;
    wait_for_drain_preview(world, false).await?;

    north.remove("no-guests")?;
    wait_until_omitted().await?;
    check_refused(guest).await?;
    let tally = attempts.stop().await;
    ensure!(tally.failed > 0 && tally.answered() == 0, "the guest was admitted: {:?}", tally.answers);
    Ok(())
}

/// North and east both create the namespace `billing`. Only east's grant covers it.
pub(super) async fn identities_outside_the_grant_are_refused(world: &mut ThreeClusters) -> Result<()> {
    let (of_east, of_north) = tokio::try_join!(
        start_other_caller(&world.lab, &mut world.east, ("billing", "invoices"), "search"),
        start_other_caller(&world.lab, &mut world.north, ("billing", "invoices"), "search"),
    )?;
    wait_for_status(of_east, "/", 200).await?;
    wait_until_served_by(&world.north, "search", "west").await?;
    check_refused(of_north).await?;
    // The refusals do not affect the namespace that is granted.
    wait_until_served_by(&world.north, "search", "west").await
}
