use super::super::tests::{pod, services, slice};
use super::*;
use crate::index::{FieldError, FieldErrors, IndexChange, IndexedObject, IndexedObjectKey, PodRef, SliceKey};
use sealane_core::name::PodKey;
use sealane_route::access::{AccessRule, PathPattern, RuleOverlap};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) fn reduce(full_name: &str, spec: Value) -> (PolicyKey, IndexedPolicy, Vec<FieldError>) {
    let (namespace, name) = full_name.split_once('/').unwrap();
    let metadata = json!({ "namespace": namespace, "name": name, "generation": 3 });
    let object = serde_json::from_value(json!({ "metadata": metadata, "spec": spec })).unwrap();
    let mut field_errors = FieldErrors::new();
    let (key, policy) = IndexedPolicy::reduce(object, &mut field_errors).unwrap();
    (key, policy, field_errors)
}

pub(super) fn put(name: &str, spec: Value) -> IndexChange {
    let (key, policy, field_errors) = reduce(name, spec);
    assert_eq!(field_errors, []);
    IndexChange::Put(IndexedObject::Policy(key, policy))
}

/// A pod of the namespace `shop` with the label `app`.
fn labelled(name: &str, ip: &str) -> IndexedObject {
    let IndexedObject::Pod(key, mut made) = pod(name, ip, "n1") else { unreachable!() };
    made.labels = BTreeMap::from([("app".to_owned(), name.to_owned())]).into();
    IndexedObject::Pod(key, made)
}

pub(super) fn selecting(app: &str) -> Value {
    json!({ "matchLabels": { "app": app } })
}

/// An index with the pods `cart` and `web`, each behind a service of its name.
pub(super) fn index() -> ClusterIndex {
    let mut index = ClusterIndex::default();
    for (name, ip) in [("cart", "10.0.0.1"), ("web", "10.0.0.2")] {
        index.apply(IndexChange::Put(labelled(name, ip)));
        index.apply(IndexChange::Put(slice(name, ip, Some(name))));
    }
    index
}

/// The policies that restrict the callers of a pod in `shop`, or of an endpoint without a pod.
fn applying(index: &ClusterIndex, name: Option<&str>) -> Vec<String> {
    let namespace = Namespace::parse("shop").unwrap();
    let pod =
        name.map(|name| index.pods.get(&PodKey { namespace: namespace.clone(), name: name.into() }).unwrap());
    index.access_to(&namespace, pod).policies().iter().map(|access| access.name.clone()).collect()
}

#[test]
fn a_policy_says_who_may_call() {
    let rule =
        json!({ "identities": ["spiffe://east.fed/ns/shop/sa/*"], "clusters": ["east"], "ports": [8080] });
    let spec = json!({ "podSelector": selecting("cart"), "mode": "Audit", "mtls": "Strict",
        "rules": [rule, { "namespaces": ["web"] }] });
    let (key, policy, field_errors) = reduce("shop/cart", spec.clone());
    let rules = vec![
        AccessRule {
            identities: vec!["spiffe://east.fed/ns/shop/sa/*".to_owned()],
            clusters: vec!["east".to_owned()],
            ports: vec![8080],
            ..AccessRule::default()
        },
        AccessRule { namespaces: vec!["web".to_owned()], ..AccessRule::default() },
    ];
    let expected = IndexedPolicy {
        target: super::PolicyTarget::Pods,
        selector: serde_json::from_value(selecting("cart")).unwrap(),
        access: Some(Arc::new(AccessPolicy::new("shop/cart", PolicyMode::Audit, rules))),
        key_sources: BTreeMap::new(),
        mtls: Some(PodMtlsMode::Strict),
        has_federation_scope: false,
        errors: vec![],
        generation: Some(3),
        spec: spec.to_string().into(),
    };
    assert_eq!((key.to_string().as_str(), policy, field_errors), ("shop/cart", expected, vec![]));
}

fn http(fields: Value) -> Value {
    json!({ "rules": [{ "http": fields }] })
}

#[test]
fn http_rule_names_methods_and_paths() {
    let fields = json!({ "namespaces": ["web"], "ports": [80], "methods": ["GET"], "paths": ["/public/*"] });
    let (_, policy, field_errors) = reduce("shop/cart", http(fields));
    let paths = vec![PathPattern::parse("/public/*").unwrap()];
    let [namespaces, methods] = ["web", "GET"].map(|text| vec![text.to_owned()]);
    let expected = AccessRule { namespaces, ports: vec![80], methods, paths, ..AccessRule::default() };
    assert_eq!((&policy.access.unwrap().rules, field_errors), (&vec![expected], vec![]));
}

