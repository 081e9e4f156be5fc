use super::*;

const CART: &str = "Service shop/cart";
const IMPORT: &str = "ServiceImport shop/cart";

fn statuses(cluster: &Cluster, support: RouteSupport) -> RouteStatuses {
    RouteStatuses { tables: cluster.common.routes.clone(), support: Arc::new(support), ingress: None }
}

/// The conditions in an entry, as `TYPE=STATUS REASON`.
fn conditions(entry: &Value) -> Vec<String> {
    let text = |c: &Value| format!("{}={} {}", c["type"], c["status"], c["reason"]).replace('"', "");
    entry["conditions"].as_array().unwrap().iter().map(text).collect()
}

fn problems(statuses: &RouteStatuses) -> Vec<String> {
    statuses.problems().iter().map(|problem| format!("{}: {}", problem.subject, problem.why)).collect()
}

#[test]
fn status_keeps_other_controllers_and_drops_stale_parents() {
    let mut cluster = Cluster::new();
    cluster.service("shop/cart", "10.96.0.1");
    let mut route = object("shop/r", &route_spec(CART, &[CART]), "cluster");
    Arc::make_mut(&mut route.object).meta.generation = 7;
    let key = route.object.meta.key.clone();
    cluster.put(IndexedObject::Route(route));
    let foreign = json!({"controllerName": "example.org/edge", "parentRef": reference(CART), "extra": 1});
    let stale = json!({"controllerName": "sealane.dev/mesh", "parentRef": reference("Service shop/old")});
    let first = statuses(&cluster, RouteSupport::default());
    let status = first.status(&key, &json!({"parents": [stale, foreign]}), Millis(1_000)).unwrap();
    let [kept, ours] = status["parents"].as_array().unwrap().as_slice() else { panic!("{status}") };
    assert_eq!((kept, &ours["parentRef"]), (&foreign, &reference(CART)));
    let expected = [
        "Accepted=True Accepted",
        "ResolvedRefs=True ResolvedRefs",
        "sealane.dev/Enforced=True SidecarsOnly",
    ];
    assert_eq!(conditions(ours), expected);
    assert_eq!(ours["conditions"][0]["observedGeneration"], 7);

    let reordered = json!({"parents": [ours, foreign]});
    assert_eq!(first.status(&key, &reordered, Millis(9_000)), Some(reordered.clone()), "nothing to write");
    cluster.service("shop/other", "10.96.0.2");
    assert!(statuses(&cluster, RouteSupport::default()).changed_since(&first).is_empty());
    cluster.service("shop/cart", "None");
    let second = statuses(&cluster, RouteSupport::default());
    assert_eq!(second.changed_since(&first), [key.clone()].into());
    let status = second.status(&key, &reordered, Millis(9_000)).unwrap();
    assert_eq!(status["parents"][0]["conditions"][0]["lastTransitionTime"], "1970-01-01T00:00:09Z");
}

#[test]
fn conditions_name_outdated_proxies_and_servers() {
    let mut cluster = Cluster::new();
    cluster.service("shop/cart", "10.96.0.1");
    cluster.export("shop/cart");
    cluster.import("shop/cart", &["east", "west"]);
    let producer = cluster.put_object("shop/r", &route_spec(IMPORT, &[IMPORT]), "federation");
    let consumer = cluster.route("test/r", IMPORT, &[IMPORT]);
    let last = |statuses: &RouteStatuses, key| {
        conditions(&statuses.status(key, &Value::Null, Millis(0)).unwrap()["parents"][0]).split_off(2)
    };
    let current = statuses(&cluster, RouteSupport::default());
    assert_eq!(
        last(&current, &producer),
        ["sealane.dev/Enforced=True SidecarsAndGateways", "sealane.dev/Federated=False Pending"]
    );
    assert_eq!(problems(&current), [""; 0]);

    let support = RouteSupport {
        are_servers_outdated: true,
        without_routes: ProxyNames { sidecars: ["web/a".to_owned()].into(), ..ProxyNames::default() },
        ..RouteSupport::default()
    };
    let outdated = statuses(&cluster, support);
    assert_eq!(outdated.changed_since(&current).len(), 2);
    assert_eq!(
        last(&outdated, &producer),
        ["sealane.dev/Enforced=False OutdatedProxies", "sealane.dev/Federated=False OutdatedServers"]
    );
    assert_eq!(last(&outdated, &consumer), ["sealane.dev/Enforced=True SidecarsOnly"]);
    assert!(matches!(problems(&outdated).as_slice(), [only] if only.contains("ignore it: web/a; ")));

    let removed = statuses(&cluster, RouteSupport { is_removed: true, ..RouteSupport::default() });
    let before = current.status(&producer, &Value::Null, Millis(0)).unwrap();
    assert_eq!(removed.status(&producer, &before, Millis(0)), Some(json!({"parents": []})));
}

