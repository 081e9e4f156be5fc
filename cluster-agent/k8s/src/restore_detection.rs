//! Detects that an API server may have been restored from a backup.
//!
//! Restoring etcd takes the API server back to an earlier revision. A watch that resumes from a later revision receives
//! nothing until the server catches up, and never sees the changes before that. So everything must be relisted. The Lease
//! loop calls the API server every two seconds anyway, so it detects this, by one of two signs:
//!
//! - The Lease has a lower `resourceVersion` than before. Versions only grow, and the Lease is read from etcd, not from a
//!   cache.
//! - The API server did not answer for a while. By then versions may have grown past the known ones, and another replica may
//!   have written the Lease. A relist costs little then, because a restarted server ends most watches anyway.

use std::cmp::Ordering;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The shortest API server outage that could be a restore from a backup: the API server and etcd must both stop and start
/// again.
const MIN_RESTORE_OUTAGE_PERIOD: Duration = Duration::from_secs(10);

/// A counter that is incremented whenever all watched objects must be relisted. Each watcher holds a receiver.
pub type RelistSignal = watch::Sender<u64>;

/// Tracks an API server's responses to detect a restore.
#[derive(Debug, Default)]
pub struct RestoreDetector {
    /// The last `resourceVersion` seen on the leader election Lease.
    version: Option<String>,
    /// When the API server last answered.
    last_response: Option<Instant>,
}

/// Why the agent must relist all the Kubernetes objects that it watches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RelistReason {
    /// The API server reports a lower `resourceVersion` than before, as after a restore from a backup.
    VersionWentBack,
    /// The API server was down long enough that it may have been restored from a backup.
    Outage,
}

impl RestoreDetector {
    /// Records an API server response, with the Lease's `resourceVersion` if it had one. Returns the reason if all watched
    /// objects must be relisted.
    pub fn observe(&mut self, now: Instant, version: Option<&str>) -> Option<RelistReason> {
        let before = self.last_response.replace(now);
        let earlier = match (version, &self.version) {
            (Some(now), Some(before)) => is_lower(now, before),
            _ => false,
        };
        if let Some(version) = version {
            self.version = Some(version.to_owned());
        }
        let was_down = before.is_some_and(|before| now.duration_since(before) >= MIN_RESTORE_OUTAGE_PERIOD);
        match (earlier, was_down) {
            (true, _) => Some(RelistReason::VersionWentBack),
            (false, true) => Some(RelistReason::Outage),
            (false, false) => None,
        }
    }
}

/// Compares resource versions as decimal numbers of any length without leading zeros. False if either is not a number.
fn is_lower(one: &str, other: &str) -> bool {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    let order = one.len().cmp(&other.len()).then_with(|| one.cmp(other));
    is_number(one) && is_number(other) && order == Ordering::Less
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_as_numbers() {
        let cases = [
            ("9", "10", true),
            ("10", "9", false),
            ("10", "10", false),
            ("99999999999999999999999999999999999999998", "99999999999999999999999999999999999999999", true),
            ("", "10", false),
            ("a", "10", false),
        ];
        for (one, other, expected) in cases {
            assert_eq!(is_lower(one, other), expected, "{one} {other}");
        }
    }

    #[test]
    fn restore_is_detected_by_lower_version_or_outage() {
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let mut history = RestoreDetector::default();
        let answers = [
            (0, Some("100"), None),
            (2, Some("104"), None),
            // A write conflict returns no resource version, but still shows that the API server is up.
            (4, None, None),
            (6, Some("61"), Some(RelistReason::VersionWentBack)),
            (8, Some("63"), None),
            // An API server outage triggers a relist, although the Lease's resource version is higher than before.
            (18, Some("190"), Some(RelistReason::Outage)),
            (27, None, None),
            (36, Some("191"), None),
            (60, Some("12"), Some(RelistReason::VersionWentBack)),
        ];
        for (seconds, version, expected) in answers {
            assert_eq!(history.observe(at(seconds), version), expected, "after {seconds} s");
        }
    }
}
