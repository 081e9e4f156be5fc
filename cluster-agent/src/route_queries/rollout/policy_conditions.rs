//! Decides which false conditions of a policy keep `sealane wait` from succeeding, and which are warnings.

use super::rejected;
use crate::route_queries::ListSources;
use sealane_agent_model::desired::ConditionDraft;
use sealane_agent_model::index::{ClusterIndex, IndexedObjectKey, PodInfo, PodInjectionState};
use sealane_agent_model::policy_status::PolicyStatus;
use sealane_agent_model::truncated_list::TruncatedList;
use sealane_api::agent_routes::{ObjectRollout, OwnObject};
use sealane_core::diagnostics::report::{ConditionType, ReportReason};
use sealane_core::labels::MeshMode;
use sealane_core::name::PodKey;
use sealane_route::redact::ConfigSharing;
use std::cell::LazyCell;
use std::sync::PoisonError;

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

/// Which of the selected pods must have a proxy before a policy is in force.
enum RequiredProxies {
    /// All, for a policy of one namespace.
    AllPods,
    /// Those whose labels request one, because a cluster-wide policy also selects pods such as those of kube-system.
    RequestedByLabel {
        /// The pods among them that have none.
        missing: TruncatedList,
    },
}

impl RequiredProxies {
    fn of(index: &ClusterIndex, policy: &IndexedObjectKey) -> Self {
        let pods = index.pods.iter().filter(|(name, pod)| requests_proxy(index, name, pod));
        let missing = match policy {
            IndexedObjectKey::Policy(key) if index.is_system(key.namespace.as_str()) => {
                let selects = |pod: &PodInfo| {
                    index.policies.get(key).is_some_and(|it| it.selector.selects(&pod.labels))
                };
                pods.filter(|(_, pod)| pod.inbound_port.is_none() && selects(pod))
                    .map(|(name, _)| name)
                    .collect()
            }
            IndexedObjectKey::EgressPolicy(key) if index.is_system(key.namespace.as_str()) => {
                let selects = |pod: &PodInfo| {
                    index.egress_policies.get(key).is_some_and(|it| it.selector.selects(&pod.labels))
                };
                // Only a manifest cluster has announced pods.
                let on_kubernetes = index.announced_pods().is_empty();
                // A sidecar for imports only enforces no EgressPolicy.
                let lacks_proxy = |name: &PodKey, pod: &PodInfo| {
                    index.mesh_mode(name, pod) != Ok(Some(MeshMode::ImportsOnly))
                        && !index.is_meshed(name, pod, on_kubernetes)
                };
                pods.filter(|(name, pod)| lacks_proxy(name, pod) && selects(pod))
                    .map(|(name, _)| name)
                    .collect()
            }
            _ => return Self::AllPods,
        };
        Self::RequestedByLabel { missing }
    }
}

/// Whether the labels of a pod or its namespace request a proxy. A misspelled value does too. Static pods, terminating pods, and the
/// namespaces that Sealane needs to start never get one.
fn requests_proxy(index: &ClusterIndex, name: &PodKey, pod: &PodInfo) -> bool {
    let namespace = name.namespace.as_str();
    pod.injection != PodInjectionState::Exempt
        && match index.mesh_mode(name, pod) {
            Ok(None | Some(MeshMode::Disabled)) => false,
            Ok(Some(MeshMode::Node)) => index.requests_node_mode(name, pod),
            Ok(Some(MeshMode::Sidecar | MeshMode::ImportsOnly)) | Err(_) => {
                !index.is_system(namespace) && namespace != "kube-system"
            }
        }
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
        let status = match key {
            IndexedObjectKey::Policy(key) => access.get(key),
            IndexedObjectKey::EgressPolicy(key) => egress.get(key),
            _ => None,
        };
        let Some(status) = status else { continue };
        let required =
            RequiredProxies::of(&sources.access.index.read().unwrap_or_else(PoisonError::into_inner), key);
        add_conditions(own, status, &required, sources.sharing);
    }
}

