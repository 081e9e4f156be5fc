//! Decides when to distrust the Kubernetes node controller. The caller passes the time, and the index keeps the endpoints.
//!
//! The controller marks a node unreachable after missed heartbeats, which also happens when the nodes or the controller
//! cannot reach the API server. If the agent's own node is marked unreachable, the mark does not mean that a node is dead.
//! After losing the API server, the agent waits for the controller's verdict, and then for Kubernetes to revert it.

use std::time::Duration;
use tokio::time::Instant;

/// How long the grace period lasts after the agent's own node is reachable again. Kubelets report every 10 s and update
/// their pods within another 10 s, and controllers may lag.
const NODE_RECOVERY_GRACE_PERIOD: Duration = Duration::from_secs(60);
/// How long to wait for the node controller's verdict after an API server outage. The controller checks every 5 s.
const API_RECOVERY_GRACE_PERIOD: Duration = Duration::from_secs(15);
/// The longest backoff of a client-go watch: a cap of 30 s, plus up to 100% jitter.
const MAX_WATCH_BACKOFF: Duration = Duration::from_secs(60);
/// How long a kubelet with working watches gets to correct its node's status. It compares the status every 10 s.
const NODE_STATUS_TIMEOUT: Duration = Duration::from_secs(15);
/// How long EndpointSlices get to become correct after the grace period. The watches of kubelets and of the EndpointSlice
/// controller need up to 2 minutes, and the controller retries a service with a backoff of up to 1000 s.
const SLICE_RECOVERY_TIMEOUT: Duration = Duration::from_mins(20);

/// Which ready pods keep their endpoints although an EndpointSlice lists them as not ready. An outage passes through the
/// phases in this order, and may skip [`OutagePhase::KubeletRecovery`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OutagePhase {
    /// The node controller may mark healthy nodes. The pods of all nodes keep their endpoints.
    GracePeriod,
    /// A kubelet may not have seen the mark yet. The pods of the nodes that were marked keep their endpoints.
    KubeletRecovery,
    /// A node that is still marked is dead. The pods of the nodes that recovered keep their endpoints.
    SliceRecovery,
}

/// Detects API server and node outages, and holds the deadlines of their phases.
#[derive(Debug, Default)]
pub(super) struct OutageDetector {
    /// `None` if there is no outage.
    deadlines: Option<PhaseDeadlines>,
    /// When the current phase ends.
    next_deadline: Option<Instant>,
    /// The grace period of the last observed condition. The condition held until the next observation.
    grace_period: Duration,
    api_unreachable_since: Option<Instant>,
}

#[derive(Debug, Clone, Copy)]
struct PhaseDeadlines {
    grace_period: Instant,
    kubelet_recovery: Instant,
}

impl OutageDetector {
    /// Returns the phase of the outage; `None` if there is none. `api_unreachable` says that endpoints cannot be watched;
    /// `own_node_unreachable` says that the agent's own node is marked unreachable.
    pub(super) fn observe(
        &mut self,
        api_unreachable: bool,
        own_node_unreachable: bool,
        now: Instant,
    ) -> Option<OutagePhase> {
        let grace_period = match (own_node_unreachable, api_unreachable) {
            (true, _) => NODE_RECOVERY_GRACE_PERIOD,
            (false, true) => API_RECOVERY_GRACE_PERIOD,
            (false, false) => Duration::ZERO,
        };
        let grace_period = grace_period.max(std::mem::replace(&mut self.grace_period, grace_period));
        if !grace_period.is_zero() {
            let deadlines =
                self.deadlines.get_or_insert(PhaseDeadlines { grace_period: now, kubelet_recovery: now });
            deadlines.grace_period = deadlines.grace_period.max(now + grace_period);
            if let Some(since) = self.api_unreachable_since {
                let recovered = now + kubelet_recovery_timeout(now - since);
                deadlines.kubelet_recovery = deadlines.kubelet_recovery.max(recovered);
            }
        }
        self.api_unreachable_since = api_unreachable.then(|| self.api_unreachable_since.unwrap_or(now));
        let current = self.deadlines.and_then(|deadlines| deadlines.phase_at(now));
        self.next_deadline = current.map(|(_, deadline)| deadline);
        self.deadlines = current.and(self.deadlines);
        current.map(|(phase, _)| phase)
    }

