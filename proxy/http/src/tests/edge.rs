//! The limits for public clients.

use super::http2::{Client, serve_app};
use super::translation::read_body;
use super::*;
use crate::budget::{Purpose, Reservation};
use crate::{PeerBucket, ProxyErrorKind};
use http::{HeaderMap, Request, Response};
use tokio::time::Instant;

const HTTP2_START: &str = "PRI * HTTP/2.0||SM||\0\0\0\x04\0\0\0\0\0";
const GET: &str = "GET / HTTP/1.1|Host: a||";

#[tokio::test(start_paused = true)]
async fn slow_large_and_foreign_requests_end_their_connection() {
    for (request, seconds, status) in [
        ("", 10, None),
        ("PRI * HTTP/2.0||SM", 10, None),
        // After its preface a connection is idle. This client ignores GOAWAY, and gets 10 s more.
        (HTTP2_START, 85, None),
        ("SSH-2.0-OpenSSH|", 0, None),
        ("GET /a b HTTP/1.1||", 0, Some("400")),
        ("CONNECT a:1 HTTP/1.1||", 0, Some("403")),
        ("GET / HTTP/1.1|Ho", 10, Some("408")),
        ("PUT / HTTP/1.1|Content-Length: 2||a", 60, Some("408")),
        ("PUT / HTTP/1.1|Content-Length: 1048577||", 0, Some("413")),
        ("PUT / HTTP/1.1|Transfer-Encoding: chunked||1|a|100000|", 0, Some("413")),
    ] {
        let (proxy, _app) = TestProxy::edge(UpstreamProtocol::Http1);
        let (mut client, began) = (proxy.connect_edge(), Instant::now());
        send(&mut client, request).await;
        let reply = read_to_close(&mut client).await;
        let got = reply.strip_prefix(b"HTTP/1.1 ").map(|rest| str::from_utf8(&rest[..3]).unwrap());
        assert_eq!((began.elapsed().as_secs(), got), (seconds, status), "{request}");
    }
}

