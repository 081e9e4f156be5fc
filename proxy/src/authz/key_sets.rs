//! The keys of token issuers, as the agent sent them, and the proxy's requests for newer ones.

use arc_swap::ArcSwap;
use sealane_core::time::Millis;
use sealane_jwt::KeySet;
use sealane_proto::agent::v1 as wire;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// The minimum interval between requests to refresh one key set. Any client can send tokens with unknown keys.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// For how long after such a request tokens wait for its result.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);

/// The key sets of a proxy, by ID.
#[derive(Debug, Default)]
pub(crate) struct KeyStore {
    sets: ArcSwap<BTreeMap<String, StoredKeys>>,
    changed: Notify,
    refreshes: Mutex<BTreeMap<String, Refresh>>,
    refresh_wanted: Notify,
}

#[derive(Debug, Clone)]
struct StoredKeys {
    message: wire::KeySet,
    /// The pointer changes only with the keys, so a refresh does not empty the token cache.
    keys: Option<Arc<KeySet>>,
}

/// The latest request to refresh a key set.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Refresh {
    began: Instant,
    /// The set's expiry at that time. Each successful fetch moves it.
    expires_ms: Option<u64>,
    is_sent: bool,
    /// Whether a new policy has named the set, and the agent fetches it unasked.
    pub(crate) is_first_fetch: bool,
}

/// The key sets after a delta; `None` if it does not change them. Fetched keys stay if the agent has none, or if a new
/// stream begins with older ones, as after a change of the replica.
pub(crate) fn merge(stored: Option<&wire::KeySets>, delta: &wire::ProxyDelta) -> Option<wire::KeySets> {
    let newer = |sent: &wire::KeySet| {
        let own = stored.and_then(|stored| stored.sets.iter().find(|own| own.id == sent.id));
        own.filter(|own| sent.jwks.is_empty() || delta.full && sent.expires_ms < own.expires_ms)
            .unwrap_or(sent)
            .clone()
    };
    let sets = delta.key_sets.iter().flat_map(|sent| &sent.sets).map(newer).collect();
    (delta.key_sets.is_some() || delta.full && stored.is_some()).then_some(wire::KeySets { sets })
}

impl KeyStore {
    /// The keys with this ID, unless they have expired.
    pub(crate) fn get(&self, id: &str, now: Millis) -> Option<Arc<KeySet>> {
        let sets = self.sets.load();
        sets.get(id).filter(|set| set.message.expires_ms.is_none_or(|expires| now.0 < expires))?.keys.clone()
    }

    #[cfg(test)]
    pub(crate) fn to_wire(&self) -> wire::KeySets {
        wire::KeySets { sets: self.sets.load().values().map(|own| own.message.clone()).collect() }
    }

    /// Replaces all key sets.
    pub(crate) fn store(&self, merged: wire::KeySets) {
        let before = self.sets.load();
        let parse = |message: wire::KeySet| {
            let keys = match before.get(&message.id) {
                Some(own) if own.message.jwks == message.jwks => own.keys.clone(),
                _ if message.jwks.is_empty() => None,
                _ => KeySet::parse(&message.jwks)
                    .inspect_err(
                        |error| tracing::error!(%error, id = message.id, "the agent sent an invalid key set"),
                    )
                    .map(Arc::new)
                    .ok(),
            };
            (message.id.clone(), StoredKeys { message, keys })
        };
        let sets: BTreeMap<_, _> = merged.sets.into_iter().map(parse).collect();
        let mut refreshes = self.refreshes();
        refreshes.retain(|id, refresh| {
            sets.get(id).is_some_and(|set| set.keys.is_none() || !refresh.is_first_fetch)
        });
        for (id, set) in sets.iter().filter(|(id, set)| set.keys.is_none() && !before.contains_key(*id)) {
            let first = Refresh {
                began: Instant::now(),
                expires_ms: set.message.expires_ms,
                is_sent: true,
                is_first_fetch: true,
            };
            refreshes.insert(id.clone(), first);
        }
        self.sets.store(Arc::new(sets));
        self.changed.notify_waiters();
    }

    fn refreshes(&self) -> MutexGuard<'_, BTreeMap<String, Refresh>> {
        // Ignore poisoning: each change is a single insertion or removal.
        self.refreshes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Asks the agent to fetch a key set again, unless it was asked recently. Returns `None` for inline keys.
    pub(crate) fn refresh(&self, id: &str) -> Option<Refresh> {
        let sets = self.sets.load();
        let set = sets.get(id).filter(|set| set.message.expires_ms.is_some() || set.keys.is_none())?;
        let mut refreshes = self.refreshes();
        if refreshes.get(id).is_none_or(|last| last.began.elapsed() >= REFRESH_INTERVAL) {
            let refresh = Refresh {
                began: Instant::now(),
                expires_ms: set.message.expires_ms,
                is_sent: false,
                is_first_fetch: false,
            };
            refreshes.insert(id.to_owned(), refresh);
            self.refresh_wanted.notify_one();
        }
        refreshes.get(id).copied()
    }

    /// Waits until the agent has fetched the key set, or the refresh has timed out.
    pub(crate) async fn wait_refreshed(&self, id: &str, refresh: Refresh) {
        loop {
            let changed = self.changed.notified();
            let is_fetched =
                self.sets.load().get(id).is_none_or(|set| set.message.expires_ms != refresh.expires_ms);
            if is_fetched || timeout_at(refresh.began + REFRESH_TIMEOUT, changed).await.is_err() {
                return;
            }
        }
    }

    /// Waits for the next message to the agent. It is safe to cancel.
    pub(crate) async fn next_refresh(&self) -> wire::KeyRefresh {
        self.refresh_wanted.notified().await;
        let unsent = |(id, refresh): (&String, &mut Refresh)| {
            (!std::mem::replace(&mut refresh.is_sent, true)).then(|| id.clone())
        };
        wire::KeyRefresh { ids: self.refreshes().iter_mut().filter_map(unsent).collect() }
    }
}