#[test]
fn objects_without_a_valid_parent_are_problems() {
    let mut cluster = Cluster::new();
    cluster.put_object("shop/r", &json!({"parentRefs": [{"kind": "Service", "name": "cart"}]}), "cluster");
    let policy = cluster.put_object("shop/p", &json!({"targetRef": {"kind": "Pod", "name": "a"}}), "cluster");
    cluster.route("shop/s", CART, &[]);
    let statuses = statuses(&cluster, RouteSupport::default());
    let expected = [
        "HTTPRoute shop/r: spec.parentRefs[0]: a Service needs group: \"\"",
        "HTTPRoute shop/s: Service shop/cart does not exist",
        "TrafficPolicy shop/p: spec.targetRef: the kind \"Pod\" is none of Service, ServiceImport, Gateway, HTTPRoute and GRPCRoute",
    ];
    assert_eq!(problems(&statuses), expected);
    let status = statuses.status(&policy, &Value::Null, Millis(0)).unwrap();
    assert_eq!(conditions(&status), ["Accepted=False UnsupportedValue"]);
}

#[test]
fn an_importer_reports_received_routes_that_do_not_apply() {
    let mut cluster = Cluster::new();
    cluster.import("shop/cart", &["west"]);
    cluster.receive("shop/cart", &[route_spec(IMPORT, &["Service shop/v1"]), json!("no object")]);
    let expected = "the routes of west for ServiceImport shop/cart: 1 of 2 objects cannot be read or exceed a limit; \
                    HTTPRoute shop/sent-0: this cluster does not import the backend Service shop/v1";
    assert_eq!(problems(&statuses(&cluster, RouteSupport::default())), [expected]);
    cluster.import("shop/v1", &["west"]);
    cluster.receive("shop/cart", &[route_spec(IMPORT, &["Service shop/v1"])]);
    assert_eq!(problems(&statuses(&cluster, RouteSupport::default())), [""; 0]);
    let support = RouteSupport {
        without_routes: ProxyNames { gateways: ["gateway-0".to_owned()].into(), ..ProxyNames::default() },
        ..RouteSupport::default()
    };
    assert!(problems(&statuses(&cluster, support))[0].ends_with("ignore it: gateway-0"));
}

#[test]
fn a_rate_limit_names_the_backends_that_it_may_not_cover() {
    let mut cluster = Cluster::new();
    cluster.service("shop/cart", "10.96.0.1");
    let policy =
        cluster.put_object("shop/p", &policy_spec(CART, json!({"rateLimit": {"perCaller": 1}})), "cluster");
    let last =
        |cluster: &Cluster| cluster.common.routes.statuses(&policy).remove(0).conditions.pop().unwrap();
    assert_eq!(last(&cluster).reason, "TargetPods");
    cluster.route("shop/p", CART, &[CART, "Service shop/v1"]);
    let condition = last(&cluster);
    assert_eq!((condition.kind, condition.reason), ("sealane.dev/RateLimited", "OtherBackends"));
    assert!(condition.message.contains("Routes send requests to shop/v1:"), "{condition:?}");
}

#[test]
fn a_policy_names_the_proxies_that_are_too_old_for_its_fields() {
    let older = ProxyNames { sidecars: ["web/a".to_owned()].into(), ..ProxyNames::default() };
    let support = RouteSupport { without_traffic_policy_v2: older, ..RouteSupport::default() };
    for (settings, field) in [
        (json!({"failoverOnErrors": true, "affinity": {"cookie": "id"}}), None),
        (json!({"failoverOnErrors": false}), Some("failoverOnErrors")),
        (json!({"affinity": {"sessionCookie": {"name": "pod"}}}), Some("affinity.sessionCookie")),
    ] {
        let expected = |subject: &str| {
            Vec::from_iter(field.map(|field| {
                format!("{subject}: These proxies are too old for {field}, and apply only the rest of the policy: web/a")
            }))
        };
        let (mut cluster, spec) = (Cluster::new(), policy_spec(IMPORT, settings));
        cluster.import("shop/cart", &["west"]);
        cluster.receive("shop/cart", &[route_spec(IMPORT, &[IMPORT]), spec.clone()]);
        let received = statuses(&cluster, support.clone());
        assert_eq!(problems(&received), expected("the routes of west for ServiceImport shop/cart"));
        assert_eq!(received.coverage()[0].gaps.is_empty(), field.is_none());
        cluster.put_object("shop/p", &spec, "cluster");
        assert_eq!(problems(&statuses(&cluster, support.clone())), expected("TrafficPolicy shop/p"));
    }
}