#[tokio::test(start_paused = true)]
async fn stream_has_the_same_limits_with_either_backend() {
    for protocol in [UpstreamProtocol::Http1, UpstreamProtocol::Http2] {
        let (mut proxy, app) = TestProxy::edge(protocol);
        proxy.limits.edge.as_mut().unwrap().max_body_bytes = Some(4);
        let _app = if protocol == UpstreamProtocol::Http2 { Ok(serve_app(app)) } else { Err(app) };
        let client = Client::new(proxy.connect_edge()).await;
        for (name, value, data, status) in [
            ("x", "", "1234", 408),
            ("x", "", "12345", 413),
            ("content-length", "5", "1", 413),
            ("host", "b", "1", 400),
        ] {
            let (response, mut body) = client.send(Request::post("https://a/").header(name, value), false);
            body.send_data(data.into(), false).unwrap();
            assert_eq!(within(response).await.unwrap().status(), status, "{protocol:?} {name}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn unread_response_frees_its_backend() {
    let (proxy, mut app) = TestProxy::edge(UpstreamProtocol::Http1);
    let (mut http1, http2) = (proxy.connect_edge(), Client::new(proxy.connect_edge()).await);
    send(&mut http1, GET).await;
    let _unread = http2.send(Request::get("https://a/"), true);
    for _ in 0..2 {
        let (mut server, began) = (app.accept().await, Instant::now());
        send(&mut server, "HTTP/1.1 200 OK||").await;
        assert!(within(server.write_all(&vec![b'a'; 4096 * KIB])).await.is_err());
        assert_eq!(began.elapsed().as_secs(), 60);
    }

    let (proxy, app) = TestProxy::edge(UpstreamProtocol::Http2);
    let (client, mut app) = (Client::new(proxy.connect_edge()).await, serve_app(app));
    let (response, _) = client.send(Request::get("https://a/"), true);
    let mut body = within(app.recv()).await.unwrap().2.send_response(Response::new(()), false).unwrap();
    body.send_data(vec![b'a'; 1024 * KIB].into(), true).unwrap();
    let mut response = within(response).await.unwrap();
    sleep(Duration::from_secs(61)).await;
    assert!(read_body(response.body_mut()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn connection_closes_when_idle_and_at_shutdown_but_not_during_a_request() {
    // The response comes after 100 s. This HTTP/2 client ignores GOAWAY, and gets 10 s more.
    for (is_http2, shutdown, closed) in
        [(false, 999, 175), (false, 120, 120), (false, 1, 100), (true, 999, 185), (true, 1, 110)]
    {
        let (proxy, mut app) = TestProxy::edge(UpstreamProtocol::Http1);
        let (mut client, began) =
            (proxy.connect_edge_until(sleep(Duration::from_secs(shutdown))), Instant::now());
        send(&mut client, if is_http2 { HTTP2_START } else { GET }).await;
        if is_http2 {
            client.write_all(b"\0\0\x06\x01\x05\0\0\0\x01\x82\x86\x84\x01\x01a").await.unwrap();
        }
        let mut server = app.accept().await;
        sleep(Duration::from_secs(100)).await;
        send(&mut server, "HTTP/1.1 200 OK|Content-Length: 4||done").await;
        assert!(read_to_close(&mut client).await.windows(4).any(|part| part == b"done"));
        assert_eq!(began.elapsed().as_secs(), closed);
    }
}

#[tokio::test(start_paused = true)]
async fn errors_of_the_proxy_and_of_a_called_sidecar_lose_their_details() {
    let error = ProxyError::new(ProxyErrorKind::Denied, "secret");
    let (proxy, mut app) = TestProxy::edge(UpstreamProtocol::Http1);
    let refusing = TestProxy { overload: Some(error.clone()), ..proxy.clone() };
    let mut clients = [refusing.connect_edge(), proxy.connect_edge()];
    for client in &mut clients {
        send(client, GET).await;
    }
    send(&mut app.accept().await, &error.to_http1(true)).await;
    for client in &mut clients {
        let reply = received(client).await;
        assert!(reply.contains("error=http_request_denied") && !reply.contains("secret"), "{reply}");
    }

    let (proxy, app) = TestProxy::edge(UpstreamProtocol::Http2);
    let (client, mut app) = (Client::new(proxy.connect_edge()).await, serve_app(app));
    let (response, _body) = client.post(HeaderMap::new());
    within(app.recv()).await.unwrap().2.send_response(error.to_http2(true), true).unwrap();
    let headers = format!("{:?}", within(response).await.unwrap().headers());
    assert!(headers.contains("grpc-status") && !headers.contains("secret"), "{headers}");
}

#[tokio::test(start_paused = true)]
async fn silent_client_does_not_delay_a_shutdown() {
    let ((proxy, _app), began) = (TestProxy::edge(UpstreamProtocol::Http1), Instant::now());
    read_to_close(&mut proxy.connect_edge_until(async {})).await;
    assert_eq!(began.elapsed().as_secs(), 1);
}

#[tokio::test(start_paused = true)]
async fn clients_behind_a_trusted_proxy_have_separate_buffer_shares() {
    let cookie = "a".repeat(40 * KIB);
    let request = format!("GET / HTTP/1.1|Host: a|Cookie: {cookie}||");
    let fill_share = |peer| {
        let mut share = Reservation::new(Some(PeerBucket(peer)));
        assert!(share.try_cover(16 * 1024 * KIB, Purpose::Head), "the share of {peer} is in use");
        share
    };
    let (mut proxy, mut app) = TestProxy::edge(UpstreamProtocol::Http1);
    (proxy.limits.peer, proxy.forwarded_peer) = (Some(PeerBucket(0)), Some(PeerBucket(1)));
    let _heavy_client = fill_share(1);
    let (mut http1, http2) = (proxy.connect_edge(), Client::new(proxy.connect_edge()).await);
    send(&mut http1, &request).await;
    assert!(received(&mut http1).await.starts_with("HTTP/1.1 503 "));
    let (response, _) = http2.send(Request::get("https://a/").header("cookie", cookie), true);
    assert_eq!(within(response).await.unwrap().status(), 503);

    proxy.forwarded_peer = Some(PeerBucket(2));
    let mut other = proxy.connect_edge();
    send(&mut other, &request).await;
    let mut server = app.accept().await;
    assert!(received(&mut server).await == request);
    // The waiting request takes nothing from the trusted proxy's share.
    fill_share(0);
}

#[tokio::test(start_paused = true)]
async fn upload_gets_the_configured_window() {
    let (proxy, _app) = TestProxy::edge(UpstreamProtocol::Http1);
    let client = Client::new(proxy.connect_edge()).await;
    let (_response, mut body) = client.post(HeaderMap::new());
    body.reserve_capacity(1024 * KIB);
    settle().await;
    assert_eq!(body.capacity(), 128 * KIB);
}

#[tokio::test(start_paused = true)]
async fn upload_is_discarded_for_a_limited_time_after_an_early_response() {
    use UpstreamProtocol::{Http1, Http2};
    // Without a backend, the proxy itself refuses the declared length.
    for (backend, pause, reset_after) in
        [(None, 4, 30), (None, 9, 5), (Some(Http1), 4, 30), (Some(Http2), 4, 30)]
    {
        let (proxy, mut app) = TestProxy::edge(backend.unwrap_or(Http1));
        let client = Client::new(proxy.connect_edge()).await;
        let length = if backend.is_some() { 1024 * KIB } else { 2048 * KIB };
        let (response, mut body) =
            client.send(Request::post("https://a/").header("content-length", length), false);
        if backend == Some(Http1) {
            let mut server = app.accept().await;
            received(&mut server).await;
            send(&mut server, "HTTP/1.1 413 Too Large|Connection: close|Content-Length: 0||").await;
        } else if backend == Some(Http2) {
            let refusal = Response::builder().status(413).body(()).unwrap();
            within(serve_app(app).recv()).await.unwrap().2.send_response(refusal, true).unwrap();
        }
        assert_eq!(within(response).await.unwrap().status(), 413);
        let began = Instant::now();
        let reason = loop {
            body.send_data(vec![b'a'; 100 * KIB].into(), false).unwrap();
            let reset = std::future::poll_fn(|cx| body.poll_reset(cx));
            if let Ok(reason) = timeout(Duration::from_secs(pause), reset).await {
                break reason.unwrap();
            }
        };
        assert_eq!((reason, began.elapsed().as_secs()), (h2::Reason::NO_ERROR, reset_after), "{backend:?}");
    }
}
