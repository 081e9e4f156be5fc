//! HTTP/1 clients that send their FIN while the application has not answered.

use super::*;

#[tokio::test]
async fn closed_client_frees_its_place_and_a_half_closed_one_gets_its_response() {
    let (mut mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    mesh.set_routing(&[policy("circuitBreaker: {maxRequests: 1}")], &[]);
    let leaving = mesh.send(GET).await;
    let mut hanging = app.expect(GET).await;
    mesh.send(GET).await.expect_proxy_error(503, "connection_limit_reached").await;
    drop(leaving);
    hanging.expect_eof().await;
    let mut client = mesh.send(GET).await;
    client.half_close().await;
    let mut server = app.expect(GET).await;
    server.expect_eof().await;
    advance(Duration::from_millis(1500)).await;
    server.send(OK).await;
    client.expect(OK).await;
}

/// The kernel of a client that has left sends such a reset in answer to a TCP keepalive.
#[tokio::test]
async fn reset_after_the_fin_ends_the_request() {
    let (mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let mut client = mesh.send(GET).await;
    let mut hanging = app.expect(GET).await;
    client.half_close().await;
    hanging.expect_eof().await;
    client.reset();
    advance(Duration::from_secs(1)).await;
    mesh.expect_requests(0, "", 1).await;
}
