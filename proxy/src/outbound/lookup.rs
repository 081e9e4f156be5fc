//! Looks up a local address at the agent, for the first call of a meshed pod to it.

use crate::config::snapshot::SharedConfig;
use crate::config::subscriptions::SubscriptionGuard;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::timeout;

/// How long a call waits for the agent's answer.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a lookup has no answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum LookupError {
    /// There is no config stream.
    #[error("the agent is unreachable")]
    NoAgent,
    /// The agent did not answer in time, or all subscriptions stayed in use.
    #[error("the lookup timed out")]
    Timeout,
}

/// Waits until the snapshot has an answer for the address. The guard keeps the answer cached and up to date.
///
/// # Errors
/// Fails at once if the agent is unreachable and no answer is cached, and otherwise after [`LOOKUP_TIMEOUT`].
pub(super) async fn look_up(
    config: &SharedConfig,
    address: IpAddr,
) -> Result<SubscriptionGuard, LookupError> {
    let lookup = async {
        let (mut changes, mut guard) = (config.changes(), None);
        loop {
            let (is_cached, can_look_up) = {
                let snapshot = config.load();
                (snapshot.local.contains_key(&address), snapshot.can_look_up)
            };
            if !is_cached && !can_look_up {
                return Err(LookupError::NoAgent);
            }
            // If all subscriptions are in use, retry at the next config change: its answers end other lookups.
            guard = guard.or_else(|| config.subscriptions.acquire(address));
            if let Some(guard) = guard.take_if(|_| is_cached) {
                return Ok(guard);
            }
            changes.changed().await.map_err(|_| LookupError::NoAgent)?;
        }
    };
    timeout(LOOKUP_TIMEOUT, lookup).await.unwrap_or(Err(LookupError::Timeout))
}
