//! Reports the rollout of an AccessPolicy or an EgressPolicy. [`super::policy_conditions`] adds whether it is enforced.

use super::{RolloutInputs, UNACKNOWLEDGED, generation, lagging, local_object, manifest, pod_key, rejected};
use crate::proxy_api::applied_routes::ProxyRoutes;
use sealane_agent_model::index::policy::AccessPolicyObject;
use sealane_agent_model::index::{IndexedEgressPolicy, IndexedPolicy, PolicyKey};
use sealane_api::agent_routes::{ObjectRollout, OwnObject, RoutingDocument};
use sealane_proto::hello::FEATURE_EGRESS;
use serde_json::Value;
use std::sync::Arc;

pub(super) fn check_access(
    inputs: &RolloutInputs<'_>,
    key: &PolicyKey,
    document: &RoutingDocument,
) -> ObjectRollout {
    let Some(policy) = inputs.config.catalog.policies.get(key) else { return ObjectRollout::default() };
    let has_content = has_content(document, &policy.spec, |object| {
        let (_, policy) = IndexedPolicy::reduce(object, &mut Vec::new()).ok()?;
        Some(IndexedPolicy { spec: Arc::default(), ..policy })
    });
    // An ingress gets its policies with the translation. Other proxies get them with the catalog, or newer ones from the index.
    let has_gateway_access = |proxy: &ProxyRoutes| {
        let applied = || {
            let gateway = proxy.gateway.as_ref()?;
            let applied = proxy.applied_ingress.as_ref()?;
            Some(
                *applied.access.get(gateway)?
                    == inputs.index().access_to_gateway_and_routes(gateway, &applied.translation),
            )
        };
        applied().unwrap_or(true)
    };
    let lagging = inputs.lagging_unless(|applied, proxy| {
        applied.catalog.policies.get(key) == Some(policy) && has_gateway_access(proxy)
    });
    let own = local_object(generation(policy.generation), has_content, policy.errors.first().map(rejected));
    ObjectRollout { own: Some(own), lagging, ..ObjectRollout::default() }
}

pub(super) fn check_egress(
    inputs: &RolloutInputs<'_>,
    key: &PolicyKey,
    document: &RoutingDocument,
) -> ObjectRollout {
    let index = inputs.index();
    let Some(policy) = index.egress_policies.get(key) else { return ObjectRollout::default() };
    let lagging = lagging(inputs.proxies, |proxy| {
        let pod = pod_key(proxy.status.pod.as_deref()?).filter(|_| proxy.status.role == "sidecar")?;
        let selecting = index.egress_policies_of(&pod.namespace, &index.pods.get(&pod)?.labels);
        let expected = selecting.iter().any(|(other, _)| *other == key).then_some(policy);
        if proxy.status.lacks(FEATURE_EGRESS) {
            return expected.map(|_| "its version does not support EgressPolicies: upgrade it".to_owned());
        }
        let is_behind = proxy.routes.applied_egress().is_none_or(|applied| applied.get(key) != expected);
        is_behind.then(|| UNACKNOWLEDGED.to_owned())
    });
    let has_content = has_content(document, &policy.spec, |object| {
        let (_, policy) = IndexedEgressPolicy::reduce(object, &mut Vec::new()).ok()?;
        Some(IndexedEgressPolicy { spec: Arc::default(), ..policy })
    });
    let own = local_object(generation(policy.generation), has_content, policy.errors.first().map(rejected));
    // Replicas of version 0.4 report this digest.
    let own = OwnObject { digest: sealane_trust::sha256(policy.spec.as_bytes()), ..own };
    ObjectRollout { own: Some(own), lagging, ..ObjectRollout::default() }
}

/// Compares the parsed policies, because an API server adds defaults to the `spec`. `stored` is the agent's `spec` as JSON.
fn has_content<P: PartialEq>(
    document: &RoutingDocument,
    stored: &str,
    reduce: impl Fn(AccessPolicyObject) -> Option<P>,
) -> bool {
    let Some(wanted) = &document.spec else { return true };
    let parse = |spec: &Value| reduce(serde_json::from_value(manifest(document, spec)).ok()?);
    serde_json::from_str::<Value>(stored).is_ok_and(|stored| {
        stored == *wanted || parse(wanted).is_some_and(|wanted| Some(wanted) == parse(&stored))
    })
}
