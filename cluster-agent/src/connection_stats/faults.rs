//! Tracks which proxies have reached a limit, and which restart again and again. Pure.

use sealane_core::diagnostics::summary::{ProxyFaultKind, ProxyStatsReport};
use std::collections::BTreeMap;

/// How long a limit or a restart is reported after it was last seen.
const FAULT_TTL_MS: u64 = 20_000;
/// A shorter absence is a reconnect, as after the renewal of a certificate.
const MIN_OUTAGE_MS: u64 = 1_000;
/// This many outages count as a loop, if none is later than `OUTAGE_WINDOW_MS` after the one before.
const MIN_OUTAGES: u32 = 3;
const OUTAGE_WINDOW_MS: u64 = 120_000;
const MAX_ABSENT_PROXIES: usize = 10_000;

/// The faults of one proxy, across its connections.
#[derive(Debug, Clone, Default)]
pub(super) struct FaultHistory {
    outages: u32,
    returned_at: u64,
    limit: Option<(u64, String)>,
    refusal: Option<(u64, String)>,
}

impl FaultHistory {
    /// The current fault, and what was seen.
    pub(super) fn current(&self, now: u64) -> Option<(ProxyFaultKind, String)> {
        let restarting = || {
            (self.outages >= MIN_OUTAGES && is_recent(self.returned_at, now)).then(|| {
                (ProxyFaultKind::Restarting, format!("it left its agent and returned {} times", self.outages))
            })
        };
        recent_text(self.limit.as_ref(), now).map(|text| (ProxyFaultKind::Limit, text)).or_else(restarting)
    }

    /// Whom the proxy has just refused, and why.
    pub(super) fn refusal(&self, now: u64) -> Option<String> {
        recent_text(self.refusal.as_ref(), now)
    }
}

fn is_recent(at: u64, now: u64) -> bool {
    now.saturating_sub(at) < FAULT_TTL_MS
}

fn recent_text(last: Option<&(u64, String)>, now: u64) -> Option<String> {
    last.filter(|(at, _)| is_recent(*at, now)).map(|(_, text)| text.clone())
}

#[derive(Debug, Default)]
pub(super) struct FaultTracker {
    /// By connection: the name of the process, and its faults.
    connected: BTreeMap<u64, (String, FaultHistory)>,
    /// By process: when it disconnected, and its faults.
    absent: BTreeMap<String, (u64, FaultHistory)>,
}

impl FaultTracker {
    pub(super) fn connected(&mut self, proxy: u64, process: &str, now: u64) {
        let (left_at, mut history) = self.absent.remove(process).unwrap_or((now, FaultHistory::default()));
        if now.saturating_sub(left_at) >= MIN_OUTAGE_MS {
            let is_series = now.saturating_sub(history.returned_at) < OUTAGE_WINDOW_MS;
            history = FaultHistory {
                outages: if is_series { history.outages + 1 } else { 1 },
                returned_at: now,
                ..FaultHistory::default()
            };
        }
        self.connected.insert(proxy, (process.to_owned(), history));
    }

    pub(super) fn disconnected(&mut self, proxy: u64, now: u64) {
        self.absent.retain(|_, (left_at, _)| now.saturating_sub(*left_at) < OUTAGE_WINDOW_MS);
        if let Some((process, history)) =
            self.connected.remove(&proxy).filter(|_| self.absent.len() < MAX_ABSENT_PROXIES)
        {
            self.absent.insert(process, (now, history));
        }
    }

    /// Records the refusals of a report. Returns whether the kind of fault changes.
    pub(super) fn record_refusals(&mut self, proxy: u64, report: &ProxyStatsReport, now: u64) -> bool {
        let Some((_, history)) = self.connected.get_mut(&proxy) else { return false };
        let kind = |history: &FaultHistory| history.current(now).map(|(kind, _)| kind);
        let before = kind(history);
        for (last, text) in [(&mut history.limit, &report.limit), (&mut history.refusal, &report.refusal)] {
            if !text.is_empty() {
                *last = Some((now, text.clone()));
            }
        }
        kind(history) != before
    }

    pub(super) fn history(&self, proxy: u64) -> FaultHistory {
        self.connected.get(&proxy).map(|(_, history)| history.clone()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_absences(absent_ms: u64, count: u64) -> Option<ProxyFaultKind> {
        let mut tracker = FaultTracker::default();
        tracker.connected(0, "gateway", 0);
        for round in 1..=count {
            tracker.disconnected(round - 1, round * 10_000 - absent_ms);
            tracker.connected(round, "gateway", round * 10_000);
        }
        assert_eq!(tracker.history(count).current(count * 10_000 + FAULT_TTL_MS), None);
        tracker.history(count).current(count * 10_000).map(|(kind, _)| kind)
    }

    #[test]
    fn three_outages_are_a_loop_and_quick_reconnects_are_none() {
        let found = [after_absences(4_000, 2), after_absences(4_000, 3), after_absences(100, 9)];
        assert_eq!(found, [None, Some(ProxyFaultKind::Restarting), None]);
    }
}
