//! Sends a meshed sidecar's subscriptions to the agent, and applies the agent's answers to them.

use crate::config::items::local::LocalItem;
use crate::config::items::{ConfigDelta, ConfigItem, ConfigKey};
use crate::config::subscriptions::{SubscriptionChanges, Subscriptions};
use sealane_proto::agent::v1 as wire;
use sealane_proto::convert::field;
use sealane_proto::{InvalidMessage, Wire};
use sealane_runtime::aligned_timer;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// The interval between checks for idle subscriptions.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(30);

/// Sends subscription changes and expires idle subscriptions, until the config stream closes. Changes are batched while the
/// queue is full.
pub(super) async fn send_changes(subscriptions: &Subscriptions, requests: mpsc::Sender<wire::ProxyRequest>) {
    let mut expiry = aligned_timer::interval(EXPIRY_INTERVAL);
    let encode = |addresses: BTreeSet<IpAddr>| addresses.into_iter().map(field::address_bytes).collect();
    loop {
        let SubscriptionChanges { add, remove } = tokio::select! {
            changes = subscriptions.next_changes() => changes,
            _ = expiry.tick() => {
                subscriptions.expire(Instant::now());
                continue;
            }
        };
        // Send the removals first, so that the agent's limit is never exceeded.
        let messages = [
            wire::LocalSubscriptions { remove: encode(remove), ..Default::default() },
            wire::LocalSubscriptions { add: encode(add), ..Default::default() },
        ];
        for message in messages.into_iter().filter(|m| !m.add.is_empty() || !m.remove.is_empty()) {
            let kind = Some(wire::proxy_request::Kind::Subscriptions(message));
            if requests.send(wire::ProxyRequest { kind }).await.is_err() {
                return;
            }
        }
    }
}

/// Adds to a full delta the cached answers that it omits but that are still subscribed. The agent sends them later: the
/// address was subscribed after the hello, or did not fit into the delta. Marks the other omitted answers as about to be
/// deleted.
pub(super) fn keep_subscribed_answers(
    subscriptions: &Subscriptions,
    cached: &BTreeMap<ConfigKey, wire::ProxyItem>,
    change: &mut ConfigDelta,
) -> Result<(), InvalidMessage> {
    let rejected = change.rejected.iter().filter_map(|(key, _)| key.as_ref());
    let answered: BTreeSet<&ConfigKey> = change.upserts.iter().map(|(key, ..)| key).chain(rejected).collect();
    let mut upserts = Vec::new();
    for (key, item) in cached.iter().filter(|(key, _)| !answered.contains(key)) {
        if let ConfigKey::Local(address) = key
            && !subscriptions.begin_delete(*address)
        {
            upserts.push(item.clone());
        }
    }
    add_cached(change, upserts)
}

/// Adds items that the proxy already has to a delta.
pub(super) fn add_cached(
    change: &mut ConfigDelta,
    upserts: Vec<wire::ProxyItem>,
) -> Result<(), InvalidMessage> {
    let kept = wire::ProxyDelta { revision: Some(change.revision.to_wire()), upserts, ..Default::default() };
    change.upserts.extend(ConfigDelta::parse(kept)?.upserts);
    Ok(())
}

/// Records a delta's answers. Drops the delete of an address that was subscribed again, because its new answer follows.
/// Call [`Subscriptions::finish_deletes`] after the new snapshot is stored.
pub(super) fn record_answers(subscriptions: &Subscriptions, change: &mut ConfigDelta) {
    change
        .deletes
        .retain(|key| !matches!(key, ConfigKey::Local(address) if !subscriptions.begin_delete(*address)));
    for (_, item, _) in &change.upserts {
        if let ConfigItem::Local(address, item) = item {
            subscriptions.record_answer(
                *address,
                !matches!(item, LocalItem::Unmeshed { .. } | LocalItem::UnmeshedPod(_)),
            );
        }
    }
}
