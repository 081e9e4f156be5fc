//! Access rules with methods and paths, and rate limits, at the called proxy.

mod end_users;

use super::identity_header::{connect_plaintext, enable_identity_header_of};
use super::*;
use crate::authz::mtls::MtlsMode;
use crate::authz::rate_limit::RateLimit;
use crate::config::snapshot::ConfigSnapshot;
use crate::connections::RevocationReason;
use crate::inbound::capture::forward_probe;
use crate::inbound::revocation::run_revocation;
use crate::supervisor::ProbeProtocol;
use sealane_route::access::{AccessRule, PathPattern, PolicyMode};

const WEB: &str = "spiffe://east.test/ns/shop/sa/web";
const PUBLIC: &str = "GET /public/a HTTP/1.1|Host: cart||";
const ADMIN: &str = "GET /admin HTTP/1.1|Host: cart||";
const CONNECT: &str = "CONNECT cart:80 HTTP/1.1|Host: cart||";
const NOT_HTTP: &str = "\x16\x03\x01 no HTTP";

/// A rule for the namespace `shop`.
fn rule(app: SocketAddr, methods: &[&str], path: &str) -> AccessRule {
    AccessRule {
        namespaces: vec!["shop".to_owned()],
        ports: vec![app.port()],
        methods: methods.iter().map(|method| (*method).to_owned()).collect(),
        paths: vec![PathPattern::parse(path).unwrap()],
        ..AccessRule::default()
    }
}

fn policy(mode: PolicyMode, rules: Vec<AccessRule>) -> AccessTable {
    AccessTable::from_iter([AccessPolicy::new("shop/cart", mode, rules)])
}

/// Allows only GET requests for `path`.
pub(super) fn allow(mesh: &mut TestMesh, mode: PolicyMode, path: &str) {
    mesh.access = policy(mode, vec![rule(mesh.pods[0].app, &["GET"], path)]);
    mesh.configure();
}

pub(super) fn rate_limit(requests_per_second: u32, per_caller: u32) -> Arc<RateLimit> {
    Arc::new(RateLimit { policy: "shop/limits".to_owned(), requests_per_second, per_caller })
}

pub(super) fn set_rate_limit(mesh: &mut TestMesh, limit: Arc<RateLimit>) {
    let pod = &mut mesh.pods[0];
    let own = TargetItem { rate_limit: Some(limit), ..target(&pod.endpoint, None, pod.app) };
    pod.proxy.apply(vec![with_sessions(inbound(vec![own], &["east"]))]);
}

/// A caller whose sidecar forwards opaque TCP, so that only the called sidecar handles HTTP.
async fn unmeshed(mode: MultiplexMode) -> (TestMesh, RawApp) {
    let app = RawApp::start().await;
    (TestMesh::unmeshed(&[app.address], Topology::Gateway, mode).await, app)
}

fn watch_revocations(mesh: &TestMesh, grace: Duration) {
    tokio::spawn(run_revocation(Arc::clone(&mesh.pods[0].proxy.context), grace));
}

/// Reads a whole response, and returns its head in lower case.
async fn read_reply(client: &mut RawConn) -> String {
    let head = within("a response", client.read_head()).await.expect("a response").to_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
    client.read_bytes(length.parse().unwrap()).await;
    head
}

/// Asserts that the request gets 403, and that the connection stays open.
async fn assert_denied(client: &mut RawConn, request: &str) {
    client.send(request).await;
    let head = read_reply(client).await;
    assert!(head.starts_with("http/1.1 403 ") && !head.contains("connection: close"), "{request}: {head}");
    assert!(head.contains("\r\nproxy-status: sealane; error=http_request_denied"), "{head}");
}

async fn assert_allowed(client: &mut RawConn, app: &mut RawApp, request: &str) {
    let server = app.exchange(client, request, OK).await;
    app.release(server);
}

/// The audit report: caller, whether the calls passed, and their count.
fn audit_report(proxy: &TestProxy) -> Vec<(String, bool, u64)> {
    let report = proxy.context.metrics.authz_audit.report();
    assert!(report.iter().all(|calls| calls.policy == "shop/cart"));
    report.into_iter().map(|calls| (calls.caller, calls.passed, calls.calls)).collect()
}

