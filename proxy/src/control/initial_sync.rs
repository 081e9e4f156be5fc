//! How long a starting proxy waits for its agent before it serves with its saved configuration.
//!
//! The saved configuration lacks the policies that were applied while the proxy was stopped. Inbound connections wait in the
//! listeners' queues meanwhile.

use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// The wait for an agent that refuses the stream. It allows a few retries, which may reach another replica.
const RETRY_TIMEOUT: Duration = Duration::from_secs(1);
/// The wait for an agent that is slow or silent.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of the proxy's first request for its configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum InitialSync {
    /// The agent may still answer.
    #[default]
    Pending,
    /// The last attempt was refused.
    Failed,
    /// The agent's configuration is applied.
    Done,
}

impl InitialSync {
    /// The state after an attempt has failed. An attempt that took long met a slow agent. An agent that rejects an expired
    /// certificate is reachable, and will renew it.
    pub(crate) fn after_failure(code: Option<tonic::Code>, duration: Duration) -> Self {
        let is_refused = duration < RETRY_TIMEOUT && code != Some(tonic::Code::Unauthenticated);
        if is_refused { InitialSync::Failed } else { InitialSync::Pending }
    }
}

/// Waits for the agent's configuration. Returns whether it arrived in time.
pub(crate) async fn wait(mut state: watch::Receiver<InitialSync>) -> bool {
    let _ = timeout(RETRY_TIMEOUT, state.wait_for(|state| *state == InitialSync::Done)).await;
    let _ = timeout(RESPONSE_TIMEOUT - RETRY_TIMEOUT, state.wait_for(|state| *state != InitialSync::Pending))
        .await;
    *state.borrow() == InitialSync::Done
}

#[cfg(test)]
mod tests {
    use super::*;
    use InitialSync::Done;

    #[tokio::test(start_paused = true)]
    async fn slow_agent_gets_more_time_than_an_unreachable_one() {
        let [refused, timed_out] = [0, 2].map(|seconds| {
            InitialSync::after_failure(Some(tonic::Code::Unavailable), Duration::from_secs(seconds))
        });
        for (first, done_after_ms, is_synced) in [
            (refused, 900, true),
            (refused, 1_100, false),
            (timed_out, 4_900, true),
            (timed_out, 5_100, false),
        ] {
            let (sender, state) = watch::channel(first);
            let agent = async {
                tokio::time::sleep(Duration::from_millis(done_after_ms)).await;
                sender.send_replace(Done);
            };
            assert_eq!(tokio::join!(wait(state), agent).0, is_synced, "{first:?} {done_after_ms}");
        }
    }
}
