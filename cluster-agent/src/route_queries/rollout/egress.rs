//! Reports which version of an EgressPolicy this agent replica has, and which of its proxies have another.

use super::{lagging, pod_key};
use crate::proxy_api::registry::ProxyWithRoutes;
use sealane_agent_model::index::policy::AccessPolicyObject;
use sealane_agent_model::index::{ClusterIndex, IndexedEgressPolicy, PolicyKey};
use sealane_api::agent_routes::{ObjectRollout, Obstacle, OwnObject};
use sealane_api::routes::RolloutState;
use sealane_proto::hello::FEATURE_EGRESS;
use sealane_trust::sha256;
use serde_json::{Value, json};

/// `wanted` is the `spec` that the user waits for, if any.
pub(super) fn check(
    index: &ClusterIndex,
    proxies: &[ProxyWithRoutes],
    key: &PolicyKey,
    wanted: Option<&Value>,
) -> ObjectRollout {
    let Some(policy) = index.egress_policies.get(key) else { return ObjectRollout::default() };
    let lagging = lagging(proxies, |proxy| {
        let pod = pod_key(proxy.status.pod.as_deref()?).filter(|_| proxy.status.role == "sidecar")?;
        let selecting = index.egress_policies_of(&pod.namespace, &index.pods.get(&pod)?.labels);
        let expected = selecting.iter().any(|(other, _)| *other == key).then_some(policy);
        if proxy.status.lacks(FEATURE_EGRESS) {
            return expected.map(|_| "its version does not support EgressPolicies: upgrade it".to_owned());
        }
        let is_behind = proxy.routes.applied_egress().is_none_or(|applied| applied.get(key) != expected);
        is_behind.then(|| "it has not acknowledged the configuration".to_owned())
    });
    let own = OwnObject {
        generation: policy.generation.map_or(0, i64::unsigned_abs),
        digest: sha256(policy.spec.as_bytes()),
        has_content: wanted.is_none_or(|spec| has_content(key, policy, spec)),
        obstacle: policy
            .errors
            .first()
            .map(|error| Obstacle { state: RolloutState::Rejected, reason: error.clone() }),
        travels_with: Default::default(),
    };
    ObjectRollout { own: Some(own), lagging, ..ObjectRollout::default() }
}

/// Compares the parsed policies, because an API server adds defaults to the `spec`.
fn has_content(key: &PolicyKey, policy: &IndexedEgressPolicy, spec: &Value) -> bool {
    let object = json!({"metadata": {"namespace": key.namespace.as_str(), "name": key.name}, "spec": spec});
    let object = serde_json::from_value::<AccessPolicyObject>(object).ok();
    object.and_then(|object| IndexedEgressPolicy::reduce(object, &mut Vec::new()).ok()).is_some_and(
        |(_, wanted)| {
            wanted.spec == policy.spec
                || *policy
                    == IndexedEgressPolicy {
                        generation: policy.generation,
                        spec: policy.spec.clone(),
                        ..wanted
                    }
        },
    )
}
