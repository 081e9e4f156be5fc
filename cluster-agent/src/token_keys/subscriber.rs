//! The key sets of one proxy's configuration stream.
//!
//! Invariant: a proxy gets, and can refresh, only the key sets that its own policies name.

use super::KeySetChannels;
use sealane_agent_model::index::ClusterIndex;
use sealane_agent_model::index::policy::KeySource;
use sealane_agent_model::proxy_config::SentRules;
use sealane_agent_model::token_keys::{FetchedKeys, KeySetStatuses};
use sealane_proto::agent::v1 as wire;
use sealane_proto::federation::v1::Hello;
use sealane_proto::hello::{FEATURE_TOKEN_RULES, has_feature};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

/// Adds key sets to a proxy's deltas, and passes on its refresh requests.
#[derive(Debug)]
pub(crate) struct KeySetSubscriber {
    channels: KeySetChannels,
    supports_tokens: bool,
    sent: Mutex<SentKeySets>,
}

#[derive(Debug, Default)]
struct SentKeySets {
    rules: SentRules,
    sets: BTreeMap<String, SentKeys>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum SentKeys {
    Unknown,
    Inline(Arc<[u8]>),
    Fetched(Arc<FetchedKeys>),
}

impl KeySetSubscriber {
    pub(crate) fn new(channels: KeySetChannels, proxy: &Hello) -> Self {
        KeySetSubscriber {
            channels,
            supports_tokens: has_feature(proxy, FEATURE_TOKEN_RULES),
            sent: Mutex::default(),
        }
    }

    fn sent(&self) -> MutexGuard<'_, SentKeySets> {
        // Ignore poisoning: only the stream's own task takes the lock.
        self.sent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether one of the proxy's key sets was fetched since its last delta.
    pub(crate) fn is_behind(&self) -> bool {
        self.lacks_keys_of(&self.channels.statuses.borrow())
    }

    fn lacks_keys_of(&self, statuses: &KeySetStatuses) -> bool {
        self.sent().sets.iter().any(|(id, sent)| fetched_keys(statuses, id).is_some_and(|keys| keys != *sent))
    }

    /// Waits until the proxy [is behind](Self::is_behind). A proxy without key sets is never woken. Cancel-safe.
    pub(crate) async fn changed(&self) {
        if self.sent().sets.is_empty() {
            return std::future::pending().await;
        }
        // The wait cannot fail, because `self` holds a sender.
        drop(self.channels.statuses.subscribe().wait_for(|statuses| self.lacks_keys_of(statuses)).await);
    }

    /// Adds the key sets to a delta, if they changed. It must see every delta, with its final policies.
    pub(crate) fn extend(&self, delta: &mut wire::ProxyDelta, index: &RwLock<ClusterIndex>) {
        if !self.supports_tokens {
            return;
        }
        let statuses = self.channels.statuses.borrow().clone();
        let mut sent = self.sent();
        sent.rules.record(delta);
        let keys_of = |id: &str| {
            fetched_keys(&statuses, id)
                .or_else(|| sent.sets.get(id).filter(|keys| **keys != SentKeys::Unknown).cloned())
                .or_else(|| inline_keys(&index.read().unwrap_or_else(PoisonError::into_inner), id))
                .unwrap_or(SentKeys::Unknown)
        };
        let sets: BTreeMap<_, _> =
            sent.rules.key_sets().into_iter().map(|id| (id.to_owned(), keys_of(id))).collect();
        if sets != sent.sets {
            // The proxy keeps the keys of a set that comes without any.
            let news = |(id, keys): (&String, &SentKeys)| {
                if sent.sets.get(id) == Some(keys) { SentKeys::Unknown.to_wire(id) } else { keys.to_wire(id) }
            };
            delta.key_sets = Some(wire::KeySets { sets: sets.iter().map(news).collect() });
            sent.sets = sets;
        }
    }