#[test]
fn invalid_policy_denies_all_and_reports_why() {
    let table = [
        (json!(7), "spec"),
        (json!({ "rule": [] }), "spec.rule"),
        (json!({ "mode": "enforced" }), "spec.mode"),
        (json!({ "mtls": true }), "spec.mtls"),
        (json!({ "podSelector": { "app": "cart" } }), "spec.podSelector"),
        (json!({ "podSelector": null }), "spec.podSelector"),
        (json!({ "podSelector": [] }), "spec.podSelector"),
        (json!({ "podSelector": { "matchLabels": null } }), "spec.podSelector"),
        (json!({ "podSelector": { "matchLabels": { "": "cart" } } }), "spec.podSelector"),
        (json!({ "podSelector": { "matchLabels": { "mode": "Enforce" } } }), "spec.podSelector"),
        (json!({ "mtls": null }), "spec.mtls"),
        (json!({ "rules": null }), "spec.rules"),
        (json!({ "rules": [] }), "spec.rules"),
        (json!({ "rules": [null] }), "spec.rules[0]"),
        (json!({ "rules": [{ "clusters": ["east"], "namespaces": null }] }), "spec.rules[0].namespaces"),
        (json!({ "rules": [{ "identities": null, "ports": [80] }] }), "spec.rules[0].identities"),
        (json!({ "rules": "all" }), "spec.rules"),
        (json!({ "rules": [{ "identities": ["*"] }, {}] }), "spec.rules[1]"),
        (json!({ "rules": [{ "methods": ["GET"] }] }), "spec.rules[0].methods"),
        (json!({ "rules": [{ "ports": [80], "paths": ["/"] }] }), "spec.rules[0].paths"),
        (
            json!({ "rules": [{ "ports": [80], "http": { "ports": [80], "paths": ["/"] } }] }),
            "spec.rules[0].ports",
        ),
        (http(json!(null)), "spec.rules[0].http"),
        (http(json!({ "ports": [80] })), "spec.rules[0].http"),
        (http(json!({ "ports": [80], "methods": ["GET"], "path": ["/"] })), "spec.rules[0].http"),
        (http(json!({ "paths": ["/"] })), "spec.rules[0].http.ports"),
        (http(json!({ "ports": [80], "methods": ["GET"], "paths": null })), "spec.rules[0].http.paths"),
        (http(json!({ "ports": [80], "methods": ["GET"], "paths": [] })), "spec.rules[0].http.paths"),
        (http(json!({ "ports": [80], "methods": ["get"] })), "spec.rules[0].http.methods[0]"),
        (http(json!({ "ports": [80], "paths": ["/", "/a/../b"] })), "spec.rules[0].http.paths[1]"),
        (json!({ "rules": [{ "identities": [] }] }), "spec.rules[0].identities"),
        (json!({ "rules": [{ "identities": ["*", "web"] }] }), "spec.rules[0].identities[1]"),
        (json!({ "rules": [{ "clusters": ["*"] }] }), "spec.rules[0].clusters[0]"),
        (json!({ "rules": [{ "ports": [0] }] }), "spec.rules[0].ports[0]"),
    ];
    for (spec, field) in table {
        let (_, policy, field_errors) = reduce("shop/cart", spec);
        let fields: Vec<&str> = field_errors.iter().map(|flaw| flaw.field.as_str()).collect();
        assert_eq!(fields, [field]);
        assert!(
            field_errors[0].message().ends_with("; until this is corrected the policy admits nobody"),
            "{field_errors:?}"
        );
        assert!(policy.rules().is_empty() || policy.denies_all(), "{field}");
        assert_eq!((policy.mode(), policy.errors.len()), (Some(PolicyMode::Enforce), 1), "{field}");
        assert!(policy.selector.is_empty(), "{field}");
        assert_eq!(policy.mtls, Some(PodMtlsMode::Strict), "{field}");
    }
}

