//! The identity header, and with it HTTP handling at the called sidecar.

use super::*;
use crate::connections::RevocationReason;
use crate::inbound::capture::forward_or_reject;
use crate::inbound::revocation::run_revocation;
use sealane_core::labels::IDENTITY_HEADER;

const WEB: &str = "spiffe://east.test/ns/shop/sa/web";
const FORGED: &str = "GET / HTTP/1.1|Host: cart|sealane-client-id: forged|Sealane-Client-ID: forged|\
                      SEALANE_CLIENT_ID: forged|sealane_client-id: forged|sealane.client.id: forged|\
                      Sealane~Client+Id: forged|trace_id: 1||";
const UPGRADE: &str = "GET /ws HTTP/1.1|Host: cart|Connection: Upgrade|Upgrade: websocket||";
const SWITCHING: &str = "HTTP/1.1 101 Switching Protocols|Connection: Upgrade|Upgrade: websocket||";

/// Gives the first pod a sidecar that adds the identity header on `port`.
async fn enable_identity_header(mesh: &mut TestMesh, port: u16) {
    enable_identity_header_of(mesh, 0, port).await;
}

/// The same for the pod with this index.
pub(super) async fn enable_identity_header_of(mesh: &mut TestMesh, pod: usize, port: u16) {
    let mut proxy = TestProxy::new(&mesh.chain.west, "ns/shop/sa/cart");
    Arc::get_mut(&mut proxy.context).unwrap().identity_header_ports = vec![port];
    proxy.apply(vec![
        ConfigItem::Peer(mesh.chain.west.peer(true)),
        ConfigItem::Peer(mesh.chain.east.peer(false)),
    ]);
    (mesh.pods[pod].inbound, mesh.pods[pod].proxy) = (proxy.sidecar().await, proxy);
    mesh.configure();
}

/// A meshed caller, and an application that asks for the identity header.
async fn meshed(mode: MultiplexMode) -> (TestMesh, RawApp) {
    let (mut mesh, app) = RawApp::meshed(mode).await;
    enable_identity_header(&mut mesh, app.address.port()).await;
    (mesh, app)
}

/// The same with a calling sidecar that forwards opaque TCP, so that only the called sidecar handles HTTP.
async fn unmeshed(app: SocketAddr, mode: MultiplexMode) -> TestMesh {
    let mut mesh = TestMesh::unmeshed(&[app], Topology::Gateway, mode).await;
    enable_identity_header(&mut mesh, app.port()).await;
    mesh
}

/// Opens a plaintext connection that the called sidecar treats as captured.
pub(super) async fn connect_plaintext(mesh: &TestMesh) -> RawConn {
    let (listener, address) = listener().await;
    let client = TcpStream::connect(address).await.unwrap();
    let (stream, from) = listener.accept().await.unwrap();
    let (context, app) = (Arc::clone(&mesh.pods[0].proxy.context), mesh.pods[0].app);
    tokio::spawn(async move { forward_or_reject(&context, stream, from, app).await });
    RawConn::new(client)
}

/// Asserts that the next head is `expected` plus one identity header, or none. Returns the application's connection.
async fn expect_head(app: &mut RawApp, expected: &str, identity: Option<&str>) -> RawConn {
    let mut server = within("a request at the application", app.readable.recv()).await.unwrap();
    let head = within("a head", server.read_head()).await.unwrap();
    let (own, others): (Vec<&str>, Vec<&str>) =
        head.split_inclusive("\r\n").partition(|line| line.starts_with(IDENTITY_HEADER));
    assert_eq!(own.concat(), identity.map(|id| format!("{IDENTITY_HEADER}: {id}\r\n")).unwrap_or_default());
    assert_eq!(others.concat(), crlf(expected));
    server
}

/// Asserts that a request with forged headers arrives with only this identity, and is answered.
async fn assert_identity(client: &mut RawConn, app: &mut RawApp, identity: Option<&str>) -> RawConn {
    client.send(FORGED).await;
    let mut server = expect_head(app, "GET / HTTP/1.1|Host: cart|trace_id: 1||", identity).await;
    server.send(OK).await;
    client.expect(OK).await;
    server
}

