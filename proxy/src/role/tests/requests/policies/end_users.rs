//! Deny rules and token rules.

use super::*;
use crate::authz::token::tests::{bearer, send_keys, token_rule};
use sealane_jwt::testing::TestKey;
use sealane_route::access::{RuleAction, TokenRule};

/// An expiry in the year 2100.
const LATER: u64 = 4_102_444_800;

fn deny(rule: AccessRule, exceptions: Vec<AccessRule>) -> AccessRule {
    AccessRule { action: RuleAction::Deny { exceptions }, ..rule }
}

fn with_token(token: TokenRule) -> AccessRule {
    AccessRule { token: Some(Arc::new(token)), ..AccessRule::default() }
}

fn set_rule(mesh: &mut TestMesh, mode: PolicyMode, rule: AccessRule) {
    mesh.access = policy(mode, vec![rule]);
    mesh.configure();
}

fn issuer_of(proxy: &TestProxy) -> TestKey {
    let key = TestKey::generate("ES256", "a");
    send_keys(&proxy.context.current.key_sets, &key.jwks(), None);
    key
}

fn authorized(header: &str) -> String {
    format!("GET /admin HTTP/1.1|Host: cart|Authorization: {header}||")
}

async fn assert_refused(client: &mut RawConn, request: &str, status: u16, text: &str) {
    client.send(request).await;
    let head = read_reply(client).await;
    assert!(head.starts_with(&format!("http/1.1 {status} ")) && head.contains(text), "{request}: {head}");
}

#[tokio::test]
async fn denied_path_is_refused_for_plaintext_callers_too_and_names_its_rule() {
    let (mut mesh, mut app) = unmeshed(MultiplexMode::Sessions).await;
    set_rule(&mut mesh, PolicyMode::Enforce, deny(rule(app.address, &[], "/admin/*"), Vec::new()));
    for mut client in [mesh.connect().await, connect_plaintext(&mesh).await] {
        for path in ["/admin", "//ADMIN/a", "/public/..;/admin/", "http://cart/%61dmin?a"] {
            let request = format!("GET {path} HTTP/1.1|Host: cart||");
            assert_refused(&mut client, &request, 403, "accesspolicy shop/cart rules[0]").await;
        }
        assert_allowed(&mut client, &mut app, PUBLIC).await;
        assert_refused(&mut client, CONNECT, 403, "only http").await;
    }
    mesh.send(NOT_HTTP).await.expect_reset().await;
}

#[tokio::test]
async fn policy_that_becomes_invalid_admits_no_request_before_the_connection_is_revoked() {
    let (mut mesh, mut app) = unmeshed(MultiplexMode::Sessions).await;
    set_rule(&mut mesh, PolicyMode::Enforce, deny(rule(app.address, &[], "/admin/*"), Vec::new()));
    let mut client = mesh.connect().await;
    assert_allowed(&mut client, &mut app, PUBLIC).await;
    set_rule(&mut mesh, PolicyMode::Enforce, AccessRule::deny_all());
    assert_refused(&mut client, ADMIN, 403, "the policy is invalid").await;
}

#[tokio::test]
async fn denied_namespace_loses_its_connections_and_so_does_a_plaintext_caller() {
    let (mut mesh, mut app) = unmeshed(MultiplexMode::Sessions).await;
    watch_revocations(&mesh, Duration::from_secs(3600));
    let shop = deny(AccessRule { paths: Vec::new(), ..rule(app.address, &[], "/") }, Vec::new());
    set_rule(&mut mesh, PolicyMode::Audit, shop.clone());
    let mut clients = [mesh.connect().await, connect_plaintext(&mesh).await];
    for client in &mut clients {
        assert_allowed(client, &mut app, ADMIN).await;
    }
    assert_eq!(
        audit_report(&mesh.pods[0].proxy),
        [(LOCALHOST.to_string(), true, 1), (WEB.to_owned(), true, 1)]
    );
    set_rule(&mut mesh, PolicyMode::Enforce, shop);
    for client in &mut clients {
        client.expect_reset().await;
    }
    connect_plaintext(&mesh).await.expect_reset().await;
}

#[tokio::test]
async fn each_fault_of_a_token_has_its_status_and_a_good_token_reaches_the_application() {
    let (mut mesh, mut app) = unmeshed(MultiplexMode::Sessions).await;
    set_rule(&mut mesh, PolicyMode::Enforce, with_token(token_rule()));
    let forged = authorized(&bearer(&TestKey::generate("ES256", "a"), "write", LATER));
    let mut client = mesh.connect().await;
    assert_refused(&mut client, &forged, 503, "keys are not available").await;
    let key = issuer_of(&mesh.pods[0].proxy);
    let good = bearer(&key, "read write", LATER);
    for _ in 0..2 {
        assert_allowed(&mut client, &mut app, &authorized(&good)).await;
        for (request, status, text) in [
            (ADMIN.to_owned(), 401, "\r\nwww-authenticate: bearer realm"),
            (forged.clone(), 401, "\r\nwww-authenticate: bearer error=\"invalid_token\""),
            (authorized(&format!("{good}|Authorization: Bearer second")), 401, "invalid_token"),
            (authorized(&bearer(&key, "write", 1)), 401, "expired"),
            (authorized(&bearer(&key, "read", LATER)), 403, "insufficient_scope"),
        ] {
            assert_refused(&mut client, &request, status, text).await;
        }
    }
    let response = response_head(mesh.connect_h2().await.open(grpc_request(), true).await.0).await;
    assert_eq!(response.headers()["grpc-status"], "16");

    set_rule(&mut mesh, PolicyMode::Audit, with_token(token_rule()));
    assert_allowed(&mut client, &mut app, &forged).await;
    let report = mesh.pods[0].proxy.context.metrics.authz_audit.report();
    assert!(report.iter().any(|calls| calls.passed && calls.cause == "token_signature"), "{report:?}");
}

#[tokio::test]
async fn websocket_outlasts_its_key_but_not_a_rule_that_refuses_its_token() {
    let (mut mesh, mut app) = unmeshed(MultiplexMode::Sessions).await;
    set_rule(&mut mesh, PolicyMode::Enforce, with_token(token_rule()));
    let (good, upgrade) =
        (bearer(&issuer_of(&mesh.pods[0].proxy), "write", LATER), "Connection: Upgrade|Upgrade: websocket");
    let (mut client, request) = (mesh.connect().await, authorized(&format!("{good}|{upgrade}")));
    let mut server = app.exchange(&mut client, &request, &format!("HTTP/1.1 101 OK|{upgrade}||")).await;
    issuer_of(&mesh.pods[0].proxy);
    mesh.configure();
    client.send("ping").await;
    server.expect("ping").await;
    set_rule(
        &mut mesh,
        PolicyMode::Enforce,
        with_token(TokenRule { audiences: vec!["pay".to_owned()], ..token_rule() }),
    );
    client.expect_reset().await;
}

#[tokio::test]
async fn gateway_denies_a_path_of_a_pod_without_a_proxy_except_with_a_token() {
    let mut app = RawApp::start().await;
    let rules = vec![deny(rule(app.address, &[], "/admin/*"), vec![with_token(token_rule())])];
    let own =
        TargetItem { access: policy(PolicyMode::Enforce, rules), ..target(ENDPOINT, None, app.address) };
    let (chain, mut client) = connect_through_gateway(&app, own).await;
    assert_refused(&mut client, ADMIN, 401, "rules[0]").await;
    for request in [PUBLIC, &authorized(&bearer(&issuer_of(&chain.gateway), "write", LATER))] {
        assert_allowed(&mut client, &mut app, request).await;
    }
}
