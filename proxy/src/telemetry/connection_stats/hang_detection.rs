//! Detects hung applications. The kernel still accepts their connections, so the only signs are that they neither respond
//! nor close after their callers have given up.
//!
//! Invariant: callers that are still waiting prove nothing. A long poll or a queue consumer may wait for hours.
//! An abandoned HTTP request proves nothing either. It counts as cancelled, and its connection is exempt here.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// How long an application may respond to no caller, and may keep half-closed connections open, before it counts as hung.
pub(crate) const APP_HANG_TIMEOUT_MS: u64 = 10_000;

/// How many callers must have closed their side without a response before an application counts as hung. A single one may
/// have half-closed and be waiting for a slow response.
const MIN_ABANDONED_CONNECTIONS: usize = 3;

/// The number of applications tracked. The least recently active one is evicted.
const MAX_TRACKED_APPS: usize = 1024;

/// The time of each application's last activity, in milliseconds.
///
/// Invariant: an application that has never responded does not count as hung. Its protocol may have no responses.
#[derive(Debug, Default)]
pub(crate) struct AppHangDetector(BTreeMap<SocketAddr, u64>);

impl AppHangDetector {
    /// Records that an application sent bytes.
    pub(crate) fn record_response(&mut self, application: SocketAddr, now: u64) {
        self.0.insert(application, now);
        if self.0.len() > MAX_TRACKED_APPS {
            let oldest = self.0.iter().min_by_key(|(_, last)| **last).map(|(application, _)| *application);
            if let Some(oldest) = oldest {
                self.0.remove(&oldest);
            }
        }
    }

    /// Records that an application closed a connection, before or after its caller's EOF.
    pub(crate) fn record_close(&mut self, application: SocketAddr, now: u64) {
        if let Some(last) = self.0.get_mut(&application) {
            *last = now;
        }
    }

    /// Returns the addresses of the hung applications. `waiting` yields an application's address once for each unanswered
    /// connection that its caller has abandoned.
    pub(crate) fn hung_apps(
        &self,
        waiting: impl Iterator<Item = SocketAddr>,
        now: u64,
    ) -> BTreeSet<SocketAddr> {
        let mut connections: BTreeMap<SocketAddr, usize> = BTreeMap::new();
        for application in waiting {
            *connections.entry(application).or_default() += 1;
        }
        let is_silent = |application: &SocketAddr| {
            let last = self.0.get(application);
            last.is_some_and(|last| now.saturating_sub(*last) >= APP_HANG_TIMEOUT_MS)
        };
        connections
            .retain(|application, count| *count >= MIN_ABANDONED_CONNECTIONS && is_silent(application));
        connections.into_keys().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn application(port: u16) -> SocketAddr {
        SocketAddr::from(([10, 1, 2, 3], port))
    }

    #[test]
    fn application_is_hung_if_several_callers_gave_up_and_it_responds_to_none() {
        let mut answers = AppHangDetector::default();
        let hangs = |answers: &AppHangDetector, waiting, now| {
            !answers.hung_apps(std::iter::repeat_n(application(80), waiting), now).is_empty()
        };
        assert!(!hangs(&answers, 9, 99_999), "it has never answered anybody");
        answers.record_response(application(80), 1_000);
        assert!(!hangs(&answers, 9, 10_999), "the application responded recently");
        assert!(!hangs(&answers, 2, 11_000), "two may wait for what takes long");
        assert!(hangs(&answers, 3, 11_000));
        answers.record_response(application(80), 12_000);
        assert!(!hangs(&answers, 9, 12_000), "it goes on");
        answers.record_close(application(80), 21_999);
        assert!(!hangs(&answers, 9, 22_000), "it notices when callers go away");
        answers.record_close(application(81), 0);
        assert!(!answers.0.contains_key(&application(81)), "it has never answered anybody");
    }

    #[test]
    fn number_of_tracked_applications_is_bounded() {
        let mut answers = AppHangDetector::default();
        for port in 1..=2_000 {
            answers.record_response(application(port), u64::from(port));
        }
        assert_eq!(answers.0.len(), MAX_TRACKED_APPS);
        assert!(answers.0.contains_key(&application(2_000)) && !answers.0.contains_key(&application(1)));
    }
}
