//! Traffic that keeps flowing, so that the service graph, `sealane stat` and `sealane tap` have something to show.

use crate::harness::traffic::TrafficGenerator;
use crate::harness::{canary, wait};
use crate::topology::{DemoEnvironment, MESHED_CLIENT, SEARCH_VERSIONS};
use anyhow::Result;
use sealane_api::requests::Requests;
use std::time::Duration;

const CANARY_PERCENT: u32 = 10;
/// The time for the proxies to get the imports and the route.
const SETTLE_DELAY: Duration = Duration::from_secs(2);
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Undoes the failures of the demo's steps, and lets the clusters be tapped.
///
/// # Errors
/// Fails if a process does not become ready.
pub async fn restore(world: &mut DemoEnvironment) -> Result<()> {
    for site in world.sites_mut() {
        site.restart_agent_with(&["--allow-tap"]).await?;
    }
    world.west.resume_gateway().await?;
    let pods: Vec<_> = world.west.pods.values().map(|pod| pod.spec.clone()).collect();
    for pod in pods {
        world.west.resume_pod(pod).await?;
    }
    world.edge.export("shop", "stock")
}

/// Starts callers in `east` and `edge`, and waits until the servers have their requests. Needs the pods of `shop/search`.
///
/// # Errors
/// Fails if the requests do not show in time.
pub async fn start(world: &DemoEnvironment) -> Result<Vec<TrafficGenerator>> {
    let versions = SEARCH_VERSIONS.map(|(service, _)| service);
    world.west.apply("shop.search.route", &canary::route("search", versions, CANARY_PERCENT, true))?;
    let calls = [
        (&world.east, MESHED_CLIENT, "search"),
        (&world.east, "client", "echo"),
        (&world.east, "client", "stock"),
        (&world.edge, "client", "cart"),
    ];
    let (client, mut generators) = (world.federation.client()?, Vec::new());
    // A call that fails at the start would show as a problem for a minute.
    for service in calls.map(|(.., service)| service).into_iter().chain(versions) {
        let is_imported =
            async || Ok(!client.chosen_clusters(&format!("shop/{service}"), "east").await?.is_empty());
        wait::until_true(&format!("{service} is imported"), START_TIMEOUT, is_imported).await?;
    }
    tokio::time::sleep(SETTLE_DELAY).await;
    for (site, pod, service) in calls {
        let address = site.pod(pod)?.calls(&format!("shop/{service}:80"))?;
        let responds = async || Ok(crate::harness::http::get(address, "/").await?.status == 200);
        wait::until_true(&format!("{service} responds"), START_TIMEOUT, responds).await?;
        generators.push(TrafficGenerator::start(address));
    }
    wait::until_true("the servers have the requests", START_TIMEOUT, async || {
        let rows = client.get::<Requests>("requests").await?.rows;
        let has = |service: &str| {
            rows.iter().any(|row| row.requests > 9 && row.labels.service == Some(format!("shop/{service}")))
        };
        Ok(calls.map(|(.., service)| service).into_iter().chain(versions).all(has))
    })
    .await?;
    Ok(generators)
}
