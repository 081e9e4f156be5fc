//! What each scenario measures after its fault begins, and the goal for each value.

use super::load::{Sample, paced, percent, throughput};
use anyhow::{Context, Result, ensure};
use sealane_lab::fixtures::balancing::{PRIMARY, STANDBY};
use sealane_lab::fixtures::gray_failures::{CallerProxy, Deployment, GrayFailure};
use std::fmt;
use std::ops::Range;
use std::time::Duration;

pub(super) const DURATION: Duration = Duration::from_secs(60);
const BUSY_CLIENTS: usize = 8;
/// The throughput of `spread` is steady from the start, and a short run leaves CPU to the other rows.
const SPREAD_DURATION: Duration = Duration::from_secs(15);
/// Several times the interval between requests, so that they sometimes queue, as those of independent clients do.
const LOW_LOAD_JITTER: Duration = Duration::from_secs(2);
/// The time that retries get to stop.
const RETRY_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// The limit for a value.
#[derive(Debug, Clone, Copy)]
pub(super) enum Goal {
    PercentBelow(f64),
    PercentAtMost(f64),
    PercentAtLeast(f64),
    FactorAtMost(f64),
}

impl Goal {
    pub(super) fn is_met(self, value: f64) -> bool {
        match self {
            Self::PercentBelow(limit) => value < limit,
            Self::PercentAtMost(limit) | Self::FactorAtMost(limit) => value <= limit,
            Self::PercentAtLeast(limit) => value >= limit,
        }
    }

    pub(super) fn unit(self) -> &'static str {
        if matches!(self, Self::FactorAtMost(_)) { "times" } else { "%" }
    }
}

impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (relation, limit) = match self {
            Self::PercentBelow(limit) => ("below", limit),
            Self::PercentAtMost(limit) | Self::FactorAtMost(limit) => ("at most", limit),
            Self::PercentAtLeast(limit) => ("at least", limit),
        };
        write!(f, "{relation} {limit} {}", self.unit())
    }
}

/// The description and the goal of each value that [`measure`] returns.
pub(super) fn goals(scenario: GrayFailure) -> Vec<(&'static str, Goal)> {
    use Goal::{FactorAtMost, PercentAtLeast, PercentAtMost, PercentBelow};
    // Two points more than the third that fails without failover.
    let no_worse = PercentAtMost(35.3);
    match scenario {
        GrayFailure::StandbyNotFound => vec![("failed requests; 33.3 % without failover", no_worse)],
        GrayFailure::StandbyDenies => vec![("requests that the other cluster serves", PercentAtLeast(98.0))],
        GrayFailure::SmallStandby => vec![
            ("failed requests of the standby's own caller", PercentBelow(1.0)),
            ("failed requests of the other caller; 33.3 % without failover", no_worse),
        ],
        GrayFailure::SlowCluster => {
            vec![("requests that the standby serves, from 15 to 35 s", PercentAtLeast(90.0))]
        }
        GrayFailure::QuietCallers(_) => vec![("failed requests, from 20 to 60 s", PercentAtMost(2.0))],
        GrayFailure::RetryChain => vec![("load of the last service, from 10 s on", FactorAtMost(3.0))],
        GrayFailure::ColdPod => vec![
            ("requests that the new pod serves in its first 3 s", PercentAtMost(35.0)),
            ("requests that it serves from 30 s on", PercentAtLeast(90.0)),
        ],
        GrayFailure::ZoneOverload => vec![("throughput, compared with `spread`", PercentAtLeast(90.0))],
        GrayFailure::ZoneLowLoad => vec![("requests that stay in the zone", PercentAtLeast(95.0))],
        GrayFailure::TcpPodCloses | GrayFailure::TcpClusterCloses => {
            vec![("failed connections, from 10 s on", PercentAtMost(2.0))]
        }
        GrayFailure::TcpClusterClosesWithoutFailover => {
            vec![("connections that the standby serves", PercentAtMost(0.0))]
        }
    }
}

fn seconds(range: Range<u64>) -> Range<Duration> {
    Duration::from_secs(range.start)..Duration::from_secs(range.end)
}

fn served_by(prefix: &str) -> impl Fn(&Sample) -> bool {
    move |sample| sample.is_served_by(prefix)
}

/// Runs the load of a scenario whose fault has just begun. Returns a value for each of its [`goals`].
pub(super) async fn measure(deployment: &Deployment) -> Result<Vec<f64>> {
    let service = &deployment.services[0];
    let load = || paced(service, DURATION, Duration::ZERO);
    let value = match deployment.scenario {
        GrayFailure::StandbyNotFound => percent(&load().await, seconds(0..60), Sample::is_failure),
        GrayFailure::StandbyDenies | GrayFailure::TcpClusterClosesWithoutFailover => {
            percent(&load().await, seconds(0..60), served_by(STANDBY))
        }
        GrayFailure::SmallStandby => {
            let (own, other): (Vec<_>, Vec<_>) =
                load().await.into_iter().partition(|sample| sample.caller == CallerProxy::Remote);
            return [own, other]
                .iter()
                .map(|samples| percent(samples, seconds(0..60), Sample::is_failure))
                .collect();
        }
        GrayFailure::SlowCluster => percent(&load().await, seconds(15..35), served_by(STANDBY)),
        GrayFailure::QuietCallers(_) => percent(&load().await, seconds(20..60), Sample::is_failure),
        GrayFailure::RetryChain => retry_amplification(deployment).await,
        GrayFailure::ColdPod => {
            let samples = load().await;
            let first = samples.iter().find(|sample| sample.is_served_by(PRIMARY));
            let first = first.context("the new pod served no request")?.sent_at;
            let periods = [first..first + Duration::from_secs(3), seconds(30..60)];
            return periods.into_iter().map(|period| percent(&samples, period, served_by(PRIMARY))).collect();
        }
        GrayFailure::ZoneOverload => {
            let (zone, spread) = tokio::join!(
                throughput(&service.clients[0], BUSY_CLIENTS, DURATION),
                throughput(&deployment.services[1].clients[0], BUSY_CLIENTS, SPREAD_DURATION),
            );
            ensure!(spread > 0.0, "no request succeeded with `spread`");
            Ok(100.0 * zone / spread)
        }
        GrayFailure::ZoneLowLoad => {
            percent(&paced(service, DURATION, LOW_LOAD_JITTER).await, seconds(0..60), served_by(PRIMARY))
        }
        GrayFailure::TcpPodCloses | GrayFailure::TcpClusterCloses => {
            percent(&load().await, seconds(10..60), Sample::is_failure)
        }
    };
    Ok(vec![value?])
}

/// The requests that reach the last service of a chain, for each request of the client.
async fn retry_amplification(deployment: &Deployment) -> Result<f64> {
    let last = deployment.services.last().context("the chain has no service")?;
    let (samples, before) = tokio::join!(paced(&deployment.services[0], DURATION, Duration::ZERO), async {
        tokio::time::sleep(RETRY_GRACE_PERIOD).await;
        last.requests()
    });
    let sent = samples.iter().filter(|sample| sample.sent_at >= RETRY_GRACE_PERIOD).count();
    ensure!(sent > 0, "no request was sent after {RETRY_GRACE_PERIOD:?}");
    Ok((last.requests() - before) as f64 / sent as f64)
}
