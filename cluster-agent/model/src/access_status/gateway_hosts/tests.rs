//! Checks deny rules against real translations of the Gateway `shop/public`.

use crate::access_findings::access_findings;
use crate::access_status::testing::policy;
use crate::access_status::{ProxyAccessReports, access_statuses};
use crate::index::{ClusterIndex, IndexChange, IndexedObject};
use crate::ingress::IngressStateBuilder;
use crate::proxy_config::SharedProxyConfig;
use crate::token_keys::KeySetStatuses;
use sealane_agent_ingress::inputs::{IngressKind, IngressNamespaces, IngressOptions};
use sealane_route::access::AccessRule;
use sealane_route::kind::ObjectKind;
use serde_json::{Value, json};

const ADMIN: &str = "admin.a.test";
const SHOP: &str = "shop.a.test";

fn route(hosts: &[&str], path: &str) -> Value {
    let rule = json!({"matches": [{"path": {"value": path}}], "backendRefs": [{"name": "app", "port": 80}]});
    json!({"hostnames": hosts, "rules": [rule]})
}

/// Denies these hosts to all clients outside an office.
fn deny(hosts: &[&str]) -> Value {
    json!({"deny": {"hosts": hosts, "except": {"addresses": ["192.0.2.0/24"]}}})
}

fn deny_path() -> Value {
    json!({"deny": {"http": {"hosts": [ADMIN], "paths": ["/admin/*"]}}})
}

/// The condition `Enforced` as `STATUS REASON`, and the findings. The listener's host name may be empty.
fn check(listener_host: &str, routes: &[Value], rules: &[Value]) -> (String, Vec<String>) {
    let mut listener = json!({"name": "web", "port": 80, "protocol": "HTTP"});
    if !listener_host.is_empty() {
        listener["hostname"] = listener_host.into();
    }
    let gateway = json!({"metadata": {"namespace": "shop", "name": "public"}, "spec": {"gatewayClassName": "sealane", "listeners": [listener]}});
    let mut index = ClusterIndex::default();
    index.apply(IndexChange::Put(IndexedObject::of_ingress(IngressKind::Gateway, &gateway).unwrap()));
    for (at, mut spec) in routes.iter().cloned().enumerate() {
        spec["parentRefs"] = json!([{"name": "public"}]);
        let metadata =
            serde_json::from_value(json!({"namespace": "shop", "name": format!("r{at}")})).unwrap();
        let route = IndexedObject::of_route(ObjectKind::HttpRoute, &metadata, &spec, None).unwrap().unwrap();
        index.apply(IndexChange::Put(route));
    }
    index.apply(policy(json!({"targetRef": {"kind": "Gateway", "name": "public"}, "rules": rules})));
    assert!(index.policies.values().all(|policy| policy.errors.is_empty()), "{rules:?}");
    let options = IngressOptions { namespaces: IngressNamespaces::All, own_namespace: None };
    let state = IngressStateBuilder::new(options).update(&index, &SharedProxyConfig::default()).unwrap();
    let (proxies, key_sets) = (ProxyAccessReports::default(), KeySetStatuses::new());
    let (key, status) =
        access_statuses(&index, &proxies, &key_sets, None, Some(&state.translation)).pop_first().unwrap();
    let enforced = status.conditions.iter().find(|condition| condition.kind == "Enforced").unwrap();
    let findings = access_findings(&index, &key, &status.reports);
    (format!("{} {}", enforced.status, enforced.reason), findings.iter().map(ToString::to_string).collect())
}

#[test]
fn route_without_hostnames_gives_a_condition_and_a_finding() {
    let finding = "AccessPolicy shop/all can be bypassed: spec.rules[0] denies admin.a.test, but HTTPRoute shop/r0 serves that host and \
                   also any other host. Limit the route's hostnames, or deny its other hosts too; a client that sends the other host \
                   name reaches the same backends";
    let expected = ("False DenyMissesHosts".to_owned(), vec![finding.to_owned()]);
    assert_eq!(check("", &[route(&[], "/")], &[deny(&[ADMIN])]), expected);
}

#[test]
fn other_host_of_a_denied_route_is_reported() {
    for (listener, routes, rules) in [
        ("", vec![route(&[ADMIN, SHOP], "/")], vec![deny(&[ADMIN])]),
        ("", vec![route(&["*.a.test"], "/")], vec![deny(&[ADMIN])]),
        ("*.a.test", vec![route(&[], "/")], vec![deny(&[ADMIN])]),
        ("", vec![route(&[], "/")], vec![json!({"deny": {"hosts": [ADMIN]}})]),
        ("", vec![route(&[], "/")], vec![deny_path()]),
        ("", vec![route(&[], "/admin/users")], vec![deny_path()]),
        ("", vec![route(&[], "/")], vec![deny(&[ADMIN]), json!({"hosts": [ADMIN, SHOP]})]),
        ("", vec![route(&[ADMIN, SHOP], "/")], vec![deny(&[SHOP]), deny_path()]),
    ] {
        assert_eq!(check(listener, &routes, &rules).0, "False DenyMissesHosts", "{routes:?} {rules:?}");
    }
}