    /// Returns when the current phase ends; never if there is no outage.
    pub(super) async fn expired(&self) {
        match self.next_deadline {
            Some(deadline) => tokio::time::sleep_until(deadline).await,
            None => std::future::pending().await,
        }
    }
}

impl PhaseDeadlines {
    /// The phase at `now` and its deadline; `None` after the last phase.
    fn phase_at(self, now: Instant) -> Option<(OutagePhase, Instant)> {
        let phases = [
            (OutagePhase::GracePeriod, self.grace_period),
            (OutagePhase::KubeletRecovery, self.kubelet_recovery),
            (OutagePhase::SliceRecovery, self.grace_period + SLICE_RECOVERY_TIMEOUT),
        ];
        phases.into_iter().find(|(_, deadline)| *deadline > now)
    }
}

/// How long a healthy node may stay marked after the API server was unreachable for `downtime`.
///
/// A kubelet learns of the mark from its watch, which waits for two backoffs: a restarted API server rejects the first retry
/// because its resource version has expired, and the second retry lists. The backoff doubles, so without jitter the first
/// is about as long as the downtime and the second twice as long. Jitter may double both.
fn kubelet_recovery_timeout(downtime: Duration) -> Duration {
    let backoff = |factor| downtime.saturating_mul(factor).min(MAX_WATCH_BACKOFF);
    backoff(2) + backoff(4) + NODE_STATUS_TIMEOUT
}

#[cfg(test)]
mod tests {
    use super::OutagePhase::{GracePeriod, KubeletRecovery, SliceRecovery};
    use super::*;

    /// Returns [`OutageDetector::observe`] of a new detector, with the time in seconds.
    fn observer() -> impl FnMut(bool, bool, u64) -> Option<OutagePhase> {
        let (began, mut detector) = (Instant::now(), OutageDetector::default());
        move |api_unreachable, own_node_unreachable, seconds| {
            detector.observe(api_unreachable, own_node_unreachable, began + Duration::from_secs(seconds))
        }
    }

    #[test]
    fn outage_lasts_until_nodes_had_time_to_report() {
        let mut see = observer();
        assert_eq!(see(false, false, 0), None);
        assert_eq!(see(true, false, 1), Some(GracePeriod));
        assert_eq!(see(true, false, 90), Some(GracePeriod));
        assert_eq!(see(false, false, 100), Some(GracePeriod));
        assert_eq!(see(false, true, 104), Some(GracePeriod));
        assert_eq!(see(false, false, 120), Some(GracePeriod));
        assert_eq!(see(true, false, 130), Some(GracePeriod), "a short failure moves no deadline");
        assert_eq!(see(false, false, 131), Some(GracePeriod));
        assert_eq!(see(false, false, 179), Some(GracePeriod), "it began when the own node returned");
        assert_eq!(see(false, false, 180), Some(KubeletRecovery));
        assert_eq!(see(false, false, 234), Some(KubeletRecovery), "it began when the API server returned");
        assert_eq!(see(false, false, 235), Some(SliceRecovery));
        assert_eq!(see(false, false, 1379), Some(SliceRecovery));
        assert_eq!(see(false, false, 1380), None);
    }

    #[test]
    fn own_node_starts_grace_period_while_api_server_is_reachable() {
        let mut see = observer();
        assert_eq!(see(false, true, 0), Some(GracePeriod));
        assert_eq!(see(false, false, 1), Some(GracePeriod));
        assert_eq!(see(false, false, 61), Some(SliceRecovery));
    }

    #[test]
    fn kubelet_recovery_timeout_grows_with_downtime_up_to_a_limit() {
        let timeout = |seconds| kubelet_recovery_timeout(Duration::from_secs(seconds)).as_secs();
        assert_eq!([0, 1, 10, 20, 30, 3600].map(timeout), [15, 21, 75, 115, 135, 135]);
    }
}