#[test]
fn a_policy_applies_to_the_pods_that_it_selects_to_its_namespace_or_to_the_cluster() {
    let mut index = index();
    let rules = || json!([{ "namespaces": ["web"] }]);
    let one = put("shop/one", json!({ "podSelector": selecting("cart"), "rules": rules() }));
    assert_eq!(index.apply(one), AffectedKeys { policies: true, ..services(&["cart", "web"]) });
    index.apply(put("other/all", json!({ "rules": rules() })));
    assert_eq!(applying(&index, Some("cart")), ["shop/one"]);
    assert_eq!(applying(&index, Some("web")), Vec::<String>::new());

    index.apply(put("shop/all", json!({ "rules": rules() })));
    index.apply(put("sealane-system/all", json!({ "rules": rules() })));
    assert_eq!(applying(&index, Some("cart")), ["shop/all", "shop/one", "sealane-system/all"]);
    assert_eq!(applying(&index, Some("web")), ["shop/all", "sealane-system/all"]);
    assert_eq!(applying(&index, None), ["shop/all", "sealane-system/all"], "it has no labels");

    // A policy without rules denies no caller.
    index.apply(put("shop/all", json!({ "mode": "Enforce" })));
    assert_eq!(applying(&index, Some("web")), ["sealane-system/all"]);
}

#[test]
fn the_namespace_of_the_agent_is_the_one_whose_policies_apply_to_the_cluster() {
    let mut index = ClusterIndex { system: SystemNamespace(Namespace::parse("mesh").unwrap()), ..index() };
    let policy = || json!({ "rules": [{ "namespaces": ["web"] }], "mtls": "Strict" });
    assert_eq!(
        index.apply(put("sealane-system/all", policy())),
        AffectedKeys { policies: true, ..services(&[]) }
    );
    assert_eq!(applying(&index, Some("cart")), Vec::<String>::new());
    let touched = AffectedKeys { policies: true, ..services(&["cart", "web"]) };
    assert_eq!(index.apply(put("mesh/all", policy())), touched);
    assert_eq!(applying(&index, Some("cart")), ["mesh/all"]);
}

#[test]
fn policy_change_affects_matching_services_and_repeat_is_noop() {
    let mut index = index();
    // The pod also backs a service in another namespace.
    let IndexedObject::Slice(_, mut abroad) = slice("front", "10.0.0.2", None) else { unreachable!() };
    let web = PodKey { namespace: Namespace::parse("shop").unwrap(), name: "web".into() };
    abroad.endpoints[0].pod = Some(PodRef { key: web, uid: None });
    let key = SliceKey { namespace: Namespace::parse("edge").unwrap(), name: "front-1".to_owned() };
    index.apply(IndexChange::Put(IndexedObject::Slice(key, abroad)));
    let mut touched = AffectedKeys { policies: true, ..services(&["cart", "web"]) };
    touched.services.insert(ServiceKey::parse("edge/front").unwrap());

    let policy = || put("shop/all", json!({ "rules": [{ "namespaces": ["web"] }] }));
    assert_eq!(index.apply(policy()), touched);
    assert_eq!(index.apply(policy()), AffectedKeys::default());
    let IndexChange::Put(part) = policy() else { unreachable!() };
    let gone = || IndexChange::Remove(part.key());
    assert!(matches!(part.key(), IndexedObjectKey::Policy(_)));
    assert_eq!(index.apply(gone()), touched);
    assert_eq!(index.apply(gone()), AffectedKeys::default());
}

#[test]
fn a_pod_with_other_labels_may_have_other_policies() {
    let mut index = index();
    let relabel = |index: &mut ClusterIndex, app: &str| {
        let IndexedObject::Pod(key, mut pod) = labelled("cart", "10.0.0.1") else { unreachable!() };
        pod.labels = BTreeMap::from([("app".to_owned(), app.to_owned())]).into();
        index.apply(IndexChange::Put(IndexedObject::Pod(key, pod)))
    };
    assert_eq!(relabel(&mut index, "one"), services(&["cart"]), "there are no policies");
    index.apply(put("shop/one", json!({ "podSelector": selecting("one"), "mtls": "Strict" })));
    assert_eq!(relabel(&mut index, "two"), AffectedKeys { policies: true, ..services(&["cart"]) });
    assert_eq!(relabel(&mut index, "two"), AffectedKeys::default());
}

