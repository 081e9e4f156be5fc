//! A canary across clusters: one route in the exporting cluster steers a caller in another.

use crate::console::DemoConsole;
use crate::harness::canary::{self, ShareMeter};
use crate::topology::{DemoEnvironment, MESHED_CLIENT, SEARCH_VERSIONS};
use anyhow::Result;

/// Moves `east`'s calls of `shop/search` to a new version, with an HTTPRoute in `west`. Needs the pods of the balancing step.
///
/// # Errors
/// Fails if a request fails, or a share differs from its weight.
pub async fn across_clusters(world: &mut DemoEnvironment, console: &mut DemoConsole) -> Result<()> {
    console.step("One HTTPRoute in west moves east's requests to a canary");
    world.deploy_search_versions().await?;
    let mut meter = ShareMeter::open(world.east.pod(MESHED_CLIENT)?.calls("shop/search:80")?).await?;
    let [(stable, stable_pod), (canary, canary_pod)] = SEARCH_VERSIONS;
    for percent in [0, 10, 50, 100] {
        world.west.apply("shop.search.route", &canary::route("search", [stable, canary], percent, true))?;
        let share = match percent {
            0 => 100 - meter.wait_for_share(&format!("west/{stable_pod}"), 100).await?,
            _ => meter.wait_for_share(&format!("west/{canary_pod}"), percent).await?,
        };
        console.proved(&format!("weight {percent}: {canary} gets {share} % of the requests"));
    }
    console.proved(&format!("{} requests on one open connection, none failed", meter.requests));
    world.west.remove("shop.search.route")
}
