use super::super::tests::{index, put, reduce, selecting};
use super::*;
use crate::index::{IndexChange, IndexedObject};
use proptest::prelude::*;
use proptest::sample::Index as Pick;
use proptest::test_runner::{Config, RngSeed};
use sealane_core::name::Namespace;
use sealane_route::access::{AccessDecision, CallerIdentity};
use serde_json::json;

#[test]
fn invalid_policy_denies_all_only_if_it_may_hold_a_deny() {
    let port = json!({"ports": [80]});
    for (spec, denies_all) in [
        (json!({"mtls": "strict", "rules": [{"deny": port}]}), true),
        (json!({"rules": [{"block": port}]}), true),
        (json!({"rules": [{"http": {"ports": [80], "Deny": port}}]}), true),
        (json!({"rules": [port, {}]}), true),
        (json!({"rules": [port], "action": "DENY"}), true),
        (json!({"podSelector": {"rules": [{"deny": port}]}}), true),
        (json!({"rules": null}), false),
        (json!({"podSelector": {"matchLabels": {"demo": true}}}), false),
        (json!("text"), true),
        (json!({"rules": []}), false),
        (json!({"rule": [port]}), false),
        (json!({"rules": [{"namespace": ["deny"]}]}), false),
        (json!({"rules": [{"http": {"ports": [80], "paths": ["/"], "tokn": {}}}]}), false),
        (json!({"mtls": "strict", "podSelector": {"matchLabels": {"deny": "yes"}}}), false),
    ] {
        let (_, policy, errors) = reduce("shop/a", spec.clone());
        assert_eq!(policy.rules(), Vec::from_iter(denies_all.then(AccessRule::deny_all)), "{spec}");
        assert_eq!(errors[0].message().contains("so it overrides all other policies"), denies_all, "{spec}");
    }
    let (_, audit, _) = reduce("shop/a", json!({"mode": "Audit", "rules": [{"deny": {}}]}));
    assert_eq!((audit.denies_all(), audit.mode()), (true, Some(PolicyMode::Audit)));
}

#[test]
fn invalid_update_of_a_policy_with_a_deny_denies_all() {
    let mut index = index();
    index.apply(put("shop/a", json!({"rules": [{"deny": {"ports": [80]}}]})));
    let (key, emptied, _) = reduce("shop/a", json!({"rules": []}));
    for is_change in [true, false] {
        let affected = index.apply(IndexChange::Put(IndexedObject::Policy(key.clone(), emptied.clone())));
        assert_eq!((affected.policies, index.policies[&key].denies_all()), (is_change, true));
    }
    index.apply(put("shop/a", json!({"rules": [{"ports": [80]}]})));
    assert!(!index.policies[&key].may_deny());
}

#[test]
fn unknown_pod_gets_the_denies_of_a_policy_with_a_selector_but_not_its_allows() {
    let caller =
        CallerIdentity::new(&"spiffe://east.test/ns/web/sa/a".parse().unwrap(), &"east".parse().unwrap());
    let refusing_rules = |rules: Value| {
        let mut index = index();
        index.apply(put("shop/a", json!({"podSelector": selecting("cart"), "rules": rules})));
        let table = index.access_to_unknown_pod(&Namespace::parse("shop").unwrap());
        [80, 81].map(|port| match table.decide(&caller, port) {
            AccessDecision::Denied(denials) => Err(denials[0].rule),
            _ => Ok(()),
        })
    };
    let deny = json!({"deny": {"ports": [80]}});
    assert_eq!(refusing_rules(json!([deny])), [Err(Some(0)), Ok(())]);
    assert_eq!(refusing_rules(json!([{"identities": ["*"]}, deny])), [Err(Some(1)), Err(None)]);
}

fn valid_rules() -> Vec<Value> {
    let token = json!({"issuer": "https://a.example", "audiences": ["cart"], "claims": {"scope": ["write"]}});
    let authorizer =
        json!({"service": "opa", "port": 9191, "protocol": "GRPC", "responseHeaders": ["x-user"]});
    vec![
        json!({"namespaces": ["web"], "ports": [80]}),
        json!({"http": {"ports": [80], "paths": ["/a"], "token": token, "authorizer": authorizer}}),
        json!({"deny": {"namespaces": ["guest"]}}),
        json!({"deny": {"http": {"ports": [80], "paths": ["/a"]}, "except": {"clusters": ["east"], "token": token}}}),
        json!({"deny": {"ports": [80], "exceptAny": [{"identities": ["*/sa/a"]}, {"namespaces": ["ops"]}]}}),
    ]
}

/// The JSON pointers of everything inside a value.
fn pointers(value: &Value, prefix: &str) -> Vec<String> {
    let fields = value.as_object().into_iter().flatten().map(|(name, value)| (name.clone(), value));
    let items = value.as_array().into_iter().flatten().enumerate().map(|(at, item)| (at.to_string(), item));
    let children = fields.chain(items).map(|(name, value)| (format!("{prefix}/{name}"), value));
    children.flat_map(|(pointer, value)| [pointers(value, &pointer), vec![pointer]].concat()).collect()
}

proptest! {
    #![proptest_config(Config { cases: 512, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn misspelled_emptied_or_wrapped_field_drops_no_deny_and_allows_nobody(
        rules in proptest::sample::subsequence(valid_rules(), 1..=3),
        place in any::<Pick>(),
        letter in any::<Pick>(),
        how in 0..9_usize,
    ) {
        let mut spec = json!({"rules": rules});
        let (_, original, errors) = reduce("shop/a", spec.clone());
        prop_assert_eq!(errors, []);
        let pointer = place.get(&pointers(&spec, "")).clone();
        let (parent, name) = pointer.rsplit_once('/').unwrap();
        // Any text is a valid name of a claim.
        match spec.pointer_mut(parent).unwrap().as_object_mut().filter(|_| how >= 6 && name != "scope") {
            Some(fields) => {
                let (mut typo, at) = (name.to_owned(), letter.index(name.len()));
                typo.replace_range(at..=at, ["", "Q", "_ "][how - 6]);
                let value = fields.remove(name).unwrap();
                fields.insert(typo, value);
            }
            None => {
                let old = spec.pointer_mut(&pointer).unwrap();
                *old = json!([null, [], {}, "", [old], {"x": old}])[how % 6].take();
            }
        }
        let (_, policy, errors) = reduce("shop/a", spec.clone());
        prop_assert!(!errors.is_empty() && policy.access.is_some(), "{spec}");
        // Only the previous version shows that empty `rules` had a deny.
        let has_deny = original.may_deny() && spec != json!({"rules": []}) && spec != json!({"rules": null});
        prop_assert!(policy.denies_all() || !has_deny && policy.rules().is_empty(), "{spec}");
    }
}
