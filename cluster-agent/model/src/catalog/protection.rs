//! The AccessPolicies that protect an export.
//!
//! Invariant: a policy is listed only if it is in the access table of every backend, which is what the proxies enforce.

use super::{ExportBackend, ExportDiagnostics, LocalCatalog};
use crate::index::{ClusterIndex, IndexedPolicy, PolicyKey, ServiceExport};
use sealane_core::model::service::{ExportProtection, MAX_ENFORCED_POLICIES, REQUIRE_POLICY_ANNOTATION};
use sealane_core::name::{EndpointId, ServiceKey};
use sealane_route::access::PolicyMode;
use std::collections::BTreeMap;

/// Finds the policies of an export with these backends. `before` is the catalog before the change.
pub(super) fn of_export(
    index: &ClusterIndex,
    before: &LocalCatalog,
    (key, export): (&ServiceKey, &ServiceExport),
    backends: &BTreeMap<EndpointId, ExportBackend>,
    diagnostics: &mut ExportDiagnostics,
) -> ExportProtection {
    let previous = before.shards.get(key).and_then(|shard| shard.export.spec.as_ref().ok());
    let was_listed =
        |name: &String| previous.is_some_and(|spec| spec.protection.enforced_policies.contains(name));
    let protects = |(name, policy): &(&PolicyKey, &IndexedPolicy)| {
        let Some(access) =
            policy.access.as_ref().filter(|it| it.mode == PolicyMode::Enforce && policy.errors.is_empty())
        else {
            return false;
        };
        if backends.is_empty() {
            // No pod can tell whether the selector fits. So an unchanged policy keeps its result, and any other counts.
            let is_unchanged = previous.is_some() && before.policies.get(*name) == Some(*policy);
            return policy.target.has_pods() && (!is_unchanged || was_listed(&name.name));
        }
        backends.values().all(|backend| backend.access.policies().iter().any(|own| own.name == access.name))
    };
    let mut names =
        Vec::from_iter(index.policies_in(&key.namespace).filter(protects).map(|(name, _)| &name.name));
    if names.len() > MAX_ENFORCED_POLICIES {
        // Another cluster may require a listed name, so a new policy must not displace it.
        names.sort_by_key(|name| (Some(*name) != export.required_policy.as_ref(), !was_listed(name)));
        diagnostics.notes.extend((!backends.is_empty()).then(|| {
            format!(
                "only {MAX_ENFORCED_POLICIES} of its {} AccessPolicies are reported: if the service requires one, name it in \
                 {REQUIRE_POLICY_ANNOTATION} here too",
                names.len()
            )
        }));
        names.truncate(MAX_ENFORCED_POLICIES);
    }
    let enforced_policies = names.into_iter().cloned().collect();
    ExportProtection { required_policy: export.required_policy.clone(), enforced_policies }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{endpoint, facts, key, own, pod, slice};
    use super::*;
    use crate::index::{IndexChange, IndexedObject, IndexedObjectKey};
    use sealane_core::model::service::ServiceKind;
    use serde_json::{Value, json};

    #[derive(Default)]
    struct Cluster {
        index: ClusterIndex,
        catalog: LocalCatalog,
    }

    impl Cluster {
        /// Exports `shop/web`, which requires the policy `required`. Its pod is not an endpoint yet.
        fn new() -> Self {
            let mut cluster = Cluster::default();
            let IndexedObject::Pod(name, mut web) = pod(None) else { unreachable!() };
            web.labels = BTreeMap::from([("app".to_owned(), "web".to_owned())]).into();
            let export =
                ServiceExport { required_policy: Some("required".to_owned()), ..ServiceExport::default() };
            for object in [
                facts(ServiceKind::ClusterIp),
                IndexedObject::Export(key(), export),
                IndexedObject::Pod(name, web),
            ] {
                cluster.put(object);
            }
            cluster
        }

        fn apply(&mut self, change: IndexChange) -> Vec<String> {
            let touched = self.index.apply(change);
            self.catalog.update(&self.index, &own(), &touched);
            let specs = self.catalog.shards.values().filter_map(|shard| shard.export.spec.as_ref().ok());
            specs.flat_map(|spec| spec.protection.enforced_policies.clone()).collect()
        }

        fn put(&mut self, object: IndexedObject) -> Vec<String> {
            self.apply(IndexChange::Put(object))
        }

        fn put_policy(&mut self, name: &str, spec: &Value) -> Vec<String> {
            let object = json!({ "metadata": { "namespace": "shop", "name": name }, "spec": spec });
            let (key, policy) =
                IndexedPolicy::reduce(serde_json::from_value(object).unwrap(), &mut Vec::new()).unwrap();
            self.put(IndexedObject::Policy(key, policy))
        }
    }

    fn selecting(app: &str) -> Value {
        json!({ "podSelector": { "matchLabels": { "app": app } }, "rules": [{ "clusters": ["west"] }] })
    }

    fn with_pod() -> IndexedObject {
        slice(vec![endpoint("10.1.0.1", Some("web-0"))])
    }

    #[test]
    fn only_valid_enforced_policies_that_select_all_endpoints_count() {
        let mut cluster = Cluster::new();
        cluster.put(with_pod());
        cluster.put_policy("other", &selecting("other"));
        cluster.put_policy("audited", &json!({ "mode": "Audit", "rules": [{ "clusters": ["west"] }] }));
        cluster.put_policy("invalid", &json!({ "rules": [{ "identities": [] }] }));
        cluster.put_policy("mtls", &json!({ "mtls": "Strict" }));
        cluster.put_policy("all", &json!({ "rules": [{ "clusters": ["west"] }] }));
        assert_eq!(cluster.put_policy("required", &selecting("web")), ["all", "required"]);

        let unready = crate::index::SliceEndpoint { ready: false, ..endpoint("10.1.0.2", None) };
        let endpoints = vec![endpoint("10.1.0.1", Some("web-0")), unready];
        assert_eq!(cluster.put(slice(endpoints)), ["all"], "no selector matches an endpoint without a pod");
        let all = PolicyKey { namespace: key().namespace, name: "all".to_owned() };
        assert_eq!(cluster.apply(IndexChange::Remove(IndexedObjectKey::Policy(all))), [""; 0]);
    }

    #[test]
    fn export_without_pods_keeps_its_policies_and_follows_their_changes() {
        let mut cluster = Cluster::new();
        assert_eq!(cluster.put_policy("required", &selecting("web")), ["required"], "it has no slice");
        cluster.put(with_pod());
        cluster.put_policy("other", &selecting("other"));
        assert_eq!(cluster.put(slice(Vec::new())), ["required"]);
        assert_eq!(
            cluster.put_policy("required", &json!({ "mode": "Audit", "rules": [{ "clusters": ["west"] }] })),
            [""; 0]
        );
    }

    #[test]
    fn limit_drops_neither_the_required_policy_nor_a_listed_one_for_a_new_one() {
        let mut cluster = Cluster::new();
        cluster.put(with_pod());
        let mut listed = Vec::new();
        for number in 0..MAX_ENFORCED_POLICIES {
            listed = cluster.put_policy(&format!("p{number}"), &selecting("web"));
        }
        assert_eq!(cluster.put_policy("a", &selecting("web")), listed);
        let listed = cluster.put_policy("required", &selecting("web"));
        assert_eq!((listed.len(), listed.last().unwrap().as_str()), (MAX_ENFORCED_POLICIES, "required"));
    }
}
