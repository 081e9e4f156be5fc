//! Measures the time from the write of a route's manifest until a response shows the change, under load.

use super::client::{CLIENTS, HttpsTarget};
use super::gateway::{CHANGED_HEADER, SealaneGateway};
use super::setup::{ROUTES, Route};
use super::tls::TlsStream;
use crate::datapath::backend::response_buffer;
use crate::datapath::hop::HopProcesses;
use crate::datapath::load::{CpuStopwatch, LoadResult, WARM_UP_PERIOD, send_request};
use crate::quantile::LatencySamples;
use crate::usage;
use anyhow::{Result, ensure};
use std::cell::Cell;
use std::time::{Duration, Instant};

/// The pause between two requests that look for a change.
const PROBE_INTERVAL: Duration = Duration::from_millis(1);
/// The pause after a change is in force.
const CHANGE_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout for one change. Exceeding it aborts the run.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// The results of all changes. Each list has the proxy, then the agent.
#[derive(Debug)]
pub(super) struct ChangeResults {
    /// The number of changes, their latency, and the CPU time meanwhile.
    pub(super) changes: LoadResult,
    pub(super) requests: RequestCounts,
    /// The resident memory after the last change, in bytes.
    pub(super) resident: Vec<u64>,
    /// The highest resident memory since the start, in bytes.
    pub(super) peak: [u64; 2],
}

/// The requests of the load and of the probe.
#[derive(Debug, Default)]
pub(super) struct RequestCounts {
    pub(super) total: Cell<u64>,
    pub(super) failed: Cell<u64>,
}

/// A client that counts a failed request, and then reconnects.
struct CountingClient<'a> {
    target: &'a HttpsTarget,
    counts: &'a RequestCounts,
    stream: TlsStream,
}

impl<'a> CountingClient<'a> {
    async fn connect(target: &'a HttpsTarget, counts: &'a RequestCounts) -> Result<Self> {
        Ok(CountingClient { target, counts, stream: target.connect().await? })
    }

    /// Sends a route's request. Returns whether the response shows that the route has changed.
    async fn send(&mut self, route: Route) -> Result<bool> {
        let mut answer = response_buffer();
        let outcome = send_request(&mut self.stream, &route.request(), &mut answer).await;
        self.counts.total.set(self.counts.total.get() + 1);
        if let Err(error) = outcome {
            if self.counts.failed.replace(self.counts.failed.get() + 1) == 0 {
                eprintln!("  the first failed request: {error:#}");
            }
            self.stream = self.target.connect().await?;
            return Ok(false);
        }
        Ok(std::str::from_utf8(&answer)?.contains(CHANGED_HEADER))
    }

    /// Sends the share of client `number` of a constant request rate, over all routes, until `is_done`.
    async fn send_at_rate(mut self, number: usize, rate: u32, is_done: &Cell<bool>) -> Result<()> {
        let gap = Duration::from_secs(1) / rate;
        tokio::time::sleep(gap * u32::try_from(number)?).await;
        let (mut ticks, mut next) = (tokio::time::interval(gap * u32::try_from(CLIENTS)?), number);
        while !is_done.get() {
            ticks.tick().await;
            self.send(Route(next)).await?;
            next = (next + CLIENTS) % ROUTES;
        }
        Ok(())
    }

    async fn time_change(&mut self, gateway: &SealaneGateway, route: Route) -> Result<Duration> {
        ensure!(!self.send(route).await?, "{route:?} sets {CHANGED_HEADER} before its change");
        let start = Instant::now();
        gateway.change(route)?;
        while !self.send(route).await? {
            ensure!(start.elapsed() < CHANGE_TIMEOUT, "{route:?} has not changed after {CHANGE_TIMEOUT:?}");
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
        Ok(start.elapsed())
    }
}

/// Changes `count` different routes, one after the other, while clients send `rate` requests per second.
pub(super) async fn measure(
    gateway: &SealaneGateway,
    target: &HttpsTarget,
    count: u16,
    rate: u32,
) -> Result<ChangeResults> {
    let (proxy, agent) = (gateway.proxy()?.id(), gateway.agent()?.id());
    let processes = HopProcesses::of(vec![vec![proxy], vec![agent]]);
    let (requests, is_done) = (RequestCounts::default(), Cell::new(false));
    let mut load = Vec::new();
    for number in 0..CLIENTS {
        load.push(CountingClient::connect(target, &requests).await?.send_at_rate(number, rate, &is_done));
    }
    let change_all = async {
        let mut probe = CountingClient::connect(target, &requests).await?;
        let (watch, mut latency) = (CpuStopwatch::start(&processes)?, LatencySamples::default());
        tokio::time::sleep(WARM_UP_PERIOD).await;
        for number in 0..usize::from(count) {
            latency.push(probe.time_change(gateway, Route(number * ROUTES / usize::from(count))).await?);
            tokio::time::sleep(CHANGE_INTERVAL).await;
        }
        is_done.set(true);
        watch.stop(count.into(), latency)
    };
    let (changes, _) = futures::future::try_join(change_all, futures::future::try_join_all(load)).await?;
    let peak = [usage::peak_memory(proxy)?, usage::peak_memory(agent)?];
    Ok(ChangeResults { changes, requests, resident: processes.resident()?, peak })
}
