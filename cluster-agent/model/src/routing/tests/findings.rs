use super::*;

const CART: &str = "ServiceImport shop/cart";

fn findings(cluster: &Cluster) -> String {
    let all = cluster.common.routes.all_findings();
    Vec::from_iter(all.map(|finding| format!("{} {}", finding.kind.as_str(), finding.field))).join(", ")
}

#[test]
fn settings_without_effect_and_active_faults_are_found() {
    let abort = |percent| json!({"percent": percent, "status": 503});
    for (settings, expected) in [
        (
            json!({"clusters": [{"name": "local"}, {"name": "west"}, {"name": "wset"}]}),
            "unknown-cluster spec.clusters[2]",
        ),
        (json!({"faults": {"abort": abort(5)}}), "fault-injected spec.faults.abort"),
        (json!({"faults": {"abort": abort(0)}}), ""),
        (json!({"faults": {"abort": abort(5), "rules": ["beta"]}}), "unknown-rule spec.faults.rules"),
        (
            json!({"retries": {"budgetPercent": 0, "minPerSecond": 0, "grpcCodes": ["INTERNAL"]}}),
            "no-effect spec.retries.budgetPercent",
        ),
        (
            json!({"rateLimit": {"requestsPerSecond": 1, "perCaller": 2}}),
            "no-effect spec.rateLimit.perCaller, unused spec.rateLimit",
        ),
        (json!({"faults": {"abort": abort(101)}}), "invalid spec.faults.abort.percent"),
    ] {
        let mut cluster = Cluster::new();
        cluster.import("shop/cart", &["west"]);
        cluster.put_object("shop/a", &policy_spec(CART, settings), "cluster");
        assert_eq!(findings(&cluster), expected);
    }
}

#[test]
fn fault_that_no_proxy_applies_is_not_reported_as_active() {
    let mut cluster = Cluster::new();
    let spec = policy_spec("Service shop/db", json!({"faults": {"abort": {"percent": 5, "status": 503}}}));
    cluster.put_object("shop/a", &spec, "cluster");
    assert_eq!(findings(&cluster), "not-accepted spec.targetRef");
    let ports = json!([{"port": 80, "appProtocol": "tcp"}]);
    let object = json!({"metadata": metadata("shop/db"), "spec": {"clusterIP": "10.96.0.1", "ports": ports}});
    let (key, service) = service::reduce(from_value(object).unwrap(), &mut FieldErrors::new()).unwrap();
    cluster.put(IndexedObject::Service(key, service));
    cluster.put_object("shop/b", &spec, "cluster");
    assert_eq!(findings(&cluster), "conflicted spec.targetRef, no-effect spec.faults");
}

#[test]
fn finding_of_a_received_route_names_its_owner_and_ends_when_the_route_is_replaced() {
    let mut cluster = Cluster::new();
    cluster.import("shop/cart", &["west"]);
    cluster.receive("shop/cart", &[route_spec(CART, &[CART, "Service shop/crat"])]);
    let [found] = cluster.common.routes.findings_for(&target(CART)) else { panic!("{}", findings(&cluster)) };
    assert_eq!((&found.owner, found.name.as_str()), (&Some(name("west")), "shop/crat"));
    assert_eq!(found.effect, "50 % of the requests that match spec.rules[0] get 500 from the caller's proxy");
    cluster.route("shop/own", CART, &[CART]);
    assert_eq!(findings(&cluster), "");
}
