//! Records Events about pods that are refused a certificate.
//!
//! Any client can present any token, so Events are rate limited: one per hour per reason, with a total cap. The log has
//! every refusal.

use super::pods::AttestationError;
use sealane_agent_k8s::AgentEventRecorder;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The minimum interval between Events for the same refusal reason. An API server keeps Events for an hour.
const REPEAT_INTERVAL: Duration = Duration::from_secs(3600);
/// How long a retryable refusal must persist before it is reported. The agent sees most new pods within a second.
const TRANSIENT_REFUSAL_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// How long a retryable refusal that was not reported yet is remembered. Proxies retry within 10 s.
const UNREPORTED_REFUSAL_TTL: Duration = Duration::from_secs(60);
/// The maximum number of distinct refusal reasons that are tracked, which is also the maximum number of Events per hour.
const MAX_TRACKED_REASONS: usize = 64;

/// Reports refused certificate requests as Kubernetes Events.
#[derive(Clone, Default)]
pub(super) struct RefusalReporter {
    /// The Event recorder; `None` outside Kubernetes.
    recorder: Option<AgentEventRecorder>,
    recent: Arc<Mutex<RecentRefusals>>,
}

/// The recent refusals, by reason.
#[derive(Debug, Default)]
struct RecentRefusals(BTreeMap<String, RefusalEntry>);

#[derive(Debug)]
struct RefusalEntry {
    since: Instant,
    is_reported: bool,
}

impl RefusalReporter {
    /// Records Events on the agent's pod.
    pub(super) fn new(recorder: Option<AgentEventRecorder>) -> Self {
        RefusalReporter { recorder, ..RefusalReporter::default() }
    }

    /// Reports a refusal unless it is rate limited.
    pub(super) fn report(&self, denial: &AttestationError) {
        let Some(recorder) = self.recorder.clone() else { return };
        // Ignore lock poisoning: after a panic, the rate limiter's state lacks at most one refusal reason.
        let should_report =
            self.recent.lock().unwrap_or_else(PoisonError::into_inner).should_report(denial, Instant::now());
        if should_report {
            let message = format!("no certificate issued to a pod: {}", denial.reason());
            // Record the Event in the background, so that the response to the refused request is not delayed.
            tokio::spawn(async move { recorder.warn("CertificateRefused", &message).await });
        }
    }
}

impl fmt::Debug for RefusalReporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RefusalReporter").field("recent", &self.recent).finish_non_exhaustive()
    }
}

impl RecentRefusals {
    /// Whether to record an Event for this refused certificate request now.
    fn should_report(&mut self, denial: &AttestationError, now: Instant) -> bool {
        self.0.retain(|_, entry| {
            let ttl = if entry.is_reported { REPEAT_INTERVAL } else { UNREPORTED_REFUSAL_TTL };
            now - entry.since < ttl
        });
        if self.0.len() >= MAX_TRACKED_REASONS && !self.0.contains_key(denial.reason()) {
            return false;
        }
        let entry = self
            .0
            .entry(denial.reason().to_owned())
            .or_insert(RefusalEntry { since: now, is_reported: false });
        let counts = matches!(denial, AttestationError::Refused(_))
            || now - entry.since >= TRANSIENT_REFUSAL_GRACE_PERIOD;
        let should_report = counts && !entry.is_reported;
        entry.is_reported |= counts;
        should_report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_is_reported_hourly_and_transient_one_only_if_it_persists() {
        let (mut lately, begin) = (RecentRefusals::default(), Instant::now());
        let mut reports = |denial: &AttestationError, seconds: [u64; 4]| {
            seconds.map(|second| lately.should_report(denial, begin + Duration::from_secs(second)))
        };
        let stolen = AttestationError::Refused("it came from another address".to_owned());
        assert_eq!(reports(&stolen, [0, 1, 3599, 3600]), [true, false, false, true]);
        let new = AttestationError::Unavailable("the agent knows no such pod".to_owned());
        assert_eq!(reports(&new, [4000, 4009, 4010, 4020]), [false, false, true, false]);
        assert_eq!(reports(&new, [8000, 8060, 8069, 8070]), [false, false, false, true]);
    }

    #[test]
    fn many_distinct_refusals_are_bounded_in_memory_and_events() {
        let (mut lately, now) = (RecentRefusals::default(), Instant::now());
        let reported = (0..2 * MAX_TRACKED_REASONS)
            .filter(|n| lately.should_report(&AttestationError::Refused(n.to_string()), now))
            .count();
        assert_eq!((reported, lately.0.len()), (MAX_TRACKED_REASONS, MAX_TRACKED_REASONS));
    }
}
