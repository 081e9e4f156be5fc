//! Access policies along the whole path: which callers are denied, where, and what is reported.

use super::*;
use crate::connections::RevocationReason;
use crate::inbound::revocation;
use sealane_route::access::{AccessPolicy, AccessRule, PolicyMode};

/// Adds an access policy to a target, which allows only callers from `namespace`.
fn with_policy(target: TargetItem, mode: PolicyMode, namespace: &str) -> TargetItem {
    let rules = vec![AccessRule { namespaces: vec![namespace.to_owned()], ..AccessRule::default() }];
    let policy = AccessPolicy::new(format!("shop/only-{namespace}"), mode, rules);
    TargetItem { access: [policy].into_iter().collect(), ..target }
}

/// A proxy's audit report: caller, policy, whether the calls passed, and their count.
fn audit_report(proxy: &TestProxy) -> Vec<(String, String, bool, u64)> {
    let report = proxy.context.metrics.authz_audit.report();
    report.into_iter().map(|calls| (calls.caller, calls.policy, calls.passed, calls.calls)).collect()
}

const WEB: &str = "spiffe://east.test/ns/shop/sa/web";

#[tokio::test]
async fn unmatched_caller_is_denied_in_handshake_and_reported() {
    let app = greeting_app("secret").await;
    let mut chain = ProxyChain::to(app).await;
    let closed = with_policy(target(ENDPOINT, None, app), PolicyMode::Enforce, "pay");
    chain.server.apply(vec![inbound(vec![closed], &["east"])]);
    assert!(read_response(chain.entry).await.is_err());
    let incoming = &chain.server.connections("inbound", 1).await[0];
    assert_eq!((&incoming["result"], &incoming["bytes_sent"]), (&"refused".into(), &0.into()), "{incoming}");
    let why = format!("{WEB} is denied by AccessPolicy shop/only-pay");
    assert_eq!(incoming["reason"], why);
    let out = &chain.client.connections("outbound", 1).await[0];
    assert!(out["reason"].as_str().unwrap().contains("this caller is not authorized"), "{out}");
    assert_eq!(audit_report(&chain.server), [(WEB.to_owned(), "shop/only-pay".to_owned(), false, 1)]);
}

#[tokio::test]
async fn denial_names_the_pods_port_if_a_rule_lists_only_another() {
    let app = greeting_app("secret").await;
    let mut chain = ProxyChain::to(app).await;
    let rules = vec![AccessRule { ports: vec![80], ..AccessRule::default() }];
    let policy = AccessPolicy::new("shop/cart", PolicyMode::Enforce, rules);
    let closed = TargetItem { access: [policy].into_iter().collect(), ..target(ENDPOINT, None, app) };
    chain.server.apply(vec![inbound(vec![closed], &["east"])]);
    assert!(read_response(chain.entry).await.is_err());
    let incoming = &chain.server.connections("inbound", 1).await[0];
    assert!(
        incoming["reason"].as_str().unwrap().ends_with(&format!("the pod's port {}", app.port())),
        "{incoming}"
    );
}

#[tokio::test]
async fn audit_policy_allows_and_reports_callers() {
    let app = greeting_app("hello").await;
    let mut chain = ProxyChain::to(app).await;
    for (namespace, expected) in
        [("shop", vec![]), ("pay", vec![(WEB.to_owned(), "shop/only-pay".to_owned(), true, 1)])]
    {
        let tried = with_policy(target(ENDPOINT, None, app), PolicyMode::Audit, namespace);
        chain.server.apply(vec![inbound(vec![tried], &["east"])]);
        assert_eq!(read_response(chain.entry).await.as_deref(), Ok("hello"));
        assert_eq!(audit_report(&chain.server), expected, "{namespace}");
    }
}

#[tokio::test]
async fn terminating_gateway_routes_to_backends_that_allow_the_caller() {
    let (closed, open) = (greeting_app("closed").await, greeting_app("open").await);
    let mut chain = ProxyChain::to(open).await;
    let targets = vec![
        with_policy(target(ENDPOINT, None, closed), PolicyMode::Enforce, "pay"),
        with_policy(target(OTHER_ENDPOINT, None, open), PolicyMode::Enforce, "shop"),
    ];
    chain.gateway.apply(vec![inbound(targets, &["east"])]);
    let accepted = [chain.west.id("ns/shop/sa/cart"), chain.west.id("sealane/gateway")];
    let via = by_gateway("west", Tier::Remote, chain.gateway_address, &accepted);
    chain.client.apply(vec![outbound(vec![via])]);
    for _ in 0..20 {
        assert_eq!(read_response(chain.entry).await.as_deref(), Ok("open"));
    }
    assert!(audit_report(&chain.gateway).is_empty(), "no caller was denied");
}