#[test]
fn most_specific_policy_sets_mtls_mode() {
    let mut index = index();
    let said = |index: &ClusterIndex| {
        let namespace = Namespace::parse("shop").unwrap();
        let pod = index.pods.get(&PodKey { namespace: namespace.clone(), name: "cart".into() }).unwrap();
        index.mtls_of(&namespace, pod).map(|(key, mtls)| (key.to_string(), mtls))
    };
    assert_eq!(said(&index), None);
    let steps = [
        (
            "sealane-system/all",
            json!({ "podSelector": selecting("cart"), "mtls": "Strict" }),
            PodMtlsMode::Strict,
        ),
        ("shop/all", json!({ "mtls": "Permissive" }), PodMtlsMode::Permissive),
        ("shop/stricter", json!({ "mtls": "Audit" }), PodMtlsMode::Audit),
        (
            "shop/cart",
            json!({ "podSelector": selecting("cart"), "mtls": "Permissive" }),
            PodMtlsMode::Permissive,
        ),
    ];
    for (name, spec, mtls) in steps {
        index.apply(put(name, spec));
        assert_eq!(said(&index), Some((name.to_owned(), mtls)));
    }
    index.apply(put("shop/silent", json!({ "podSelector": selecting("cart") })));
    assert_eq!(said(&index), Some(("shop/cart".to_owned(), PodMtlsMode::Permissive)));
}

fn with_rules(name: &str, rules: &[Value]) -> AccessPolicy {
    let (_, policy, field_errors) = reduce(name, json!({ "rules": rules }));
    assert_eq!(field_errors, []);
    Arc::unwrap_or_clone(policy.access.unwrap())
}

#[test]
fn broader_rule_overlaps_if_it_may_match_the_same_caller_and_port() {
    let http =
        json!({"identities": ["*/ns/shop/sa/web"], "clusters": ["east"], "ports": [80], "methods": ["GET"]});
    let narrow = with_rules("shop/narrow", &[json!({"ports": [9090]}), json!({"http": http})]);
    let table = [
        (json!({"identities": ["*"]}), true),
        (json!({"ports": [80]}), true),
        (json!({"namespaces": ["pay", "shop"]}), true),
        (json!({"identities": ["spiffe://east.test/*"]}), true),
        (json!({"identities": ["spiffe://east.test/ns/shop/sa/web"]}), true),
        (json!({"http": {"ports": [80], "paths": ["/*"]}}), true),
        (json!({"http": {"ports": [80], "paths": ["/a/*"]}}), false),
        (json!({"ports": [81]}), false),
        (json!({"clusters": ["west"]}), false),
        (json!({"namespaces": ["pay"]}), false),
        (json!({"identities": ["*/ns/pay/sa/*"]}), false),
        (json!({"identities": ["*/sa/admin", "spiffe://east.test/ns/shop/sa/db"]}), false),
    ];
    for (rule, overlaps) in table {
        let broad = with_rules("shop/broad", std::slice::from_ref(&rule));
        let found = RuleOverlap::Found { rule: 1, other_policy: "shop/broad".to_owned(), other_rule: 0 };
        let expected = if overlaps { found } else { RuleOverlap::None };
        assert_eq!(narrow.overlap([&narrow, &broad]), expected, "{rule}");
        let audit = AccessPolicy { mode: PolicyMode::Audit, ..broad };
        assert_eq!(narrow.overlap([&audit]), RuleOverlap::None, "{rule}");
    }
}

#[test]
fn overlap_search_is_bounded() {
    let names = |prefix: &str| (0..64).map(|n| format!("*/sa/{prefix}{n}")).collect::<Vec<_>>();
    let http = json!({"http": {"identities": names("a"), "ports": [80], "methods": ["GET"]}});
    let broad = with_rules("shop/broad", &vec![json!({"identities": names("b")}); 64]);
    assert_eq!(with_rules("shop/narrow", &vec![http; 64]).overlap([&broad]), RuleOverlap::Unknown);
}

#[test]
fn subject_finds_the_policies_of_its_own_pod_only() {
    let mut index = index();
    let IndexedObject::Pod(key, pod) = labelled("cart", "10.0.0.1") else { unreachable!() };
    index.apply(IndexChange::Put(IndexedObject::Pod(
        key.clone(),
        PodInfo { uid: Some("new".to_owned()), ..pod },
    )));
    index.apply(put("shop/cart", json!({ "podSelector": selecting("cart"), "rules": [{ "ports": [80] }] })));
    let count = |subject: PolicySubject<'_>| {
        PolicySubject::access_by_text(&index, &subject.to_string()).map(|access| access.policies().len())
    };
    assert_eq!(
        [Some("new"), None, Some("old")].map(|uid| count(PolicySubject::Pod(&key, uid))),
        [Some(1), Some(1), None]
    );
    assert_eq!(count(PolicySubject::Namespace(&key.namespace)), Some(0));
}
