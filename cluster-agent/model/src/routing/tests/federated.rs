use super::*;
use crate::index::NamespacePart;
use crate::proxy_config::testing::exported;
use sealane_core::model::routing::MAX_FEDERATED_BYTES;
use sealane_core::reply::{Refusal, RefusalCode};
use sealane_core::view::ExportStatus;

const CART: &str = "ServiceImport shop/cart";
const V1_IN_WEST: &str = "Service shop/v1:80 in west";

/// A cluster that has received a route and a policy from `west`.
fn importer() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.import("shop/cart", &["west", "north"]);
    cluster.import("shop/v1", &["west", "north"]);
    let policy = policy_spec(CART, json!({"spillBelowHealthyPercent": 70}));
    cluster.receive("shop/cart", &[route_spec(CART, &["Service shop/v1"]), policy]);
    assert_eq!(cluster.backends(CART, "web"), V1_IN_WEST);
    cluster
}

fn not_imported(backend: &str) -> String {
    format!("invalid backend (this cluster does not import the backend {backend})")
}

fn policy_name(cluster: &Cluster) -> Option<&str> {
    Some(&cluster.routing(CART, "web")?.policy.as_ref()?.name)
}

#[test]
fn a_member_steers_only_the_import_that_it_owns() {
    let mut cluster = importer();
    cluster.import("bank/vault", &["west"]);
    cluster.service("shop/cart", "10.96.0.1");
    let others = ["Service shop/cart", "ServiceImport shop/v1", "ServiceImport bank/vault"];
    let mut route = route_spec(CART, &["ServiceImport bank/vault"]);
    route["parentRefs"].as_array_mut().unwrap().extend(others.map(reference));
    let mirror = json!({"backendRef": reference("Service bank/vault")});
    route["rules"][0]["filters"] = json!([{"type": "RequestMirror", "requestMirror": mirror}]);
    let policy = policy_spec("ServiceImport shop/v1", json!({"retries": {}}));
    cluster.receive("shop/cart", &[route, policy, json!("no object")]);
    assert_eq!(cluster.backends(CART, "web").matches("invalid backend").count(), 2);
    assert_eq!(others.map(|parent| cluster.routing(parent, "shop")), [None; 3]);
    assert_eq!(policy_name(&cluster), None);
    assert_eq!(cluster.common.outbound[&name::<ServiceKey>("shop/cart")].import.routing, None);

    // A Service backend never means a Service of this cluster, or one that only a third cluster exports.
    cluster.service("shop/db", "10.96.0.2");
    cluster.import("shop/db", &["north"]);
    cluster.receive("shop/cart", &[route_spec(CART, &["Service shop/db"])]);
    assert_eq!(cluster.backends(CART, "web"), not_imported("Service shop/db"));

    cluster.import("shop/cart", &["north"]);
    cluster.receive("shop/cart", &[route_spec(CART, &["Service shop/v1"])]);
    assert!(!cluster.backends(CART, "web").contains("shop/v1"), "the sender may not serve the import");
}

#[test]
fn local_objects_replace_received_ones_of_their_kind() {
    let mut cluster = importer();
    let route = cluster.route("shop/r", CART, &["ServiceImport shop/v1"]);
    assert_eq!(cluster.backends(CART, "web"), "ServiceImport shop/v1:80");
    assert_eq!(policy_name(&cluster), Some("shop/sent-1"));
    cluster.remove(&route);
    cluster.put_object("shop/p", &policy_spec(CART, json!({"retries": {}})), "cluster");
    assert_eq!((cluster.backends(CART, "web").as_str(), policy_name(&cluster)), (V1_IN_WEST, Some("shop/p")));
}

#[test]
fn a_namespace_can_refuse_received_objects() {
    let label = |cluster: &mut Cluster, lapses: bool| {
        let labels = lapses.then(|| ("sealane.dev/federated-routes".to_owned(), "disabled".to_owned()));
        let namespace = NamespacePart { labels: labels.into_iter().collect(), ..NamespacePart::default() };
        cluster.put(IndexedObject::Namespace(name("shop"), namespace));
    };
    let mut cluster = importer();
    label(&mut cluster, true);
    assert_eq!(cluster.routing(CART, "web"), None);
    label(&mut cluster, false);
    assert_eq!(cluster.backends(CART, "web"), V1_IN_WEST);
}