#[tokio::test]
async fn an_open_connection_ends_at_once_when_a_policy_refuses_its_caller() {
    ends_when_refused(|item| item, 0).await;
}

#[tokio::test]
async fn later_stream_of_a_session_ends_when_policy_denies_its_caller() {
    ends_when_refused(with_sessions, 1).await;
}

/// Opens and ends `before` connections, then opens another and checks that it ends when a policy denies its caller.
async fn ends_when_refused(carried: fn(ConfigItem) -> ConfigItem, before: usize) {
    let (listener, app) = listener().await;
    let mut chain = ProxyChain::to(app).await;
    chain.server.apply(vec![carried(inbound(vec![target(ENDPOINT, None, app)], &["east"]))]);
    for _ in 0..before {
        let answer = async { listener.accept().await.unwrap().0.write_all(b"hello").await.unwrap() };
        assert_eq!(tokio::join!(read_response(chain.entry), answer).0.as_deref(), Ok("hello"));
    }
    chain.server.connections("inbound", before).await;
    // Use a grace period of one hour, so that only a policy denial can end the connection during the test.
    tokio::spawn(revocation::run_revocation(Arc::clone(&chain.server.context), Duration::from_secs(3600)));
    let mut client = TcpStream::connect(chain.entry).await.unwrap();
    let (mut server, _) = listener.accept().await.unwrap();
    client.write_all(b"x").await.unwrap();
    server.read_exact(&mut [0u8; 1]).await.unwrap();
    assert_eq!(chain.gateway.context.metrics.active(TrafficDirection::Gateway).get(), 1);
    for (namespace, ends) in [("shop", false), ("pay", true)] {
        let target = with_policy(target(ENDPOINT, None, app), PolicyMode::Enforce, namespace);
        chain.server.apply(vec![carried(inbound(vec![target], &["east"]))]);
        if !ends {
            server.write_all(b"still").await.unwrap();
            client.read_exact(&mut [0u8; 5]).await.unwrap();
        }
    }
    let end = tokio::time::timeout(WAIT_TIMEOUT, client.read_u8()).await.unwrap();
    assert_ne!(
        end.unwrap_err().kind(),
        std::io::ErrorKind::UnexpectedEof,
        "a truncated response must not look complete"
    );
    assert_eq!(
        chain.server.connections("inbound", before + 1).await[before]["reason"],
        RevocationReason::AccessDenied.message()
    );
    assert_eq!(audit_report(&chain.server), [(WEB.to_owned(), "shop/only-pay".to_owned(), false, 1)]);
}

#[tokio::test]
async fn policy_that_arrives_during_the_handshake_keeps_the_first_byte_from_the_application() {
    let (listener, app) = listener().await;
    let mut chain = ProxyChain::to(app).await;
    let mut client = TcpStream::connect(chain.entry).await.unwrap();
    client.write_all(b"x").await.unwrap();
    // The sidecar dials the application after it has routed the ClientHello, and before it finishes the handshake.
    let (mut server, _) = listener.accept().await.unwrap();
    let closed = with_policy(target(ENDPOINT, None, app), PolicyMode::Enforce, "pay");
    chain.server.apply(vec![inbound(vec![closed], &["east"])]);
    assert!(tokio::time::timeout(WAIT_TIMEOUT, server.read_u8()).await.unwrap().is_err());
}

#[tokio::test]
async fn open_connection_keeps_its_own_pod_when_another_takes_the_address() {
    let (listener, app) = listener().await;
    let mut chain = ProxyChain::to(app).await;
    let own = TargetItem { pod: Some("shop/cart-0".into()), ..target(ENDPOINT, None, app) };
    chain.server.apply(vec![inbound(vec![own], &["east"])]);
    let mut client = TcpStream::connect(chain.entry).await.unwrap();
    client.write_all(b"x").await.unwrap();
    let (mut server, _) = listener.accept().await.unwrap();
    server.read_u8().await.unwrap();
    let next = with_policy(target(OTHER_ENDPOINT, None, app), PolicyMode::Enforce, "pay");
    chain.server.apply(vec![inbound(vec![next], &["east"])]);
    assert!(chain.server.context.connections.open()[0].access.as_ref().unwrap().table().is_empty());
    assert_eq!(chain.server.builder().unlisted_pods(), ["shop/cart-0"]);
    drop((client, server));
    eventually("the pod is no longer in use", || chain.server.builder().unlisted_pods().is_empty()).await;
}
