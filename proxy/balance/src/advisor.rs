//! The agent's side of shared health: it pools the reports of one port's callers into advice.

use crate::advice::{ClusterAdvice, ClusterReport, Verdict};
use crate::port_stats::Tally;
use std::collections::{BTreeMap, VecDeque};

/// Reports count for this long.
const WINDOW_MS: u64 = 15_000;
/// The most reports that are kept for a cluster, and the most clusters.
const MAX_REPORTS: usize = 64;
const MAX_CLUSTERS: usize = 16;
/// The most outcomes that one report counts for, so that a busy caller cannot outvote the others.
const MAX_OUTCOMES: u64 = 10;
/// A cluster is failing from this many failures on, and from this failure rate.
const MIN_FAILURES: u64 = 3;
const MIN_FAILURE_RATE: f64 = 0.25;
/// The log-likelihood ratio (G-test) from which another cluster with at most half of the failure rate is better.
const MIN_EVIDENCE: f64 = 6.0;
/// A cluster has recovered after this many successes in a row.
const RECOVERY_SUCCESSES: u64 = 5;

#[derive(Debug, Clone, Copy)]
struct Entry {
    received_ms: u64,
    caller: u64,
    results: Tally,
    is_ejected: bool,
}

#[derive(Debug, Default)]
struct ClusterResults {
    entries: VecDeque<Entry>,
    consecutive_successes: u64,
}

impl ClusterResults {
    fn total(&self) -> Tally {
        self.entries.iter().fold(Tally::default(), |sum, entry| sum + entry.results)
    }
}

/// The recent reports about one port.
#[derive(Debug, Default)]
pub struct HealthAdvisor(BTreeMap<u64, ClusterResults>);

impl HealthAdvisor {
    /// Adds a report. `caller` is any number that tells the reporting proxies apart.
    pub fn record(&mut self, caller: u64, reports: &[ClusterReport], now: u64) {
        self.expire(now);
        for report in reports {
            if self.0.len() >= MAX_CLUSTERS && !self.0.contains_key(&report.cluster) {
                continue;
            }
            let outcomes = u64::from(report.successes) + u64::from(report.failures);
            let scale = |count: u32| (u64::from(count) * MAX_OUTCOMES).div_ceil(outcomes.max(MAX_OUTCOMES));
            let results = Tally { successes: scale(report.successes), failures: scale(report.failures) };
            let cluster = self.0.entry(report.cluster).or_default();
            cluster.consecutive_successes =
                if results.failures > 0 { 0 } else { cluster.consecutive_successes + results.successes };
            cluster.entries.truncate(MAX_REPORTS - 1);
            cluster.entries.push_front(Entry {
                received_ms: now,
                caller,
                results,
                is_ejected: report.is_ejected,
            });
        }
    }

    fn expire(&mut self, now: u64) {
        self.0.retain(|_, cluster| {
            cluster.entries.retain(|entry| now < entry.received_ms + WINDOW_MS);
            !cluster.entries.is_empty()
        });
    }

    /// Whether all reports have expired. The advisor can then be dropped.
    pub fn is_empty(&mut self, now: u64) -> bool {
        self.expire(now);
        self.0.is_empty()
    }

    /// The current advice, by cluster.
    pub fn advice(&mut self, now: u64) -> Vec<ClusterAdvice> {
        self.expire(now);
        let advice = self.0.iter().filter_map(|(&cluster, results)| {
            let blames = |entry: &&Entry| entry.is_ejected || entry.results.failures > 0;
            let mut callers = results.entries.iter().filter(blames).map(|entry| entry.caller);
            let is_confirmed = callers.next().is_some_and(|first| callers.any(|other| other != first));
            Some(ClusterAdvice { cluster, verdict: self.verdict(cluster, results)?, is_confirmed })
        });
        advice.collect()
    }

    fn verdict(&self, cluster: u64, results: &ClusterResults) -> Option<Verdict> {
        let (own, ejections) =
            (results.total(), results.entries.iter().filter(|entry| entry.is_ejected).count());
        if ejections > 0 && results.consecutive_successes >= RECOVERY_SUCCESSES {
            return Some(Verdict::Recovered);
        }
        let others =
            self.0.iter().filter(|(other, _)| **other != cluster).map(|(_, results)| results.total());
        let best = others
            .filter(|other| other.len() > 0)
            .min_by(|a, b| a.failure_rate().total_cmp(&b.failure_rate()));
        let is_promising = best.is_none_or(|best| best.failure_rate() <= own.failure_rate() / 2.0);
        let is_failing =
            own.failures >= MIN_FAILURES && own.failure_rate() >= MIN_FAILURE_RATE && is_promising;
        let is_worse =
            is_failing && best.is_some_and(|best| own.evidence_of_difference(best) >= MIN_EVIDENCE);
        if is_worse || 2 * ejections > results.entries.len() {
            return Some(Verdict::Worse);
        }
        is_failing.then_some(Verdict::Failing)
    }
}
