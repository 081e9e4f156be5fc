use super::*;
use serde_json::json;

fn shop() -> Namespace {
    "shop".parse().unwrap()
}

/// Adds the policy `shop/edge`, and returns its errors.
fn put(index: &mut ClusterIndex, spec: &Value) -> String {
    let object =
        serde_json::from_value(json!({"metadata": {"name": "edge", "namespace": "shop"}, "spec": spec}));
    let (key, policy) = IndexedPolicy::reduce(object.unwrap(), &mut Vec::new()).unwrap();
    let errors = policy.errors.join("; ");
    index.put_policy(key, policy);
    errors
}

/// Whether the pods, the Gateway `public` and another Gateway have a policy.
fn restricted(index: &ClusterIndex) -> [bool; 3] {
    [
        index.access_to(&shop(), None),
        index.access_to_gateway(&shop(), "public"),
        index.access_to_gateway(&shop(), "other"),
    ]
    .map(|table| !table.is_empty())
}

fn for_public(rule: &Value) -> Value {
    json!({"targetRef": {"kind": "Gateway", "name": "public"}, "rules": [rule]})
}

#[test]
fn a_valid_policy_applies_either_to_pods_or_to_its_gateway() {
    let mut index = ClusterIndex::default();
    let deny = json!({"deny": {"http": {"hosts": ["*.shop.test"], "paths": ["/admin"]}, "except": {"addresses": ["2001:db8::/32"]}}});
    assert_eq!(put(&mut index, &for_public(&deny)), "");
    assert_eq!(restricted(&index), [false, true, false]);
    assert!(index.access_to_unknown_pod(&shop()).is_empty());
    assert!(index.access_to_gateway(&"pay".parse().unwrap(), "public").is_empty());
    assert_eq!(put(&mut index, &json!({"rules": [{"ports": [80]}]})), "");
    assert_eq!(restricted(&index), [true, false, false]);
    assert_eq!(
        PolicyTarget::of_spec(&json!({"podSelector": {"matchLabels": {"hosts": "a"}}})),
        PolicyTarget::Pods
    );
}

#[test]
fn an_invalid_policy_closes_what_it_may_have_meant() {
    let rules = json!([{"ports": [443]}]);
    for (spec, error, expected) in [
        (for_public(&json!({"namespaces": ["pay"]})), "has no identity", [false, true, false]),
        (for_public(&json!({"addresses": ["192.0.2.1"]})), "addresses[0]", [false, true, false]),
        (for_public(&json!({"deny": {"addresses": ["::ffff:192.0.2.0/120"]}})), "IPv4", [false, true, false]),
        (for_public(&json!({"hosts": ["shop.test:443"]})), "hosts[0]", [false, true, false]),
        (json!({"targetRef": {"kind": "Gateway", "name": "public"}}), "needs rules", [false, true, false]),
        (json!({"targetRef": {"kind": "Gateway"}, "rules": rules}), "targetRef.name", [false, true, true]),
        (json!({"targetRefs": [{"kind": "Gateway"}], "rules": rules}), "targetRefs", [true; 3]),
        (json!({"rules": [{"hosts": ["shop.test"]}]}), "needs spec.targetRef", [true; 3]),
    ] {
        let mut index = ClusterIndex::default();
        let errors = put(&mut index, &spec);
        assert!(errors.contains(error), "{spec}: {errors}");
        assert_eq!(restricted(&index), expected, "{spec}");
        assert!(index.policies.values().all(|policy| policy.rules().is_empty() || policy.denies_all()));
    }
}

#[test]
fn an_invalid_update_keeps_its_gateway_closed() {
    let mut index = ClusterIndex::default();
    put(&mut index, &for_public(&json!({"ports": [443]})));
    put(&mut index, &json!({"rules": []}));
    assert!(restricted(&index)[1]);
}