fn add_conditions(
    own: &mut OwnObject,
    status: &PolicyStatus,
    required: &RequiredProxies,
    sharing: ConfigSharing,
) {
    use ConditionType::{Accepted, AuthorizerReady, Enforced, KeysReady, ResolvedRefs};
    let has = |reason: ReportReason| status.reports.iter().any(|report| report.reason == reason);
    let (needs_proxies, missing) = match required {
        RequiredProxies::AllPods => (true, None),
        RequiredProxies::RequestedByLabel { missing } => {
            (!missing.is_empty(), Some(missing).filter(|pods| !pods.is_empty()))
        }
    };
    let blocks = |reason| has(reason) && (needs_proxies || reason != ReportReason::PodsWithoutProxy);
    let is_unenforced = !has(ReportReason::Audit) && NOT_ENFORCED_REASONS.into_iter().any(blocks);
    for ConditionDraft { kind, reason, message, .. } in
        status.conditions.iter().filter(|it| it.status == "False")
    {
        let known = [Accepted, Enforced, ResolvedRefs, KeysReady, AuthorizerReady];
        let Some(kind) = known.into_iter().find(|known| known.as_str() == *kind) else { continue };
        // The message names only the first pods, which may be those that need no proxy.
        let details = match missing.filter(|_| kind == Enforced) {
            _ if sharing == ConfigSharing::NamesOnly => String::new(),
            Some(pods) => {
                format!(": the labels of these pods request a proxy, but they have none: {pods}; {message}")
            }
            None => format!(": {message}"),
        };
        let text = format!("{}=False ({reason}){details}", kind.as_str());
        if kind == Accepted {
            own.obstacle = Some(rejected(text));
        } else if kind == Enforced && is_unenforced {
            own.not_enforced = Some(text);
        } else {
            own.warnings.push(text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ReportReason::{
        Audit, DenyMatchesNobody, KeysFetchFailed, NoGateway, NotCaptured, PodsWithoutProxy, Unencrypted,
    };
    use sealane_agent_model::index::{
        IndexChange, IndexedEgressPolicy, IndexedObject, IndexedPolicy, NamespacePart,
    };
    use sealane_core::diagnostics::report::{ObjectReport, ReportEffect};
    use serde_json::{Value, from_value, json};

    /// Whether a policy with these reports is in force, and the number of its warnings.
    fn outcome(kind: &'static str, reasons: &[ReportReason], required: &RequiredProxies) -> (bool, usize) {
        let (mut own, mut status) = (OwnObject::default(), PolicyStatus::default());
        let report = |reason: &ReportReason| {
            ObjectReport::new("", "", *reason, ReportEffect::Unspecified, String::new())
        };
        status.reports.extend(reasons.iter().map(report));
        status.conditions.push(ConditionDraft::new(kind, "False", "AnyText", "details".to_owned()));
        add_conditions(&mut own, &status, required, ConfigSharing::NamesOnly);
        assert!(!format!("{own:?}").contains("details"));
        (own.not_enforced.is_none(), own.warnings.len())
    }

    #[test]
    fn a_policy_without_a_proxy_is_not_enforced_and_other_gaps_are_warnings() {
        for (kind, reasons, expected) in [
            ("Enforced", &[Unencrypted, PodsWithoutProxy][..], (false, 0)),
            ("Enforced", &[NoGateway], (false, 0)),
            ("Enforced", &[DenyMatchesNobody], (false, 0)),
            ("Enforced", &[Audit, PodsWithoutProxy], (true, 1)),
            ("Enforced", &[Unencrypted], (true, 1)),
            ("KeysReady", &[KeysFetchFailed], (true, 1)),
            ("CallersRefused", &[], (true, 0)),
        ] {
            assert_eq!(outcome(kind, reasons, &RequiredProxies::AllPods), expected, "{reasons:?}");
        }
    }

    /// What a cluster-wide AccessPolicy and EgressPolicy require of a pod. The namespaces `shop` and `kube-system` are meshed.
    fn required_proxies(pod: &Value) -> [RequiredProxies; 2] {
        let (mut index, errors) = (ClusterIndex::default(), &mut Vec::new());
        let spec = json!({"podSelector": {"matchLabels": {"app": "web"}}, "rules": []});
        let policy = || {
            from_value(json!({"metadata": {"namespace": "sealane-system", "name": "p"}, "spec": spec}))
                .unwrap()
        };
        let (key, access) = IndexedPolicy::reduce(policy(), errors).unwrap();
        index
            .egress_policies
            .insert(key.clone(), IndexedEgressPolicy::reduce(policy(), errors).unwrap().1.into());
        index.apply(IndexChange::Put(IndexedObject::Policy(key.clone(), access)));
        for name in ["shop", "kube-system"] {
            let object = json!({"metadata": {"name": name, "labels": {"sealane.dev/mesh": "sidecar"}}});
            let (name, namespace) = NamespacePart::reduce(from_value(object).unwrap()).unwrap();
            index.apply(IndexChange::Put(IndexedObject::Namespace(name, namespace)));
        }
        let (name, pod) =
            PodInfo::reduce(from_value(json!({"metadata": pod})).unwrap(), errors).unwrap().unwrap();
        index.apply(IndexChange::Put(IndexedObject::Pod(name, pod)));
        [IndexedObjectKey::Policy(key.clone()), IndexedObjectKey::EgressPolicy(key)]
            .map(|key| RequiredProxies::of(&index, &key))
    }

    #[test]
    fn a_cluster_wide_policy_waits_only_for_pods_whose_labels_request_a_proxy() {
        let injected = json!({"sealane.dev/inbound-port": "15008", "sealane.dev/injected-mesh": "sidecar"});
        let web = json!({"app": "web"});
        for (namespace, labels, annotations, is_in_force) in [
            ("shop", web.clone(), json!({}), [false; 2]),
            ("blog", json!({"app": "web", "sealane.dev/mesh": "node"}), json!({}), [false; 2]),
            ("blog", json!({"app": "web", "sealane.dev/mesh": "sidcar"}), json!({}), [false; 2]),
            ("blog", json!({"app": "web", "sealane.dev/inject": "enabled"}), json!({}), [false, true]),
            ("shop", web.clone(), injected, [true; 2]),
            ("shop", json!({"app": "web", "sealane.dev/mesh": "disabled"}), json!({}), [true; 2]),
            ("shop", json!({"app": "other"}), json!({}), [true; 2]),
            ("blog", web.clone(), json!({}), [true; 2]),
            ("kube-system", web, json!({}), [true; 2]),
        ] {
            let pod =
                json!({"namespace": namespace, "name": "a", "labels": labels, "annotations": annotations});
            for (required, is_in_force) in required_proxies(&pod).iter().zip(is_in_force) {
                assert_eq!(
                    outcome("Enforced", &[PodsWithoutProxy], required),
                    (is_in_force, is_in_force.into()),
                    "{pod}"
                );
                assert_eq!(
                    outcome("Enforced", &[PodsWithoutProxy, NotCaptured], required),
                    (false, 0),
                    "{pod}"
                );
            }
        }
    }
}
