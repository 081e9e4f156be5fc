//! Limits, invalid messages and the proxy's own error responses.

use super::*;
use sealane_route::access::{AccessRule, PolicyMode};

/// An HTTP/1 head with this start and `count` more headers.
fn head_with_headers(start: &str, count: usize) -> String {
    let lines: Vec<String> = (0..count).map(|index| format!("X-{index}: a|")).collect();
    format!("{start}|{}|", lines.concat())
}

/// Adds `count` headers whose values have `size` bytes.
fn add_headers(map: &mut HeaderMap, count: usize, size: usize) {
    for index in 0..count {
        let name = HeaderName::from_bytes(format!("x-{index}").as_bytes()).unwrap();
        map.insert(name, HeaderValue::from_str(&"a".repeat(size)).unwrap());
    }
}

/// Case 8: large HTTP/1 heads pass in both directions.
#[tokio::test]
async fn large_http1_heads_pass() {
    let (mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let mut client = mesh.connect().await;
    let cookie = "a".repeat(120 * KIB);
    for (request, response) in [
        (
            format!("GET / HTTP/1.1|Host: cart|Cookie: {cookie}||"),
            format!("HTTP/1.1 204 No Content|Set-Cookie: {cookie}||"),
        ),
        (
            head_with_headers("GET / HTTP/1.1|Host: cart", 999),
            head_with_headers("HTTP/1.1 204 No Content", 1000),
        ),
        (format!("GET /?q={} HTTP/1.1|Host: cart||", "a".repeat(9 * KIB)), OK.to_owned()),
    ] {
        let server = app.exchange(&mut client, &request, &response).await;
        app.release(server);
    }
}

/// Case 8: an HTTP/1 head above a limit gets 431, and harms no other connection.
#[tokio::test]
async fn oversized_http1_head_gets_431() {
    let (mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let mut other = mesh.connect().await;
    for request in [
        format!("GET / HTTP/1.1|Host: cart|Cookie: {}||", "a".repeat(128 * KIB)),
        head_with_headers("GET / HTTP/1.1|Host: cart", 1000),
    ] {
        let mut client = mesh.send(&request).await;
        client.expect_proxy_error(431, "http_request_error").await;
        client.read_to_close().await;
        app.assert_no_request();
    }
    app.exchange(&mut other, GET, OK).await;
}

/// Case 8: large HTTP/2 heads pass in both directions. One above the limit fails only its own stream.
#[tokio::test]
async fn large_http2_heads_pass_up_to_the_limit() {
    let (_mesh, mut app, client) = H2App::meshed(MultiplexMode::Sessions).await;
    let path = format!("/?q={}", "a".repeat(9 * KIB));
    let mut fields = headers(&[("cookie", "a".repeat(40 * KIB).as_str())]);
    add_headers(&mut fields, 150, 400);
    let mut request = h2_request(Method::GET, &path);
    *request.headers_mut() = fields.clone();
    let (response, _send) = client.open(request, true).await;
    let (request, mut respond) = app.accept().await;
    assert!(request.uri().path_and_query().unwrap().as_str() == path && *request.headers() == fields);
    let mut head = Response::new(());
    *head.headers_mut() = fields.clone();
    respond.send_response(head, true).unwrap();
    assert!(*response_head(response).await.headers() == fields);

    let mut request = h2_request(Method::GET, "/");
    add_headers(request.headers_mut(), 130, KIB);
    assert_eq!(client.call(request).await.status(), 431);
    app.assert_round_trip(&client).await;
}

/// Limits: one client connection can have 1,024 open streams.
#[tokio::test]
async fn client_can_open_1024_streams() {
    let (_mesh, mut app, client) = H2App::meshed(MultiplexMode::Sessions).await;
    app.assert_round_trip(&client).await;
    let mut open = Vec::new();
    for _ in 0..1024 {
        let (response, send) = client.open(grpc_request(), true).await;
        open.push((response, send, app.accept().await));
    }
    for (_, _, (_, respond)) in &mut open {
        respond.send_response(Response::new(()), true).unwrap();
    }
    for (response, _, _) in open {
        assert_eq!(response_head(response).await.status(), 200);
    }
}

/// Cases 14 and 15: a request head with ambiguous framing gets 400 and a close, and reaches no application.
#[tokio::test]
async fn ambiguous_request_head_gets_400() {
    let (mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    for framing in [
        "Transfer-Encoding: chunked|Transfer-Encoding: chunked",
        "Content-Length: 2|Transfer-Encoding: chunked",
        "Transfer-Encoding: chunked|Content-Length: 2",
        "Transfer-Encoding: chunked, identity",
        "Transfer-Encoding: xchunked",
        "Transfer-Encoding : chunked",
        "Transfer-Encoding:| chunked",
        "Content-Length: 2|Content-Length: 3",
        "Content-Length: +2",
        "Content-Length: 0x2",
        "Content-Length: 18446744073709551618",
    ] {
        let mut client = mesh.send(&format!("POST / HTTP/1.1|Host: cart|{framing}||2|ok|0||{GET}")).await;
        client.expect_proxy_error(400, "http_request_error").await;
        assert!(!client.read_to_close().await.0.contains("HTTP/1.1 "), "{framing}: a second response");
        app.assert_no_request();
    }
}

/// Request smuggling: a request with invalid chunks gets 400 and a close, and is never complete at the application.
#[tokio::test]
async fn invalid_chunk_gets_400() {
    let (mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let head = "POST / HTTP/1.1|Host: cart|Transfer-Encoding: chunked||";
    for chunk in ["zz|ok|", "|", "2\nok|", "2|ok\n", "2|okay|", "2;a\nb|ok|", "10000000000000002|ok|"] {
        let mut client = mesh.send(head).await;
        let mut server = app.expect(head).await;
        client.send(&format!("{chunk}0||{GET}")).await;
        client.expect_proxy_error(400, "http_request_error").await;
        client.read_to_close().await;
        let (received, _) = server.read_to_close().await;
        assert!(!received.contains("\r\n\r\n") && !received.contains("GET"), "{chunk:?}: {received:?}");
    }
}

/// Own errors: a response that cannot be parsed becomes 502.
#[tokio::test]
async fn invalid_response_gets_502() {
    let (mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    for response in ["not HTTP||", "HTTP/1.1 2xx OK||"] {
        let mut client = mesh.send(GET).await;
        let mut server = app.expect(GET).await;
        server.send(response).await;
        client.expect_proxy_error(502, "http_protocol_error").await;
        server.expect_closed().await;
    }
}

/// Asserts the proxy's own error for an HTTP/1 request, an HTTP/2 request and a gRPC call.
async fn expect_error_in_all_protocols(mesh: &TestMesh, status: u16, grpc_status: &str, error: &str) {
    mesh.send(GET).await.expect_proxy_error(status, error).await;
    let client = mesh.connect_h2().await;
    let plain = client.call(h2_request(Method::GET, "/")).await;
    let grpc = client.call(grpc_request()).await;
    assert_eq!((plain.status().as_u16(), grpc.status().as_u16()), (status, 200));
    for response in [&plain, &grpc] {
        let proxy_status = response.headers()["proxy-status"].to_str().unwrap();
        assert!(proxy_status.starts_with(&format!("sealane; error={error}")), "{proxy_status}");
    }
    assert_eq!(grpc.headers()["content-type"], "application/grpc");
    assert_eq!(grpc.headers()["grpc-status"], grpc_status);
    assert!(grpc.headers().contains_key("grpc-message"));
    assert!(grpc.body().is_end_stream());
}

/// Case 33: a service without endpoints gives 503, or UNAVAILABLE.
#[tokio::test]
async fn service_without_endpoints_is_unavailable() {
    let (mut mesh, _app) = RawApp::meshed(MultiplexMode::Sessions).await;
    mesh.endpoints.clear();
    mesh.configure();
    expect_error_in_all_protocols(&mesh, 503, "14", "destination_unavailable").await;
    mesh.expect_requests(503, "", 2).await;
    mesh.expect_requests(200, "14", 1).await;
}

/// Case 33: an application that refuses connections gives 503, or UNAVAILABLE.
#[tokio::test]
async fn stopped_application_is_unavailable() {
    let app = closed_address();
    join_all(MODES.map(|mode| async move {
        let mesh = TestMesh::with_mode(app, mode).await;
        expect_error_in_all_protocols(&mesh, 503, "14", "destination_unavailable").await;
    }))
    .await;
}

#[tokio::test]
async fn error_explains_stopped_applications_once() {
    let app = closed_address();
    let mesh = TestMesh::new(&[app; 3], Topology::Direct, MultiplexMode::Dedicated).await;
    let mut client = mesh.send(GET).await;
    let head = within("a response", client.read_head()).await.unwrap();
    assert_eq!(head.matches("accepts no connections on its port").count(), 1, "{head}");
    assert!(head.contains(" attempts)"), "{head}");
}

/// Case 33: an AccessPolicy that denies the caller gives 403, or PERMISSION_DENIED.
#[tokio::test]
async fn denied_caller_gets_403() {
    for mode in MODES {
        let (mut mesh, mut app) = RawApp::meshed(mode).await;
        let rules = vec![AccessRule { namespaces: vec!["pay".to_owned()], ..AccessRule::default() }];
        let policy = AccessPolicy::new("shop/only-pay", PolicyMode::Enforce, rules);
        mesh.access = AccessTable::from_iter([policy]);
        mesh.configure();
        expect_error_in_all_protocols(&mesh, 403, "7", "http_request_denied").await;
        app.assert_no_request();
    }
}

#[tokio::test]
async fn client_above_the_connection_limit_gets_503() {
    let (mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let context = &mesh.chain.client.context;
    context.metrics.requests.connections.set(context.max_outbound.try_into().unwrap());
    mesh.send(GET).await.expect_proxy_error(503, "connection_limit_reached").await;
    context.metrics.requests.connections.dec();
    app.exchange(&mut mesh.connect().await, GET, OK).await;
}
