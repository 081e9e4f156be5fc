//! HTTP/1: the identity header, limits, the buffer budget and refusals.

use super::*;
use crate::budget::{FREE_BYTES, exhaust, reserved_bytes};
use crate::{ProxyErrorKind, refuse};

const OK: &str = "HTTP/1.1 204 No Content||";

/// What the application receives of a request, which is sent in parts of `step` bytes.
async fn forwarded(value: Option<&'static str>, request: &str, step: usize) -> String {
    let (proxy, mut app) = TestProxy::with_identity(value);
    let mut client = proxy.connect_http1();
    for part in request.replace('|', "\r\n").as_bytes().chunks(step) {
        client.write_all(part).await.unwrap();
        settle().await;
    }
    received(&mut app.accept().await).await
}

#[tokio::test(start_paused = true)]
async fn identity_header_replaces_what_the_client_sent() {
    for (headers, expected) in [
        ("", ""),
        ("X-Callers: a|x-caller:b|A:  1 |X_CALLER: c|", "X-Callers: a|A:  1 |"),
        ("Connection: X_Caller|", ""),
        ("Connection: x-caller, keep-alive,X-Caller , a|", "Connection: keep-alive, a|"),
        ("Connection: close|X-Caller: a|", ""),
        ("Connection: Upgrade, HTTP2-Settings|Upgrade: h2c|HTTP2-Settings: AA|A: 1|", "A: 1|"),
        ("Connection: Upgrade|Upgrade: H2C, websocket|", "Connection: Upgrade|Upgrade: websocket|"),
        ("Connection: Upgrade|Upgrade: TLS/1.2|", ""),
        ("Connection: Upgrade|Upgrade:  websocket|", "Connection: Upgrade|Upgrade:  websocket|"),
    ] {
        let request = format!("GET / HTTP/1.1|{headers}|");
        assert_eq!(
            forwarded(Some("web"), &request, KIB).await,
            format!("GET / HTTP/1.1|{expected}x-caller: web||")
        );
        assert_eq!(forwarded(None, &request, KIB).await, format!("GET / HTTP/1.1|{expected}|"));
    }
    let bare_lf = forwarded(Some("web"), "PUT / HTTP/1.0\nX-Caller: a\nContent-Length: 2\n\nok", KIB).await;
    assert_eq!(bare_lf, "PUT / HTTP/1.0\nContent-Length: 2\nx-caller: web\n\nok");
}

#[tokio::test(start_paused = true)]
async fn identity_header_is_removed_from_trailers_in_any_split() {
    let start = "PUT / HTTP/1.1|Transfer-Encoding: chunked||b|X-Caller: a|0|";
    for (trailers, expected) in [
        ("", ""),
        ("X-Caller: a|", ""),
        ("A:|x_caller: b|X-Callers: c|X-CALLER:|B: 2|", "A:|X-Callers: c|B: 2|"),
    ] {
        for step in [1, 2, 7, KIB] {
            let request = format!("{start}{trailers}|GET /next HTTP/1.1||");
            assert_eq!(forwarded(None, &request, step).await, format!("{start}{expected}|"));
        }
    }
}

/// Many servers answer CONNECT with 200 like any request, and then read the tunnel's bytes as further requests.
#[tokio::test(start_paused = true)]
async fn connect_is_denied_with_an_identity_header() {
    let (proxy, app) = TestProxy::with_identity(Some("web"));
    let mut client = proxy.connect_http1();
    send(&mut client, "CONNECT cart:80 HTTP/1.1||").await;
    assert!(received(&mut client).await.starts_with("HTTP/1.1 403 "));
    assert!(app.0.is_empty());
}

#[tokio::test(start_paused = true)]
async fn errors_name_the_limit_and_its_flag() {
    let (mut proxy, mut app) = TestProxy::new();
    proxy.limits = Limits { max_head_bytes: 100, max_headers: 2, ..Limits::DEFAULT };
    for (headers, details) in [
        (format!("A: {}|", "a".repeat(100)), "larger than 100 bytes (--http-max-head-bytes)"),
        ("A: 1|".repeat(3), "more than 2 headers (--http-max-headers)"),
    ] {
        let mut client = proxy.connect_http1();
        send(&mut client, &format!("GET / HTTP/1.1|{headers}|")).await;
        let response = received(&mut client).await;
        assert!(response.starts_with("HTTP/1.1 431 ") && response.contains(details), "{response}");

        let mut client = proxy.connect_http1();
        send(&mut client, "GET / HTTP/1.1||").await;
        let mut server = app.accept().await;
        send(&mut server, &format!("HTTP/1.1 200 OK|{headers}|")).await;
        let response = received(&mut client).await;
        assert!(response.starts_with("HTTP/1.1 502 ") && response.contains(details), "{response}");
    }
}

