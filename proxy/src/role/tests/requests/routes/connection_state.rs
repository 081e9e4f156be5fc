//! What an earlier request did to an HTTP/1 connection changes neither the routing of later requests nor a pod's health.

use super::*;

const LOGIN: &str = "GET / HTTP/1.1|Host: cart|Authorization: NTLM x||";

#[tokio::test]
async fn authenticated_connection_carries_only_the_requests_for_its_backend() {
    let (mut mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let rules = "{matches: [{path: {value: /orders}}], backendRefs: [{name: orders, port: 80}]}, {backendRefs: [CART]}";
    mesh.set_routing(&[http_route(rules)], &[("orders", &[named_app("orders").await])]);
    let mut client = mesh.connect().await;
    let mut pinned = app.exchange(&mut client, LOGIN, OK).await;
    for request in [GET, LOGIN] {
        assert_eq!(client.call(&request.replacen('/', "/orders", 1)).await, "orders");
        client.send(POST).await;
        pinned.expect(POST).await;
        pinned.send(OK).await;
        client.expect(OK).await;
    }
    // The pinned requests have the same labels as the first.
    mesh.expect_requests(200, "", 3).await;
    drop(pinned);
    client.expect_eof().await;
}

#[tokio::test]
async fn authenticated_connection_keeps_its_backend_of_a_weighted_rule() {
    let (mut mesh, _app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let rules = "{backendRefs: [{name: a, port: 80}, {name: b, port: 80}]}";
    mesh.set_routing(&[http_route(rules)], &[("a", &[named_app("a").await]), ("b", &[named_app("b").await])]);
    let mut client = mesh.connect().await;
    let first = client.call(LOGIN).await;
    assert!(first == "a" || first == "b", "{first}");
    for _ in 0..20 {
        assert_eq!(client.call(GET).await, first);
    }
}

#[tokio::test]
async fn repetition_after_a_closing_connection_ejects_no_pod() {
    let (mut mesh, _app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let mut closing = RawApp::start().await;
    let objects = [
        http_route("{backendRefs: [{name: a, port: 80}]}"),
        policy("circuitBreaker: {consecutiveErrors: 1}"),
    ];
    mesh.set_routing(&objects, &[("a", &[closing.address, named_app("ok").await])]);
    let lost = tokio::spawn(async move {
        loop {
            let mut server = closing.expect(GET).await;
            server.send(OK).await;
            if server.read_head().await.is_some() {
                return;
            }
        }
    });
    let mut client = mesh.connect().await;
    while !lost.is_finished() {
        assert_eq!(client.call(GET).await, "ok");
    }
    lost.await.unwrap();
    assert_eq!(mesh.chain.client.context.metrics.ejections.get(), 0);
}
