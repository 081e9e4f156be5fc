//! Required policies and identity grants along the whole path.

use super::*;
use crate::connections::RevocationReason;
use crate::inbound::revocation::run_revocation;
use sealane_proto::agent::v1::RequiredPolicy;
use sealane_route::access::{AccessPolicy, AccessRule, PolicyMode};

/// The export of an application that requires the policy `shop-only`.
fn requiring(mut target: TargetItem, is_missing: bool) -> ConfigItem {
    let rules = vec![AccessRule { namespaces: vec!["shop".to_owned()], ..AccessRule::default() }];
    let policy = AccessPolicy::new("shop/shop-only", PolicyMode::Enforce, rules);
    target.access = (!is_missing).then_some(policy).into_iter().collect();
    let ConfigItem::Inbound(item) = with_sessions(inbound(vec![target], &["east", "west"])) else {
        unreachable!()
    };
    let required_policy = Some(RequiredPolicy { name: "shop-only".to_owned(), is_missing });
    ConfigItem::Inbound(InboundItem { required_policy, ..item })
}

async fn first_reason(proxy: &TestProxy, direction: &str) -> String {
    proxy.connections(direction, 1).await[0]["reason"].as_str().unwrap().to_owned()
}

/// Opens a connection to the application, applies `item` in the called sidecar, and returns why that ended the connection.
async fn revoked_by(item: impl Fn(&ProxyChain, SocketAddr) -> ConfigItem) -> String {
    let (listener, app) = listener().await;
    let mut chain = ProxyChain::to(app).await;
    chain.server.apply(vec![requiring(target(ENDPOINT, None, app), false)]);
    tokio::spawn(run_revocation(Arc::clone(&chain.server.context), Duration::from_secs(600)));
    let mut client = TcpStream::connect(chain.entry).await.unwrap();
    let (mut server, _) = listener.accept().await.unwrap();
    server.write_u8(1).await.unwrap();
    assert_eq!(client.read_u8().await.unwrap(), 1);
    let item = item(&chain, app);
    chain.server.apply(vec![item]);
    assert!(tokio::time::timeout(WAIT_TIMEOUT, client.read_u8()).await.unwrap().is_err());
    first_reason(&chain.server, "inbound").await
}

#[tokio::test]
async fn caller_with_a_stale_view_fails_over_from_an_exporter_without_the_policy() {
    let (app, standby_app) = (greeting_app("west").await, greeting_app("north").await);
    let (mut chain, north) = (ProxyChain::to(app).await, TestCluster::new("north"));
    let mut standby = TestProxy::new(&north, "ns/shop/sa/cart");
    let export = inbound(vec![target(OTHER_ENDPOINT, None, standby_app)], &["east"]);
    standby.apply(vec![ConfigItem::Peer(north.peer(true)), ConfigItem::Peer(chain.east.peer(false)), export]);
    let candidates = vec![
        by_gateway("west", Tier::Remote, chain.gateway_address, &[chain.west.id("ns/shop/sa/cart")]),
        direct(
            "north",
            Tier::Avoided,
            OTHER_ENDPOINT,
            standby.sidecar().await,
            Some(north.id("ns/shop/sa/cart")),
        ),
    ];
    chain.client.apply(vec![ConfigItem::Peer(north.peer(false)), outbound(candidates)]);
    chain.server.apply(vec![requiring(target(ENDPOINT, None, app), false)]);
    assert_eq!(read_response(chain.entry).await.as_deref(), Ok("west"));

    // The caller has a session with the sidecar now.
    chain.server.apply(vec![requiring(target(ENDPOINT, None, app), true)]);
    assert_eq!(read_response(chain.entry).await.as_deref(), Ok("north"));
}

#[tokio::test]
async fn gateway_without_the_required_policy_refuses_and_says_why() {
    let app = greeting_app("secret").await;
    let mut chain = ProxyChain::to(app).await;
    chain.gateway.apply(vec![requiring(target(ENDPOINT, None, app), true)]);
    assert!(read_response(chain.entry).await.is_err());
    let reason = first_reason(&chain.gateway, "gateway").await;
    assert!(reason.starts_with("shop/cart requires the AccessPolicy shop-only"), "{reason}");
}

#[tokio::test]
async fn open_connection_ends_when_the_required_policy_is_lost() {
    let reason = revoked_by(|_, app| requiring(target(ENDPOINT, None, app), true)).await;
    assert_eq!(reason, RevocationReason::MissingPolicy.message());
}

#[tokio::test]
async fn earlier_snapshot_keeps_the_required_policy_when_it_is_lost() {
    let app = closed_address();
    let mut proxy = TestProxy::new(&TestCluster::new("west"), "sealane/gateway");
    proxy.apply(vec![requiring(target(ENDPOINT, None, app), false)]);
    let backend = Arc::clone(&proxy.context.current.load().inbound[&service()].ports[&80][0]);
    proxy.apply(vec![requiring(target(ENDPOINT, None, app), true)]);
    assert_eq!(backend.access.table().policies().len(), 1);
}

#[tokio::test]
async fn caller_outside_the_identity_grant_is_refused_in_the_handshake() {
    let mut chain = ProxyChain::to(greeting_app("secret").await).await;
    chain.server.apply(vec![chain.east.granted(&["billing"])]);
    assert!(read_response(chain.entry).await.is_err());
    for (proxy, direction) in [(&chain.server, "inbound"), (&chain.client, "outbound")] {
        let reason = first_reason(proxy, direction).await;
        assert!(reason.contains("identity grant"), "{reason}");
    }
}

#[tokio::test]
async fn identities_inside_the_grant_call_and_serve() {
    let mut chain = ProxyChain::to(greeting_app("hello").await).await;
    chain.server.apply(vec![chain.east.granted(&["sh*"])]);
    chain.client.apply(vec![chain.west.granted(&["shop"])]);
    assert_eq!(read_response(chain.entry).await.as_deref(), Ok("hello"));
}

#[tokio::test]
async fn open_connection_ends_when_the_identity_grant_narrows() {
    let reason = revoked_by(|chain, _| chain.east.granted(&["billing"])).await;
    assert_eq!(reason, RevocationReason::OutsideGrant.message());
}

#[tokio::test]
async fn neither_a_pod_nor_a_gateway_serves_outside_the_identity_grant() {
    let mut chain = ProxyChain::to(greeting_app("forged").await).await;
    let identities = [chain.west.id("ns/shop/sa/cart"), chain.west.id("sealane/gateway")];
    let import = outbound(vec![by_gateway("west", Tier::Remote, chain.gateway_address, &identities)]);
    chain.client.apply(vec![import, chain.west.granted(&["test"])]);
    assert!(!read_response(chain.entry).await.is_ok_and(|response| !response.is_empty()));
    let reason = first_reason(&chain.client, "outbound").await;
    assert!(reason.contains("outside its cluster's identity grant"), "{reason}");
}
