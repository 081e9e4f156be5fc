//! The load of a service's callers, and shares of its requests.

use anyhow::{Result, ensure};
use futures::StreamExt;
use futures::future::join_all;
use sealane_lab::faults::client::{RecordingClient, RequestRecord, open_loop_every};
use sealane_lab::faults::random_below;
use sealane_lab::fixtures::gray_failures::{CallerProxy, DeployedService};
use std::ops::Range;
use std::time::{Duration, Instant};

/// One request.
#[derive(Debug)]
pub(super) struct Sample {
    pub(super) caller: CallerProxy,
    /// The time from the start of the load to the start of the request.
    pub(super) sent_at: Duration,
    pub(super) record: RequestRecord,
}

impl Sample {
    pub(super) fn is_failure(&self) -> bool {
        self.record.is_failure()
    }

    /// Whether it succeeded at a pod whose name has this prefix.
    pub(super) fn is_served_by(&self, prefix: &str) -> bool {
        !self.is_failure() && self.record.pod.as_ref().is_some_and(|pod| pod.starts_with(prefix))
    }
}

/// Each caller sends at its own rate, open loop. Their starts are staggered, and each request is delayed by up to `jitter`.
pub(super) async fn paced(service: &DeployedService, duration: Duration, jitter: Duration) -> Vec<Sample> {
    let (start, callers) = (Instant::now(), &service.spec.callers);
    let loads = callers.iter().zip(&service.clients).enumerate().map(async |(index, (caller, client))| {
        tokio::time::sleep(caller.interval.mul_f64(index as f64 / callers.len() as f64)).await;
        let load = open_loop_every(caller.interval, |_| async move {
            tokio::time::sleep(Duration::from_millis(random_below(jitter.as_millis() as u64 + 1))).await;
            Sample { caller: caller.proxy, sent_at: start.elapsed(), record: client.send("/", None).await }
        });
        load.take(duration.div_duration_f64(caller.interval) as usize).collect::<Vec<_>>().await
    });
    join_all(loads).await.into_iter().flatten().collect()
}

/// The successful requests per second of clients that each send their next request as soon as they have a response.
pub(super) async fn throughput(client: &RecordingClient, concurrency: usize, duration: Duration) -> f64 {
    let start = Instant::now();
    let loops = (0..concurrency).map(async |_| {
        let mut successes = 0;
        while start.elapsed() < duration {
            let is_success = !client.send("/", None).await.is_failure();
            successes += u32::from(is_success && start.elapsed() < duration);
        }
        successes
    });
    f64::from(join_all(loops).await.into_iter().sum::<u32>()) / duration.as_secs_f64()
}

/// The percentage of the requests that were sent in `period` for which `counts` holds.
pub(super) fn percent<'a>(
    samples: impl IntoIterator<Item = &'a Sample>,
    period: Range<Duration>,
    counts: impl Fn(&Sample) -> bool,
) -> Result<f64> {
    let sent: Vec<_> = samples.into_iter().filter(|sample| period.contains(&sample.sent_at)).collect();
    ensure!(!sent.is_empty(), "no request was sent in {period:?}");
    Ok(100.0 * sent.iter().filter(|sample| counts(sample)).count() as f64 / sent.len() as f64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_lab::faults::client::ClientOutcome;

    #[test]
    fn a_share_counts_only_its_period_and_needs_a_request() {
        let sample = |(second, outcome)| Sample {
            caller: CallerProxy::Remote,
            sent_at: Duration::from_secs(second),
            record: RequestRecord { outcome, pod: Some("standby-0".into()), cookies: Vec::new() },
        };
        let samples =
            [(0, ClientOutcome::Success), (1, ClientOutcome::Status(404)), (2, ClientOutcome::Success)]
                .map(sample);
        let served = |from, to| {
            let period = Duration::from_secs(from)..Duration::from_secs(to);
            percent(&samples, period, |sample| sample.is_served_by("standby")).ok()
        };
        assert_eq!([served(0, 1), served(1, 3), served(3, 9)], [Some(100.0), Some(50.0), None]);
    }
}
