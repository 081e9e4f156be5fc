//! Access policies along the whole path: which callers are denied, where, and what is reported.

use super::*;
use crate::authz::policy::{Mode, Policy, Rule};
use crate::inbound::revocation;
use crate::telemetry::connections::BARRED;

/// A target that callers of one namespace alone may reach.
fn guarded(target: TargetItem, mode: Mode, namespace: &str) -> TargetItem {
    let rules = vec![Rule { namespaces: vec![namespace.to_owned()], ..Rule::default() }];
    let policy = Policy { name: format!("shop/only-{namespace}"), mode, rules };
    TargetItem { access: vec![Arc::new(policy)], ..target }
}

/// A proxy's audit report: caller, policy, whether the calls passed, and their count.
fn judged(proxy: &Proxy) -> Vec<(String, String, bool, u64)> {
    let report = proxy.context.metrics.judged.report();
    report.into_iter().map(|calls| (calls.caller, calls.policy, calls.passed, calls.calls)).collect()
}

const WEB: &str = "spiffe://east.test/ns/shop/sa/web";

#[tokio::test]
async fn a_caller_that_no_policy_names_is_refused_in_its_handshake_and_told_to_the_agent() {
    let app = says("secret").await;
    let mut chain = Chain::to(app).await;
    let closed = guarded(target(ENDPOINT, None, app), Mode::Enforce, "pay");
    chain.server.tell(vec![inbound(vec![closed], &["east"])]);
    assert!(hear(chain.entry).await.is_err());
    let arrived = &chain.server.connections("inbound", 1).await[0];
    assert_eq!((&arrived["result"], &arrived["bytes_sent"]), (&"refused".into(), &0.into()), "{arrived}");
    let why = format!("{WEB} is denied by AccessPolicy shop/only-pay");
    assert_eq!(arrived["reason"], why);
    let out = &chain.client.connections("outbound", 1).await[0];
    assert!(out["reason"].as_str().unwrap().contains("the peer refuses this side's certificate"), "{out}");
    assert_eq!(judged(&chain.server), [(WEB.to_owned(), "shop/only-pay".to_owned(), false, 1)]);
}

#[tokio::test]
async fn a_policy_that_is_tried_lets_callers_in_and_tells_of_them() {
    let app = says("hello").await;
    let mut chain = Chain::to(app).await;
    for (namespace, told) in
        [("shop", vec![]), ("pay", vec![(WEB.to_owned(), "shop/only-pay".to_owned(), true, 1)])]
    {
        let tried = guarded(target(ENDPOINT, None, app), Mode::Audit, namespace);
        chain.server.tell(vec![inbound(vec![tried], &["east"])]);
        assert_eq!(hear(chain.entry).await.as_deref(), Ok("hello"));
        assert_eq!(judged(&chain.server), told, "{namespace}");
    }
}

#[tokio::test]
async fn a_gateway_that_answers_for_pods_leads_a_caller_to_those_that_take_it() {
    let (closed, open) = (says("closed").await, says("open").await);
    let mut chain = Chain::to(open).await;
    let targets = vec![
        guarded(target(ENDPOINT, None, closed), Mode::Enforce, "pay"),
        guarded(target(OTHER_ENDPOINT, None, open), Mode::Enforce, "shop"),
    ];
    chain.gateway.tell(vec![inbound(targets, &["east"])]);
    let accepted = [chain.west.id("ns/shop/sa/cart"), chain.west.id("sealane/gateway")];
    let via = by_gateway("west", Tier::Remote, chain.gateway_address, &accepted);
    chain.client.tell(vec![outbound(vec![via])]);
    for _ in 0..20 {
        assert_eq!(hear(chain.entry).await.as_deref(), Ok("open"));
    }
    assert!(judged(&chain.gateway).is_empty(), "nobody was refused");
}

#[tokio::test]
async fn an_open_connection_ends_at_once_when_a_policy_refuses_its_caller() {
    ends_when_refused(|item| item, 0).await;
}

#[tokio::test]
async fn so_does_a_later_stream_of_a_session() {
    ends_when_refused(with_sessions, 1).await;
}

/// Denies the caller while a connection is open that had `before` earlier ones.
async fn ends_when_refused(carried: fn(Item) -> Item, before: usize) {
    let (listener, app) = listener().await;
    let mut chain = Chain::to(app).await;
    chain.server.tell(vec![carried(inbound(vec![target(ENDPOINT, None, app)], &["east"]))]);
    for _ in 0..before {
        let answer = async { listener.accept().await.unwrap().0.write_all(b"hello").await.unwrap() };
        assert_eq!(tokio::join!(hear(chain.entry), answer).0.as_deref(), Ok("hello"));
    }
    chain.server.connections("inbound", before).await;
    // A removed export would end the connection only after an hour.
    tokio::spawn(revocation::follow(Arc::clone(&chain.server.context), Duration::from_secs(3600)));
    let mut client = TcpStream::connect(chain.entry).await.unwrap();
    let (mut server, _) = listener.accept().await.unwrap();
    client.write_all(b"x").await.unwrap();
    server.read_exact(&mut [0u8; 1]).await.unwrap();
    assert_eq!(chain.gateway.context.metrics.active(Direction::Gateway).get(), 1);
    for (namespace, ends) in [("shop", false), ("pay", true)] {
        let target = guarded(target(ENDPOINT, None, app), Mode::Enforce, namespace);
        chain.server.tell(vec![carried(inbound(vec![target], &["east"]))]);
        if !ends {
            server.write_all(b"still").await.unwrap();
            client.read_exact(&mut [0u8; 5]).await.unwrap();
        }
    }
    let end = tokio::time::timeout(Duration::from_secs(5), client.read_u8()).await.unwrap();
    assert_ne!(end.unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof, "nobody takes it for the whole");
    assert_eq!(chain.server.connections("inbound", before + 1).await[before]["reason"], BARRED.why);
    assert_eq!(judged(&chain.server), [(WEB.to_owned(), "shop/only-pay".to_owned(), false, 1)]);
}