    pub(crate) fn request_refresh(&self, request: wire::KeyRefresh) {
        let sent = self.sent();
        for id in request.ids.into_iter().filter(|id| sent.sets.contains_key(id)) {
            self.channels.refresh_requests.send_if_modified(|ids| ids.insert(id));
        }
    }
}

impl SentKeys {
    fn to_wire(&self, id: &str) -> wire::KeySet {
        let (jwks, expires_ms) = match self {
            SentKeys::Unknown => (Vec::new(), None),
            SentKeys::Inline(jwks) => (jwks.to_vec(), None),
            SentKeys::Fetched(keys) => (keys.jwks.clone().into_bytes(), Some(keys.expires_ms)),
        };
        wire::KeySet { id: id.to_owned(), jwks, expires_ms }
    }
}

fn fetched_keys(statuses: &KeySetStatuses, id: &str) -> Option<SentKeys> {
    statuses.get(id)?.keys.clone().map(SentKeys::Fetched)
}

/// Inline keys come from the index, as the policies do, so both are in the same delta.
fn inline_keys(index: &ClusterIndex, id: &str) -> Option<SentKeys> {
    match index.policies.values().find_map(|policy| policy.key_sources.get(id))? {
        KeySource::Inline { jwks } => Some(SentKeys::Inline(jwks.as_slice().into())),
        KeySource::Discovery { .. } | KeySource::Uri { .. } | KeySource::Cluster => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::token_keys::testing::statuses;
    use sealane_proto::types::v1::ServiceKey;

    /// A policy whose deny rule has an exception with a token.
    fn policies(id: &str) -> Vec<wire::AccessPolicy> {
        let token = Some(wire::TokenRule { key_set: id.to_owned(), ..Default::default() });
        let deny =
            Some(wire::DenyAction { exceptions: vec![wire::AccessRule { token, ..Default::default() }] });
        vec![wire::AccessPolicy {
            rules: vec![wire::AccessRule { deny, ..Default::default() }],
            ..Default::default()
        }]
    }

    fn sent_ids(proxy: &KeySetSubscriber, mut delta: wire::ProxyDelta) -> Option<Vec<String>> {
        proxy.extend(&mut delta, &RwLock::default());
        Some(delta.key_sets?.sets.into_iter().map(|set| set.id).collect())
    }

    #[test]
    fn proxy_has_exactly_the_key_sets_of_its_policies() {
        let service = ServiceKey { namespace: "shop".to_owned(), name: "cart".to_owned() };
        let export = wire::Inbound {
            service: Some(service.clone()),
            access: policies("export"),
            ..Default::default()
        };
        let first = wire::ProxyDelta {
            upserts: vec![wire::ProxyItem { kind: Some(wire::proxy_item::Kind::Inbound(export)) }],
            mesh: Some(wire::MeshConfig { access: policies("mesh"), ..Default::default() }),
            own_access: Some(wire::OwnAccess { policies: policies("own") }),
            unlisted_access: Some(wire::UnlistedAccess { policies: policies("unlisted"), pods: Vec::new() }),
            ..Default::default()
        };
        let channels = KeySetChannels::default();
        assert_eq!(
            sent_ids(&KeySetSubscriber::new(channels.clone(), &Hello::default()), first.clone()),
            None
        );
        let hello = Hello { features: vec![FEATURE_TOKEN_RULES.to_owned()], ..Hello::default() };
        let proxy = KeySetSubscriber::new(channels.clone(), &hello);
        assert_eq!(sent_ids(&proxy, first).unwrap(), ["export", "mesh", "own", "unlisted"]);
        assert_eq!(sent_ids(&proxy, Default::default()).unwrap(), ["export"]);
        channels.statuses.send_replace(statuses(&[("mesh", "keys", 1)]));
        assert!(!proxy.is_behind());
        assert_eq!(sent_ids(&proxy, Default::default()), None);
        let deletes = vec![wire::ProxyItemKey { kind: Some(wire::proxy_item_key::Kind::Inbound(service)) }];
        assert_eq!(sent_ids(&proxy, wire::ProxyDelta { deletes, ..Default::default() }), Some(Vec::new()));
    }
}