/// Case 10.
#[tokio::test]
async fn every_http1_request_gets_the_identity_and_loses_all_forged_spellings() {
    for mode in MODES {
        let (mesh, mut app) = meshed(mode).await;
        let mut client = mesh.connect().await;
        for _ in 0..3 {
            let server = assert_identity(&mut client, &mut app, Some(WEB)).await;
            app.release(server);
        }
    }
}

#[tokio::test]
async fn http1_trailers_lose_the_forged_header() {
    let (mesh, mut app) = meshed(MultiplexMode::Sessions).await;
    let head = "POST / HTTP/1.1|Host: cart|Transfer-Encoding: chunked||";
    let _client = mesh.send(&format!("{head}3|pay|0|Sealane_Client.Id: forged|sealane:client-id: 1||")).await;
    expect_head(&mut app, head, Some(WEB)).await.expect("3|pay|0|sealane:client-id: 1||").await;
}

#[tokio::test]
async fn http2_requests_get_the_identity_and_lose_forged_headers_and_trailers() {
    for mode in MODES {
        let (mut mesh, mut app, _) = H2App::meshed(mode).await;
        let port = mesh.pods[0].app.port();
        enable_identity_header(&mut mesh, port).await;
        let forged = headers(&[(IDENTITY_HEADER, "forged"), ("sealane_client.id", "forged"), ("x-sum", "1")]);
        let mut request = h2_request(Method::POST, "/");
        request.headers_mut().clone_from(&forged);
        let client = mesh.connect_h2().await;
        let (response, mut send) = client.open(request, false).await;
        send.send_data(Bytes::from_static(b"pay"), false).unwrap();
        send.send_trailers(forged).unwrap();
        let (mut request, mut respond) = app.accept().await;
        assert_eq!(*request.headers(), headers(&[(IDENTITY_HEADER, WEB), ("x-sum", "1")]));
        let body = read_body(request.body_mut()).await.unwrap();
        assert_eq!(body, (b"pay".to_vec(), Some(headers(&[("x-sum", "1")]))));
        respond.send_response(Response::new(()), true).unwrap();
        assert_eq!(response_head(response).await.status(), 200);
        app.assert_round_trip(&client).await;
    }
}

#[tokio::test]
async fn callers_are_not_mixed_up_and_a_plaintext_caller_gets_no_header() {
    let (mesh, mut app) = meshed(MultiplexMode::Sessions).await;
    // The certificate with which a gateway calls for a pod without a sidecar.
    let mut attested = TestProxy::new(&mesh.chain.east, "sealane/gateway/ns/shop/sa/batch");
    let peers = [mesh.chain.east.peer(true), mesh.chain.west.peer(false)].map(ConfigItem::Peer);
    attested.apply(peers.into_iter().chain([outbound(mesh.candidates())]).collect());
    let attested_client = RawConn::new(TcpStream::connect(attested.outbound().await).await.unwrap());
    let mut callers = [
        (mesh.connect().await, Some(WEB)),
        (attested_client, Some("spiffe://east.test/sealane/gateway/ns/shop/sa/batch")),
        (connect_plaintext(&mesh).await, None),
    ];
    for _ in 0..2 {
        for (client, identity) in &mut callers {
            let server = assert_identity(client, &mut app, *identity).await;
            app.release(server);
        }
    }
}

#[tokio::test]
async fn local_call_gets_the_identity() {
    use crate::config::snapshot::tls_name;
    use crate::tls::client;
    use crate::tls::expected_peer::TlsTerminator;
    use sealane_core::net::sni::ServerName;

    let (mut mesh, mut app) = meshed(MultiplexMode::Dedicated).await;
    mesh.pods[0].proxy.enable_mesh();
    let west = &mesh.chain.west;
    let (identity, accepted) = (west.ca.identity("ns/shop/sa/web"), [west.id("ns/shop/sa/cart")].into());
    let tls = client::config(&identity, west.ca.bundle(), accepted, TlsTerminator::Any);
    let socket = TcpStream::connect(mesh.pods[0].inbound).await.unwrap();
    let name = tls_name(&ServerName::Pod(app.address.port())).unwrap();
    let connector = tokio_rustls::TlsConnector::from(client::without_sessions(&tls).preferred());
    let mut stream = connector.connect(name, socket).await.unwrap();
    stream.write_all(crlf(GET).as_bytes()).await.unwrap();
    expect_head(&mut app, GET, Some("spiffe://west.test/ns/shop/sa/web")).await;
}

