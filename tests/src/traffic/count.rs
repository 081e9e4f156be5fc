//! Request counts: a client prints them, and tests parse them from its log.

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The prefix of log lines about a failure.
const FAILED: &str = "FAILED";
/// The prefix of log lines about a retry.
const RETRIED: &str = "AGAIN";

/// A traffic client's request counts. Failures before its first success are not counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestCounts {
    /// Successful requests.
    pub answered: u64,
    /// Failed requests.
    pub failed: u64,
    /// Requests that succeeded only on retry.
    pub again: u64,
    /// The latency of the slowest successful request.
    pub slowest_ms: u64,
}

impl RequestCounts {
    /// Parses the last counts in a client's log.
    ///
    /// # Errors
    /// Fails if the log has none.
    pub fn last_of(log: &str) -> Result<Self> {
        let line = log.lines().rev().find(|line| line.starts_with('{')).context("no count in the log")?;
        serde_json::from_str(line).with_context(|| format!("no count: {line}"))
    }
}

/// The lines about failures and retries in a client's log, with the kubelet's timestamps if the log has them.
#[must_use]
pub fn failures(log: &str) -> Vec<&str> {
    log.lines().filter(|line| line.contains(FAILED) || line.contains(RETRIED)).collect()
}

/// How a request succeeded.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RequestSuccess {
    /// The request succeeded on the first attempt.
    FirstAttempt,
    /// The request succeeded on the retry. Holds the first attempt's failure.
    Retried(String),
}

/// Accumulates request counts.
#[derive(Debug, Default)]
pub(super) struct RequestCounter(RequestCounts);

impl RequestCounter {
    /// Records a finished request. Returns a log line if the request failed or was retried.
    pub(super) fn add(&mut self, took: Duration, done: Result<RequestSuccess>) -> Option<String> {
        let RequestCounter(count) = self;
        let took = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        match done {
            Ok(how) => {
                count.answered += 1;
                count.slowest_ms = count.slowest_ms.max(took);
                let RequestSuccess::Retried(lost) = how else { return None };
                count.again += 1;
                Some(format!("{RETRIED} after {took} ms: {lost}"))
            }
            Err(error) if count.answered == 0 => Some(format!("not yet: {error:#}")),
            Err(error) => {
                count.failed += 1;
                Some(format!("{FAILED} after {took} ms: {error:#}"))
            }
        }
    }

    /// The current counts as a log line.
    pub(super) fn line(&self) -> String {
        serde_json::to_string(&self.0).expect("numbers are JSON")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_fails_after_the_first_success_is_counted_and_read_again() {
        let ms = Duration::from_millis;
        let mut counter = RequestCounter::default();
        let refused = || Err(anyhow::anyhow!("refused"));
        assert_eq!(counter.add(ms(1), refused()), Some("not yet: refused".to_owned()));
        let early = counter.line();
        let again = counter.add(ms(7), Ok(RequestSuccess::Retried("lost".to_owned()))).unwrap();
        assert_eq!(again, "AGAIN after 7 ms: lost");
        let failed = counter.add(ms(9), refused()).unwrap();
        assert_eq!(failed, "FAILED after 9 ms: refused");
        assert_eq!(counter.add(ms(3), Ok(RequestSuccess::FirstAttempt)), None);
        let log = [early, again.clone(), failed.clone(), counter.line(), "FAI".to_owned()].join("\n");
        assert_eq!(
            RequestCounts::last_of(&log).unwrap(),
            RequestCounts { answered: 2, failed: 1, again: 1, slowest_ms: 7 }
        );
        assert_eq!(failures(&log), [again, failed]);
        assert!(RequestCounts::last_of("not yet: refused").is_err());
    }
}
