//! The condition `KeysReady` of an AccessPolicy with token rules.

use super::{KeySetStatus, KeySetStatuses};
use crate::condition::{ConditionDraft, shorten};
use crate::index::IndexedPolicy;
use crate::index::policy::KeySource;
use crate::timestamp::rfc3339;
use sealane_core::time::Millis;

/// The condition of a policy; `None` if it has no token rule.
#[must_use]
pub fn keys_ready(policy: &IndexedPolicy, statuses: &KeySetStatuses) -> Option<ConditionDraft> {
    if policy.key_sources.is_empty() {
        return None;
    }
    let without_keys = || fetched_sets(policy, statuses).filter(|(_, status)| status.usable_keys().is_none());
    let errors = key_errors(policy, statuses).join("; ");
    let (status, reason, message) = if let Some(error) = without_keys().find_map(|(_, status)| status.error) {
        ("False", error.reason(), errors)
    } else if let Some((url, _)) = without_keys().next() {
        ("Unknown", "Fetching", format!("the agent is fetching the keys of {url}"))
    } else if errors.is_empty() {
        ("True", "Ready", "the agent has the keys of every issuer".to_owned())
    } else {
        ("True", "Stale", errors)
    };
    Some(ConditionDraft::new("KeysReady", status, reason, shorten(message)))
}

/// One message for each key set of a policy whose fetches fail.
#[must_use]
pub fn key_errors(policy: &IndexedPolicy, statuses: &KeySetStatuses) -> Vec<String> {
    let messages = fetched_sets(policy, statuses).filter_map(|(url, status)| {
        let error = status.error?;
        Some(match status.usable_keys().map(|keys| rfc3339(Millis(keys.expires_ms))) {
            Some(expiry) => format!("cannot refresh the keys of {url}, which expire at {expiry}: {error}"),
            None => format!("the agent has no keys of {url}: {error}"),
        })
    });
    messages.collect()
}

/// The URL and the status of each key set that is not inline. A query may hold a secret, so it is left out.
fn fetched_sets<'a>(
    policy: &'a IndexedPolicy,
    statuses: &'a KeySetStatuses,
) -> impl Iterator<Item = (&'a str, KeySetStatus)> {
    policy.key_sources.iter().filter_map(|(id, source)| match source {
        KeySource::Discovery { issuer: url, .. } | KeySource::Uri { uri: url, .. } => {
            Some((url.split('?').next()?, statuses.get(id).cloned().unwrap_or_default()))
        }
        KeySource::Inline { .. } => None,
    })
}
