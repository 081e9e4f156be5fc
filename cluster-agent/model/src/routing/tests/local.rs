use super::*;

const CART: &str = "Service shop/cart";

fn shop() -> Cluster {
    let mut cluster = Cluster::new();
    for (key, ip) in [("shop/cart", "10.96.0.1"), ("shop/v1", "10.96.0.2"), ("evil/sink", "10.96.0.3")] {
        cluster.service(key, ip);
    }
    cluster
}

#[test]
fn conditions_follow_the_parent_and_the_backends() {
    let mut cluster = Cluster::new();
    let route = cluster.route("shop/r", CART, &["Service shop/v1", "ServiceImport shop/v2"]);
    assert_eq!(cluster.problems(&route), ["NoMatchingParent", "BackendNotFound"]);
    cluster.service("shop/cart", "None");
    cluster.service("shop/v1", "None");
    assert_eq!(cluster.problems(&route), ["UnsupportedValue", "InvalidKind"]);
    cluster.service("shop/cart", "10.96.0.1");
    cluster.service("shop/v1", "10.96.0.2");
    assert_eq!(cluster.problems(&route), ["BackendNotFound"]);
    cluster.import("shop/v2", &["west"]);
    assert!(cluster.problems(&route).is_empty());
    assert_eq!(cluster.backends(CART, "web"), "Service shop/v1:80, ServiceImport shop/v2:80");
    cluster.remove(&route);
    assert_eq!(cluster.routing(CART, "web"), None);
    assert_eq!(cluster.index.routing, RoutingObjects::default());
}

#[test]
fn every_service_with_a_cluster_ip_can_be_a_parent_and_a_backend() {
    for type_ in ["ClusterIP", "NodePort", "LoadBalancer"] {
        let mut cluster = Cluster::new();
        cluster.service_of_type("shop/cart", type_, "10.96.0.1");
        cluster.service_of_type("shop/v1", type_, "10.96.0.2");
        let route = cluster.route("shop/r", CART, &["Service shop/v1"]);
        let policy = cluster.put_object("shop/p", &policy_spec(CART, json!({"retries": {}})), "cluster");
        assert_eq!([cluster.problems(&route), cluster.problems(&policy)].concat(), [""; 0], "{type_}");
        assert_eq!(cluster.backends(CART, "web"), "Service shop/v1:80", "{type_}");
    }
}

#[test]
fn a_service_without_a_cluster_ip_is_reported_with_a_remedy() {
    for (type_, cluster_ip, remedy) in [
        ("ClusterIP", "None", "because it is headless: use a Service that has one"),
        ("ExternalName", "", "because its type is ExternalName: use a Service that has one"),
        ("ClusterIP", "", "set its spec.clusterIP, or export it and use its ServiceImport"),
    ] {
        let mut cluster = Cluster::new();
        cluster.service_of_type("shop/cart", type_, cluster_ip);
        let route = cluster.route("shop/r", CART, &[CART]);
        let statuses = cluster.common.routes.statuses(&route);
        let problems = statuses.iter().flat_map(|status| &status.conditions).filter(|c| c.is_problem());
        let has_remedy: Vec<bool> = problems.map(|problem| problem.message.ends_with(remedy)).collect();
        assert_eq!(has_remedy, [true, true], "{statuses:?}");
    }
}

#[test]
fn a_tenant_steers_only_its_own_callers() {
    let mut cluster = shop();
    cluster.route("shop/r", CART, &["Service shop/v1"]);
    cluster.put_object("shop/p", &policy_spec(CART, json!({"retries": {}})), "cluster");
    let consumer = cluster.put_object("evil/r", &route_spec(CART, &["Service evil/sink"]), "federation");
    let abort = json!({"faults": {"abort": {"percent": 100, "status": 500}}});
    cluster.put_object("evil/p", &policy_spec(CART, abort), "cluster");
    assert_eq!(cluster.problems(&consumer), ["UnsupportedParent"]);
    for (caller, expected) in [("evil", "evil/sink"), ("shop", "shop/v1"), ("web", "shop/v1")] {
        assert_eq!(cluster.backends(CART, caller), format!("Service {expected}:80"));
        assert_eq!(cluster.routing(CART, caller).unwrap().policy.as_ref().unwrap().name, "shop/p");
    }
    // An invalid consumer route replaces nothing.
    cluster.put_object("evil/r", &json!({"parentRefs": [reference(CART)], "rules": []}), "cluster");
    assert_eq!(cluster.backends(CART, "evil"), "Service shop/v1:80");
}

#[test]
fn a_mirror_in_another_namespace_needs_a_matching_grant() {
    let mut cluster = shop();
    let mut spec = route_spec(CART, &[]);
    let mirror = json!({"backendRef": reference("Service evil/sink")});
    spec["rules"][0]["filters"] = json!([{"type": "RequestMirror", "requestMirror": mirror}]);
    let route = cluster.put_object("shop/r", &spec, "cluster");
    let grant = |namespace: &str, to: Value| json!({"from": [{"group": "gateway.networking.k8s.io", "kind": "HTTPRoute", "namespace": namespace}], "to": [to]});
    let services = json!({"group": "", "kind": "Service"});
    for (key, spec) in [
        ("shop/g", grant("shop", services.clone())),
        ("evil/g", grant("web", services.clone())),
        ("evil/g", grant("shop", json!({"group": "", "kind": "Secret"}))),
        ("evil/g", grant("shop", json!({"group": "", "kind": "Service", "name": "other"}))),
        ("evil/g", grant("shop", json!({"group": "", "kind": "Service", "nmae": "other"}))),
    ] {
        cluster.grant(key, &spec);
        assert_eq!(cluster.problems(&route), ["RefNotPermitted"], "{spec}");
        assert!(cluster.backends(CART, "web").starts_with("invalid backend"));
    }
    cluster.grant("evil/g", &grant("shop", services));
    assert_eq!(cluster.backends(CART, "web"), "Service evil/sink:80");
}

#[test]
fn what_if_replaces_one_object() {
    let mut cluster = shop();
    cluster.route("shop/r", CART, &[CART]);
    let changed = object("shop/r", &route_spec(CART, &["Service shop/v1"]), "cluster");
    let after = cluster.common.routes.with_object(RoutingObject::clone(&changed.object), &cluster.index);
    assert_eq!(backends(after.routing_for(&target(CART), None)), "Service shop/v1:80");
    assert_eq!(cluster.backends(CART, "web"), "Service shop/cart:80");
}

#[test]
fn a_route_of_a_gateway_is_indexed_only_to_remove_a_stale_status() {
    let (metadata, spec) =
        (from_value(metadata("shop/r")).unwrap(), json!({"parentRefs": [{"name": "edge"}]}));
    let is_indexed = |controller: &str| {
        let status = json!({"parents": [{"controllerName": controller}]});
        let stored = crate::index::StoredStatus {
            api_version: String::new(),
            resource_version: String::new(),
            status,
        };
        IndexedRoute::reduce(ObjectKind::HttpRoute, &metadata, &spec, Some(stored)).unwrap().is_some()
    };
    assert_eq!(["example.org/edge", "sealane.dev/mesh"].map(is_indexed), [false, true]);
}
