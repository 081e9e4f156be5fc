//! Background load: other Services change at a given rate, evenly spaced or as a Poisson process.
//!
//! The load is open-loop: a change starts when it is due, whatever happened to earlier ones. If too many are in flight it is
//! dropped and not made up, so no backlog grows. Completed changes are counted.

use super::services::BackgroundServices;
use super::wire::replace_slice;
use anyhow::{Context, Result};
use kube::Client;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// The maximum number of changes in flight: 500 per second at 30 ms each.
const MAX_IN_FLIGHT: usize = 16;
/// How late a scheduled background change may start. A later one is dropped.
const MAX_START_DELAY: Duration = Duration::from_millis(50);

/// The arrival process of background changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Spacing {
    /// Changes are evenly spaced.
    Even,
    /// Changes occur at random intervals, as a Poisson process.
    Poisson,
}

/// The rate and kind of background changes.
#[derive(Debug, Clone, Copy)]
pub(super) struct SliceChurn {
    pub(super) rate: u32,
    pub(super) spacing: Spacing,
    /// Whether the background Services are exported, so that every change also reaches the other cluster.
    pub(super) exported: bool,
}

impl SliceChurn {
    /// The loads to measure: no load, then each rate evenly spaced and as a Poisson process, then the highest rate also for
    /// unexported Services.
    pub(super) fn all(rates: &[u32]) -> Vec<SliceChurn> {
        let both = |rate, exported| {
            [Spacing::Even, Spacing::Poisson].map(|spacing| SliceChurn { rate, spacing, exported })
        };
        let mut all = vec![SliceChurn { rate: 0, spacing: Spacing::Even, exported: true }];
        all.extend(rates.iter().filter(|rate| **rate > 0).flat_map(|rate| both(*rate, true)));
        all.extend(
            rates.iter().max().filter(|rate| **rate > 0).into_iter().flat_map(|rate| both(*rate, false)),
        );
        all
    }

    /// The delay until the next change.
    fn wait(self, random: &mut XorShift) -> Duration {
        match self.spacing {
            Spacing::Even => Duration::from_secs(1) / self.rate,
            Spacing::Poisson => Duration::from_secs_f64(-random.unit().ln() / f64::from(self.rate)),
        }
    }
}

impl std::fmt::Display for SliceChurn {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.rate, self.spacing) {
            (0, _) => return f.write_str("at rest"),
            (rate, Spacing::Even) => write!(f, "{rate}/s evenly")?,
            (rate, Spacing::Poisson) => write!(f, "{rate}/s Poisson")?,
        }
        f.write_str(if self.exported { "" } else { ", not exported" })
    }
}

/// The numbers of changes that were made, and that were due but dropped.
#[derive(Debug, Default)]
struct ChurnCounters {
    made: AtomicU64,
    dropped: AtomicU64,
}

/// A running background load.
pub(super) struct RunningChurn {
    count: Arc<ChurnCounters>,
    stop: watch::Sender<()>,
    task: JoinSet<Result<()>>,
}

impl RunningChurn {
    /// Starts the load: each background Service in turn loses or regains an endpoint.
    pub(super) fn begin(client: &Client, load: SliceChurn, others: BackgroundServices) -> Self {
        let (stop, stopped) = watch::channel(());
        let count = Arc::<ChurnCounters>::default();
        let mut task = JoinSet::new();
        if load.rate > 0 {
            task.spawn(run_churn(client.clone(), load, others, count.clone(), stopped));
        }
        RunningChurn { count, stop, task }
    }

    /// The numbers of changes made and dropped so far.
    pub(super) fn counts(&self) -> [u64; 2] {
        [&self.count.made, &self.count.dropped].map(|count| count.load(Ordering::Relaxed))
    }

    /// Stops the load. Fails if it had already failed.
    pub(super) async fn end(self) -> Result<()> {
        drop(self.stop);
        let ended = self.task.join_all().await.into_iter().collect::<Result<Vec<()>>>();
        ended.map(drop).context("the other changes broke off")
    }
}

async fn run_churn(
    client: Client,
    load: SliceChurn,
    others: BackgroundServices,
    count: Arc<ChurnCounters>,
    mut stopped: watch::Receiver<()>,
) -> Result<()> {
    let mut in_flight: JoinSet<Result<()>> = JoinSet::new();
    let (mut at, mut random, mut number) = (Instant::now(), XorShift::new(), 0);
    loop {
        at += load.wait(&mut random);
        tokio::select! {
            // Dropping the sender stops the load.
            _ = stopped.changed() => break,
            () = sleep_until(at) => {}
        }
        while let Some(done) = in_flight.try_join_next() {
            done??;
        }
        if in_flight.len() >= MAX_IN_FLIGHT || at.elapsed() > MAX_START_DELAY {
            count.dropped.fetch_add(1, Ordering::Relaxed);
            continue;
        }
        let (client, count, next) = (client.clone(), count.clone(), others.change(number));
        in_flight.spawn(async move {
            replace_slice(&client, &next).await?;
            count.made.fetch_add(1, Ordering::Relaxed);
            Ok(())
        });
        number += 1;
    }
    while let Some(done) = in_flight.join_next().await {
        done??;
    }
    Ok(())
}

/// A deterministic pseudo-random number generator (xorshift64*).
struct XorShift(u64);

impl XorShift {
    fn new() -> Self {
        XorShift(0x9e37_79b9_7f4a_7c15)
    }

    /// The next pseudo-random number, above 0 and at most 1.
    fn unit(&mut self) -> f64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        let high = self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 11;
        (high + 1) as f64 / (1u64 << 53) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_have_the_mean_that_was_asked_for() {
        for spacing in [Spacing::Even, Spacing::Poisson] {
            let (load, mut random) = (SliceChurn { rate: 500, spacing, exported: true }, XorShift::new());
            let mean = (0..100_000).map(|_| load.wait(&mut random).as_secs_f64()).sum::<f64>() / 100_000.0;
            assert!((0.001_96..0.002_04).contains(&mean), "{spacing:?}: {mean}");
        }
    }
}