#[test]
fn a_deleted_backend_or_mirror_leaves_the_other_received_rules() {
    let mut cluster = importer();
    let mut route = route_spec(CART, &[]);
    let mirror =
        json!({"type": "RequestMirror", "requestMirror": {"backendRef": reference("Service shop/shadow")}});
    route["rules"] = json!([
        {"backendRefs": [reference("Service shop/v1")], "filters": [mirror]},
        {"backendRefs": [reference("Service shop/v2")], "matches": [{"path": {"value": "/beta"}}]},
    ]);
    cluster.import("shop/shadow", &["west"]);
    cluster.import("shop/v2", &["west"]);
    cluster.receive("shop/cart", &[route]);
    let status = |cluster: &Cluster| {
        let status = cluster.common.routes.received_for(&name("shop/cart")).remove(0);
        (status.effect, status.missing_backend)
    };
    let all = format!("{V1_IN_WEST}, Service shop/shadow:80 in west, Service shop/v2:80 in west");
    for deleted in ["shop/shadow", "shop/v2"] {
        let backend = format!("Service {deleted}");
        cluster.remove_import(deleted);
        let expected = all.replace(&format!("{backend}:80 in west"), &not_imported(&backend));
        assert_eq!(cluster.backends(CART, "web"), expected);
        assert_eq!(backends(cluster.common.routes.gateway_routing(&name("shop/cart"))), expected);
        assert_eq!(status(&cluster), (ReceivedEffect::Applied, Some(target(&backend))));
        cluster.import(deleted, &["west"]);
        assert_eq!(cluster.backends(CART, "web"), all);
        assert_eq!(status(&cluster), (ReceivedEffect::Applied, None));
    }
}

#[test]
fn a_policy_that_spills_counts_unready_endpoints() {
    let mut cluster = importer();
    cluster.service("shop/cart", "10.96.0.1");
    cluster.export("shop/cart");
    let endpoint =
        |address: &str, ready: bool| json!({"addresses": [address], "conditions": {"ready": ready}});
    cluster.endpoints("shop/cart", json!([endpoint("10.1.0.1", true), endpoint("10.1.0.2", false)]));
    let policy = cluster.routing(CART, "web").unwrap().policy.as_ref().unwrap();
    assert_eq!(policy.unready, [("east".to_owned(), 1), ("west".to_owned(), 3)].into());
}

#[test]
fn the_condition_says_why_a_route_does_not_travel() {
    let mut cluster = Cluster::new();
    let status = |cluster: &mut Cluster, service: &str, importers: &[&str], owner: Option<&str>| {
        let ViewItem::Export(status) = exported(service, importers) else { unreachable!() };
        let status = ExportStatus { routing_owner: owner.map(name), ..ExportStatus::clone(&status) };
        cluster.view(ViewItem::Export(Arc::new(status)));
    };
    let sent = |cluster: &Cluster| -> Vec<String> {
        let spec = cluster.catalog.shards[&name::<ServiceKey>("shop/cart")].export.spec.as_ref().unwrap();
        spec.routing.iter().map(|object| format!("{}: {}", object.name, object.summary)).collect()
    };
    cluster.service("shop/cart", "10.96.0.1");
    cluster.service("shop/v1", "10.96.0.2");
    cluster.import("shop/cart", &["east"]);
    let mut spec = route_spec(CART, &["Service shop/v1"]);
    let route = cluster.put_object("shop/r", &spec, "federation");
    assert_eq!(cluster.problems(&route), ["NotExported"]);
    cluster.export("shop/cart");
    cluster.put_object("evil/r", &spec, "federation");
    cluster.put_object("shop/local", &route_spec(CART, &[]), "cluster");
    assert_eq!((cluster.problems(&route), sent(&cluster)), (vec!["Pending"], vec!["r: v1 1".to_owned()]));
    status(&mut cluster, "shop/cart", &["north", "west"], Some("east"));
    assert_eq!(cluster.problems(&route), ["BackendNotExported"]);
    let other = cluster.put_object("shop/other", &route_spec(CART, &[CART]), "federation");
    assert!(cluster.problems(&other).is_empty(), "it does not name that backend");
    cluster.remove(&other);
    cluster.export("shop/v1");
    cluster.import("shop/v1", &["east", "west"]);
    status(&mut cluster, "shop/v1", &["west"], None);
    let condition = cluster.common.routes.statuses(&route).remove(0).conditions.pop().unwrap();
    assert!(
        condition.is_problem() && condition.message.starts_with("Calls from north to the backend"),
        "{condition:?}"
    );
    status(&mut cluster, "shop/v1", &["north", "west"], None);
    assert!(cluster.problems(&route).is_empty());
    assert_eq!(cluster.backends(CART, "web"), "Service shop/v1:80 in east");

    spec["hostnames"] = json!(["x".repeat(MAX_FEDERATED_BYTES)]);
    cluster.put_object("shop/r", &spec, "federation");
    assert_eq!((cluster.problems(&route), sent(&cluster)), (vec!["TooLarge"], vec![]));
    status(&mut cluster, "shop/cart", &["west"], Some("west"));
    assert_eq!(cluster.problems(&route), ["Conflicted", "Conflicted"]);
    assert_eq!(cluster.backends(CART, "web"), "");
}

