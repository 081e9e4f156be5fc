//! The local addresses that a meshed sidecar is subscribed to. They bound its memory, however large the cluster is.
//!
//! An address is subscribed at its first call, and unsubscribed after an idle timeout or by LRU eviction. An address with an
//! open connection stays subscribed.

use sealane_proto::agent::v1::ProxyItem;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The most subscriptions of one proxy. The agent has the same limit.
pub(crate) const MAX_SUBSCRIPTIONS: usize = 4096;
/// How long an address without connections stays subscribed.
pub(crate) const SUBSCRIPTION_IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// The subscribed addresses, and the changes that the agent does not know yet.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    state: Mutex<State>,
    changed: Notify,
    has_fallback_imports: Notify,
}

#[derive(Debug, Default)]
struct State {
    entries: BTreeMap<IpAddr, Entry>,
    unsent: SubscriptionChanges,
    /// The addresses whose answers the delta that is being applied deletes.
    deleting: BTreeSet<IpAddr>,
    /// The imports from a worker's supervisor that are not in the snapshot yet, by the subscribed address that needs them.
    fallback_imports: BTreeMap<IpAddr, Vec<ProxyItem>>,
}

#[derive(Debug)]
struct Entry {
    /// The number of open connections and running lookups.
    users: usize,
    /// Whether the address is a Service or a meshed pod. Others are evicted first, so that a scan evicts only its own.
    is_positive: bool,
    /// Whether the agent of the current stream has answered the subscription.
    is_answered: bool,
    last_used: Instant,
}

/// The addresses to subscribe to, and to unsubscribe from. No address is in both sets.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SubscriptionChanges {
    /// The addresses to subscribe to.
    pub(crate) add: BTreeSet<IpAddr>,
    /// The addresses to unsubscribe from.
    pub(crate) remove: BTreeSet<IpAddr>,
}

/// Keeps an address subscribed.
#[derive(Debug)]
pub(crate) struct SubscriptionGuard {
    subscriptions: Arc<Subscriptions>,
    address: IpAddr,
}

impl State {
    fn remove(&mut self, address: IpAddr) {
        self.entries.remove(&address);
        if !self.unsent.add.remove(&address) {
            self.unsent.remove.insert(address);
        }
    }
}

impl Subscriptions {
    fn state(&self) -> MutexGuard<'_, State> {
        // Ignore poisoning: no update under this lock can be left half done.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Subscribes to an address if needed, and keeps it subscribed. `None` if all subscriptions are in use.
    pub(crate) fn acquire(self: &Arc<Self>, address: IpAddr) -> Option<SubscriptionGuard> {
        let mut state = self.state();
        if let Some(entry) = state.entries.get_mut(&address) {
            entry.users += 1;
        } else {
            if state.entries.len() >= MAX_SUBSCRIPTIONS {
                let idle = state.entries.iter().filter(|(_, entry)| entry.users == 0);
                let (&evicted, _) = idle.min_by_key(|(_, entry)| (entry.is_positive, entry.last_used))?;
                state.remove(evicted);
            }
            // If the agent never learned of the removal, its last answer still holds.
            let is_answered = state.unsent.remove.remove(&address);
            state.unsent.add.extend((!is_answered).then_some(address));
            state.entries.insert(
                address,
                Entry { users: 1, is_positive: false, is_answered, last_used: Instant::now() },
            );
            self.changed.notify_one();
        }
        Some(SubscriptionGuard { subscriptions: Arc::clone(self), address })
    }

    /// Records whether the agent's answer for a subscribed address is positive.
    pub(crate) fn record_answer(&self, address: IpAddr, is_positive: bool) {
        if let Some(entry) = self.state().entries.get_mut(&address) {
            (entry.is_positive, entry.is_answered) = (is_positive, true);
        }
    }

    /// Marks an address's cached answer as about to be deleted. Returns `false` if it is subscribed: a new answer then follows.
    pub(crate) fn begin_delete(&self, address: IpAddr) -> bool {
        let mut state = self.state();
        if let Some(entry) = state.entries.get_mut(&address) {
            entry.is_answered = false;
            return false;
        }
        state.deleting.insert(address);
        true
    }

    /// Records that the active snapshot no longer has the marked answers.
    pub(crate) fn finish_deletes(&self) {
        self.state().deleting.clear();
    }

    /// Whether an address's cached answer is about to be deleted.
    pub(crate) fn is_deleting(&self, address: IpAddr) -> bool {
        self.state().deleting.contains(&address)
    }

