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
    /// An attempt is in progress.
    #[default]
    Pending,
    /// The last attempt failed.
    Failed,
    /// The agent's configuration is applied.
    Done,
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
    use InitialSync::{Done, Failed, Pending};

    #[tokio::test(start_paused = true)]
    async fn slow_agent_gets_more_time_than_an_unreachable_one() {
        for (first, done_after_ms, is_synced) in
            [(Failed, 900, true), (Failed, 1_100, false), (Pending, 4_900, true), (Pending, 5_100, false)]
        {
            let (sender, state) = watch::channel(first);
            let agent = async {
                tokio::time::sleep(Duration::from_millis(done_after_ms)).await;
                sender.send_replace(Done);
            };
            assert_eq!(tokio::join!(wait(state), agent).0, is_synced, "{first:?} {done_after_ms}");
        }
    }
}
