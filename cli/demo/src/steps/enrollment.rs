//! The demo's enrollment step: three servers and three clusters join, each with a single-use token.

use crate::console::DemoConsole;
use crate::harness::{LocalFederation, LocalLab, wait};
use crate::topology::{DemoEnvironment, PROPAGATION_TIMEOUT};
use anyhow::{Result, ensure};
use sealane_client::rest::is_synced;
use std::time::Instant;

/// Creates the federation and enrols the clusters.
///
/// # Errors
/// Fails if a command fails, or a member does not appear.
pub async fn enrol(lab: &LocalLab, console: &mut DemoConsole) -> Result<DemoEnvironment> {
    console.step("Servers and clusters join, each with a single-use token");
    let start = Instant::now();
    let federation = LocalFederation::of(lab, 3).await?;
    let leader = federation.leader().await?;
    console.timed(
        &format!(
            "3 servers: one created the federation and two joined it; all vote, and {} is the leader",
            federation.servers[leader].name
        ),
        "three servers joined and voting",
        start.elapsed(),
    );
    let start = Instant::now();
    let mut world = DemoEnvironment::enrol(federation, lab).await?;
    let client = world.federation.client()?;
    wait::until_true(
        "every cluster has a live lease and a synced session",
        PROPAGATION_TIMEOUT,
        async || {
            let clusters = client.clusters().await?;
            Ok(clusters.clusters.len() == 3 && clusters.clusters.iter().all(is_synced))
        },
    )
    .await?;
    console.timed(
        "3 clusters: east, west and edge, each with an agent and a gateway",
        "three clusters joined",
        start.elapsed(),
    );
    world.west.use_token_again().await?;
    console.proved("west's token is rejected when another agent reuses it");
    let start = Instant::now();
    world.populate().await?;
    ensure!(world.exited_processes().is_empty(), "exited unexpectedly: {:?}", world.exited_processes());
    console.timed(
        "6 pods, each with a sidecar that got its certificate from its own cluster",
        "certificates for six sidecars",
        start.elapsed(),
    );
    Ok(world)
}
