//! HTTP/2 and gRPC: streams, trailers, resets and flow control.

use super::*;
use h2::Reason;
use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering};

const PREFACE: &str = "PRI * HTTP/2.0||SM||";
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

/// A frame, for what the `h2` crate does not send or show.
struct Frame {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: Vec<u8>,
}

async fn send_frame(conn: &mut RawConn, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    let mut frame = vec![length[1], length[2], length[3], kind, flags];
    frame.extend_from_slice(&stream.to_be_bytes());
    frame.extend_from_slice(payload);
    conn.send_bytes(&frame).await;
}

/// Reads up to the next frame of this kind, and acknowledges SETTINGS. Panics on PING and GOAWAY.
async fn next_frame(conn: &mut RawConn, kind: u8) -> Frame {
    loop {
        let head = conn.read_bytes(9).await;
        let payload = conn.read_bytes(u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize).await;
        let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]);
        let frame = Frame { kind: head[3], flags: head[4], stream, payload };
        assert!(![PING, GOAWAY].contains(&frame.kind), "unexpected frame of type {}", frame.kind);
        if frame.kind == SETTINGS && frame.flags & ACK == 0 {
            send_frame(conn, SETTINGS, ACK, 0, &[]).await;
        }
        if frame.kind == kind {
            return frame;
        }
    }
}

async fn connect_raw(mesh: &TestMesh, bytewise: bool) -> RawConn {
    let mut client = mesh.connect().await;
    client.bytewise = bytewise;
    client.send(PREFACE).await;
    send_frame(&mut client, SETTINGS, 0, 0, &[]).await;
    client
}

/// The HPACK block of `POST http://<authority>/`.
fn post_block(authority: &str) -> Vec<u8> {
    let mut block = vec![0x83, 0x86, 0x84, 0x01, u8::try_from(authority.len()).unwrap()];
    block.extend_from_slice(authority.as_bytes());
    block
}

/// Cases 9 to 12 and 16: heads pass unchanged, and keep their END_STREAM.
#[tokio::test]
async fn heads_pass_unchanged() {
    let fields = headers(&[("trace_id", "1"), ("x-forwarded-proto", "https"), ("x-a", "2"), ("x-a", "1")]);
    for mode in MODES {
        let (_mesh, mut app, client) = H2App::meshed(mode).await;
        for (method, status) in [(Method::GET, 304), (Method::HEAD, 200), (Method::POST, 204)] {
            let mut request = h2_request(method.clone(), "/a/../f?name=a%26b");
            *request.headers_mut() = fields.clone();
            let uri = request.uri().clone();
            let (response, _send) = client.open(request, true).await;
            let (request, mut respond) = app.accept().await;
            assert_eq!((request.method(), request.uri(), request.headers()), (&method, &uri, &fields));
            assert!(request.body().is_end_stream());

            let mut head = Response::new(());
            *head.status_mut() = ::http::StatusCode::from_u16(status).unwrap();
            *head.headers_mut() = fields.clone();
            respond.send_response(head, true).unwrap();
            let response = response_head(response).await;
            assert_eq!((response.status().as_u16(), response.headers()), (status, &fields));
            assert!(response.body().is_end_stream());
        }
    }
}

/// Cases 17, 23 and 32: messages pass at once in both directions, followed by large trailers.
#[tokio::test]
async fn bidirectional_stream_ends_with_trailers() {
    let details = "A".repeat(20 * KIB);
    let trailers = headers(&[("grpc-status", "9"), ("grpc-status-details-bin", details.as_str())]);
    for mode in MODES {
        let (mesh, mut app, client) = H2App::meshed(mode).await;
        let (mut caller, mut server) = app.open_stream(&client).await;
        for _ in 0..3 {
            server.send_to(&mut caller, "question").await;
            caller.send_to(&mut server, "answer").await;
        }
        caller.send.send_trailers(headers(&[("x-sum", "1")])).unwrap();
        assert_eq!(read_body(&mut server.recv).await.unwrap().1, Some(headers(&[("x-sum", "1")])));
        server.send_to(&mut caller, "after the request").await;
        server.send.send_trailers(trailers.clone()).unwrap();
        assert_eq!(read_body(&mut caller.recv).await.unwrap().1.as_ref(), Some(&trailers));
        mesh.expect_requests(200, "9", 1).await;
    }
}

/// Large bodies: an upload and a download at the same time arrive intact.
#[tokio::test]
async fn large_bodies_arrive_intact() {
    let body = payload(3 * MIB);
    for mode in MODES {
        let (_mesh, mut app, client) = H2App::meshed(mode).await;
        let (mut caller, mut server) = app.open_stream(&client).await;
        caller.send.send_data(body.clone(), true).unwrap();
        server.send.send_data(body.clone(), true).unwrap();
        let (uploaded, downloaded) = tokio::join!(read_body(&mut server.recv), read_body(&mut caller.recv));
        assert!(body == uploaded.unwrap().0, "{mode:?}: the upload differs");
        assert!(body == downloaded.unwrap().0, "{mode:?}: the download differs");
    }
}

