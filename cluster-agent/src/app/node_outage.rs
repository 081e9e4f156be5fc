//! When the word of Kubernetes' node controller is in doubt. The time is given.
//!
//! It takes a node for dead that it has not heard of for a while, and so it does when nodes, or it, can not reach the API
//! server. The agent is on a node too: where that one counts as silent, silence is no death. An agent that was itself without
//! the API server waits for that word before it believes what it finds.

use std::time::Duration;
use tokio::time::Instant;

/// How long after the own node was heard of again the others have to be, with their pods: kubelets report every 10 s, put their
/// pods right within another 10 s, and controllers may be slow to hear of it.
const HEARD: Duration = Duration::from_secs(60);
/// How long after the API server was away its node controller has to say what it takes the nodes for: it looks every 5 s.
const SAID: Duration = Duration::from_secs(15);

/// Until when there is doubt.
#[derive(Debug, Default)]
pub(super) struct Doubt(Option<Instant>);

impl Doubt {
    /// Whether doubt begins (true) or ends now, by whether endpoints are out of sight and whether the own node counts as silent.
    pub(super) fn see(&mut self, blind: bool, silent: bool, now: Instant) -> Option<bool> {
        let more = match (silent, blind) {
            (true, _) => HEARD,
            (false, true) => SAID,
            (false, false) => Duration::ZERO,
        };
        let until = self.0.unwrap_or(now).max(now + more);
        let (before, after) = (self.0.is_some(), until > now);
        self.0 = after.then_some(until);
        (before != after).then_some(after)
    }

    /// Returns when it is time to see again; never where there is no doubt.
    pub(super) async fn due(&self) {
        match self.0 {
            Some(until) => tokio::time::sleep_until(until).await,
            None => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubt_lasts_until_nodes_had_the_time_to_be_heard_of() {
        let began = Instant::now();
        let mut doubt = Doubt::default();
        let mut see = |blind, silent, seconds| doubt.see(blind, silent, began + Duration::from_secs(seconds));
        assert_eq!(see(false, false, 0), None);
        assert_eq!(see(true, false, 1), Some(true));
        assert_eq!(see(true, false, 90), None, "it is still away");
        assert_eq!(see(false, false, 100), None);
        assert_eq!(see(false, true, 104), None, "the own node is taken for dead");
        assert_eq!(see(false, false, 120), None);
        assert_eq!(see(true, false, 130), None, "a short failure moves nothing");
        assert_eq!(see(false, false, 163), None);
        assert_eq!(see(false, false, 164), Some(false));
        assert_eq!(see(false, true, 200), Some(true), "nodes cannot reach an API server that the agent can");
        assert_eq!(see(false, false, 201), None);
        assert_eq!(see(false, false, 260), Some(false));
    }
}