    /// Whether an address is subscribed.
    #[cfg(test)]
    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        self.state().entries.contains_key(&address)
    }

    /// Unsubscribes from the addresses that have been idle for [`SUBSCRIPTION_IDLE_TIMEOUT`].
    pub(crate) fn expire(&self, now: Instant) {
        let mut state = self.state();
        let is_idle = |entry: &Entry| entry.users == 0 && now >= entry.last_used + SUBSCRIPTION_IDLE_TIMEOUT;
        let idle = state.entries.iter().filter(|(_, entry)| is_idle(entry));
        for address in idle.map(|(address, _)| *address).collect::<Vec<_>>() {
            state.remove(address);
            self.changed.notify_one();
        }
    }

    /// Returns all subscribed addresses for a new config stream, and discards the unsent changes.
    pub(crate) fn begin_stream(&self) -> Vec<IpAddr> {
        let mut state = self.state();
        state.unsent = SubscriptionChanges::default();
        state.entries.values_mut().for_each(|entry| entry.is_answered = false);
        state.entries.keys().copied().collect()
    }

    /// The subscribed addresses that wait for the agent's answer.
    pub(crate) fn unanswered(&self) -> BTreeSet<IpAddr> {
        self.state()
            .entries
            .iter()
            .filter(|(_, entry)| !entry.is_answered)
            .map(|(address, _)| *address)
            .collect()
    }

    /// Queues the supervisor's imports at a subscribed address.
    pub(crate) fn push_fallback_imports(&self, address: IpAddr, imports: Vec<ProxyItem>) {
        self.state().fallback_imports.insert(address, imports);
        self.has_fallback_imports.notify_one();
    }

    /// Waits for the supervisor's imports, and takes those of one address. It is cancel-safe.
    pub(crate) async fn next_fallback_imports(&self) -> Vec<ProxyItem> {
        loop {
            if let Some((_, imports)) = self.state().fallback_imports.pop_first() {
                return imports;
            }
            self.has_fallback_imports.notified().await;
        }
    }

    /// Waits for unsent changes, and takes them. It is cancel-safe.
    pub(crate) async fn next_changes(&self) -> SubscriptionChanges {
        loop {
            let changes = std::mem::take(&mut self.state().unsent);
            if changes != SubscriptionChanges::default() {
                return changes;
            }
            self.changed.notified().await;
        }
    }
}

impl Drop for SubscriptionGuard {
    fn drop(&mut self) {
        if let Some(entry) = self.subscriptions.state().entries.get_mut(&self.address) {
            entry.users -= 1;
            entry.last_used = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(number: usize) -> IpAddr {
        IpAddr::from((0x0a00_0000 + u32::try_from(number).unwrap()).to_be_bytes())
    }

    #[tokio::test]
    async fn only_idle_subscriptions_expire() {
        let subscriptions = Arc::new(Subscriptions::default());
        let _open = subscriptions.acquire(address(1)).unwrap();
        subscriptions.acquire(address(2)).unwrap();
        assert_eq!(subscriptions.next_changes().await.add, [address(1), address(2)].into());
        subscriptions.expire(Instant::now());
        assert!(subscriptions.contains(address(2)));
        subscriptions.expire(Instant::now() + SUBSCRIPTION_IDLE_TIMEOUT);
        assert_eq!(subscriptions.next_changes().await.remove, [address(2)].into());
        assert_eq!(subscriptions.begin_stream(), [address(1)]);
    }

    #[tokio::test]
    async fn scan_evicts_neither_positive_answers_nor_open_connections() {
        let subscriptions = Arc::new(Subscriptions::default());
        let _open = subscriptions.acquire(address(0)).unwrap();
        subscriptions.acquire(address(1)).unwrap();
        subscriptions.record_answer(address(1), true);
        for number in 2..MAX_SUBSCRIPTIONS + 100 {
            subscriptions.acquire(address(number)).unwrap();
        }
        assert!(subscriptions.contains(address(0)) && subscriptions.contains(address(1)));
        assert!(!subscriptions.contains(address(2)), "the least recently used negative answer");
        let changes = subscriptions.next_changes().await;
        assert_eq!((changes.add.len(), changes.remove.len()), (MAX_SUBSCRIPTIONS, 0));
    }

    #[test]
    fn subscription_fails_while_all_are_in_use() {
        let subscriptions = Arc::new(Subscriptions::default());
        let mut open: Vec<_> = (0..MAX_SUBSCRIPTIONS).map(|n| subscriptions.acquire(address(n))).collect();
        assert!(subscriptions.acquire(address(MAX_SUBSCRIPTIONS)).is_none());
        open.pop();
        assert!(subscriptions.acquire(address(MAX_SUBSCRIPTIONS)).is_some());
    }
}