/// Case 43.
#[tokio::test]
async fn each_http1_request_is_checked_and_an_allowed_one_is_unchanged() {
    for (mode, is_meshed) in MODES.into_iter().flat_map(|mode| [(mode, false), (mode, true)]) {
        let (mut mesh, mut app) = if is_meshed { RawApp::meshed(mode).await } else { unmeshed(mode).await };
        allow(&mut mesh, PolicyMode::Enforce, "/public/*");
        let mut client = mesh.connect().await;
        let denied = ["/public/../admin", "/public/%2e%2e/admin", "/public/..;/admin", "/public/..%2Fadmin"];
        for path in denied.into_iter().chain(["/admin?/public/", "http://cart/admin"]) {
            assert_denied(&mut client, &format!("GET {path} HTTP/1.1|Host: cart||")).await;
        }
        // The body of a denied request is not the next request.
        let length = crlf(PUBLIC).len();
        assert_denied(
            &mut client,
            &format!("PUT /public/a HTTP/1.1|Host: cart|Content-Length: {length}||{PUBLIC}"),
        )
        .await;
        assert_allowed(
            &mut client,
            &mut app,
            "GET /public/a%2Fb?to=/../ HTTP/1.1|host: cart|sealane-client-id: a||",
        )
        .await;
        assert_eq!(audit_report(&mesh.pods[0].proxy), [(WEB.to_owned(), false, 7)]);
    }
}

#[tokio::test]
async fn pipelined_request_is_checked_too() {
    let (mut mesh, mut app) = unmeshed(MultiplexMode::Sessions).await;
    allow(&mut mesh, PolicyMode::Enforce, "/public/*");
    let mut client = mesh.send(&[PUBLIC, ADMIN, PUBLIC].concat()).await;
    let mut server = app.expect(PUBLIC).await;
    server.send(OK).await;
    client.expect(OK).await;
    assert!(read_reply(&mut client).await.starts_with("http/1.1 403 "));
    server.expect(PUBLIC).await;
}

#[tokio::test]
async fn denied_grpc_calls_get_permission_denied_and_leave_other_streams_open() {
    let (mut mesh, mut app, client) = H2App::meshed(MultiplexMode::Sessions).await;
    mesh.access = policy(PolicyMode::Enforce, vec![rule(mesh.pods[0].app, &[], "/shop.Cart/*")]);
    mesh.configure();
    let (mut client_end, mut app_end) = app.open_stream(&client).await;
    // More than the 1,024 resets after which the HTTP/2 library ends a connection.
    for _ in 0..1_100 {
        let mut request = grpc_request();
        *request.uri_mut() = "http://cart/shop.Admin/Delete".parse().unwrap();
        let (response, mut send) = client.open(request, false).await;
        send.send_data(Bytes::from_static(b"message"), false).unwrap();
        let response = response_head(response).await;
        assert_eq!((response.status().as_u16(), &response.headers()["grpc-status"]), (200, &7.into()));
    }
    assert_eq!(client.call(h2_request(Method::GET, "/admin")).await.status(), 403);
    client_end.send_to(&mut app_end, "still open").await;
}

/// Cases 22 and 27.
#[tokio::test]
async fn h2c_connect_and_other_protocols_are_no_way_past_rules_or_limits() {
    for has_rules in [true, false] {
        let (mut mesh, mut app) = unmeshed(MultiplexMode::Sessions).await;
        if has_rules {
            mesh.access = policy(PolicyMode::Enforce, vec![rule(app.address, &[], "/public/*")]);
            mesh.configure();
        } else {
            set_rate_limit(&mut mesh, rate_limit(1_000, 0));
        }
        let offer = "GET /public/a HTTP/1.1|Host: cart|Connection: Upgrade, HTTP2-Settings|Upgrade: h2c|HTTP2-Settings: AA||";
        let mut client = mesh.send(offer).await;
        let mut server = app.expect(PUBLIC).await;
        server.send(OK).await;
        client.expect(OK).await;
        assert_denied(&mut client, &offer.replace("h2c", "h 2c")).await;
        for request in [CONNECT, "CONNECT /public/a HTTP/1.1|Host: cart||"] {
            mesh.send(request).await.expect_proxy_error(403, "http_request_denied").await;
        }
        let connect = Request::connect("cart:80").body(()).unwrap();
        assert_eq!(response_head(mesh.connect_h2().await.open(connect, false).await.0).await.status(), 403);
        mesh.send(NOT_HTTP).await.expect_reset().await;
        app.assert_no_request();
    }
}

