//! Decides when to distrust the Kubernetes node controller. The caller passes the time.
//!
//! The controller marks a node unreachable after missed heartbeats, which also happens when the nodes or the controller
//! cannot reach the API server. If the agent's own node is marked unreachable, the mark does not mean that a node is dead.
//! After losing the API server, the agent waits for the controller's verdict before it trusts what it reads.

use std::time::Duration;
use tokio::time::Instant;

/// How long other nodes and their pods get to recover after the agent's own node is reachable again. Kubelets report every
/// 10 s and update their pods within another 10 s, and controllers may lag.
const NODE_RECOVERY_GRACE_PERIOD: Duration = Duration::from_secs(60);
/// How long to wait for the node controller's verdict after an API server outage. The controller checks every 5 s.
const API_RECOVERY_GRACE_PERIOD: Duration = Duration::from_secs(15);

/// Detects API server and node outages, and holds the time until which Kubernetes node status is not trusted.
#[derive(Debug, Default)]
pub(super) struct OutageDetector {
    until: Option<Instant>,
    /// The grace period of the last observed condition. The condition held until the next observation.
    grace_period: Duration,
}

impl OutageDetector {
    /// Returns `Some(true)` when a node outage begins and `Some(false)` when it ends. `api_unreachable` says that endpoints
    /// cannot be watched; `own_node_unreachable` says that the agent's own node is marked unreachable.
    pub(super) fn observe(
        &mut self,
        api_unreachable: bool,
        own_node_unreachable: bool,
        now: Instant,
    ) -> Option<bool> {
        let grace_period = match (own_node_unreachable, api_unreachable) {
            (true, _) => NODE_RECOVERY_GRACE_PERIOD,
            (false, true) => API_RECOVERY_GRACE_PERIOD,
            (false, false) => Duration::ZERO,
        };
        let previous = std::mem::replace(&mut self.grace_period, grace_period);
        let until = self.until.unwrap_or(now).max(now + grace_period.max(previous));
        let (before, after) = (self.until.is_some(), until > now);
        self.until = after.then_some(until);
        (before != after).then_some(after)
    }

    /// Returns when the grace period ends; never if there is no outage.
    pub(super) async fn expired(&self) {
        match self.until {
            Some(until) => tokio::time::sleep_until(until).await,
            None => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_lasts_until_nodes_had_time_to_report() {
        let began = Instant::now();
        let mut doubt = OutageDetector::default();
        let mut see = |api_unreachable, own_node_unreachable, seconds| {
            doubt.observe(api_unreachable, own_node_unreachable, began + Duration::from_secs(seconds))
        };
        assert_eq!(see(false, false, 0), None);
        assert_eq!(see(true, false, 1), Some(true));
        assert_eq!(see(true, false, 90), None, "it is still away");
        assert_eq!(see(false, false, 100), None);
        assert_eq!(see(false, true, 104), None, "the own node is taken for dead");
        assert_eq!(see(false, false, 120), None);
        assert_eq!(see(true, false, 130), None, "a short failure moves nothing");
        assert_eq!(see(false, false, 131), None);
        assert_eq!(see(false, false, 179), None, "the grace period began when the node returned");
        assert_eq!(see(false, false, 180), Some(false));
        assert_eq!(see(false, true, 200), Some(true), "nodes cannot reach an API server that the agent can");
        assert_eq!(see(false, false, 201), None);
        assert_eq!(see(false, false, 261), Some(false));
    }
}
