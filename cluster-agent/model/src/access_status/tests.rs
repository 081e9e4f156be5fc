use super::callers::CALLERS_REFUSED_CONDITION;
use super::testing::{pod, policy};
use super::*;
use crate::condition::ConditionDraft;
use crate::index::{IndexChange, IndexedObject, SidecarBypass};
use crate::proxy_config::{DenialDetail, RuleVersion};
use serde_json::json;

/// The status of the first policy.
pub(super) fn first_status(index: &ClusterIndex, proxies: &ProxyAccessReports) -> PolicyStatus {
    access_statuses(index, proxies, &KeySetStatuses::new(), None, None).pop_first().unwrap().1
}

/// The status and the reason of each condition of the policy `shop/all`.
fn conditions_of(changes: Vec<IndexChange>) -> [(&'static str, String); 3] {
    let mut index = ClusterIndex::default();
    changes.into_iter().for_each(|change| drop(index.apply(change)));
    let wanted = first_status(&index, &ProxyAccessReports::default());
    assert_eq!(wanted.generation, Some(2));
    let drafts: [ConditionDraft; 3] = wanted.conditions.try_into().unwrap();
    assert_eq!(drafts.each_ref().map(|draft| draft.kind), ["Accepted", "Enforced", "CallersRefused"]);
    drafts.map(|draft| (draft.status, draft.reason))
}

#[test]
fn policy_reports_whether_it_can_be_bypassed() {
    let rules = json!([{ "namespaces": ["web"] }]);
    let strict = || policy(json!({ "rules": rules, "mtls": "Strict" }));
    let table = [
        (vec![strict()], "False", "NoPods"),
        (vec![strict(), pod("a", Some(15008))], "True", "Enforced"),
        (vec![strict(), pod("a", Some(15008)), pod("b", None)], "False", "PodsWithoutProxy"),
        (vec![policy(json!({ "rules": rules })), pod("a", Some(15008))], "False", "Unencrypted"),
        (vec![policy(json!({})), pod("a", None)], "False", "NoRules,PodsWithoutProxy"),
        (
            vec![policy(json!({ "rules": rules, "mode": "Audit", "mtls": "Strict" })), pod("a", Some(15008))],
            "False",
            "Audit",
        ),
    ];
    for (changes, status, reason) in table {
        let [accepted, enforced, refused] = conditions_of(changes);
        assert_eq!(accepted, ("True", "Accepted".to_owned()));
        assert_eq!(enforced, (status, reason.to_owned()));
        assert_eq!(refused, ("False", "NoCallers".to_owned()));
    }
}

#[test]
fn policy_lists_some_pods_that_can_be_bypassed() {
    let mut index = ClusterIndex::default();
    index.apply(policy(json!({ "rules": [{ "namespaces": ["web"] }] })));
    for n in 0..7 {
        index.apply(pod(&format!("bare-{n}"), None));
    }
    index.apply(pod("open", Some(15008)));
    let wanted = first_status(&index, &ProxyAccessReports::default());
    let message = "these pods have no sidecar, so any client that reaches their addresses bypasses all proxies and \
         gateways: shop/bare-0, shop/bare-1, shop/bare-2, shop/bare-3, shop/bare-4 and 2 more. Mesh \
         them, or block callers with a NetworkPolicy; plaintext callers bypass the proxies of these \
         pods: shop/open. Set spec.mtls to Strict";
    let expected =
        ConditionDraft::new("Enforced", "False", "PodsWithoutProxy,Unencrypted", message.to_owned());
    assert_eq!(wanted.conditions[1], expected);
}

#[test]
fn policy_is_not_enforced_while_sidecar_reports_bypass() {
    let mut index = ClusterIndex::default();
    for change in [policy(json!({ "mtls": "Strict" })), pod("a", Some(15008)), pod("b", Some(15008))] {
        drop(index.apply(change));
    }
    let enforced = |uncaptured: &[&str]| {
        let uncaptured = uncaptured.iter().map(|pod| (*pod).to_owned()).collect();
        let wanted = first_status(&index, &ProxyAccessReports { uncaptured, ..Default::default() });
        (wanted.conditions[1].status, wanted.conditions[1].reason.clone())
    };
    assert_eq!(enforced(&[]), ("True", "Enforced".to_owned()));
    assert_eq!(enforced(&["shop/b"]), ("False", "NotCaptured".to_owned()));
}

#[test]
fn policy_is_not_enforced_if_pod_annotation_allows_bypass() {
    let table = [
        (SidecarBypass::Nothing, "True", "Enforced"),
        (SidecarBypass::SomePorts, "False", "ExcludedPorts"),
        (SidecarBypass::Everything, "False", "NotCaptured"),
    ];
    for (bypass, status, reason) in table {
        let IndexChange::Put(IndexedObject::Pod(key, mut part)) = pod("a", Some(15008)) else {
            panic!("it is no pod")
        };
        part.bypass = bypass;
        let pod = IndexChange::Put(IndexedObject::Pod(key, part));
        let [_, enforced, _] = conditions_of(vec![policy(json!({ "mtls": "Strict" })), pod]);
        assert_eq!(enforced, (status, reason.to_owned()));
    }
}

#[test]
fn invalid_policy_is_not_accepted() {
    let [accepted, ..] = conditions_of(vec![policy(json!({ "rule": [] }))]);
    assert_eq!(accepted, ("False", "Invalid".to_owned()));
}

#[test]
fn advice_fits_the_cause_of_a_refusal() {
    let message = |caller: &str, cause: &str| {
        let detail = serde_json::from_value(json!({ "rule": 1, "cause": cause })).unwrap();
        callers_refused(&DeniedCallers {
            refused: [(caller.to_owned(), [detail].into())].into(),
            ..DeniedCallers::default()
        })
        .message
    };
    assert_eq!(message("10.0.0.9", "token_expired"), "refused: 10.0.0.9 (rules[1]: the token has expired)");
    assert_eq!(
        message("spiffe://a/b", "deny_rule"),
        "refused: spiffe://a/b (rules[1]: a deny rule matches); no allow rule overrides a deny rule: narrow it, or give it an exception"
    );
    assert!(message("spiffe://a/b", "authorizer_failed").ends_with("answers within its timeout"));
}

#[test]
fn policy_lists_some_denied_callers_with_advice() {
    let identity = |n: usize| format!("spiffe://east.fed/ns/shop/sa/web-{n}");
    let unmatched = |caller: String| (caller, BTreeSet::from([DenialDetail::default()]));
    let callers = DeniedCallers {
        refused: (0..7).map(identity).map(unmatched).collect(),
        audited: [unmatched("10.0.0.9".to_owned())].into(),
    };
    let draft = callers_refused(&callers);
    let named = (0..5).map(identity).collect::<Vec<_>>().join(", ");
    let message = format!(
        "refused: {named} and 2 more; allowed, because the policy is in audit mode: 10.0.0.9; to let a \
         SPIFFE ID call, name it in spec.rules; an address means a plaintext caller: give its pod the \
         label sealane.dev/mesh=sidecar or node"
    );
    assert_eq!(draft, ConditionDraft::new(CALLERS_REFUSED_CONDITION, "True", "Refused,WouldRefuse", message));
}

#[test]
fn http_rule_reports_outdated_proxies_and_broader_rules() {
    let rules = json!([{ "http": { "namespaces": ["web"], "ports": [80], "methods": ["GET"] } }]);
    let mut index = ClusterIndex::default();
    for change in [policy(json!({ "rules": rules, "mtls": "Strict" })), pod("a", Some(15008))] {
        drop(index.apply(change));
    }
    let reasons = |index: &ClusterIndex, pods: &[&str], has_gateway: bool| {
        let outdated = OutdatedProxies {
            pods: pods.iter().map(|pod| ((*pod).to_owned(), RuleVersion::Http)).collect(),
            gateway: has_gateway.then_some(RuleVersion::Http),
        };
        let wanted = first_status(index, &ProxyAccessReports { outdated, ..Default::default() });
        [1, 3].map(|at| wanted.conditions[at].reason.clone())
    };
    assert_eq!(reasons(&index, &["shop/b"], true), ["Enforced", "NoBroaderRule"]);
    assert_eq!(reasons(&index, &["shop/a"], false), ["OutdatedProxies", "NoBroaderRule"]);
    drop(index.apply(pod("a", None)));
    assert_eq!(reasons(&index, &[], true), ["PodsWithoutProxy,OutdatedProxies", "NoBroaderRule"]);
    for (operator, expected) in [("Exists", "NoBroaderRule"), ("DoesNotExist", "BroaderRule")] {
        let selector = json!({ "matchExpressions": [{ "key": "app", "operator": operator }] });
        let spec = json!({ "podSelector": selector, "rules": [{ "clusters": ["east"] }] });
        let object = json!({ "metadata": { "namespace": "shop", "name": "broad" }, "spec": spec });
        let (key, broad) =
            IndexedPolicy::reduce(serde_json::from_value(object).unwrap(), &mut Vec::new()).unwrap();
        drop(index.apply(IndexChange::Put(IndexedObject::Policy(key, broad))));
        assert_eq!(reasons(&index, &[], false)[1], expected);
    }
}

#[test]
fn pod_with_too_many_labels_is_reported_if_another_policy_admits_more() {
    let IndexChange::Put(IndexedObject::Pod(key, mut labelled)) = pod("a", Some(15008)) else {
        panic!("it is no pod")
    };
    labelled.labels = BTreeMap::from_iter((0..129).map(|n| (format!("l{n}"), String::new()))).into();
    let mut index = ClusterIndex::default();
    index.apply(IndexChange::Put(IndexedObject::Pod(key, labelled)));
    index.apply(policy(json!({"mtls": "Strict", "rules": [{"namespaces": ["web"]}]})));
    let reason = |index: &ClusterIndex| {
        first_status(index, &ProxyAccessReports::default()).conditions.remove(1).reason
    };
    assert_eq!(reason(&index), "Enforced");
    let other =
        policy(json!({"podSelector": {"matchLabels": {"app": "public"}}, "rules": [{"identities": ["*"]}]}));
    let IndexChange::Put(IndexedObject::Policy(key, other)) = other else { panic!("it is no policy") };
    index.apply(IndexChange::Put(IndexedObject::Policy(
        PolicyKey { name: "public".to_owned(), ..key },
        other,
    )));
    assert_eq!(reason(&index), "TooManyLabels");
}
