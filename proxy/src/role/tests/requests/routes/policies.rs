//! TrafficPolicies: faults, the circuit breaker, affinity, and the order of clusters.

use super::*;

/// Case 40.
#[tokio::test]
async fn circuit_breaker_queues_and_refuses_without_ejecting() {
    let (mut mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let objects = [policy("circuitBreaker: {maxRequests: 1, maxPending: 1, consecutiveErrors: 1}")];
    mesh.set_routing(&objects, &[]);
    let mut first = mesh.send(GET).await;
    let mut server = app.expect(GET).await;
    // The request in flight still counts after a config change.
    mesh.set_routing(&[objects[0].clone(), http_route("{backendRefs: [CART]}")], &[]);
    let mut others = join_all((0..20).map(|_| mesh.send(GET))).await;
    mesh.expect_requests(503, "", 19).await;
    app.assert_no_request();
    server.send(OK).await;
    first.expect(OK).await;
    app.release(server);
    app.expect(GET).await.send(OK).await;
    let responses = join_all(others.iter_mut().map(RawConn::read_response)).await;
    assert_eq!(responses.iter().filter(|(_, body)| body == "ok").count(), 1);
    assert_eq!(mesh.chain.client.context.metrics.ejections.get(), 0);
}

#[tokio::test]
async fn consecutive_errors_sets_when_an_endpoint_is_ejected() {
    let failing = |(_request, mut respond): H2Stream| {
        respond.send_response(Response::builder().status(500).body(()).unwrap(), true).unwrap();
    };
    let apps = [serve_h2(usize::MAX, failing).await, serve_h2(usize::MAX, failing).await];
    let mut mesh = TestMesh::new(&apps, Topology::Direct, MultiplexMode::Sessions).await;
    mesh.set_routing(&[policy("circuitBreaker: {consecutiveErrors: 1}")], &[]);
    mesh.connect_h2().await.call(h2_request(Method::GET, "/")).await;
    mesh.expect_metric("sealane_proxy_ejections_total 1\n").await;
}

#[tokio::test]
async fn faults_delay_and_fail_requests() {
    let (mut mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    mesh.set_routing(&[policy("faults: {abort: {percent: 100, status: 418, grpcCode: ABORTED}}")], &[]);
    assert_eq!(mesh.connect().await.call(GET).await, "418");
    assert_eq!(mesh.connect_h2().await.call(grpc_request()).await.headers()["grpc-status"], "10");
    let timeout = http_route("{timeouts: {request: 20ms}, backendRefs: [CART]}");
    mesh.set_routing(&[policy("faults: {delay: {percent: 100, duration: 1h}}"), timeout], &[]);
    assert_eq!(mesh.connect().await.call(GET).await, "504");
    assert_eq!(mesh.connect_h2().await.call(grpc_request()).await.headers()["grpc-status"], "4");
    app.assert_no_request();
    mesh.set_routing(&[policy("faults: {delay: {percent: 100, duration: 5ms}}")], &[]);
    app.exchange(&mut mesh.connect().await, GET, OK).await;
}

#[tokio::test]
async fn faults_with_rules_spare_the_other_requests() {
    let (mut mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let route = http_route(
        "{name: test, matches: [{method: DELETE}], timeouts: {request: 20ms}, backendRefs: [CART]}, {backendRefs: [CART]}",
    );
    for (fault, status) in
        [("abort: {percent: 100, status: 418}", "418"), ("delay: {percent: 100, duration: 1h}", "504")]
    {
        mesh.set_routing(&[policy(&format!("faults: {{rules: [test], {fault}}}")), route.clone()], &[]);
        assert_eq!(mesh.connect().await.call(&GET.replace("GET", "DELETE")).await, status);
        app.exchange(&mut mesh.connect().await, GET, OK).await;
    }
}

#[tokio::test]
async fn affinity_keeps_a_key_at_one_pod() {
    let apps = [named_app("a").await, named_app("b").await, named_app("c").await];
    for topology in [Topology::Direct, Topology::Gateway] {
        let mut mesh = TestMesh::new(&apps, topology, MultiplexMode::Sessions).await;
        for (affinity, line) in
            [("cookie: session", "Cookie: sessions=1; session="), ("header: X-User", "x-user: ")]
        {
            mesh.set_routing(&[policy(&format!("affinity: {{{affinity}}}"))], &[]);
            let (mut client, mut pods) = (mesh.connect().await, std::collections::BTreeSet::new());
            for key in 0..30 {
                let counts = client.count(&format!("GET / HTTP/1.1|{line}{key}||"), 5).await;
                assert_eq!(counts.len(), 1, "{topology:?} {affinity}: {counts:?}");
                pods.extend(counts.into_keys());
            }
            assert!(pods.len() > 1, "{topology:?} {affinity}");
        }
    }
}

#[tokio::test]
async fn session_cookie_keeps_its_pod_until_that_is_gone() {
    let apps = [named_app("0").await, named_app("1").await, named_app("2").await];
    let mut mesh = TestMesh::new(&apps, Topology::Direct, MultiplexMode::Sessions).await;
    let objects = [policy("affinity: {sessionCookie: {name: pod, maxAgeSeconds: 60, secure: true}}")];
    mesh.set_routing(&objects, &[]);
    let mut client = mesh.connect().await;
    let mut call = async |cookie: &str| {
        client.send(&format!("GET / HTTP/1.1|Cookie: other=1; pod={cookie}||")).await;
        let (head, pod) = client.read_response().await;
        let cookie = head.split('|').find_map(|line| line.strip_prefix("Set-Cookie: pod="));
        (
            pod,
            cookie
                .map(|line| line.strip_suffix("; Path=/; HttpOnly; Max-Age=60; Secure").unwrap().to_owned()),
        )
    };
    let mut cookie = "invalid".to_owned();
    for _ in &apps {
        let (pod, issued) = call(&cookie).await;
        cookie = issued.expect("a new cookie");
        for _ in 0..10 {
            assert_eq!(call(&cookie).await, (pod.clone(), None));
        }
        mesh.endpoints.retain(|other| other.to_string() != pod);
        mesh.set_routing(&objects, &[]);
    }
}

/// A pod in the caller's cluster `east`, and one in `west`, in the region `north`.
pub(super) async fn two_clusters(
    east: SocketAddr,
    west: SocketAddr,
) -> (TestMesh, Vec<Candidate>, TestProxy) {
    let mesh = TestMesh::new(&[west], Topology::Direct, MultiplexMode::Sessions).await;
    let (mut pod, endpoint) = (TestProxy::new(&mesh.chain.east, "ns/shop/sa/cart"), "e-zzzzzzzzzzzzz");
    pod.apply(vec![
        ConfigItem::Peer(mesh.chain.east.peer(true)),
        inbound(vec![target(endpoint, None, east)], &["east"]),
    ]);
    let mut candidates = mesh.candidates();
    if let CandidateRoute::Direct { locality, .. } = &mut candidates[0].path {
        locality.region = Some("north".parse().unwrap());
    }
    let identity = mesh.chain.east.id("ns/shop/sa/cart");
    candidates.push(direct("east", Tier::Local, endpoint, pod.sidecar().await, Some(identity)));
    (mesh, candidates, pod)
}

#[tokio::test]
async fn clusters_get_requests_by_priority_weight_and_health() {
    let (mut mesh, candidates, _pod) = two_clusters(named_app("east").await, named_app("west").await).await;
    let mut client = mesh.connect().await;
    for (fields, unready, expected) in [
        ("clusters: [{name: west}, {name: local, priority: 1}]", 0, 400..401),
        ("clusters: [{name: local, weight: 75}, {region: north, weight: 25}]", 0, 50..150),
        ("spillBelowHealthyPercent: 50", 1, 0..1),
        ("spillBelowHealthyPercent: 50", 7, 250..350),
    ] {
        let mut routing = routing(&[policy(fields)], &[]);
        routing.table.policy.as_mut().unwrap().unready.insert("east".to_owned(), unready);
        mesh.set_import(candidates.clone(), routing);
        let counts = client.count(GET, 400).await;
        let [east, west] = ["east", "west"].map(|name| counts.get(name).copied().unwrap_or(0));
        assert!(east + west == 400 && expected.contains(&west), "{fields}, {unready} unready: {counts:?}");
    }
}

#[tokio::test]
async fn cluster_with_more_refusing_pods_than_attempts_is_left() {
    let refuse = |(_, mut respond): H2Stream| respond.send_reset(h2::Reason::REFUSED_STREAM);
    let answer = |(_, mut respond): H2Stream| drop(respond.send_response(Response::new(()), true));
    let mut apps = vec![serve_h2(usize::MAX, refuse).await; 9];
    apps.push(serve_h2(usize::MAX, answer).await);
    let mut mesh = TestMesh::new(&apps, Topology::Direct, MultiplexMode::Sessions).await;
    let mut candidates = mesh.candidates();
    candidates[..9].iter_mut().for_each(|candidate| candidate.tier = Tier::Local);
    mesh.set_import(candidates, routing(&[http_route("{backendRefs: [CART]}")], &[]));
    let client = mesh.connect_h2().await;
    within("a success", async { while client.call(h2_request(Method::GET, "/")).await.status() != 200 {} })
        .await;
}

#[tokio::test]
async fn preferred_cluster_that_refuses_fails_no_request() {
    let refusing = closed_address();
    let (mut mesh, candidates, _pod) = two_clusters(named_app("east").await, refusing).await;
    mesh.set_import(candidates, routing(&[policy("clusters: [{name: west}]")], &[]));
    assert_eq!(mesh.connect().await.count(GET, 20).await, [("east".to_owned(), 20)].into());
}

#[tokio::test]
async fn backend_of_a_federated_route_means_one_cluster() {
    let (mut mesh, candidates, _pod) = two_clusters(named_app("east").await, named_app("west").await).await;
    let mut routing = routing(&[http_route("{backendRefs: [CART]}")], &[]);
    routing.table.ports.get_mut(&80).unwrap().rules[0].backends[0].backend =
        Backend::Import { service: service(), port: 80, cluster: Some(name("west")) };
    mesh.set_import(candidates, routing);
    assert_eq!(mesh.connect().await.count(GET, 20).await, [("west".to_owned(), 20)].into());
}
