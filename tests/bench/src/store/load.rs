//! A closed-loop load: each client has one command in flight, and sends the next after the response.

use crate::quantile::LatencySamples;
use crate::usage;
use anyhow::{Context, Result};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// A client that sends commands to a store.
pub(crate) trait StoreClient: Send + 'static {
    /// Sends one command and waits for its response.
    fn command(&mut self) -> impl Future<Output = Result<()>> + Send;
}

/// The warm-up and the measured period of one timed run (a slice) of the store benchmark.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SliceTiming {
    /// The duration of the warm-up, which is not measured.
    pub(crate) warmup: Duration,
    /// The measured period.
    pub(crate) measured: Duration,
}

/// The results of one timed run (a slice) of the store benchmark.
#[derive(Debug, Clone)]
pub(crate) struct SliceResult {
    /// The latency of each command that completed in the measured period.
    pub(crate) latencies: LatencySamples,
    /// The length of the measured period.
    pub(crate) elapsed: Duration,
    /// The servers' CPU time.
    pub(crate) server_cpu: Duration,
    /// The clients' CPU time, which is this process's.
    pub(crate) client_cpu: Duration,
}

impl SliceResult {
    /// The number of acknowledged commands per second.
    pub(crate) fn rate(&self) -> f64 {
        self.latencies.len() as f64 / self.elapsed.as_secs_f64()
    }

    /// CPU seconds per 1,000 commands.
    pub(crate) fn per_thousand(&self, time: Duration) -> f64 {
        time.as_secs_f64() * 1000.0 / self.latencies.len().max(1) as f64
    }
}

/// Runs the clients concurrently, and measures the CPU time of the servers with these process ids.
///
/// # Errors
/// Fails if any command fails, because the comparison would be invalid.
pub(crate) async fn drive<C: StoreClient>(
    clients: Vec<C>,
    servers: &[u32],
    timing: SliceTiming,
) -> Result<SliceResult> {
    let begin = Instant::now() + timing.warmup;
    let end = begin + timing.measured;
    let mut tasks = JoinSet::new();
    for client in clients {
        tasks.spawn(repeat(client, begin, end));
    }
    tokio::time::sleep_until(begin.into()).await;
    let (started, before) = (Instant::now(), cpu_times(servers)?);
    tokio::time::sleep_until(end.into()).await;
    let after = cpu_times(servers)?;
    // Scale the CPU time to the measured period: timers fire late, so the CPU sampling period has a different length.
    let stretch = timing.measured.as_secs_f64() / started.elapsed().as_secs_f64();
    let mut latencies = LatencySamples::default();
    while let Some(done) = tasks.join_next().await {
        latencies.extend(done.context("a client panicked")??);
    }
    Ok(SliceResult {
        latencies,
        elapsed: timing.measured,
        server_cpu: (after.0 - before.0).mul_f64(stretch),
        client_cpu: (after.1 - before.1).mul_f64(stretch),
    })
}

/// The CPU time of all servers, and of this process.
fn cpu_times(servers: &[u32]) -> Result<(Duration, Duration)> {
    let servers = servers.iter().map(|id| usage::cpu(*id)).sum::<Result<Duration>>()?;
    Ok((servers, usage::cpu(std::process::id())?))
}

async fn repeat<C: StoreClient>(mut client: C, begin: Instant, end: Instant) -> Result<LatencySamples> {
    let mut latencies = LatencySamples::default();
    loop {
        let sent = Instant::now();
        if sent >= end {
            return Ok(latencies);
        }
        client.command().await?;
        let answered = Instant::now();
        if answered >= begin && answered < end {
            latencies.push(answered - sent);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct SlowClient;

    impl StoreClient for SlowClient {
        async fn command(&mut self) -> Result<()> {
            tokio::time::sleep(Duration::from_millis(10)).await;
            Ok(())
        }
    }

    struct FailingClient;

    impl StoreClient for FailingClient {
        async fn command(&mut self) -> Result<()> {
            anyhow::bail!("no")
        }
    }

    const TIMING: SliceTiming =
        SliceTiming { warmup: Duration::from_millis(50), measured: Duration::from_millis(200) };

    #[tokio::test]
    async fn counts_commands_completed_in_the_measured_period() {
        let slice = drive(vec![SlowClient, SlowClient], &[std::process::id()], TIMING).await.unwrap();
        assert!((2..=40).contains(&slice.latencies.len()), "{}", slice.latencies.len());
        assert!(slice.latencies.quantile(0.0).unwrap() >= Duration::from_millis(10));
    }

    #[tokio::test]
    async fn one_failure_fails_all() {
        assert!(drive(vec![FailingClient], &[std::process::id()], TIMING).await.is_err());
    }
}
