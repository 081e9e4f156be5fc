//! Whether an API server goes on from where it was.
//!
//! Whoever restores etcd from a backup takes the API server back to an earlier revision. A watch that goes on from a later one is
//! told nothing until the server has caught up, and never what happened up to there. So everything that was listed must be
//! listed again. The loop of the Lease asks the API server every two seconds anyway, so it is the one that notices, by one of
//! two signs:
//!
//! - The Lease has a lower `resourceVersion` than before. Versions only grow, and the Lease is read from etcd and from no
//!   server's cache.
//! - Nothing was heard of the API server for a while. Versions may have grown past the known ones when it is back, and another
//!   replica may have written the Lease. Listing again costs little then: a server that was started anew ends most watches,
//!   because it remembers nothing of what was before.

use std::cmp::Ordering;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// A backup is not restored in less time: the API server and etcd are stopped, and both start again.
const AWAY: Duration = Duration::from_secs(10);

/// Counts how often everything had to be listed again. Whoever follows a kind holds a receiver.
pub type Restored = watch::Sender<u64>;

/// What is known of an API server's past.
#[derive(Debug, Default)]
pub struct History {
    /// The Lease's last version.
    version: Option<String>,
    /// When the API server answered last.
    heard: Option<Instant>,
}

/// Why everything must be listed again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Break {
    /// The API server is at an earlier revision.
    Earlier,
    /// It was away for long enough to come back as another one.
    Away,
}

impl History {
    /// Takes in an answer of the API server, and the Lease's version if it told one.
    pub fn heard(&mut self, now: Instant, version: Option<&str>) -> Option<Break> {
        let before = self.heard.replace(now);
        let earlier = match (version, &self.version) {
            (Some(now), Some(before)) => is_lower(now, before),
            _ => false,
        };
        if let Some(version) = version {
            self.version = Some(version.to_owned());
        }
        let away = before.is_some_and(|before| now.duration_since(before) >= AWAY);
        match (earlier, away) {
            (true, _) => Some(Break::Earlier),
            (false, true) => Some(Break::Away),
            (false, false) => None,
        }
    }
}

/// Whether a version is lower than another. Versions are whole numbers without leading zeros, of any length; of what is none,
/// nothing is known.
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
    fn a_restored_server_is_known_by_its_version_or_by_its_absence() {
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let mut history = History::default();
        let answers = [
            (0, Some("100"), None),
            (2, Some("104"), None),
            // Refused because another one wrote: it was there.
            (4, None, None),
            (6, Some("61"), Some(Break::Earlier)),
            (8, Some("63"), None),
            // Away, and further than before when it is back.
            (18, Some("190"), Some(Break::Away)),
            (27, None, None),
            (36, Some("191"), None),
            (60, Some("12"), Some(Break::Earlier)),
        ];
        for (seconds, version, expected) in answers {
            assert_eq!(history.heard(at(seconds), version), expected, "after {seconds} s");
        }
    }
}
