use super::*;
use crate::session::memory_budget::TOO_MUCH;
use sealane_core::diagnostics::summary::{Reason, Side};

/// The failures that a proxy reports: side, reason, address and peer cluster.
fn failed(proxy: &Proxy) -> Vec<(Side, Reason, String, Option<ClusterName>)> {
    let (failures, _) = proxy.context.connections.experienced();
    failures.into_iter().map(|f| (f.side, f.reason, f.place, f.cluster)).collect()
}

/// The traffic that a proxy reports: connections, failures, bytes to and from the application, and latency samples.
fn moved(proxy: &Proxy) -> Vec<(Side, u64, u64, u64, u64, u64)> {
    let (_, traffic) = proxy.context.connections.experienced();
    let of = traffic.into_iter();
    of.map(|t| (t.side, t.connections, t.failures, t.sent, t.received, t.waited.iter().sum())).collect()
}

#[tokio::test]
async fn both_ends_count_a_connection_and_the_gateway_between_them_does_not() {
    let chain = Chain::to(echo_at_end().await).await;
    there_and_back(chain.entry).await;
    chain.client.connections("outbound", 1).await;
    chain.gateway.connections("gateway", 1).await;
    chain.server.connections("inbound", 1).await;
    assert_eq!(moved(&chain.client), [(Side::Calling, 1, 0, 5, 14, 1)]);
    assert_eq!(moved(&chain.server), [(Side::Called, 1, 0, 5, 14, 0)]);
    assert!(moved(&chain.gateway).is_empty());
}

#[tokio::test]
async fn a_dead_application_is_named_where_it_is_and_the_caller_says_that_the_far_end_refused() {
    let app = nobody().await;
    let chain = Chain::to(app).await;
    assert!(hear(chain.entry).await.is_err());
    let (west, place) = (Some(name("west")), chain.gateway_address.to_string());
    assert_eq!(failed(&chain.client), [(Side::Calling, Reason::FarEnd, place, west)]);
    let refused = (Side::Called, Reason::ApplicationRefused, app.to_string(), None);
    assert_eq!(failed(&chain.server), [refused]);
    let through = failed(&chain.gateway);
    assert_eq!((through.len(), through[0].1), (1, Reason::FarEnd));
}

#[tokio::test]
async fn a_gateway_that_does_not_answer_is_named_and_so_is_a_caller_that_may_not_come_in() {
    let app = says("secret").await;
    let mut chain = Chain::to(app).await;
    chain.server.tell(vec![inbound(vec![target(ENDPOINT, None, app)], &["west"])]);
    assert!(hear(chain.entry).await.is_err());
    chain.server.connections("inbound", 1).await;
    assert_eq!(failed(&chain.server)[0].1, Reason::NotAllowed);
    assert_eq!(failed(&chain.client)[0].1, Reason::FarEnd);

    let (gone, accepted) = (nobody().await, [chain.west.id("ns/shop/sa/cart")]);
    chain.client.tell(vec![outbound(vec![by_gateway("west", Tier::Remote, gone, &accepted)])]);
    assert!(hear(chain.entry).await.is_err());
    let unreachable = (Side::Calling, Reason::PlaceUnreachable, gone.to_string(), Some(name("west")));
    assert_eq!(failed(&chain.client), [unreachable]);

    chain.client.tell(vec![outbound(Vec::new())]);
    assert!(hear(chain.entry).await.is_err());
    assert_eq!(failed(&chain.client), [(Side::Calling, Reason::NowhereToGo, String::new(), None)]);
}

#[tokio::test]
async fn a_connection_that_makes_room_in_memory_is_told_of_as_a_limit_and_not_as_a_right() {
    let (listener, app) = listener().await;
    let chain = Chain::to(app).await;
    let mut client = TcpStream::connect(chain.entry).await.unwrap();
    client.write_all(b"x").await.unwrap();
    let (mut server, _) = listener.accept().await.unwrap();
    server.read_exact(&mut [0u8; 1]).await.unwrap();
    for open in chain.server.context.connections.open() {
        open.revoked.tell(TOO_MUCH);
    }
    let ended = &chain.server.connections("inbound", 1).await[0];
    assert_eq!(ended["reason"], TOO_MUCH.why);
    assert_eq!(failed(&chain.server)[0].1, Reason::OwnLimit);
}