#[test]
fn deny_that_holds_or_spares_a_host_on_purpose_is_not_reported() {
    let redirect = json!({"rules": [{"filters": [{"type": "RequestRedirect", "requestRedirect": {"scheme": "https"}}]}]});
    let (all, both) = (|| route(&[], "/"), || route(&[ADMIN, SHOP], "/"));
    let from_office = json!({"hosts": [SHOP], "addresses": ["192.0.2.0/24"]});
    for (listener, routes, rules) in [
        ("", vec![route(&[ADMIN], "/"), all()], vec![deny(&[ADMIN])]),
        ("", vec![route(&[ADMIN], "/admin"), all()], vec![deny_path()]),
        (ADMIN, vec![all()], vec![deny(&[ADMIN])]),
        ("", vec![both()], vec![deny(&["*.a.test"])]),
        ("", vec![both()], vec![deny(&[ADMIN]), deny(&[SHOP])]),
        ("", vec![redirect], vec![deny(&[ADMIN])]),
        ("", vec![route(&[], "/api")], vec![deny_path()]),
        ("", vec![all()], vec![deny(&[ADMIN]), json!({"hosts": [ADMIN]})]),
        ("", vec![all(), route(&[SHOP], "/")], vec![deny(&[ADMIN]), json!({"hosts": [ADMIN, SHOP]})]),
        ("", vec![both()], vec![deny(&[ADMIN]), json!({"hosts": [ADMIN]}), from_office]),
        ("", vec![both()], vec![json!({"deny": {"hosts": [ADMIN], "except": {"hosts": [SHOP]}}})]),
        ("", vec![route(&["*.a.test"], "/")], vec![json!({"deny": {"hosts": [ADMIN]}})]),
        ("", vec![all()], vec![json!({"deny": {"hosts": [ADMIN], "ports": [443]}})]),
    ] {
        assert_eq!(
            check(listener, &routes, &rules),
            ("True Enforced".to_owned(), vec![]),
            "{routes:?} {rules:?}"
        );
    }
}

#[test]
fn check_that_exceeds_its_limit_is_unknown() {
    let rules = Vec::from_iter((0..60).map(|rule| {
        let hosts = Vec::from_iter((0..60).map(|host| format!("h{rule}-{host}.test")));
        json!({"deny": {"hosts": hosts}})
    }));
    assert_eq!(check("", &[route(&[SHOP], "/")], &rules).0, "Unknown TooManyRoutes");
}

#[test]
fn a_route_of_a_shared_gateway_needs_a_grant_for_an_authorizer_of_another_namespace() {
    for (gateway_namespace, needs_grant) in [("shop", false), ("edge", true)] {
        let listener = json!({"name": "web", "port": 80, "protocol": "HTTP", "allowedRoutes": {"namespaces": {"from": "All"}}});
        let gateway = json!({"metadata": {"namespace": gateway_namespace, "name": "public"},
            "spec": {"gatewayClassName": "sealane", "listeners": [listener]}});
        let mut index = ClusterIndex::default();
        index.apply(IndexChange::Put(IndexedObject::of_ingress(IngressKind::Gateway, &gateway).unwrap()));
        let metadata = serde_json::from_value(json!({"namespace": "shop", "name": "site"})).unwrap();
        let spec = json!({"parentRefs": [{"name": "public", "namespace": gateway_namespace}], "rules": [{}]});
        index.apply(IndexChange::Put(
            IndexedObject::of_route(ObjectKind::HttpRoute, &metadata, &spec, None).unwrap().unwrap(),
        ));
        let authorizer = json!({"service": "login", "namespace": "auth", "port": 80, "protocol": "HTTP"});
        index.apply(policy(json!({"targetRef": {"kind": "HTTPRoute", "name": "site"}, "rules": [{"http": {"authorizer": authorizer}}, deny_path()]})));
        let options = IngressOptions { namespaces: IngressNamespaces::All, own_namespace: None };
        let config = SharedProxyConfig::default();
        let state = IngressStateBuilder::new(options).update(&index, &config).unwrap();
        let (proxies, keys) = (ProxyAccessReports::default(), KeySetStatuses::default());
        let statuses = access_statuses(&index, &proxies, &keys, Some(&config), Some(&state.translation));
        let mut conditions = statuses.values().flat_map(|status| &status.conditions);
        assert_eq!(conditions.any(|condition| condition.reason.contains("RefNotPermitted")), needs_grant);
        let name = state.translation.gateways.keys().next().unwrap();
        let table = index.access_to_gateway_and_routes(name, &state.translation);
        assert_eq!(table.policies()[0].rules[..] == [AccessRule::deny_all()], needs_grant);
    }
}
