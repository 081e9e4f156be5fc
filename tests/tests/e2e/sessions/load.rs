//! A load in which no request may fail. The first failure ends the test, with the client sidecar's record of it.

use super::world::Route;
use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use sealane_demo::echo_app::Greeting;
use sealane_demo::harness::http::{self, Answer, Lasting};
use sealane_demo::harness::inspect;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::time::{MissedTickBehavior, interval};

/// How often each route sends one request on a new connection and one on its persistent connection.
const PACE: Duration = Duration::from_millis(250);
/// How long a persistent connection is used. A stopping gateway drains for 15 s, and the difference is slack for a busy
/// machine.
const KEPT: Duration = Duration::from_secs(3);

/// Counts of successful requests.
#[derive(Debug, Default)]
pub(super) struct Answered {
    /// Requests on new connections.
    pub(super) single: u64,
    /// Requests on persistent connections.
    pub(super) kept: u64,
}

/// Sends one request on a new connection. Returns the responding pod.
pub(super) async fn ask(route: &Route) -> Result<String> {
    let marker = marker();
    judge(route, &marker, http::ask(route.entry, &marker, http::TIMEOUT).await).await
}

/// Sends one request on a persistent connection. Returns the responding pod.
pub(super) async fn ask_on(route: &Route, connection: &mut Lasting) -> Result<String> {
    let marker = marker();
    judge(route, &marker, connection.ask(&marker).await).await.context("on a kept connection")
}

fn marker() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed).to_string()
}

async fn judge(route: &Route, marker: &str, answer: Result<Answer>) -> Result<String> {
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
pub(super) async fn steadily(routes: &[Route], is_over: &Cell<bool>) -> Result<Answered> {
    let both =
        routes.iter().map(async |route| tokio::try_join!(singly(route, is_over), keeping(route, is_over)));
    let counts = try_join_all(both).await?;
    Ok(Answered { single: counts.iter().map(|c| c.0).sum(), kept: counts.iter().map(|c| c.1).sum() })
}

async fn singly(route: &Route, is_over: &Cell<bool>) -> Result<u64> {
    let (mut pace, mut count, mut pods) = (interval(PACE), 0, BTreeSet::new());
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !is_over.get() {
        pace.tick().await;
        pods.insert(ask(route).await?);
        count += 1;
    }
    ensure!(pods.iter().eq(&route.pods), "{count} requests from {route} reached only {pods:?}");
    Ok(count)
}

async fn keeping(route: &Route, is_over: &Cell<bool>) -> Result<u64> {
    let (mut pace, mut count) = (interval(PACE), 0);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !is_over.get() {
        let (opened, mut connection) = (Instant::now(), Lasting::open(route.entry).await?);
        while opened.elapsed() < KEPT && !is_over.get() {
            ask_on(route, &mut connection).await?;
            count += 1;
            pace.tick().await;
        }
    }
    Ok(count)
}
