//! The condition `KeysReady` of an AccessPolicy with token rules.

use super::{KeySetStatus, KeySetStatuses};
use crate::index::IndexedPolicy;
use crate::index::policy::KeySource;
use crate::policy_status::PolicyStatus;
use crate::timestamp::rfc3339;
use sealane_core::diagnostics::report::{ConditionType, ReportEffect, ReportReason};
use sealane_core::time::Millis;

/// Adds the condition, if the policy has a token rule.
pub fn check_keys(status: &mut PolicyStatus, policy: &IndexedPolicy, statuses: &KeySetStatuses) {
    if policy.key_sources.is_empty() {
        return;
    }
    let without_keys = || fetched_sets(policy, statuses).filter(|(_, set)| set.usable_keys().is_none());
    let errors = key_errors(policy, statuses).join("; ");
    if let Some(error) = without_keys().find_map(|(_, set)| set.error) {
        status.report("spec.rules", error.reason(), ReportEffect::TokensRefused, errors);
    } else if let Some((url, _)) = without_keys().next() {
        let message = format!("the agent is fetching the keys of {url}");
        status.report("spec.rules", ReportReason::KeysFetching, ReportEffect::TokensRefused, message);
    } else if !errors.is_empty() {
        status.report("spec.rules", ReportReason::KeysStale, ReportEffect::TokensRefusedAfterExpiry, errors);
    }
    status.derive_condition(ConditionType::KeysReady, "the agent has the keys of every issuer");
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
        KeySource::Cluster | KeySource::Inline { .. } => None,
    })
}