#[tokio::test]
async fn other_ports_are_unchanged() {
    let (mut mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    enable_identity_header(&mut mesh, app.address.port() - 1).await;
    app.exchange(&mut mesh.connect().await, FORGED, OK).await;
}

#[tokio::test]
async fn bytes_that_are_not_http_are_refused() {
    for mode in MODES {
        let (mesh, mut app) = meshed(mode).await;
        let called = &mesh.pods[0].proxy;
        for (mut client, direction) in
            [(mesh.connect().await, "inbound"), (connect_plaintext(&mesh).await, "plain")]
        {
            client.send_bytes(b"\x16\x03\x01 no HTTP").await;
            client.expect_reset().await;
            let record = &called.connections(direction, 1).await[0];
            assert_eq!(record["result"], "refused");
            assert!(record["reason"].as_str().unwrap().contains("accepts only HTTP"), "{record}");
        }
        assert!(called.context.metrics.text().contains("{reason=\"not_http\"} 2\n"));
        app.assert_no_request();
    }
}

/// Case 22.
#[tokio::test]
async fn websocket_gets_the_identity_and_becomes_a_tunnel_with_half_close() {
    for mode in MODES {
        let (mesh, mut app) = meshed(mode).await;
        for (mut client, identity) in
            [(mesh.connect().await, Some(WEB)), (connect_plaintext(&mesh).await, None)]
        {
            client.send(UPGRADE).await;
            let mut server = expect_head(&mut app, UPGRADE, identity).await;
            server.send(&format!("{SWITCHING}first")).await;
            client.expect(&format!("{SWITCHING}first")).await;
            client.send("ping").await;
            client.half_close().await;
            assert_eq!(server.read_to_close().await, ("ping".to_owned(), None));
            server.send("last").await;
            drop(server);
            assert_eq!(client.read_to_close().await, ("last".to_owned(), None));
        }
    }
}

#[tokio::test]
async fn large_download_migrates_and_is_counted() {
    let mut app = RawApp::start().await;
    let mesh = unmeshed(app.address, MultiplexMode::Sessions).await;
    let called = &mesh.pods[0].proxy;
    let mut client = mesh.send(GET).await;
    let mut server = expect_head(&mut app, GET, Some(WEB)).await;
    let (head, half) = (format!("HTTP/1.1 200 OK|Content-Length: {}||", 8 * MIB), payload(4 * MIB));
    server.send(&head).await;
    client.expect(&head).await;
    for _ in 0..2 {
        let ((), received) = tokio::join!(server.send_bytes(&half), client.read_bytes(half.len()));
        assert!(received == half);
        let sessions = &called.context.metrics.sessions;
        eventually("the download migrates", || sessions.total_migrated(TrafficDirection::Inbound) > 0).await;
    }
    client.half_close().await;
    client.expect_eof().await;
    server.expect_eof().await;
    let record = &called.connections("inbound", 1).await[0];
    assert_eq!((&record["result"], &record["peer_identity"]), (&"closed".into(), &WEB.into()));
    assert_eq!(record["bytes_received"], crlf(GET).len());
    assert_eq!(record["bytes_sent"], crlf(&head).len() + 8 * MIB);
}

/// Case 18.
#[tokio::test]
async fn response_that_ends_by_closing_is_complete_and_a_truncated_one_resets() {
    for (mode, is_truncated) in MODES.into_iter().flat_map(|mode| [(mode, false), (mode, true)]) {
        let mut app = RawApp::start().await;
        let mesh = unmeshed(app.address, mode).await;
        let mut client = mesh.send(GET).await;
        let mut server = expect_head(&mut app, GET, Some(WEB)).await;
        server.send("HTTP/1.0 200 OK||half").await;
        client.expect("HTTP/1.0 200 OK||half").await;
        if is_truncated {
            server.reset();
            client.expect_reset().await;
        } else {
            drop(server);
            client.expect_eof().await;
        }
    }
}

#[tokio::test]
async fn revocation_resets_both_ends() {
    for mode in MODES {
        let mut app = RawApp::start().await;
        let mut mesh = unmeshed(app.address, mode).await;
        let mut client = mesh.send(GET).await;
        let mut server = expect_head(&mut app, GET, Some(WEB)).await;
        let called = &mut mesh.pods[0].proxy;
        tokio::spawn(run_revocation(Arc::clone(&called.context), Duration::ZERO));
        called.change(Vec::new(), vec![ConfigKey::Inbound(service())]);
        client.expect_reset().await;
        server.expect_reset().await;
        assert_eq!(
            called.connections("inbound", 1).await[0]["reason"],
            RevocationReason::ExportRemoved.message()
        );
    }
}

#[tokio::test]
async fn drain_finishes_requests_and_closes_idle_connections() {
    let mut app = RawApp::start().await;
    let mesh = unmeshed(app.address, MultiplexMode::Sessions).await;
    let mut idle = mesh.connect().await;
    let _idle_server = assert_identity(&mut idle, &mut app, Some(WEB)).await;
    let mut busy = mesh.send(GET).await;
    let mut server = expect_head(&mut app, GET, Some(WEB)).await;
    mesh.pods[0].proxy.context.connections.drain.begin();
    idle.expect_eof().await;
    server.send(OK).await;
    busy.expect(OK).await;
}

#[tokio::test]
async fn http1_caller_connection_ends_with_that_of_the_application() {
    let mut app = RawApp::start().await;
    let mesh = unmeshed(app.address, MultiplexMode::Sessions).await;
    let mut client = mesh.send(GET).await;
    let closing = "HTTP/1.1 200 OK|Connection: close|Content-Length: 2||ok";
    expect_head(&mut app, GET, Some(WEB)).await.send(closing).await;
    client.expect(closing).await;
    client.expect_eof().await;
    // The application's idle timeout.
    let mut client = mesh.connect().await;
    drop(assert_identity(&mut client, &mut app, Some(WEB)).await);
    client.expect_eof().await;
}

#[tokio::test]
async fn http2_stream_is_refused_if_the_application_has_stopped() {
    let (listener, address) = listener().await;
    let mesh = unmeshed(address, MultiplexMode::Sessions).await;
    let client = mesh.connect_h2().await;
    let (response, _send) = client.open(grpc_request(), true).await;
    let (stream, _) = within("a connection", listener.accept()).await.unwrap();
    // Stop listening, but keep the port, so that no other test can bind it.
    socket2::SockRef::from(&listener).shutdown(std::net::Shutdown::Read).unwrap();
    let mut server = h2::server::handshake(stream).await.unwrap();
    server.accept().await.unwrap().unwrap().1.send_response(grpc_response(), true).unwrap();
    server.graceful_shutdown();
    while within("the end of the connection", server.accept()).await.is_some() {}
    assert_eq!(response_head(response).await.status(), 200);
    let (response, _send) = client.open(grpc_request(), true).await;
    assert_eq!(within("a reset", response).await.unwrap_err().reason(), Some(h2::Reason::REFUSED_STREAM));
}

#[tokio::test]
async fn called_sidecar_does_not_repeat_an_http2_request() {
    let (listener, address) = listener().await;
    let mesh = unmeshed(address, MultiplexMode::Sessions).await;
    let client = mesh.connect_h2().await;
    let _first = client.open(h2_request(Method::GET, "/"), true).await;
    let (stream, _) = within("a connection", listener.accept()).await.unwrap();
    // Stop listening, so that a repeated request would end with REFUSED_STREAM.
    socket2::SockRef::from(&listener).shutdown(std::net::Shutdown::Read).unwrap();
    let mut server = h2::server::handshake(stream).await.unwrap();
    let _first_stream = within("a stream", server.accept()).await.unwrap().unwrap();
    let (response, _send) = client.open(h2_request(Method::GET, "/"), true).await;
    let _second_stream = within("a stream on the reused connection", server.accept()).await.unwrap().unwrap();
    drop(server);
    assert_eq!(response_head(response).await.status(), 502);
}
