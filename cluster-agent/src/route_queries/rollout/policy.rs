//! Reports the rollout of an AccessPolicy or an EgressPolicy.

use super::{RolloutInputs, UNACKNOWLEDGED, generation, lagging, local_object, manifest, pod_key, rejected};
use crate::proxy_api::applied_routes::ProxyRoutes;
use crate::route_queries::ListSources;
use sealane_agent_model::desired::ConditionDraft;
use sealane_agent_model::index::policy::AccessPolicyObject;
use sealane_agent_model::index::{IndexedEgressPolicy, IndexedObjectKey, IndexedPolicy, PolicyKey};
use sealane_api::agent_routes::{ObjectRollout, OwnObject, RoutingDocument};
use sealane_core::diagnostics::report::{ConditionType, ReportReason};
use sealane_proto::hello::FEATURE_EGRESS;
use sealane_route::redact::ConfigSharing;
use serde_json::Value;
use std::cell::LazyCell;
use std::sync::{Arc, PoisonError};

/// The reasons why no proxy enforces a policy for something that it selects, or why a deny rule refuses nobody. The other reasons of
/// `Enforced=False` leave a part of the traffic unrestricted, mostly by the author's choice, and are warnings.
const NOT_ENFORCED_REASONS: [ReportReason; 8] = [
    ReportReason::PodsWithoutProxy,
    ReportReason::WorkerNotReady,
    ReportReason::NotCaptured,
    ReportReason::OutdatedProxies,
    ReportReason::NoGateway,
    ReportReason::NoExit,
    ReportReason::DenyMatchesNobody,
    ReportReason::DenyOnServicePort,
];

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
            let applied = proxy.applied_ingress.as_ref()?.access.get(gateway)?;
            Some(
                *applied == inputs.index().access_to_gateway(&gateway.namespace.parse().ok()?, &gateway.name),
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

/// Adds the false conditions of the policies among `objects`. They are computed after the policies were read, so they describe
/// no older version.
pub(in crate::route_queries) fn add_policy_conditions(
    objects: &mut [ObjectRollout],
    keys: &[IndexedObjectKey],
    sources: &ListSources,
) {
    // Each of these scans all pods.
    let access = LazyCell::new(|| sources.access.clone().access_statuses());
    let egress = LazyCell::new(|| sources.access.egress_statuses());
    for (own, key) in
        objects.iter_mut().zip(keys).filter_map(|(object, key)| Some((object.own.as_mut()?, key)))
    {
        let (key, status) = match key {
            IndexedObjectKey::Policy(key) => (key, access.get(key)),
            IndexedObjectKey::EgressPolicy(key) => (key, egress.get(key)),
            _ => continue,
        };
        let is_cluster_wide = sources
            .access
            .index
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .is_system(key.namespace.as_str());
        for condition in status.into_iter().flat_map(|status| &status.conditions) {
            add_condition(own, condition, is_cluster_wide, sources.sharing);
        }
    }
}

fn add_condition(
    own: &mut OwnObject,
    condition: &ConditionDraft,
    is_cluster_wide: bool,
    sharing: ConfigSharing,
) {
    use ConditionType::{Accepted, AuthorizerReady, Enforced, KeysReady, ResolvedRefs};
    let ConditionDraft { kind, status, reason, message } = condition;
    let Some(kind) = [Accepted, Enforced, ResolvedRefs, KeysReady, AuthorizerReady]
        .into_iter()
        .find(|known| known.as_str() == *kind && *status == "False")
    else {
        return;
    };
    let details = if sharing == ConfigSharing::NamesOnly { String::new() } else { format!(": {message}") };
    let text = format!("{}=False ({reason}){details}", kind.as_str());
    let has = |wanted: ReportReason| {
        wanted.condition().is_some_and(|it| reason.split(',').any(|one| one == it.reason))
    };
    // A cluster-wide policy also selects pods that can have no proxy, such as those of kube-system.
    let blocks = |reason| has(reason) && !(is_cluster_wide && reason == ReportReason::PodsWithoutProxy);
    if kind == Accepted {
        own.obstacle = Some(rejected(text));
    } else if kind == Enforced && !has(ReportReason::Audit) && NOT_ENFORCED_REASONS.into_iter().any(blocks) {
        own.not_enforced = Some(text);
    } else {
        own.warnings.push(text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_without_a_proxy_is_not_enforced_and_other_gaps_are_warnings() {
        for (kind, reason, is_enforced, warnings) in [
            ("Enforced", "Unencrypted,PodsWithoutProxy", false, 0),
            ("Enforced", "NoGateway", false, 0),
            ("Enforced", "DenyMatchesNobody", false, 0),
            ("Enforced", "Audit,PodsWithoutProxy", true, 1),
            ("Enforced", "Unencrypted", true, 1),
            ("KeysReady", "FetchFailed", true, 1),
            ("CallersRefused", "NoCallers", true, 0),
        ] {
            let mut own = OwnObject::default();
            let condition = ConditionDraft::new(kind, "False", reason, "details".to_owned());
            add_condition(&mut own, &condition, false, ConfigSharing::NamesOnly);
            assert_eq!((own.not_enforced.is_none(), own.warnings.len()), (is_enforced, warnings), "{reason}");
            assert!(!format!("{own:?}").contains("details"));
        }
    }

    #[test]
    fn pods_without_a_proxy_are_a_warning_for_a_cluster_wide_policy() {
        for (reason, is_enforced) in [("PodsWithoutProxy", true), ("PodsWithoutProxy,NotCaptured", false)] {
            let mut own = OwnObject::default();
            let condition = ConditionDraft::new("Enforced", "False", reason, String::new());
            add_condition(&mut own, &condition, true, ConfigSharing::NamesOnly);
            assert_eq!((own.not_enforced.is_none(), own.warnings.len()), (is_enforced, is_enforced.into()));
        }
    }
}