#[tokio::test]
async fn audit_mode_reports_and_refuses_nothing() {
    let (mut mesh, mut app) = unmeshed(MultiplexMode::Sessions).await;
    allow(&mut mesh, PolicyMode::Audit, "/public/*");
    let mut client = mesh.connect().await;
    for request in [PUBLIC, ADMIN] {
        assert_allowed(&mut client, &mut app, request).await;
    }
    let _tunnel = app.exchange(&mut client, CONNECT, "HTTP/1.1 200 OK||").await;
    let mut opaque = mesh.connect().await;
    let _server = app.exchange(&mut opaque, NOT_HTTP, "no HTTP either").await;
    assert_eq!(audit_report(&mesh.pods[0].proxy), [(WEB.to_owned(), true, 3)]);
    allow(&mut mesh, PolicyMode::Enforce, "/public/*");
    client.expect_reset().await;
    opaque.expect_reset().await;
}

#[tokio::test]
async fn change_applies_to_an_open_connection_and_a_removed_export_lifts_nothing() {
    let (mut mesh, mut app) = unmeshed(MultiplexMode::Dedicated).await;
    allow(&mut mesh, PolicyMode::Enforce, "/public/*");
    let mut client = mesh.connect().await;
    assert_denied(&mut client, ADMIN).await;
    mesh.access = AccessTable::default();
    mesh.configure();
    assert_allowed(&mut client, &mut app, ADMIN).await;
    allow(&mut mesh, PolicyMode::Enforce, "/admin");
    assert_denied(&mut client, PUBLIC).await;
    mesh.pods[0].proxy.change(Vec::new(), vec![ConfigKey::Inbound(service())]);
    assert_denied(&mut client, PUBLIC).await;
    assert_allowed(&mut client, &mut app, ADMIN).await;
}

/// Case 22.
#[tokio::test]
async fn websocket_on_an_allowed_path_lasts_while_the_path_is_allowed() {
    let (mut mesh, mut app) = unmeshed(MultiplexMode::Sessions).await;
    allow(&mut mesh, PolicyMode::Enforce, "/ws");
    let (mut client, headers) = (mesh.connect().await, "Connection: Upgrade|Upgrade: websocket||");
    let (request, response) =
        (format!("GET /ws HTTP/1.1|Host: cart|{headers}"), format!("HTTP/1.1 101 OK|{headers}"));
    let mut server = app.exchange(&mut client, &request, &response).await;
    allow(&mut mesh, PolicyMode::Enforce, "/*");
    client.send("ping").await;
    server.expect("ping").await;
    allow(&mut mesh, PolicyMode::Enforce, "/public/*");
    client.expect_reset().await;
}

fn h2_websocket(path: &str) -> Request<()> {
    let mut request = h2_request(Method::CONNECT, path);
    request.extensions_mut().insert(h2::ext::Protocol::from_static("websocket"));
    request
}

/// Opens a stream that the application accepts. Returns the client's end and the application's end.
async fn open_tunnel(client: &H2Client, app: &mut H2App, request: Request<()>) -> [H2End; 2] {
    let (response, client_send) = client.open(request, false).await;
    let (request, mut respond) = app.accept().await;
    let send = respond.send_response(Response::new(()), false).unwrap();
    let client_end = H2End { send: client_send, recv: response_head(response).await.into_body() };
    [client_end, H2End { send, recv: request.into_body() }]
}

