//! Taps and test calls name the policy and the rule that refused a request.

use super::identity_header::connect_plaintext;
use super::*;
use crate::outbound::test_call::{self, TestCallRequest};
use sealane_proto::summary::v1::{RequestOutcome, Tap, TapEvent, TestCallFailureReason};
use sealane_route::access::{AccessRule, PathPattern, PolicyMode};

const REQUEST: &str = "GET /a?access_token=secret HTTP/1.1|Host: cart|Authorization: Bearer secret||";
const BAD_TOKEN: &str = "AccessPolicy shop/cart rules[0]: the token is not a signed JWT";

fn enforce(mesh: &mut TestMesh, rule: AccessRule) {
    let rules = vec![AccessRule { ports: vec![mesh.pods[0].app.port()], ..rule }];
    let policy = AccessPolicy::new("shop/cart", PolicyMode::Enforce, rules);
    mesh.access = AccessTable::from_iter([policy]);
    mesh.configure();
    for proxy in [&mesh.chain.client, &mesh.pods[0].proxy] {
        poll_tap(proxy);
    }
}

fn token_rule() -> AccessRule {
    AccessRule { token: Some(Arc::default()), ..AccessRule::default() }
}

fn poll_tap(proxy: &TestProxy) -> Option<TapEvent> {
    let filter = Tap { failures_only: true, ..Tap::default() };
    proxy.context.metrics.sinks.poll_tap(service(), filter).unwrap().events.pop()
}

async fn expect_tapped(proxy: &TestProxy, reason: &str) -> TapEvent {
    let next = async {
        loop {
            match poll_tap(proxy) {
                Some(event) => return event,
                None => sleep(Duration::from_millis(5)).await,
            }
        }
    };
    let event = within("a tapped request", next).await;
    assert_eq!((event.reason.as_str(), event.outcome()), (reason, RequestOutcome::Refused));
    assert!(!format!("{event:?}").contains("secret"), "{event:?}");
    event
}

#[tokio::test]
async fn both_ends_tap_the_reason_of_an_http1_request_without_its_token() {
    let (mut mesh, _app) = RawApp::meshed(MultiplexMode::Sessions).await;
    enforce(&mut mesh, token_rule());
    let _client = mesh.send(REQUEST).await;
    for proxy in [&mesh.chain.client, &mesh.pods[0].proxy] {
        assert_eq!(expect_tapped(proxy, BAD_TOKEN).await.status, 401);
    }
}

#[tokio::test]
async fn both_ends_tap_the_reason_of_http2_and_grpc_requests() {
    let (mut mesh, _app, client) = H2App::meshed(MultiplexMode::Sessions).await;
    enforce(
        &mut mesh,
        AccessRule { paths: vec![PathPattern::parse("/*").unwrap()], ..AccessRule::deny_all() },
    );
    for request in [h2_request(Method::GET, "/a"), grpc_request()] {
        client.call(request).await;
        for proxy in [&mesh.chain.client, &mesh.pods[0].proxy] {
            expect_tapped(proxy, "AccessPolicy shop/cart rules[0]: a deny rule matches").await;
        }
    }
}

#[tokio::test]
async fn a_tap_shows_what_an_audit_policy_would_refuse() {
    let admin = AccessRule { paths: vec![PathPattern::parse("/admin").unwrap()], ..AccessRule::deny_all() };
    let denied = "AccessPolicy shop/cart rules[0]: a deny rule matches";
    // The last rule is about whole connections, so the proxy only observes their requests.
    for (rule, paths, audit) in [
        (admin, &["/admin"][..], denied),
        (token_rule(), &["/a", "/admin"], BAD_TOKEN),
        (AccessRule::deny_all(), &["/a", "/admin"], denied),
    ] {
        let (mut mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
        let rules = vec![AccessRule { ports: vec![mesh.pods[0].app.port()], ..rule }];
        mesh.access = AccessTable::from_iter([AccessPolicy {
            name: "shop/cart".to_owned(),
            mode: PolicyMode::Audit,
            rules,
            route: None,
        }]);
        mesh.configure();
        let sinks = &mesh.pods[0].proxy.context.metrics.sinks;
        let poll = || sinks.poll_tap(service(), Tap { audited_only: true, ..Tap::default() }).unwrap().events;
        let mut events = poll();
        for path in ["/a", "/admin"] {
            let request = format!("GET {path} HTTP/1.1|Host: cart|Authorization: Bearer secret||");
            let mut client = mesh.send(&request).await;
            let mut server = app.expect(&request).await;
            server.send("HTTP/1.1 200 OK|Connection: close|Content-Length: 0||").await;
            client.expect("HTTP/1.1 200 OK|Content-Length: 0||").await;
            events.extend(poll());
        }
        let seen: Vec<_> = events.iter().map(|one| (&*one.path, one.outcome(), &*one.audit)).collect();
        assert_eq!(seen, Vec::from_iter(paths.iter().map(|path| (*path, RequestOutcome::Success, audit))));
    }
}

#[tokio::test]
async fn refused_plaintext_requests_and_connections_are_tapped() {
    let (mut mesh, _app) = RawApp::meshed(MultiplexMode::Sessions).await;
    enforce(&mut mesh, token_rule());
    let mut client = connect_plaintext(&mesh).await;
    client.send(REQUEST).await;
    assert!(!expect_tapped(&mesh.pods[0].proxy, BAD_TOKEN).await.encrypted);
    enforce(&mut mesh, AccessRule::deny_all());
    connect_plaintext(&mesh).await.expect_reset().await;
    let reason = "a caller without an identity is denied by AccessPolicy shop/cart rules[0]";
    assert!(!expect_tapped(&mesh.pods[0].proxy, reason).await.encrypted);
}

#[tokio::test]
async fn test_call_names_the_rule_that_requires_a_token() {
    let (mut mesh, _app) = RawApp::meshed(MultiplexMode::Sessions).await;
    enforce(&mut mesh, token_rule());
    let target =
        TestCallRequest { service: service(), port: None, cluster: None, http_path: Some("/".to_owned()) };
    let reply = test_call::call(&mesh.chain.client.context, &target).await;
    assert_eq!(reply.failure_reason(), TestCallFailureReason::CallerDenied);
    assert_eq!(
        reply.hops.last().unwrap().failed,
        "the called proxy answered HTTP/1.1 401 Unauthorized: AccessPolicy shop/cart rules[0]: the request has no bearer token"
    );
}
