//! Per-request load balancing: the requests of one connection spread over the pods of two clusters.

use crate::console::DemoConsole;
use crate::harness::http::{self, Greeting, KeepAliveConnection, marker};
use crate::harness::{inspect, wait};
use crate::topology::{DemoEnvironment, MESHED_CLIENT, PROPAGATION_TIMEOUT, SEARCH_PODS};
use anyhow::{Result, ensure};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Instant;

/// The minimum number of requests on the connection.
const MIN_REQUESTS: u64 = 100;
/// The number of pods of `shop/search` in both clusters.
const POD_COUNT: usize = 2 * SEARCH_PODS.len();

/// Calls `shop/search` in `west` and `edge` from a meshed pod in `east`, on one HTTP/1.1 connection.
///
/// # Errors
/// Fails if a request fails, a pod gets no request, or the sidecar does not count the requests.
pub async fn per_request(world: &mut DemoEnvironment, console: &mut DemoConsole) -> Result<()> {
    console.step("The requests of one HTTP connection are balanced over the pods of two clusters");
    world.deploy_search().await?;
    let client = world.east.pod(MESHED_CLIENT)?;
    let address = client.calls("shop/search:80")?;
    wait::until_true("east can call shop/search in both clusters", PROPAGATION_TIMEOUT, async || {
        let clusters = inspect::config(client.admin).await?.clusters("shop/search");
        Ok(clusters.len() == 2 && http::get(address, "/").await?.status == 200)
    })
    .await?;
    let responses = responses_by_pod(address).await?;
    let total: u64 = responses.values().sum();
    let shares: Vec<String> = responses.iter().map(|(pod, count)| format!("{pod} {count}")).collect();
    console.proved(&format!("{total} requests on one connection, none failed: {}", shares.join(", ")));
    wait::until_true("the sidecar has counted every request", PROPAGATION_TIMEOUT, async || {
        Ok(inspect::requests_total(client.admin).await? >= total)
    })
    .await?;
    console.proved("east's sidecar counted them in sealane_proxy_requests_total");
    console.measure("requests on one connection / pods", format!("{total} / {}", responses.len()));
    Ok(())
}

/// Sends requests on one connection until every pod has responded. Returns the number of responses of each pod.
async fn responses_by_pod(address: SocketAddr) -> Result<BTreeMap<String, u64>> {
    let (mut connection, marker) = (KeepAliveConnection::open(address).await?, marker()?);
    let (mut responses, start) = (BTreeMap::<String, u64>::new(), Instant::now());
    while responses.len() < POD_COUNT || responses.values().sum::<u64>() < MIN_REQUESTS {
        ensure!(start.elapsed() < PROPAGATION_TIMEOUT, "expected {POD_COUNT} pods to respond: {responses:?}");
        let greeting: Greeting = connection.get_with_marker(&marker).await?.json()?;
        ensure!(greeting.marker.as_ref() == Some(&marker), "{} returned a different marker", greeting.name);
        *responses.entry(greeting.name).or_default() += 1;
    }
    Ok(responses)
}
