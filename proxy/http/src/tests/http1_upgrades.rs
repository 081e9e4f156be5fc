//! HTTP/1: no upgrade hides later requests from the proxy.

use super::*;

const OK: &str = "HTTP/1.1 204 No Content||";
const H2C_OFFER: &str = "Connection: Upgrade, HTTP2-Settings|Upgrade: h2c|HTTP2-Settings: AA|";
const DOCKER_SESSION: &str = "POST /session HTTP/1.1|Connection: Upgrade|Upgrade: h2c|Content-Length: 0||";

/// Returns what the application and the client receive.
async fn exchange((proxy, mut app): (TestProxy, TestApp), request: &str, response: &str) -> (String, String) {
    let mut client = proxy.connect_http1();
    send(&mut client, request).await;
    let mut server = app.accept().await;
    let forwarded = received(&mut server).await;
    send(&mut server, response).await;
    (forwarded, received(&mut client).await)
}

#[tokio::test(start_paused = true)]
async fn offers_of_protocols_that_carry_requests_are_removed() {
    for (method, headers, expected) in [
        ("GET", H2C_OFFER, ""),
        ("POST", H2C_OFFER, ""),
        ("GET", "upgrade:H2C|", ""),
        ("GET", "Connection: close|Upgrade: h2c-14,|", ""),
        ("GET", "Upgrade: TLS/1.0, HTTP/1.1|Connection: keep-alive, Upgrade|", "Connection: keep-alive|"),
        ("POST", "Upgrade: HTTP/2.0|Connection: Upgrade|", ""),
        ("GET", "Connection: Upgrade|Upgrade: h2c|Upgrade: a, h2|", "Connection: Upgrade|Upgrade: a|"),
        ("POST", "Connection: Upgrade|Upgrade:  SPDY/3.1|", "Connection: Upgrade|Upgrade:  SPDY/3.1|"),
    ] {
        let request = |headers| format!("{method} / HTTP/1.1|A: 1|{headers}b:2||");
        assert_eq!(exchange(TestProxy::new(), &request(headers), OK).await.0, request(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn switch_that_was_not_offered_gets_502() {
    for (offer, protocol) in [("", "a"), (H2C_OFFER, "h2c"), (H2C_OFFER, "a"), ("Upgrade: websocket|", "H2C")]
    {
        for proxy in [TestProxy::new(), TestProxy::with_identity(None)] {
            let switch = format!("HTTP/1.1 101 Go|Upgrade: {protocol}||");
            let (_, response) = exchange(proxy, &format!("GET / HTTP/1.1|{offer}|"), &switch).await;
            assert!(response.starts_with("HTTP/1.1 502 "), "{offer}: {response}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn docker_session_is_a_tunnel_unless_the_port_accepts_only_http() {
    let switch = "HTTP/1.1 101 Go|Upgrade: h2c||";
    let (request, response) = exchange(TestProxy::new(), DOCKER_SESSION, switch).await;
    assert_eq!((&*request, &*response), (DOCKER_SESSION, switch));
    for (path, is_tunnel) in [("/v1.47/grpc", true), ("/orders", false), ("/sessions", false)] {
        let (_, response) =
            exchange(TestProxy::new(), &DOCKER_SESSION.replace("/session", path), switch).await;
        assert_eq!(response == switch, is_tunnel, "{path}");
    }
    let (request, response) = exchange(TestProxy::with_identity(None), DOCKER_SESSION, switch).await;
    assert_eq!(request, "POST /session HTTP/1.1|Content-Length: 0||");
    assert!(response.starts_with("HTTP/1.1 502 "), "{response}");
}
