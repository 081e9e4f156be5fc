//! Ends an agent's stream when this server has no leader for too long.
//!
//! A server that is partitioned from the others still acknowledges heartbeats, so its agents would never fail over by
//! themselves.

use crate::context::ServerContext;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

/// How long a server may have no leader before it ends agent streams. Long enough for several elections.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(10);

/// Tracks how long one stream has seen no leader.
#[derive(Debug, Default)]
pub(super) struct LeaderlessTimer(Option<Instant>);

impl LeaderlessTimer {
    /// Fails if this server has had no leader for too long. Call it about once a second.
    pub(super) fn check(&mut self, serving: &ServerContext) -> Result<(), Status> {
        let has_leader = serving.replica.status().borrow().leader.is_some();
        if self.has_expired(has_leader, Instant::now()) {
            return Err(Status::unavailable("this server has no leader: try another server"));
        }
        Ok(())
    }

    fn has_expired(&mut self, has_leader: bool, now: Instant) -> bool {
        self.0 = (!has_leader).then(|| self.0.unwrap_or(now));
        self.0.is_some_and(|since| now.duration_since(since) >= LEADERLESS_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timer_expires_only_after_an_unbroken_time_without_a_leader() {
        let (start, mut timer) = (Instant::now(), LeaderlessTimer::default());
        let steps = [(0, false), (9, false), (10, true), (11, false), (20, false), (21, false)];
        let expired =
            steps.map(|(s, has_leader)| timer.has_expired(has_leader, start + Duration::from_secs(s)));
        assert_eq!(expired, [false, false, false, false, false, true]);
    }
}