#[tokio::test]
async fn denial_ends_http2_tunnels_and_lets_running_requests_finish() {
    let (mut mesh, mut app, client) = H2App::meshed(MultiplexMode::Sessions).await;
    allow(&mut mesh, PolicyMode::Audit, "/public/*");
    let (mut grpc_client, mut grpc_app) = app.open_stream(&client).await;
    let [mut allowed_client, mut allowed_app] =
        open_tunnel(&client, &mut app, h2_websocket("/public/ws")).await;
    let websocket = open_tunnel(&client, &mut app, h2_websocket("/admin")).await;
    let connect = open_tunnel(&client, &mut app, Request::connect("cart:80").body(()).unwrap()).await;
    // A client can send data before the application has answered.
    let (unanswered, _send) = client.open(h2_websocket("/admin"), false).await;
    let (mut request, _respond) = app.accept().await;

    mesh.access = policy(PolicyMode::Enforce, vec![rule(mesh.pods[0].app, &["CONNECT"], "/public/*")]);
    mesh.configure();
    let mut ends: Vec<H2End> = websocket.into_iter().chain(connect).collect();
    for body in ends.iter_mut().map(|end| &mut end.recv).chain([request.body_mut()]) {
        assert_eq!(read_body(body).await.unwrap_err().reason(), Some(h2::Reason::CANCEL));
    }
    assert_eq!(within("a reset", unanswered).await.unwrap_err().reason(), Some(h2::Reason::CANCEL));
    allowed_client.send_to(&mut allowed_app, "still allowed").await;
    grpc_client.send_to(&mut grpc_app, "still running").await;
    grpc_app.send_to(&mut grpc_client, "still answered").await;
}

#[tokio::test]
async fn first_enforced_rule_or_limit_ends_connections_that_are_not_parsed() {
    for has_rules in [true, false] {
        let (mut mesh, mut app) = unmeshed(MultiplexMode::Sessions).await;
        watch_revocations(&mesh, if has_rules { Duration::from_secs(3600) } else { Duration::ZERO });
        let mut clients = [mesh.connect().await, connect_plaintext(&mesh).await];
        for _ in 0..2 {
            for client in &mut clients {
                assert_allowed(client, &mut app, ADMIN).await;
            }
            allow(&mut mesh, PolicyMode::Audit, "/public/*");
        }
        match has_rules {
            true => allow(&mut mesh, PolicyMode::Enforce, "/public/*"),
            false => set_rate_limit(&mut mesh, rate_limit(1, 0)),
        }
        for client in &mut clients {
            client.expect_reset().await;
        }
        assert_eq!(
            mesh.pods[0].proxy.connections("inbound", 1).await[0]["reason"],
            RevocationReason::NeedsRequestChecks.message()
        );
    }
}

#[tokio::test]
async fn meshed_caller_moves_to_a_parsed_connection_without_a_failed_request() {
    let (mut mesh, mut app, client) = H2App::meshed(MultiplexMode::Sessions).await;
    watch_revocations(&mesh, Duration::from_secs(3600));
    app.assert_round_trip(&client).await;
    allow(&mut mesh, PolicyMode::Audit, "/public/*");
    let reported = async {
        while audit_report(&mesh.pods[0].proxy).is_empty() {
            app.assert_round_trip(&client).await;
        }
    };
    within("an audited request", reported).await;
}

#[tokio::test]
async fn plaintext_caller_gets_only_the_rules_that_name_no_caller() {
    let (mut mesh, mut app) = unmeshed(MultiplexMode::Sessions).await;
    let open = AccessRule { namespaces: Vec::new(), ..rule(app.address, &[], "/public/*") };
    mesh.access = policy(PolicyMode::Enforce, vec![open, rule(app.address, &[], "/admin")]);
    mesh.configure();
    let mut client = connect_plaintext(&mesh).await;
    assert_denied(&mut client, ADMIN).await;
    assert_allowed(&mut client, &mut app, PUBLIC).await;
    assert_eq!(audit_report(&mesh.pods[0].proxy), [(LOCALHOST.to_string(), false, 1)]);
}