#[tokio::test(start_paused = true)]
async fn slow_head_gets_408() {
    let (proxy, _app) = TestProxy::new();
    let mut client = proxy.connect_http1();
    send(&mut client, "GET / HTTP/1.1|A: ").await;
    assert!(read_to_close(&mut client).await.starts_with(b"HTTP/1.1 408 "));
}

#[tokio::test(start_paused = true)]
async fn slow_heads_of_one_peer_leave_the_budget_to_others() {
    let (mut proxy, mut app) = TestProxy::new();
    let cookie = format!("Cookie: {}|", "a".repeat(100 * KIB));
    let request = format!("GET / HTTP/1.1|{cookie}|");
    proxy.limits.peer = Some(crate::PeerBucket(1));
    let mut slow: Vec<_> = (0..700).map(|_| proxy.connect_http1()).collect();
    for client in &mut slow {
        send(client, &format!("GET / HTTP/1.1|{cookie}")).await;
    }
    settle().await;
    let mut refused = proxy.connect_http1();
    send(&mut refused, &request).await;
    assert!(received(&mut refused).await.starts_with("HTTP/1.1 503 "));
    proxy.limits.peer = Some(crate::PeerBucket(2));
    let mut other = proxy.connect_http1();
    send(&mut other, &request).await;
    assert!(received(&mut app.accept().await).await == request);
}

#[tokio::test(start_paused = true)]
async fn large_heads_get_503_while_the_budget_is_exhausted() {
    let (proxy, mut app) = TestProxy::new();
    let cookie = format!("Cookie: {}|", "a".repeat(40 * KIB));
    let request = format!("GET / HTTP/1.1|{cookie}|");
    let others = exhaust(64 * KIB);
    let (mut slow, mut refused) = (proxy.connect_http1(), proxy.connect_http1());
    send(&mut slow, &format!("GET / HTTP/1.1|{cookie}")).await;
    settle().await;
    send(&mut refused, &request).await;
    assert!(received(&mut refused).await.starts_with("HTTP/1.1 503 "));

    // The first client's share returns with its connection, and the second's with its refusal.
    drop(slow);
    let mut client = proxy.connect_http1();
    settle().await;
    send(&mut client, &request).await;
    let mut server = app.accept().await;
    assert!(received(&mut server).await == request);
    send(&mut server, OK).await;
    assert_eq!(received(&mut client).await, OK);

    // An idle connection holds no share. A small request needs none, but its large response head does.
    assert_eq!(reserved_bytes(), others.capacity() - FREE_BYTES);
    let _rest = exhaust(0);
    send(&mut client, "GET / HTTP/1.1||").await;
    assert_eq!(received(&mut server).await, "GET / HTTP/1.1||");
    send(&mut server, &format!("HTTP/1.1 200 OK|{cookie}")).await;
    assert!(received(&mut client).await.starts_with("HTTP/1.1 503 "));
}

#[tokio::test(start_paused = true)]
async fn upload_passes_without_a_replay_copy_while_the_budget_is_exhausted() {
    let request = format!("PUT / HTTP/1.1|Content-Length: {}||{}", 64 * KIB, "a".repeat(64 * KIB));
    for is_exhausted in [false, true] {
        let _others = is_exhausted.then(|| exhaust(0));
        let (proxy, mut app) = TestProxy::new();
        let mut client = proxy.connect_http1();
        send(&mut client, "GET / HTTP/1.1||").await;
        let mut server = app.accept().await;
        received(&mut server).await;
        send(&mut server, OK).await;
        // An upload reuses a connection only once the server has kept it open.
        sleep(Duration::from_millis(100)).await;
        send(&mut client, &request).await;
        assert!(received(&mut server).await == request);
        drop(server);
        settle().await;
        assert_eq!(app.0.is_empty(), is_exhausted, "only a request with a copy is retried");
    }
}

#[tokio::test(start_paused = true)]
async fn refusal_fits_the_protocol_and_ends_in_time() {
    async fn answer(first_bytes: &str) -> (bool, String) {
        let (mut client, mut stream) = duplex(KIB);
        send(&mut client, first_bytes).await;
        let is_answered =
            within(refuse(&mut stream, ProxyError::new(ProxyErrorKind::ConnectionLimit, "full"))).await;
        (is_answered, received(&mut client).await)
    }
    let (is_answered, response) = answer("GET / HTTP/1.1||").await;
    assert!(
        is_answered && response.starts_with("HTTP/1.1 503 ") && response.ends_with("||full\n"),
        "{response}"
    );
    assert!(answer("HEAD / HTTP/1.1||").await.1.ends_with("||"));
    for other in ["", "GE", "\x16\x03\x01"] {
        assert_eq!(answer(other).await, (false, String::new()));
    }
}
