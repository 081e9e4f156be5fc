//! Records Events about pods that are refused a certificate.
//!
//! Any client can present any token, so Events are rate limited: one per hour per reason, with a total cap. The log has
//! every refusal.

use super::pods::Denial;
use sealane_agent_k8s::Bell;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// How often the same reason is reported. An API server keeps Events for an hour.
const AGAIN: Duration = Duration::from_secs(3600);
/// How long a retryable refusal must persist before it is reported. The agent sees most new pods within a second.
const LASTS: Duration = Duration::from_secs(10);
/// When an unreported refusal is forgotten. Proxies retry within 10 s.
const PASSED: Duration = Duration::from_secs(60);
/// Also the maximum number of Events per hour.
const MOST: usize = 64;

/// Reports refusals as Events.
#[derive(Clone, Default)]
pub(super) struct Refusals {
    /// `None` outside Kubernetes.
    bell: Option<Bell>,
    lately: Arc<Mutex<Lately>>,
}

/// The recent refusals, by reason.
#[derive(Debug, Default)]
struct Lately(BTreeMap<String, Seen>);

#[derive(Debug)]
struct Seen {
    since: Instant,
    is_told: bool,
}

impl Refusals {
    /// Records Events on the agent's pod.
    pub(super) fn by(bell: Option<Bell>) -> Self {
        Refusals { bell, ..Refusals::default() }
    }

    /// Reports a refusal unless it is rate limited.
    pub(super) fn note(&self, denial: &Denial) {
        let Some(bell) = self.bell.clone() else { return };
        // Ignore lock poisoning: after a panic, at most one reason is missing.
        let is_news =
            self.lately.lock().unwrap_or_else(PoisonError::into_inner).is_news(denial, Instant::now());
        if is_news {
            let message = format!("no certificate issued to a pod: {}", denial.why());
            // Do not delay the refused request.
            tokio::spawn(async move { bell.warn("CertificateRefused", &message).await });
        }
    }
}

impl fmt::Debug for Refusals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Refusals").field("lately", &self.lately).finish_non_exhaustive()
    }
}

impl Lately {
    /// Whether to report this refusal now.
    fn is_news(&mut self, denial: &Denial, now: Instant) -> bool {
        self.0.retain(|_, seen| {
            let kept = if seen.is_told { AGAIN } else { PASSED };
            now - seen.since < kept
        });
        if self.0.len() >= MOST && !self.0.contains_key(denial.why()) {
            return false;
        }
        let seen = self.0.entry(denial.why().to_owned()).or_insert(Seen { since: now, is_told: false });
        let counts = matches!(denial, Denial::Refused(_)) || now - seen.since >= LASTS;
        let is_news = counts && !seen.is_told;
        seen.is_told |= counts;
        is_news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_told_once_an_hour_and_one_that_may_pass_only_if_it_lasts() {
        let (mut lately, begin) = (Lately::default(), Instant::now());
        let mut told = |denial: &Denial, seconds: [u64; 4]| {
            seconds.map(|second| lately.is_news(denial, begin + Duration::from_secs(second)))
        };
        let stolen = Denial::Refused("it came from another address".to_owned());
        assert_eq!(told(&stolen, [0, 1, 3599, 3600]), [true, false, false, true]);
        let new = Denial::Later("the agent knows no such pod".to_owned());
        assert_eq!(told(&new, [4000, 4009, 4010, 4020]), [false, false, true, false]);
        assert_eq!(told(&new, [8000, 8060, 8069, 8070]), [false, false, false, true]);
    }

    #[test]
    fn whoever_brings_many_tokens_fills_neither_the_memory_nor_the_cluster_with_events() {
        let (mut lately, now) = (Lately::default(), Instant::now());
        let told = (0..2 * MOST).filter(|n| lately.is_news(&Denial::Refused(n.to_string()), now)).count();
        assert_eq!((told, lately.0.len()), (MOST, MOST));
    }
}