/// Connects to a pod without a sidecar.
async fn connect_through_gateway(app: &RawApp, pod: TargetItem) -> (ProxyChain, RawConn) {
    let mut chain = ProxyChain::to(app.address).await;
    chain.gateway.apply(vec![inbound(vec![pod], &["east"])]);
    let via = by_gateway("west", Tier::Remote, chain.gateway_address, &[chain.west.id("sealane/gateway")]);
    chain.client.apply(vec![outbound(vec![via])]);
    let client = RawConn::new(TcpStream::connect(chain.entry).await.unwrap());
    (chain, client)
}

#[tokio::test]
async fn gateway_enforces_for_a_pod_without_a_sidecar() {
    let mut app = RawApp::start().await;
    let access = policy(PolicyMode::Enforce, vec![rule(app.address, &[], "/public/*")]);
    let own =
        TargetItem { access, rate_limit: Some(rate_limit(1, 0)), ..target(ENDPOINT, None, app.address) };
    let (_chain, mut client) = connect_through_gateway(&app, own).await;
    assert_denied(&mut client, ADMIN).await;
    let head = first_refusal(&mut client, &mut app).await;
    assert!(head.contains("ratelimit.requestspersecond of trafficpolicy shop/limits"), "{head}");
}

/// Sends requests until one gets 429, and returns its head.
async fn first_refusal(client: &mut RawConn, app: &mut RawApp) -> String {
    let refused = async {
        loop {
            client.send(PUBLIC).await;
            let answer = async {
                let mut server = app.expect(PUBLIC).await;
                server.send(OK).await;
                app.release(server);
                std::future::pending().await
            };
            let head = tokio::select! { head = read_reply(client) => head, never = answer => never };
            if !head.starts_with("http/1.1 200 ") {
                return head;
            }
        }
    };
    let head = within("a refusal", refused).await;
    assert!(head.starts_with("http/1.1 429 ") && head.contains("\r\nretry-after: 1\r\n"), "{head}");
    assert!(
        head.contains("\r\nproxy-status: sealane; error=") && !head.contains("connection: close"),
        "{head}"
    );
    head
}

