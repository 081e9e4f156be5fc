use super::*;
use crate::connections::RevocationReason;
use sealane_core::diagnostics::summary::{CallFailureReason, ConnectionSide};

/// The failures that a proxy reports: side, reason, address and peer cluster.
fn reported_failures(
    proxy: &TestProxy,
) -> Vec<(ConnectionSide, CallFailureReason, String, Option<ClusterName>)> {
    let (failures, _) = proxy.context.connections.take_stats();
    failures.into_iter().map(|f| (f.side, f.reason, f.address, f.cluster)).collect()
}

/// The traffic that a proxy reports: connections, failures, bytes to and from the application, and latency samples.
fn reported_traffic(proxy: &TestProxy) -> Vec<(ConnectionSide, u64, u64, u64, u64, u64)> {
    let (_, traffic) = proxy.context.connections.take_stats();
    let of = traffic.into_iter();
    of.map(|t| (t.side, t.connections, t.failures, t.sent, t.received, t.connect_latency.iter().sum()))
        .collect()
}

#[tokio::test]
async fn both_ends_count_a_connection_and_the_gateway_between_them_does_not() {
    let chain = ProxyChain::to(echo_at_end().await).await;
    assert_round_trip(chain.entry).await;
    chain.client.connections("outbound", 1).await;
    chain.gateway.connections("gateway", 1).await;
    chain.server.connections("inbound", 1).await;
    assert_eq!(reported_traffic(&chain.client), [(ConnectionSide::Calling, 1, 0, 5, 14, 1)]);
    assert_eq!(reported_traffic(&chain.server), [(ConnectionSide::Called, 1, 0, 5, 14, 0)]);
    assert!(reported_traffic(&chain.gateway).is_empty());
}

#[tokio::test]
async fn dead_application_is_reported_by_its_proxy_and_as_far_end_by_caller() {
    let app = closed_address();
    let chain = ProxyChain::to(app).await;
    assert!(read_response(chain.entry).await.is_err());
    let (west, address) = (Some(name("west")), chain.gateway_address.to_string());
    assert_eq!(
        reported_failures(&chain.client),
        [(ConnectionSide::Calling, CallFailureReason::PeerRefused, address, west)]
    );
    let refused = (ConnectionSide::Called, CallFailureReason::ApplicationRefused, app.to_string(), None);
    assert_eq!(reported_failures(&chain.server), [refused]);
    let through = reported_failures(&chain.gateway);
    assert_eq!((through.len(), through[0].1), (1, CallFailureReason::PeerRefused));
}

#[tokio::test]
async fn unreachable_gateway_and_unauthorized_caller_are_reported() {
    let app = greeting_app("secret").await;
    let mut chain = ProxyChain::to(app).await;
    chain.server.apply(vec![inbound(vec![target(ENDPOINT, None, app)], &["west"])]);
    assert!(read_response(chain.entry).await.is_err());
    chain.server.connections("inbound", 1).await;
    assert_eq!(reported_failures(&chain.server)[0].1, CallFailureReason::NotAllowed);
    assert_eq!(reported_failures(&chain.client)[0].1, CallFailureReason::PeerRefused);

    let (gone, accepted) = (closed_address(), [chain.west.id("ns/shop/sa/cart")]);
    chain.client.apply(vec![outbound(vec![by_gateway("west", Tier::Remote, gone, &accepted)])]);
    assert!(read_response(chain.entry).await.is_err());
    let unreachable = (
        ConnectionSide::Calling,
        CallFailureReason::UpstreamUnreachable,
        gone.to_string(),
        Some(name("west")),
    );
    assert_eq!(reported_failures(&chain.client), [unreachable]);

    chain.client.apply(vec![outbound(Vec::new())]);
    assert!(read_response(chain.entry).await.is_err());
    assert_eq!(
        reported_failures(&chain.client),
        [(ConnectionSide::Calling, CallFailureReason::NoHealthyUpstream, String::new(), None)]
    );
}

#[tokio::test]
async fn memory_eviction_is_reported_as_limit_not_authorization() {
    let (listener, app) = listener().await;
    let chain = ProxyChain::to(app).await;
    let mut client = TcpStream::connect(chain.entry).await.unwrap();
    client.write_all(b"x").await.unwrap();
    let (mut server, _) = listener.accept().await.unwrap();
    server.read_exact(&mut [0u8; 1]).await.unwrap();
    for open in chain.server.context.connections.open() {
        open.revoked.revoke(RevocationReason::MemoryExceeded);
    }
    let ended = &chain.server.connections("inbound", 1).await[0];
    assert_eq!(ended["reason"], RevocationReason::MemoryExceeded.message());
    assert_eq!(reported_failures(&chain.server)[0].1, CallFailureReason::OwnLimit);
}
