//! What the proxies at both ends report to their agents about requests.

use super::super::identity_header::connect_plaintext;
use super::super::policies::{allow, rate_limit, set_rate_limit};
use super::*;
use sealane_core::diagnostics::requests::{
    EjectedTarget, Ejection, ProxyErrorCount, RequestSummary, RequestTally,
};
use sealane_route::access::{AccessRule, PolicyMode};

/// Sums up a proxy's reports until they have this many requests.
async fn report(proxy: &TestProxy, requests: u64) -> RequestSummary {
    let mut tally = RequestTally::default();
    let sum = async {
        loop {
            tally.add(&proxy.context.metrics.requests.take_report());
            let sum = tally.clone().into_summary(0);
            if sum.edges.iter().map(|(_, counts)| counts.requests).sum::<u64>() >= requests {
                return sum;
            }
            sleep(Duration::from_millis(5)).await;
        }
    };
    within("counted requests", sum).await
}

fn outcomes(report: &RequestSummary) -> Vec<(u16, &'static str)> {
    let statuses = report.edges.iter().flat_map(|(_, counts)| &counts.statuses);
    statuses.map(|(status, _)| (status.http, status.outcome.as_str())).collect()
}

fn errors(report: &RequestSummary) -> Vec<[&str; 4]> {
    fn fields(error: &ProxyErrorCount) -> [&str; 4] {
        [error.cause.as_str(), &error.object, &error.request, &error.edge.peer_workload]
    }
    report.proxy_errors.iter().map(fields).collect()
}

/// Asserts that both ends count the same outcomes, and that the caller wrote no error. Returns the called proxy's report.
async fn expect_at_both_ends(mesh: &TestMesh, requests: u64, expected: &[(u16, &str)]) -> RequestSummary {
    let (calling, called) =
        (report(&mesh.chain.client, requests).await, report(&mesh.pods[0].proxy, requests).await);
    assert_eq!([outcomes(&calling), outcomes(&called)], [expected; 2]);
    assert_eq!(called.pods[0].counts, called.edges[0].1);
    assert_eq!(calling.proxy_errors, []);
    called
}

