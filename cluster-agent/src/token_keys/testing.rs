//! Policies and key sets for tests.

use sealane_agent_model::index::policy::KeySource;
use sealane_agent_model::index::{IndexedPolicy, PolicyKey};
use sealane_agent_model::token_keys::{FetchedKeys, KeySetStatus, KeySetStatuses};
use sealane_route::access::TokenRule;
use serde_json::json;
use std::sync::Arc;

pub(crate) fn uri(uri: &str) -> KeySource {
    KeySource::Uri { uri: uri.to_owned(), ca_bundle: None }
}

/// The policy `login`, with one token rule for each source. The test chooses the IDs.
pub(crate) fn policy(
    namespace: &str,
    sources: impl IntoIterator<Item = (impl Into<String>, KeySource)>,
) -> (PolicyKey, IndexedPolicy) {
    let spec = json!({"rules": [{"http": {"namespaces": ["web"], "ports": [80], "methods": ["GET"]}}]});
    let object = json!({"metadata": {"namespace": namespace, "name": "login"}, "spec": spec});
    let (key, mut policy) =
        IndexedPolicy::reduce(serde_json::from_value(object).unwrap(), &mut Vec::new()).unwrap();
    policy.key_sources = sources.into_iter().map(|(id, source)| (id.into(), source)).collect();
    let rules = &mut Arc::make_mut(policy.access.as_mut().unwrap()).rules;
    let mut rule = rules.remove(0);
    for id in policy.key_sources.keys() {
        rule.token = Some(Arc::new(TokenRule { key_set: id.clone(), ..TokenRule::default() }));
        rules.push(rule.clone());
    }
    (key, policy)
}

/// Key sets by ID, JWKS and expiry.
pub(crate) fn statuses(sets: &[(&str, &str, u64)]) -> Arc<KeySetStatuses> {
    let statuses = sets.iter().map(|&(id, jwks, expires_ms)| {
        let keys = Some(Arc::new(FetchedKeys { jwks: jwks.to_owned(), expires_ms }));
        (id.to_owned(), KeySetStatus { keys, error: None })
    });
    Arc::new(statuses.collect())
}
