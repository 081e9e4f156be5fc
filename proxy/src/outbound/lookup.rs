//! Looks up an address at the agent, for the first call of a meshed pod to it. Without an agent, a worker of the node proxy gets
//! imports from its supervisor.

use crate::config::items::{ConfigKey, item_key};
use crate::config::snapshot::{ConfigSnapshot, SharedConfig};
use crate::config::subscriptions::SubscriptionGuard;
use crate::supervisor::SupervisorLink;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long a call waits for the agent's answer.
pub(super) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a lookup has no answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum LookupError {
    /// There is no config stream.
    #[error("the agent is unreachable")]
    NoAgent,
    /// The agent did not answer in time, or all subscriptions stayed in use.
    #[error("the lookup timed out")]
    Timeout,
    /// The agent gave no answer, but the address is not in this cluster.
    #[error("the address is outside the cluster")]
    OutsideCluster,
    /// The address may belong to an import, so the call must not leave unchanged.
    #[error("neither the agent nor the node's supervisor answered")]
    NoFallback,
}

/// Like [`look_up`]. If that fails, a worker first loads the imports at the address from its supervisor.
pub(super) async fn look_up_with_imports(
    config: &SharedConfig,
    supervisor: Option<&SupervisorLink>,
    address: IpAddr,
) -> Result<SubscriptionGuard, LookupError> {
    let snapshot = config.load();
    let may_be_import = snapshot.mesh.as_ref().is_some_and(|mesh| mesh.needs_import_lookup(address));
    let Some(supervisor) = supervisor.filter(|_| may_be_import) else {
        return look_up(config, address).await;
    };
    let is_answer_due = snapshot.can_look_up || snapshot.local.contains_key(&address);
    let answer = if is_answer_due { look_up(config, address).await } else { Err(LookupError::NoAgent) };
    let Err(error) = answer else { return answer };
    let is_import =
        load_fallback_imports(config, supervisor, address).await.ok_or(LookupError::NoFallback)?;
    if !snapshot.needs_lookup(address) {
        Err(LookupError::OutsideCluster)
    } else if is_answer_due || is_import {
        Err(error)
    } else {
        // The agent may be about to reconnect.
        look_up(config, address).await
    }
}

/// Waits until the snapshot has the supervisor's imports at an address. Returns whether there are any; `None` on failure.
async fn load_fallback_imports(
    config: &SharedConfig,
    supervisor: &SupervisorLink,
    address: IpAddr,
) -> Option<bool> {
    let imports = supervisor.imports_at(address).await?;
    let keys: Vec<_> = imports.iter().filter_map(item_key).collect();
    let is_held =
        |key: &ConfigKey| matches!(key, ConfigKey::Outbound(it) if config.load().outbound.contains_key(it));
    if !keys.iter().all(is_held) {
        let (_subscription, mut changes) = (config.subscriptions.acquire(address)?, config.changes());
        config.subscriptions.push_fallback_imports(address, imports);
        timeout(LOOKUP_TIMEOUT, changes.wait_for(|_| keys.iter().all(is_held))).await.ok()?.ok()?;
    }
    Some(!keys.is_empty())
}

/// Waits until the snapshot has an answer for the address. The guard keeps the answer cached and up to date.
///
/// # Errors
/// Fails at once if no answer is cached, the agent is unreachable and the reconnect grace period is over. Otherwise fails
/// after [`LOOKUP_TIMEOUT`].
pub(super) async fn look_up(
    config: &SharedConfig,
    address: IpAddr,
) -> Result<SubscriptionGuard, LookupError> {
    let lookup = async {
        let (mut changes, mut guard) = (config.changes(), None);
        loop {
            if !may_get_answer(&config.load(), address) {
                return Err(LookupError::NoAgent);
            }
            // If all subscriptions are in use, retry at the next config change: its answers end other lookups.
            guard = guard.or_else(|| config.subscriptions.acquire(address));
            // Check in this order, and after `acquire`: no delete can begin while the guard is held.
            let is_cached =
                !config.subscriptions.is_deleting(address) && config.load().local.contains_key(&address);
            if let Some(guard) = guard.take_if(|_| is_cached) {
                return Ok(guard);
            }
            changes.changed().await.map_err(|_| LookupError::NoAgent)?;
        }
    };
    timeout(LOOKUP_TIMEOUT, lookup).await.unwrap_or(Err(LookupError::Timeout))
}

fn may_get_answer(snapshot: &ConfigSnapshot, address: IpAddr) -> bool {
    snapshot.can_look_up
        || snapshot.local.contains_key(&address)
        || snapshot.reconnect_deadline.is_some_and(|deadline| Instant::now() < deadline)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::snapshot::local::LocalDestination;
    use std::net::Ipv4Addr;
    use std::pin::{Pin, pin};
    use std::sync::Arc;
    use std::task::{Context, Waker};

    const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    fn with_answer() -> ConfigSnapshot {
        let local = imbl::OrdMap::unit(ADDRESS, Arc::new(LocalDestination::Unmeshed { in_cluster: true }));
        ConfigSnapshot { local, can_look_up: true, ..ConfigSnapshot::default() }
    }

    fn is_pending(lookup: Pin<&mut impl Future>) -> bool {
        lookup.poll(&mut Context::from_waker(Waker::noop())).is_pending()
    }

    #[tokio::test]
    async fn lookup_waits_for_the_agent_only_during_the_grace_period() {
        let config = SharedConfig::new();
        let until =
            |deadline| ConfigSnapshot { reconnect_deadline: Some(deadline), ..ConfigSnapshot::default() };
        config.store(until(Instant::now()));
        assert_eq!(look_up(&config, ADDRESS).await.unwrap_err(), LookupError::NoAgent);
        config.store(until(Instant::now() + Duration::from_secs(600)));
        let mut lookup = pin!(look_up(&config, ADDRESS));
        assert!(is_pending(lookup.as_mut()));
        assert_eq!(config.subscriptions.begin_stream(), [ADDRESS]);
        config.store(with_answer());
        lookup.await.unwrap();
    }

    #[tokio::test]
    async fn answer_that_is_being_deleted_is_not_used() {
        let config = SharedConfig::new();
        config.store(with_answer());
        assert!(config.subscriptions.begin_delete(ADDRESS));
        let mut lookup = pin!(look_up(&config, ADDRESS));
        assert!(is_pending(lookup.as_mut()));
        config.subscriptions.finish_deletes();
        config.store(with_answer());
        let _guard = lookup.await.unwrap();
        assert!(!config.subscriptions.begin_delete(ADDRESS));
    }
}