#[tokio::test]
async fn caller_above_its_limit_gets_429_while_another_passes() {
    let (mut mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    set_rate_limit(&mut mesh, rate_limit(0, 1));
    let head = first_refusal(&mut mesh.connect().await, &mut app).await;
    assert!(head.contains("ratelimit.percaller of trafficpolicy shop/limits"), "{head}");
    assert_allowed(&mut connect_plaintext(&mesh).await, &mut app, PUBLIC).await;
    assert!(
        mesh.pods[0].proxy.context.metrics.text().contains("sealane_proxy_requests_rate_limited_total 1\n")
    );
}

#[tokio::test]
async fn meshed_pod_applies_its_rules_and_limit_to_plaintext_callers_without_an_export() {
    let (mut mesh, mut app) = unmeshed(MultiplexMode::Sessions).await;
    let (called, port) = (&mut mesh.pods[0].proxy, app.address.port());
    called.change(Vec::new(), vec![ConfigKey::Inbound(service())]);
    let open = AccessRule { namespaces: Vec::new(), ..rule(app.address, &[], "/public/*") };
    called.set_mesh(Some(MeshItem {
        addresses: vec![LOCALHOST],
        access: policy(PolicyMode::Enforce, vec![open]),
        ports: [(port, service())].into(),
        rate_limits: [(port, rate_limit(1, 0))].into(),
        ..MeshItem::default()
    }));
    let mut client = connect_plaintext(&mesh).await;
    assert_denied(&mut client, ADMIN).await;
    first_refusal(&mut client, &mut app).await;
}

/// Case 40, for the limits of the called side.
#[tokio::test]
async fn grpc_call_above_the_limit_gets_resource_exhausted_and_ejects_nobody() {
    let answer = |(_, mut respond): H2Stream| drop(respond.send_response(grpc_response(), true));
    let mut mesh =
        TestMesh::new(&[serve_h2(usize::MAX, answer).await], Topology::Direct, MultiplexMode::Sessions).await;
    set_rate_limit(&mut mesh, rate_limit(1, 0));
    let (client, mut refused) = (mesh.connect_h2().await, 0);
    let calls = async {
        while refused < 50 {
            let response = client.call(grpc_request()).await;
            if let Some(status) = response.headers().get("grpc-status") {
                assert_eq!((status, &response.headers()["retry-after"]), (&8.into(), &1.into()));
                refused += 1;
            }
        }
    };
    within("50 refusals", calls).await;
    assert_eq!(mesh.chain.client.context.metrics.ejections.get(), 0);
}

/// Gives the pod the identity header, strict mTLS, a rule that admits no probe, and a rate limit.
async fn lock_down(mesh: &mut TestMesh) {
    let app = mesh.pods[0].app;
    enable_identity_header_of(mesh, 0, app.port()).await;
    let (pod, access) = (&mut mesh.pods[0], policy(PolicyMode::Enforce, vec![rule(app, &[], "/public/*")]));
    let own = TargetItem { access, rate_limit: Some(rate_limit(1, 0)), ..target(&pod.endpoint, None, app) };
    pod.proxy.apply(vec![inbound(vec![own], &["east"])]);
    let config = &pod.proxy.context.current;
    let inbound = config.load().inbound.clone();
    let own_access = Arc::clone(&config.load().own_access);
    config.store(ConfigSnapshot { mtls: MtlsMode::Strict, inbound, own_access, ..ConfigSnapshot::default() });
    watch_revocations(mesh, Duration::ZERO);
}

/// Opens a connection that the node's supervisor has confirmed as a probe.
async fn connect_probe(mesh: &TestMesh, protocol: ProbeProtocol) -> TcpStream {
    let (listener, address) = listener().await;
    let client = TcpStream::connect(address).await.unwrap();
    let (stream, from) = listener.accept().await.unwrap();
    let (context, app) = (Arc::clone(&mesh.pods[0].proxy.context), mesh.pods[0].app);
    tokio::spawn(async move { forward_probe(&context, stream, from, app, protocol).await });
    client
}

#[tokio::test]
async fn probes_pass_every_policy_but_cannot_set_the_identity_header() {
    let (mut mesh, mut app) = unmeshed(MultiplexMode::Sessions).await;
    lock_down(&mut mesh).await;
    let connect = async || RawConn::new(connect_probe(&mesh, ProbeProtocol::PlaintextOrTls).await);
    let (mut http, forged) = (connect().await, "GET /admin HTTP/1.1|Host: cart|Sealane-Client-Id: forged||");
    for _ in 0..5 {
        http.send(forged).await;
        let mut server = app.expect(ADMIN).await;
        server.send(OK).await;
        http.expect(OK).await;
        app.release(server);
    }
    app.exchange(&mut connect().await, "\x16\x03\x01 ClientHello", "ServerHello").await;
    let mut tls = RawConn::new(connect_probe(&mesh, ProbeProtocol::Plaintext).await);
    tls.send("\x16\x03\x01 ClientHello").await;
    tls.expect_reset().await;
    let mut tcp = connect().await;
    tcp.half_close().await;
    tcp.expect_eof().await;

    // Lenient servers accept this request line, which the proxy does not detect as HTTP.
    let mut malformed = connect().await;
    malformed.send(&forged.replace("GET ", "GET  ")).await;
    malformed.expect_reset().await;
    http.send(CONNECT).await;
    http.expect_proxy_error(403, "http_request_denied").await;
    app.assert_no_request();
    assert_eq!(audit_report(&mesh.pods[0].proxy), []);
}

#[tokio::test]
async fn grpc_probe_passes_every_policy_but_cannot_set_the_identity_header() {
    let (mut mesh, mut app, _) = H2App::meshed(MultiplexMode::Sessions).await;
    lock_down(&mut mesh).await;
    let (sender, connection) =
        h2::client::handshake(connect_probe(&mesh, ProbeProtocol::PlaintextOrTls).await).await.unwrap();
    tokio::spawn(connection);
    let (client, mut forged) = (H2Client(sender), grpc_request());
    forged.headers_mut().extend(headers(&[("sealane-client-id", "forged")]));
    let (response, _send) = client.open(forged, true).await;
    let (request, mut respond) = app.accept().await;
    assert_eq!(request.headers(), grpc_request().headers());
    respond.send_response(grpc_response(), true).unwrap();
    assert_eq!(response_head(response).await.headers(), grpc_response().headers());
}
