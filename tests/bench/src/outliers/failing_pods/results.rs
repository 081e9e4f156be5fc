//! Turns the requests of each row into failed requests and seconds to recovery.

use super::{FailureCase, STANDBY_PODS};
use crate::outliers::{NOT_MEASURED, note_errors};
use crate::report::{BenchReport, ReportTable};
use anyhow::Result;
use sealane_tests::third_party::envoy;
use std::time::Duration;

/// The number of consecutive successes that count as a recovery.
const RECOVERY_SUCCESSES: usize = 30;

/// One request.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    /// The time from the pods' failure to the start of the request.
    pub(super) sent_at: Duration,
    pub(super) is_failure: bool,
}

/// Adds the results. Each product has the samples of each row, in the order of `cases`.
pub(super) fn add_to(
    report: &mut BenchReport,
    cases: &[FailureCase],
    of_sealane: &[Result<Vec<Sample>>],
    of_envoy: &[Result<Vec<Sample>>],
    duration: Duration,
) {
    let periods = [duration / 2, duration];
    let [half, whole] = periods.map(|period| format!("failed in {} s", period.as_secs_f64()));
    let caption =
        format!("Two values are Sealane / {}. A standby has {STANDBY_PODS} healthy pods.", envoy::name());
    let mut table =
        ReportTable::new(&caption, &["failing pods", "failure", &half, &whole, "seconds to recovery"]);
    let mut fewer = 0;
    for (case, (own, other)) in cases.iter().zip(of_sealane.iter().zip(of_envoy)) {
        note_errors(report, &case.name(), [own, other]);
        let cell = |text: &dyn Fn(&[Sample]) -> String| {
            [own, other].map(|samples| samples.as_deref().map_or(NOT_MEASURED.into(), text)).join(" / ")
        };
        let [half, whole] = periods.map(|period| cell(&|samples| failed(samples, period).to_string()));
        let seconds = cell(&|samples| {
            recovery(samples).map_or("none".into(), |time| format!("{:.1}", time.as_secs_f64()))
        });
        table.rows.push(vec![case.pods(), case.title.into(), half, whole, seconds]);
        if let (Ok(own), Ok(other)) = (own, other) {
            fewer += usize::from(failed(own, duration) < failed(other, duration));
        }
    }
    report
        .ratios
        .push(format!("Sealane fails fewer requests than Envoy in {fewer} of {} rows", table.rows.len()));
    report.tables.push(table);
    let sent = || of_sealane.iter().chain(of_envoy).flatten().map(Vec::len);
    report.notes.push(format!(
        "Each client of the failing pods sent {} to {} requests.",
        sent().min().unwrap_or(0),
        sent().max().unwrap_or(0)
    ));
}

fn failed(samples: &[Sample], period: Duration) -> usize {
    samples.iter().filter(|sample| sample.is_failure && sample.sent_at < period).count()
}

/// The time from the first failed request to the first of [`RECOVERY_SUCCESSES`] consecutive successes.
fn recovery(samples: &[Sample]) -> Option<Duration> {
    let first = samples.iter().position(|sample| sample.is_failure).unwrap_or(0);
    let successes = samples[first..]
        .windows(RECOVERY_SUCCESSES)
        .find(|window| window.iter().all(|sample| !sample.is_failure))?;
    Some(successes[0].sent_at.saturating_sub(samples[first].sent_at))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_lasts_from_the_first_failure_to_enough_consecutive_successes() {
        let seconds = |failures: &[u64]| {
            let sample = |second| Sample {
                sent_at: Duration::from_secs(second),
                is_failure: failures.contains(&second),
            };
            recovery(&(0..100).map(sample).collect::<Vec<_>>()).map(|time| time.as_secs())
        };
        assert_eq!(seconds(&[]), Some(0));
        assert_eq!(seconds(&[40, 41]), Some(2));
        assert_eq!(seconds(&[0, 30, 61]), Some(31));
        assert_eq!(seconds(&[0, 25, 50, 75]), None);
    }
}
