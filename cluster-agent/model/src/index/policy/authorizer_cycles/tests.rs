use super::super::tests::{index, put, selecting};
use super::*;
use crate::index::tests::{pod, slice};
use crate::index::{IndexChange, IndexedObject, MeshChanges, ServiceExport, service};
use serde_json::{Value, json};

/// A Service whose port 80 leads to the pods' port 8080.
fn service_named(name: &str) -> IndexedObject {
    let object = json!({"metadata": {"name": name, "namespace": "shop"}, "spec": {"ports": [{"port": 80}]}});
    let (key, service) = service::reduce(serde_json::from_value(object).unwrap(), &mut vec![]).unwrap();
    IndexedObject::Service(key, service)
}

fn asking(kind: &str, service: &str, pod_port: u16) -> Value {
    json!({"http": {"ports": [pod_port], "authorizer": {"kind": kind, "service": service, "port": 80, "protocol": "GRPC"}}})
}

fn policy(app: &str, rules: &[Value]) -> IndexChange {
    put(&format!("shop/{app}"), json!({"podSelector": selecting(app), "rules": rules}))
}

fn invalid(index: &ClusterIndex) -> Vec<&str> {
    index
        .policies
        .iter()
        .filter(|(_, policy)| !policy.errors.is_empty())
        .map(|(key, _)| key.name.as_str())
        .collect()
}

#[test]
fn policy_is_invalid_while_it_applies_to_its_own_authorizer() {
    let export = serde_json::from_value(json!({"metadata": {"name": "cart", "namespace": "shop"}})).unwrap();
    let (key, export) = ServiceExport::reduce(export).unwrap();
    // A pod with over 128 labels matches every selector.
    let IndexedObject::Pod(pod_key, mut cart) = pod("cart", "10.0.0.1", "n1") else { unreachable!() };
    cart.labels = (0..129).map(|n| (n.to_string(), String::new())).collect::<BTreeMap<_, _>>().into();
    let objects = [
        service_named("cart"),
        IndexedObject::Export(key, export),
        slice("cart", "10.0.0.1", Some("cart")),
        IndexedObject::Pod(pod_key, cart),
    ];
    let mut index = index();
    let written = policy("cart", &[json!({"deny": {"ports": [22]}}), asking("ServiceImport", "cart", 8080)]);
    index.apply(written.clone());
    let valid = index.policies.clone();
    objects.iter().for_each(|object| drop(index.apply(IndexChange::Put(object.clone()))));
    for object in objects {
        assert!(index.apply(IndexChange::Remove(object.key())).policies, "{}", object.key());
        assert_eq!(index.policies, valid);
        let mut changes = MeshChanges::default();
        let affected = index.apply_tracked(IndexChange::Put(object), &mut changes);
        assert_eq!((affected.policies, affected.services.len(), changes.pods.len()), (true, 2, 2));
        let policy = index.policies.values().next().unwrap();
        assert!(
            policy.denies_all()
                && policy.errors[0].starts_with("spec.rules[1].http.authorizer: shop/cart would")
        );
        assert_eq!(index.apply(written.clone()), AffectedKeys::default());
    }
    index.apply(policy("cart", &[asking("Service", "cart", 80)]));
    assert!(invalid(&index).is_empty(), "the rule names another port of the pod");
}

#[test]
fn only_the_policies_on_a_cycle_are_invalid() {
    let mut index = index();
    for (app, authorizer) in [("other", "cart"), ("cart", "web"), ("web", "cart")] {
        assert!(invalid(&index).is_empty());
        index.apply(IndexChange::Put(service_named(authorizer)));
        index.apply(policy(app, &[asking("Service", authorizer, 8080)]));
    }
    assert_eq!(invalid(&index), ["cart", "web"]);
    assert_eq!(index.policies.values().map(|policy| policy.rules().len()).collect::<Vec<_>>(), [0, 1, 0]);
    index.apply(put(
        "shop/web",
        json!({"mode": "Audit", "podSelector": selecting("web"), "rules": [asking("Service", "cart", 8080)]}),
    ));
    assert_eq!(invalid(&index), ["web"]);
    let IndexChange::Put(web) = put("shop/web", json!({})) else { unreachable!() };
    index.apply(IndexChange::Remove(web.key()));
    assert!(invalid(&index).is_empty());
}

#[test]
fn audit_policy_on_a_cycle_neither_forces_nor_weakens_strict_mtls() {
    let strict = Some(PodMtlsMode::Strict);
    for (mut spec, expected) in [
        (json!({"mode": "Audit"}), None),
        (json!({"mode": "Audit", "mtls": "Permissive"}), None),
        (json!({"mode": "Audit", "mtls": "Audit"}), None),
        (json!({"mode": "Audit", "mtls": "Strict"}), strict),
        (json!({"mode": "Enforce", "mtls": "Permissive"}), strict),
    ] {
        let IndexedObject::Pod(key, cart) = pod("cart", "10.0.0.1", "n1") else { unreachable!() };
        let mtls = |index: &ClusterIndex| index.mtls_of(&key.namespace, &cart).map(|(_, mtls)| mtls);
        let mut index = index();
        index.apply(IndexChange::Put(service_named("cart")));
        spec["rules"] = json!([asking("Service", "cart", 8080)]);
        index.apply(put("shop/cart", spec.clone()));
        assert_eq!((invalid(&index), mtls(&index)), (vec!["cart"], expected), "{spec}");
        index.apply(put("shop/strict", json!({"mtls": "Strict"})));
        assert_eq!(mtls(&index), strict, "{spec}");
    }
}