#[test]
fn a_missing_required_policy_is_no_finding_about_a_stored_route() {
    for (code, owner, expected) in
        [(RefusalCode::Forbidden, Some("east"), &[][..]), (RefusalCode::Invalid, None, &["NotExported"])]
    {
        let mut cluster = Cluster::new();
        cluster.service("shop/cart", "10.96.0.1");
        cluster.export("shop/cart");
        cluster.import("shop/cart", &["east", "west"]);
        let route = cluster.put_object("shop/r", &route_spec(CART, &[CART]), "federation");
        let ViewItem::Export(status) = exported("shop/cart", &[]) else { unreachable!() };
        cluster.view(ViewItem::Export(Arc::new(ExportStatus {
            ready: Err(Refusal::new(code, "not ready")),
            routing_owner: owner.map(name),
            ..ExportStatus::clone(&status)
        })));
        assert_eq!(cluster.problems(&route), expected);
        assert_eq!(cluster.common.routes.findings(&route).len(), expected.len());
    }
}

#[test]
fn too_many_received_expressions_are_not_compiled() {
    let mut cluster = importer();
    let mut many = route_spec(CART, &[CART]);
    many["rules"][0]["matches"] =
        vec![json!({"path": {"type": "RegularExpression", "value": "/a"}}); 513].into();
    cluster.receive("shop/cart", &[route_spec(CART, &["Service shop/v1"]), many]);
    assert_eq!(cluster.routing(CART, "web"), None);
}

#[test]
fn the_rate_limit_of_a_conflicted_policy_holds_in_its_own_cluster() {
    let mut cluster = importer();
    cluster.service("shop/cart", "10.96.0.1");
    cluster.export("shop/cart");
    let ViewItem::Export(status) = exported("shop/cart", &["west"]) else { unreachable!() };
    let status = ExportStatus { routing_owner: Some(name("west")), ..ExportStatus::clone(&status) };
    cluster.view(ViewItem::Export(Arc::new(status)));
    let spec = |rate: u32| {
        policy_spec(
            CART,
            json!({"clusters": [{"name": "west", "weight": 3}], "rateLimit": {"requestsPerSecond": rate}}),
        )
    };
    let rate = |cluster: &Cluster| {
        let limit = cluster.common.routes.rate_limit(&name("shop/cart"), 80, TargetKind::Import);
        limit.map(|limit| limit.requests_per_second)
    };
    let policy = cluster.put_object("shop/p", &spec(2), "federation");
    assert_eq!(rate(&cluster), Some(2));
    assert_eq!(policy_name(&cluster), Some("shop/sent-1"), "the oldest export steers the callers");
    assert_eq!(cluster.problems(&policy), ["Conflicted", "Conflicted"]);
    cluster.put_object("shop/q", &spec(5), "cluster");
    assert_eq!(rate(&cluster), Some(5), "an accepted policy takes precedence");
}
