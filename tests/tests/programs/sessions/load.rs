//! A load in which no request may fail. The first failure ends the test, with the client sidecar's record of it.

use super::fixture::CallRoute;
use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use sealane_demo::echo_app::Greeting;
use sealane_demo::harness::http::{self, KeepAliveConnection, PlainHttpResponse};
use sealane_demo::harness::inspect;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::time::{MissedTickBehavior, interval};

/// How often each route sends one request on a new connection and one on its persistent connection.
const REQUEST_INTERVAL: Duration = Duration::from_millis(250);
/// How long a persistent connection is used before it is replaced. A stopping gateway drains for 15 s, and the difference is
/// slack for a busy machine.
const CONNECTION_MAX_AGE: Duration = Duration::from_secs(3);

/// Counts of successful requests.
#[derive(Debug, Default)]
pub(super) struct LoadCounts {
    /// The number of successful requests on new connections.
    pub(super) single: u64,
    /// The number of successful requests on persistent connections.
    pub(super) persistent: u64,
}

/// Sends one request on a new connection. Returns the responding pod.
pub(super) async fn ask(route: &CallRoute) -> Result<String> {
    let marker = marker();
    check_response(route, &marker, http::get_with_marker(route.entry, &marker, http::REQUEST_TIMEOUT).await)
        .await
}

/// Sends one request on a persistent connection. Returns the responding pod.
pub(super) async fn ask_on(route: &CallRoute, connection: &mut KeepAliveConnection) -> Result<String> {
    let marker = marker();
    check_response(route, &marker, connection.get_with_marker(&marker).await)
        .await
        .context("on a kept connection")
}

fn marker() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed).to_string()
}

async fn check_response(
    route: &CallRoute,
    marker: &str,
    answer: Result<PlainHttpResponse>,
) -> Result<String> {
    let greeting = match answer.and_then(|answer| answer.json::<Greeting>()) {
        Ok(greeting) => greeting,
        Err(error) => {
            let recorded = inspect::connections(route.admin).await.unwrap_or_default();
            let reasons: Vec<String> = recorded.into_iter().filter_map(|c| c.reason).collect();
            return Err(error.context(format!("a request from {route} failed (its sidecar: {reasons:?})")));
        }
    };
    let is_its_own = greeting.marker.as_deref() == Some(marker) && route.pods.contains(&greeting.name);
    ensure!(is_its_own, "the request {marker} from {route} got another's answer: {greeting:?}");
    Ok(greeting.name)
}

/// Sends load on all routes until stopped. By then every pod must have responded on each of its routes.
pub(super) async fn run_load(routes: &[CallRoute], is_over: &Cell<bool>) -> Result<LoadCounts> {
    let both = routes.iter().map(async |route| {
        tokio::try_join!(
            run_on_new_connections(route, is_over),
            run_on_persistent_connections(route, is_over)
        )
    });
    let counts = try_join_all(both).await?;
    Ok(LoadCounts { single: counts.iter().map(|c| c.0).sum(), persistent: counts.iter().map(|c| c.1).sum() })
}

async fn run_on_new_connections(route: &CallRoute, is_over: &Cell<bool>) -> Result<u64> {
    let (mut pace, mut count, mut pods) = (interval(REQUEST_INTERVAL), 0, BTreeSet::new());
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !is_over.get() {
        pace.tick().await;
        pods.insert(ask(route).await?);
        count += 1;
    }
    ensure!(pods.iter().eq(&route.pods), "{count} requests from {route} reached only {pods:?}");
    Ok(count)
}

async fn run_on_persistent_connections(route: &CallRoute, is_over: &Cell<bool>) -> Result<u64> {
    let (mut pace, mut count) = (interval(REQUEST_INTERVAL), 0);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !is_over.get() {
        let (opened, mut connection) = (Instant::now(), KeepAliveConnection::open(route.entry).await?);
        while opened.elapsed() < CONNECTION_MAX_AGE && !is_over.get() {
            ask_on(route, &mut connection).await?;
            count += 1;
            pace.tick().await;
        }
    }
    Ok(count)
}