#[tokio::test]
async fn denial_is_refused_at_both_ends_and_names_policy_request_and_caller() {
    let mut mesh = TestMesh::to(named_app("cart").await).await;
    allow(&mut mesh, PolicyMode::Enforce, "/public/*");
    assert_eq!(mesh.connect().await.call("DELETE /items;id=1?token=2 HTTP/1.1|Host: cart||").await, "403");
    let called = expect_at_both_ends(&mesh, 1, &[(403, "refused")]).await;
    assert_eq!(errors(&called), [["denied", "AccessPolicy shop/cart", "DELETE /items", "shop/web"]]);
    assert_eq!(mesh.pods[0].proxy.context.connections.take_stats().0, []);
    mesh.expect_metric(r#"sealane_proxy_requests_total{outcome="refused","#).await;
    let metrics = mesh.chain.client.context.metrics.text();
    let value =
        |name| metrics.lines().find(|line| line.contains(name)).and_then(|line| line.rsplit(' ').next());
    assert_eq!(
        ["request_duration_seconds_count", "response_latency_seconds_count"].map(value),
        [Some("1"), Some("0")]
    );
    let is_last_bucket =
        |line: &str| line.contains("request_duration_seconds_bucket") && line.contains(r#"le="+Inf""#);
    assert!(metrics.lines().any(is_last_bucket), "{metrics}");
}

#[tokio::test]
async fn denied_connections_and_plaintext_requests_name_their_callers() {
    let mut mesh = TestMesh::to(named_app("cart").await).await;
    let deny = |mesh: &mut TestMesh, methods| {
        let rules =
            vec![AccessRule { ports: vec![mesh.pods[0].app.port()], methods, ..AccessRule::deny_all() }];
        mesh.access = AccessTable::from_iter([AccessPolicy {
            name: "shop/cart".to_owned(),
            mode: PolicyMode::Enforce,
            rules,
            route: None,
        }]);
        mesh.configure();
    };
    let denied = |request, caller| [["denied", "AccessPolicy shop/cart", request, caller]];
    deny(&mut mesh, vec!["GET".to_owned()]);
    assert_eq!(connect_plaintext(&mesh).await.call(GET).await, "403");
    assert_eq!(errors(&report(&mesh.pods[0].proxy, 0).await), denied("GET /", "127.0.0.1"));
    deny(&mut mesh, Vec::new());
    connect_plaintext(&mesh).await.expect_reset().await;
    assert_eq!(errors(&report(&mesh.pods[0].proxy, 0).await), denied("", "127.0.0.1"));
    assert_eq!(mesh.connect().await.call(GET).await, "403");
    assert_eq!(outcomes(&report(&mesh.chain.client, 1).await), [(403, "refused")]);
    assert_eq!(errors(&report(&mesh.pods[0].proxy, 0).await), denied("", "shop/web"));
}

#[tokio::test]
async fn rate_limit_is_refused_at_both_ends() {
    let mut mesh = TestMesh::to(named_app("cart").await).await;
    set_rate_limit(&mut mesh, rate_limit(1, 0));
    mesh.connect().await.count(GET, 20).await;
    let called = expect_at_both_ends(&mesh, 20, &[(200, "success"), (429, "refused")]).await;
    assert_eq!(errors(&called), [["rate_limited", "TrafficPolicy shop/limits", "", "shop/web"]]);
}

#[tokio::test]
async fn dropped_request_fails_at_both_ends() {
    for end in [drop, RawConn::reset] {
        let (mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
        let _client = mesh.send(POST).await;
        end(app.expect(POST).await);
        expect_at_both_ends(&mesh, 1, &[(0, "failure")]).await;
    }
}

#[tokio::test]
async fn unimplemented_method_fails_and_a_cancelled_stream_does_not() {
    let (mesh, mut app, client) = H2App::meshed(MultiplexMode::Sessions).await;
    let _call = client.open(grpc_request(), true).await;
    let mut unimplemented = grpc_response();
    unimplemented.headers_mut().insert("grpc-status", 12.into());
    app.accept().await.1.send_response(unimplemented, true).unwrap();
    expect_at_both_ends(&mesh, 1, &[(200, "failure")]).await;
    let (watcher, _server) = app.open_stream(&client).await;
    drop(watcher);
    expect_at_both_ends(&mesh, 1, &[(200, "cancelled")]).await;
}

#[tokio::test]
async fn abandoned_long_polls_are_cancelled_at_once_and_are_no_hang() {
    let (mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let (mut clients, mut servers) = (Vec::new(), Vec::new());
    for _ in 0..5 {
        clients.push(mesh.send(GET).await);
        servers.push(app.expect(GET).await);
    }
    servers[0].send(OK).await;
    clients[0].expect(OK).await;
    sleep(sealane_balance::outcome::HALF_CLOSE_PERIOD).await;
    drop(clients);
    expect_at_both_ends(&mesh, 5, &[(0, "cancelled"), (200, "success")]).await;
    assert_eq!(mesh.pods[0].proxy.context.connections.take_stats_at(u64::MAX / 2).0, []);
}

#[tokio::test]
async fn latency_of_a_stream_ends_with_its_head() {
    const LIFETIME: Duration = Duration::from_millis(20);
    let (mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let mut client = mesh.connect().await;
    let mut server = app.exchange(&mut client, GET, "HTTP/1.1 200 OK|Transfer-Encoding: chunked||").await;
    sleep(LIFETIME).await;
    server.send("0||").await;
    expect_at_both_ends(&mesh, 1, &[(200, "success")]).await;
    for proxy in [&mesh.chain.client, &mesh.pods[0].proxy] {
        let metrics = proxy.context.metrics.text();
        let [duration, latency] =
            ["request_duration_seconds_sum", "response_latency_seconds_sum"].map(|name| {
                let line = metrics.lines().find(|line| line.contains(name)).unwrap();
                line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()
            });
        assert!(latency > 0.0 && latency + LIFETIME.as_secs_f64() <= duration, "{latency} {duration}");
    }
}

#[tokio::test]
async fn errors_of_the_caller_name_their_object_and_backend() {
    let (mut mesh, _app) = RawApp::meshed(MultiplexMode::Sessions).await;
    for (object, outcome, backend, error) in [
        (
            http_route("{matches: [{path: {value: /v2}}], backendRefs: [CART]}"),
            (404, "refused"),
            "shop/cart",
            ["no_route", "HTTPRoute shop/test", "GET /"],
        ),
        (
            http_route("{backendRefs: [{name: typo, port: 80}]}"),
            (500, "failure"),
            "shop/typo",
            ["invalid_route", "HTTPRoute shop/test", ""],
        ),
        (
            http_route("{timeouts: {request: 1ms}, backendRefs: [CART]}"),
            (504, "failure"),
            "shop/cart",
            ["timeout", "HTTPRoute shop/test", ""],
        ),
        (
            http_route("{filters: [{type: RequestRedirect, requestRedirect: {}}]}"),
            (302, "success"),
            "shop/cart",
            ["redirect_loop", "HTTPRoute shop/test", ""],
        ),
        (
            policy("faults: {abort: {percent: 100, status: 503}}"),
            (503, "failure"),
            "shop/cart",
            ["injected", "TrafficPolicy shop/test", ""],
        ),
    ] {
        mesh.set_routing(&[object], &[]);
        mesh.connect().await.call(GET).await;
        let report = report(&mesh.chain.client, 1).await;
        assert_eq!(outcomes(&report), [outcome]);
        assert_eq!(errors(&report)[0][..3], error);
        assert_eq!(report.edges[0].0.backend.to_string(), backend);
        assert_eq!(report.proxy_errors[0].edge, report.edges[0].0);
    }
}

#[tokio::test]
async fn wait_in_the_caller_names_its_policy() {
    for (spec, cause) in [
        ("faults: {rules: [test], delay: {percent: 100, duration: 1h}}", "injected_delay"),
        ("circuitBreaker: {maxRequests: 1, maxPending: 1}", "queued"),
    ] {
        let (mut mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
        let route = http_route(
            "{name: test, matches: [{method: DELETE}], timeouts: {request: 500ms}, backendRefs: [CART]}, {backendRefs: [CART]}",
        );
        mesh.set_routing(&[policy(spec), route], &[]);
        let _in_flight = (mesh.send(GET).await, app.expect(GET).await);
        assert_eq!(mesh.connect().await.call(&GET.replace("GET", "DELETE")).await, "504");
        let report = report(&mesh.chain.client, 1).await;
        assert_eq!(errors(&report)[1], [cause, "TrafficPolicy shop/test", "", ""]);
    }
}

#[tokio::test]
async fn pod_that_retries_hide_is_reported_with_its_failures_and_its_ejection() {
    let app = |status: u16| {
        serve_h2(usize::MAX, move |(_request, mut respond)| {
            respond.send_response(Response::builder().status(status).body(()).unwrap(), true).unwrap();
        })
    };
    let apps = [app(200).await, app(503).await];
    let mut mesh = TestMesh::to(apps[0]).await;
    let route =
        http_route("{retry: {codes: [503], attempts: 1, backoff: 1ms}, backendRefs: [{name: v2, port: 80}]}");
    mesh.set_routing(&[route], &[("v2", &apps)]);
    let (client, metrics, mut sent) = (mesh.connect_h2().await, &mesh.chain.client.context.metrics, 0);
    let until_ejected = async {
        while metrics.ejections.get() == 0 {
            assert_eq!(client.call(h2_request(Method::GET, "/")).await.status(), 200);
            sent += 1;
        }
    };
    within("an ejection", until_ejected).await;
    let (report, service) = (report(&mesh.chain.client, sent).await, "shop/v2".parse().unwrap());
    assert_eq!((report.edges[0].1.failures, report.edges[0].1.retries), (0, 3));
    assert_eq!((&report.pods[0].service, report.pods[0].counts.failures), (&service, 3));
    let (cluster, target) = ("east".parse().unwrap(), EjectedTarget::Address(apps[1].ip()));
    assert_eq!(metrics.requests.take_report().ejections, [Ejection { service, cluster, target, proxies: 1 }]);
}