/// Cases 4 and 18: a reset reaches the other end with its code, and the connection stays.
#[tokio::test]
async fn resets_pass_in_both_directions() {
    for mode in MODES {
        let (_mesh, mut app, client) = H2App::meshed(mode).await;
        let (mut caller, mut server) = app.open_stream(&client).await;
        caller.send.send_reset(Reason::CANCEL);
        let reason = within("a reset", poll_fn(|cx| server.send.poll_reset(cx))).await;
        assert_eq!(reason.unwrap(), Reason::CANCEL);

        let (mut caller, mut server) = app.open_stream(&client).await;
        server.send_to(&mut caller, "half").await;
        server.send.send_reset(Reason::INTERNAL_ERROR);
        assert_eq!(read_body(&mut caller.recv).await.unwrap_err().reason(), Some(Reason::INTERNAL_ERROR));
        app.assert_round_trip(&client).await;
    }
}

/// Case 18: the stream fails if the application's connection closes during the response.
#[tokio::test]
async fn truncated_response_fails_the_stream() {
    let (mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let client = mesh.connect_h2().await;
    let (response, _send) = client.open(h2_request(Method::GET, "/"), true).await;
    let mut server = app.expect(PREFACE).await;
    send_frame(&mut server, SETTINGS, 0, 0, &[]).await;
    let stream = next_frame(&mut server, HEADERS).await.stream;
    send_frame(&mut server, HEADERS, END_HEADERS, stream, &[0x88]).await;
    let mut body = response_head(response).await.into_body();
    server.half_close().await;
    assert_ne!(read_body(&mut body).await.unwrap_err().reason(), Some(Reason::NO_ERROR));
}

/// Cases 13 and 26: an authority that is no host name fails at most its own stream. The client sends byte by byte.
#[tokio::test]
async fn invalid_authority_does_not_fail_the_connection() {
    let app = serve_h2(usize::MAX, |(_, mut respond): H2Stream| {
        let _ = respond.send_response(Response::new(()), true);
    })
    .await;
    let mesh = TestMesh::to(app).await;
    let mut client = connect_raw(&mesh, true).await;
    send_frame(&mut client, HEADERS, END_HEADERS | END_STREAM, 1, &post_block("/run/a.sock")).await;
    send_frame(&mut client, HEADERS, END_HEADERS | END_STREAM, 3, &post_block("cart")).await;
    loop {
        let frame = next_frame(&mut client, HEADERS).await;
        if frame.stream == 3 {
            assert_eq!(frame.payload, [0x88u8], "the status is 200");
            return;
        }
    }
}

/// Case 22: extended CONNECT (RFC 8441) opens a tunnel with half-close.
#[tokio::test]
async fn extended_connect_opens_a_tunnel() {
    let (_mesh, mut app, client) = H2App::meshed(MultiplexMode::Sessions).await;
    // After one exchange, the client has the proxy's SETTINGS.
    app.assert_round_trip(&client).await;
    assert!(client.0.is_extended_connect_protocol_enabled());
    let mut request = h2_request(Method::CONNECT, "/chat");
    request.extensions_mut().insert(h2::ext::Protocol::from_static("websocket"));
    let (response, send) = client.open(request, false).await;

    let (request, mut respond) = app.accept().await;
    let protocol = request.extensions().get::<h2::ext::Protocol>().map(h2::ext::Protocol::as_str);
    assert_eq!(
        (request.method().as_str(), request.uri().path(), protocol),
        ("CONNECT", "/chat", Some("websocket"))
    );
    let mut server =
        H2End { send: respond.send_response(Response::new(()), false).unwrap(), recv: request.into_body() };
    let mut caller = H2End { send, recv: response_head(response).await.into_body() };
    caller.send_to(&mut server, "hello").await;
    caller.send.send_data(Bytes::new(), true).unwrap();
    assert!(read_body(&mut server.recv).await.unwrap().0.is_empty());
    server.send_to(&mut caller, "after the half-close").await;
}

/// Case 29: neither application gets a PING during a transfer or a pause.
#[tokio::test]
async fn applications_get_no_pings() {
    let (mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let mut client = connect_raw(&mesh, false).await;
    send_frame(&mut client, HEADERS, END_HEADERS, 1, &post_block("cart")).await;
    let mut server = app.expect(PREFACE).await;
    send_frame(&mut server, SETTINGS, 0, 0, &[]).await;
    let stream = next_frame(&mut server, HEADERS).await.stream;
    send_frame(&mut server, HEADERS, END_HEADERS, stream, &[0x88]).await;
    for pause_ms in [0, 0, 1500, 0] {
        sleep(Duration::from_millis(pause_ms)).await;
        send_frame(&mut client, DATA, 0, 1, &[7; 1000]).await;
        next_frame(&mut server, DATA).await;
        send_frame(&mut server, DATA, 0, stream, &[7; 1000]).await;
        next_frame(&mut client, DATA).await;
    }
}

/// Cases 30 and 36: while the application retires its connections with GOAWAY, each call reaches it exactly once.
#[tokio::test]
async fn goaway_fails_no_call() {
    for mode in MODES {
        let calls = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&calls);
        let app = serve_h2(10, move |(request, mut respond): H2Stream| {
            counter.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(async move {
                let (body, _) = read_body(&mut request.into_body()).await.unwrap();
                let mut send = respond.send_response(grpc_response(), false).unwrap();
                send.send_data(Bytes::from(body), true).unwrap();
            });
        })
        .await;
        let mesh = TestMesh::with_mode(app, mode).await;
        let client = &mesh.connect_h2().await;
        join_all((0..4).map(|_| async move {
            for _ in 0..25 {
                let (response, mut send) = client.open(grpc_request(), false).await;
                send.send_data(Bytes::from_static(b"pay"), true).unwrap();
                let (head, mut body) = response_head(response).await.into_parts();
                assert_eq!(read_body(&mut body).await.unwrap().0, b"pay", "{head:?}");
            }
        }))
        .await;
        assert_eq!(calls.load(Ordering::Relaxed), 100);
    }
}

/// Case 31: a complete response during the upload keeps its END_STREAM, and RST_STREAM(NO_ERROR) follows it.
#[tokio::test]
async fn reset_after_a_complete_response_keeps_the_status() {
    // `h2` sends RST_STREAM(NO_ERROR) when a server drops an answered stream whose request is still open.
    let app = serve_h2(usize::MAX, |(_request, mut respond): H2Stream| {
        let mut head = grpc_response();
        head.headers_mut().insert("grpc-status", HeaderValue::from_static("3"));
        respond.send_response(head, true).unwrap();
    })
    .await;
    let mesh = TestMesh::to(app).await;
    let client = mesh.connect_h2().await;
    let (response, _send) = client.open(grpc_request(), false).await;
    assert_eq!(response_head(response).await.headers()["grpc-status"], "3");
    mesh.expect_requests(200, "3", 1).await;

    let mut client = connect_raw(&mesh, false).await;
    send_frame(&mut client, HEADERS, END_HEADERS, 1, &post_block("cart")).await;
    assert_eq!(next_frame(&mut client, HEADERS).await.flags & END_STREAM, END_STREAM);
    assert_eq!(next_frame(&mut client, RST_STREAM).await.payload, [0u8; 4]);
}

/// Case 34: streams that neither end reads block no other stream.
#[tokio::test]
async fn unread_streams_block_no_other_stream() {
    let body = payload(MIB);
    let (_mesh, mut app, client) = H2App::meshed(MultiplexMode::Sessions).await;
    let mut unread = Vec::new();
    for _ in 0..20 {
        let (mut caller, mut server) = app.open_stream(&client).await;
        caller.send.send_data(body.clone(), true).unwrap();
        server.send.send_data(body.clone(), true).unwrap();
        unread.push((caller, server));
    }
    // This stream needs more window than the others can have left over.
    let (mut caller, mut server) = app.open_stream(&client).await;
    caller.send.send_data(body.clone(), true).unwrap();
    server.send.send_data(body.clone(), true).unwrap();
    assert!(body == read_body(&mut server.recv).await.unwrap().0);
    assert!(body == read_body(&mut caller.recv).await.unwrap().0);
    app.assert_round_trip(&client).await;
}

/// Case 35: cancelled calls do not end the connection or a long stream on it.
#[tokio::test]
async fn cancellations_do_not_fail_a_long_stream() {
    let (mesh, mut app, client) = H2App::meshed(MultiplexMode::Sessions).await;
    let (mut caller, mut server) = app.open_stream(&client).await;
    for _ in 0..500 {
        let (_response, mut send) = client.open(grpc_request(), true).await;
        let (_request, mut respond) = app.accept().await;
        send.send_reset(Reason::CANCEL);
        let reason = within("a reset", poll_fn(|cx| respond.poll_reset(cx))).await;
        assert_eq!(reason.unwrap(), Reason::CANCEL);
    }
    caller.send_to(&mut server, "still").await;
    server.send_to(&mut caller, "open").await;
    assert_eq!(mesh.chain.client.context.metrics.ejections.get(), 0);
}

/// Limits: the proxy announces its stream limit, stream window and head size.
#[tokio::test]
async fn settings_announce_the_limits() {
    let (mesh, _app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let frame = next_frame(&mut connect_raw(&mesh, false).await, SETTINGS).await;
    let settings: BTreeMap<u8, u32> =
        frame.payload.chunks(6).map(|s| (s[1], u32::from_be_bytes([s[2], s[3], s[4], s[5]]))).collect();
    assert_eq!(settings.get(&3), Some(&1024), "MAX_CONCURRENT_STREAMS");
    assert_eq!(settings.get(&4), Some(&(256 * 1024)), "INITIAL_WINDOW_SIZE");
    assert_eq!(settings.get(&6), Some(&(128 * 1024)), "MAX_HEADER_LIST_SIZE");
}
