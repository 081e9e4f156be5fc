//! External authorizers, asked by a sidecar and by a gateway.

use super::identity_header::connect_plaintext;
use super::routes::http_route;
use super::*;
use crate::authz::ext_authz::messages::CheckResponse;
use crate::authz::ext_authz::tests::{admitting, authorizer, framed, refusing};
use crate::config::items::local::{LocalEndpointItem, LocalServiceItem, MeshedPeer};
use crate::config::workload_index::SourceWorkload;
use crate::identity::DelegatedCertCache;
use crate::role::tests::gateway_ports::assign_source;
use prost::encoding::{WireType, decode_key, decode_varint};
use sealane_route::access::AuthorizerKind;
use sealane_route::access::AuthorizerProtocol::{Grpc, Http};
use sealane_route::access::{AccessRule, Authorizer, PathPattern, PolicyMode};
use sealane_trust::tls::TrustDomainPolicy;

const WEB: &str = "spiffe://east.test/ns/shop/sa/web";
const CHECK_END: &str =
    "sealane-client-id: spiffe://east.test/ns/shop/sa/web|sealane-authorizer-depth: 1|content-length: 0||";
const ADMIT: &str = "HTTP/1.1 200 OK|X-User: ann|X-Other: 1|Content-Length: 0||";
const ADMITTED: &str = "GET / HTTP/1.1|Host: cart|x-user: ann||";
const REFUSED: &str = "sealane; error=http_request_denied; details=\"AccessPolicy shop/cart rules[0]: the authorizer refused the request\"; source=authorizer";

/// Asks the authorizer about every path but `/public`.
fn policy(app: SocketAddr, mode: PolicyMode, authorizer: Authorizer) -> AccessTable {
    let on_port = AccessRule { ports: vec![app.port()], ..AccessRule::default() };
    let asking = AccessRule { authorizer: Some(Arc::new(authorizer)), ..on_port.clone() };
    let public = AccessRule { paths: vec![PathPattern::parse("/public").unwrap()], ..on_port };
    AccessTable::from_iter([AccessPolicy::new("shop/cart", mode, vec![asking, public])])
}

fn plaintext(application: SocketAddr) -> LocalEndpointItem {
    LocalEndpointItem::at(application)
}

/// Sets the endpoints of the Service `auth/opa`.
fn set_endpoints(proxy: &TestProxy, endpoints: Vec<LocalEndpointItem>) {
    let port = Port { name: port_name(), protocol: Protocol::Tcp, port: 80, app_protocol: None };
    let item = LocalServiceItem {
        service: authorizer(Http).service,
        ports: vec![(port, endpoints)],
        affinity: SessionAffinity::None,
        affinity_timeout_s: None,
        uses_import: false,
        routing: None,
    };
    let change =
        ConfigDelta { authorizers: Some(vec![item]), mesh: proxy.mesh.clone(), ..ConfigDelta::default() };
    proxy.context.current.store(proxy.builder().apply(change));
}

fn protect(mesh: &mut TestMesh, authorizer: Authorizer, at: &[SocketAddr]) {
    mesh.access = policy(mesh.pods[0].app, PolicyMode::Enforce, authorizer);
    mesh.pods.iter().for_each(|pod| set_endpoints(&pod.proxy, at.iter().copied().map(plaintext).collect()));
    mesh.configure();
}

/// A mesh, its application, and an HTTP authorizer without a proxy.
async fn protected(authorizer: Authorizer) -> (TestMesh, RawApp, RawApp) {
    let (app, server) = (RawApp::start().await, RawApp::start().await);
    let mut mesh = TestMesh::unmeshed(&[app.address], Topology::Direct, MultiplexMode::Sessions).await;
    protect(&mut mesh, authorizer, &[server.address]);
    (mesh, app, server)
}

/// Answers the check of [`GET`], and returns its connection.
async fn answer(server: &mut RawApp, response: &str) -> RawConn {
    let mut check = server.expect(&format!("GET / HTTP/1.1|host: cart|{CHECK_END}")).await;
    check.send(response).await;
    check
}

async fn expect_failure(client: &mut RawConn, cause: &str) {
    let head = within("a response", client.read_head()).await.unwrap();
    assert!(
        head.starts_with("HTTP/1.1 503 ") && head.contains("shop/cart rules[0]: the authorizer failed: "),
        "{head}"
    );
    assert!(head.contains(cause), "{cause} is missing in {head}");
}

/// Starts a gRPC authorizer that sends GOAWAY after each second call. Returns its address, and the messages that it gets.
async fn grpc_authorizer(answer: &CheckResponse) -> (SocketAddr, mpsc::UnboundedReceiver<Vec<u8>>) {
    let ((sender, checks), body) = (mpsc::unbounded_channel(), framed(answer));
    let handler = move |(mut request, mut respond): H2Stream| {
        let (sender, body) = (sender.clone(), body.clone());
        tokio::spawn(async move {
            assert_eq!(request.uri().path(), "/envoy.service.auth.v3.Authorization/Check");
            let _ = sender.send(read_body(request.body_mut()).await.unwrap().0.split_off(5));
            let mut send = respond.send_response(grpc_response(), false).unwrap();
            send.send_data(body, false).unwrap();
            send.send_trailers(headers(&[("grpc-status", "0")])).unwrap();
        });
    };
    (serve_h2(2, handler).await, checks)
}

/// The strings and numbers at a path of field numbers in a protobuf message.
fn values(mut message: &[u8], path: &[u32]) -> Vec<String> {
    let Some((wanted, rest)) = path.split_first() else {
        return vec![String::from_utf8(message.to_vec()).unwrap()];
    };
    let mut found = Vec::new();
    while !message.is_empty() {
        let ((tag, kind), number) = (decode_key(&mut message).unwrap(), decode_varint(&mut message).unwrap());
        let nested =
            (kind == WireType::LengthDelimited).then(|| message.split_off(..number as usize).unwrap());
        if tag == *wanted {
            found.extend(nested.map_or_else(|| vec![number.to_string()], |nested| values(nested, rest)));
        }
    }
    found
}

#[tokio::test]
async fn only_listed_headers_pass_and_the_client_cannot_forge_them() {
    let (path_prefix, request_headers) = ("/check".to_owned(), vec!["cookie".to_owned()]);
    let (mesh, mut app, mut server) =
        protected(Authorizer { path_prefix, request_headers, ..authorizer(Http) }).await;
    let kept = "POST /a?b HTTP/1.1|Host: cart|Cookie: a|Authorization: b|cookie: c|sealane-client-id: x|Transfer-Encoding: chunked";
    let _client =
        mesh.send(&format!("{kept}|X-User: x|x_user: x|Connection: x-user||1|a|0|X.User: x|A: b||")).await;
    let mut check = server
        .expect(&format!("POST /check/a?b HTTP/1.1|host: cart|authorization: b|cookie: a; c|{CHECK_END}"))
        .await;
    check.send(ADMIT).await;
    app.expect(&format!("{kept}|x-user: ann||1|a|0|A: b||")).await;
    for target in ["/../ping", "/%2e%2e/ping", "*", "http://other/"] {
        mesh.send(&format!("GET {target} HTTP/1.1|Host: cart||"))
            .await
            .expect_proxy_error(400, "http_request_error")
            .await;
    }
}

#[tokio::test]
async fn checks_of_all_callers_share_a_connection_and_survive_its_close() {
    let (mesh, mut app, mut server) = protected(authorizer(Http)).await;
    let (_first, mut second) = (mesh.send(GET).await, connect_plaintext(&mesh).await);
    let mut check = answer(&mut server, ADMIT).await;
    app.expect(ADMITTED).await;
    second.send(POST).await;
    let without_identity = "POST / HTTP/1.1|host: cart|sealane-authorizer-depth: 1|content-length: 0||";
    check.expect(without_identity).await;
    drop(check);
    server.expect(without_identity).await.send(OK).await;
    app.expect(POST).await;
}

#[tokio::test]
async fn rule_without_an_authorizer_removes_listed_headers_but_no_credentials() {
    let response_headers = ["x-user", "authorization", "cookie"].map(str::to_owned).to_vec();
    let (mesh, mut app, mut server) = protected(Authorizer { response_headers, ..authorizer(Http) }).await;
    let _client = mesh
        .send("GET /public HTTP/1.1|X-User: x|Connection: close|Host: cart|Authorization: a|Cookie: b||")
        .await;
    app.expect("GET /public HTTP/1.1|Host: cart|Authorization: a|Cookie: b||").await;
    let _client = mesh.send("GET / HTTP/1.1|Host: cart|Cookie: b||").await;
    answer(&mut server, ADMIT).await;
    app.expect(ADMITTED).await;
}

#[tokio::test]
async fn login_redirect_reaches_an_http1_client() {
    let (mesh, mut app, mut server) = protected(authorizer(Http)).await;
    let (mut client, fields) = (mesh.connect().await, "location: /login|set-cookie: a|set-cookie: b");
    for body in ["Transfer-Encoding: chunked||3|log|3| in|0||", "Content-Length: 6||log in", "|log in"] {
        client.send(GET).await;
        answer(
            &mut server,
            &format!("HTTP/1.1 103 Early Hints||HTTP/1.1 302 Found|{fields}|Connection: close|{body}"),
        )
        .await;
        client
            .expect(&format!("HTTP/1.1 302 Found|Proxy-Status: {REFUSED}|{fields}|Content-Length: 6||log in"))
            .await;
    }
    let report = mesh.pods[0].proxy.context.metrics.requests.take_report();
    let denial = report.proxy_errors[0].denial.clone().unwrap();
    assert_eq!(
        (denial.code.as_str(), denial.authorizer),
        ("authorizer_denied", Some(authorizer(Http).service))
    );
    app.assert_no_request();
}

#[tokio::test]
async fn grpc_check_describes_the_request_and_its_headers_cannot_be_forged_in_http2() {
    let (mut mesh, mut app, client) = H2App::meshed(MultiplexMode::Sessions).await;
    let (address, mut checks) = grpc_authorizer(&admitting(&[("x-user", "ann"), ("x-other", "1")])).await;
    protect(&mut mesh, authorizer(Grpc), &[closed_address(), address]);
    let mut request = h2_request(Method::PUT, "/a?b");
    *request.headers_mut() = headers(&[("x_user", "x"), ("m", "a"), ("m", "b"), ("sealane-client-id", "x")]);
    request.headers_mut().insert("l", HeaderValue::from_bytes(b"\xff").unwrap());
    let mut expected = request.headers().clone();
    expected.remove("x_user");
    expected.extend(headers(&[("x-user", "ann")]));
    let (_response, mut send) = client.open(request, false).await;
    send.send_trailers(headers(&[("x-user", "x"), ("a", "b")])).unwrap();
    let (mut request, _respond) = app.accept().await;
    assert_eq!(*request.headers(), expected);
    assert_eq!(read_body(request.body_mut()).await.unwrap().1, Some(headers(&[("a", "b")])));

    let check = checks.recv().await.unwrap();
    let field = |path: &[u32]| values(&check, path).join(" ");
    assert_eq!([field(&[1, 1, 4]), field(&[1, 1, 1, 1, 2])], [WEB, "127.0.0.1"]);
    assert_eq!(field(&[1, 2, 4]), "spiffe://west.test/ns/shop/sa/cart");
    assert_eq!(field(&[1, 2, 1, 1, 3]), mesh.pods[0].app.port().to_string());
    assert_eq!(
        [2, 4, 5, 6, 10].map(|tag| field(&[1, 4, 2, tag])),
        ["PUT", "/a?b", "www.example.com", "http", "HTTP/2"]
    );
    assert_eq!(field(&[1, 4, 2, 3, 1]), ":method :path :authority :scheme l m");
    assert_eq!(field(&[1, 4, 2, 3, 2]), "PUT /a?b www.example.com http \u{fffd} a,b");
}

#[tokio::test]
async fn refusal_reaches_http2_and_grpc_clients() {
    let (mut mesh, _app, client) = H2App::meshed(MultiplexMode::Sessions).await;
    let fields =
        [("set-cookie", "a"), ("set-cookie", "b"), ("content-type", "text/html"), ("grpc-status", "0")];
    for (status, grpc_status) in [(302, "16"), (403, "7"), (200, "7"), (429, "8"), (503, "14")] {
        protect(&mut mesh, authorizer(Grpc), &[grpc_authorizer(&refusing(status, &fields)).await.0]);
        let mut response = client.call(h2_request(Method::GET, "/")).await;
        assert_eq!(i32::from(response.status().as_u16()), status);
        assert_eq!(*response.headers(), headers(&[&fields[..], &[("proxy-status", REFUSED)]].concat()));
        assert_eq!(read_body(response.body_mut()).await.unwrap().0, b"log in");
        assert!(client.call(h2_request(Method::HEAD, "/")).await.body().is_end_stream());
        let response = client.call(grpc_request()).await;
        assert_eq!(Vec::from_iter(response.headers().get_all("grpc-status")), [grpc_status]);
        assert!(response.status() == 200 && response.body().is_end_stream());
    }
}

#[tokio::test]
async fn caller_neither_retries_a_refusal_nor_counts_it_against_the_pod() {
    let (mut mesh, _app, client) = H2App::meshed(MultiplexMode::Sessions).await;
    let (address, checks) = grpc_authorizer(&refusing(503, &[])).await;
    protect(&mut mesh, authorizer(Grpc), &[address]);
    mesh.set_routing(
        &[http_route("{retry: {codes: [503], attempts: 2, backoff: 1ms}, backendRefs: [CART]}")],
        &[],
    );
    mesh.send(GET).await.expect_proxy_error(503, "http_request_denied").await;
    assert_eq!(client.call(h2_request(Method::GET, "/")).await.status(), 503);
    mesh.expect_requests(503, "", 2).await;
    assert_eq!((checks.len(), outliers::failures(&mesh)), (2, 0));
}

#[tokio::test]
async fn every_failure_gets_503_with_its_cause() {
    let (mut mesh, mut app, mut server) = protected(authorizer(Http)).await;
    let large = format!("HTTP/1.1 200 OK|Content-Length: 65536||{}", "a".repeat(64 * KIB));
    for (response, cause) in [
        ("HTTP/1.1 500 Error|Connection: close||", "the status 500"),
        ("HTTP/1.1 200 OK|Content-Length: 2||o", "ended before the answer was complete"),
        ("not HTTP||", "response is invalid"),
        (&large, "larger than 65536 bytes"),
    ] {
        let mut client = mesh.send(GET).await;
        answer(&mut server, response).await;
        expect_failure(&mut client, cause).await;
    }
    for (authorizer, endpoints, cause) in [
        (
            Authorizer { service: service(), ..authorizer(Http) },
            vec![],
            "the Service shop/cart does not exist",
        ),
        (
            Authorizer { kind: AuthorizerKind::ServiceImport, ..authorizer(Http) },
            vec![],
            "auth/opa is not imported",
        ),
        (Authorizer { port: 81, ..authorizer(Http) }, vec![], "auth/opa has no TCP port 81"),
        (authorizer(Grpc), vec![], "auth/opa: it has no ready endpoint"),
        (authorizer(Grpc), vec![closed_address()], "auth/opa: "),
        (
            Authorizer { timeout: Duration::from_millis(20), ..authorizer(Http) },
            vec![server.address],
            "within the timeout",
        ),
    ] {
        protect(&mut mesh, authorizer, &endpoints);
        expect_failure(&mut mesh.send(GET).await, cause).await;
    }
    app.assert_no_request();
}

#[tokio::test]
async fn audit_mode_asks_reports_and_changes_nothing() {
    let (mut mesh, mut app, mut server) = protected(authorizer(Http)).await;
    mesh.access = policy(app.address, PolicyMode::Audit, authorizer(Http));
    mesh.configure();
    let request = "GET / HTTP/1.1|Host: cart|X-User: x||";
    for response in ["HTTP/1.1 403 Forbidden||", "not HTTP||", ADMIT] {
        let _client = mesh.send(request).await;
        answer(&mut server, response).await;
        app.expect(request).await;
    }
    let report = mesh.pods[0].proxy.context.metrics.authz_audit.report();
    assert!(report.iter().all(|calls| calls.passed));
    assert_eq!(report.iter().map(|calls| calls.calls).sum::<u64>(), 2);
}

/// Starts the sidecar of a meshed authorizer.
async fn meshed_authorizer(
    cluster: &TestCluster,
    app: SocketAddr,
    access: AccessTable,
) -> (TestProxy, LocalEndpointItem) {
    let mut proxy = TestProxy::new(cluster, "ns/auth/sa/opa");
    proxy.apply(vec![ConfigItem::Peer(cluster.peer(true))]);
    proxy.set_mesh(Some(MeshItem { addresses: vec![LOCALHOST], access, ..MeshItem::default() }));
    let (inbound_port, spiffe_id) = (proxy.sidecar().await.port(), cluster.id("ns/auth/sa/opa"));
    (
        proxy,
        LocalEndpointItem {
            meshed: Some(MeshedPeer { inbound_port, spiffe_id, direct_ports: BTreeSet::new() }),
            ..plaintext(app)
        },
    )
}

#[tokio::test]
async fn loop_of_authorizers_ends_without_a_timeout() {
    for protocol in [Http, Grpc] {
        let (mesh, _app, server) = protected(authorizer(protocol)).await;
        let access = policy(server.address, PolicyMode::Enforce, authorizer(protocol));
        let (sidecar, endpoint) = meshed_authorizer(&mesh.chain.west, server.address, access).await;
        [&sidecar, &mesh.pods[0].proxy].iter().for_each(|proxy| set_endpoints(proxy, vec![endpoint.clone()]));
        expect_failure(&mut mesh.send(GET).await, "authorizers ask each other in a loop").await;
    }
}

#[tokio::test]
async fn import_can_be_the_authorizer() {
    let (mut mesh, mut app, mut server) =
        protected(Authorizer { service: service(), kind: AuthorizerKind::ServiceImport, ..authorizer(Http) })
            .await;
    let ProxyChain { east, west, .. } = &mesh.chain;
    let mut remote = TestProxy::new(east, "ns/shop/sa/opa");
    remote.apply(vec![ConfigItem::Peer(east.peer(true)), ConfigItem::Peer(west.peer(false))]);
    remote.apply(vec![with_sessions(inbound(vec![target(ENDPOINT, None, server.address)], &["west"]))]);
    let candidate =
        direct("east", Tier::Remote, ENDPOINT, remote.sidecar().await, Some(east.id("ns/shop/sa/opa")));
    mesh.pods[0].proxy.apply(vec![outbound(vec![candidate])]);
    let _client = mesh.send(GET).await;
    let _check = answer(&mut server, ADMIT).await;
    app.expect(ADMITTED).await;
}

#[tokio::test]
async fn gateway_asks_with_the_delegated_identity_of_the_called_pod() {
    const DELEGATED: &str = "sealane/gateway/ns/shop/sa/cart";
    let (mut mesh, mut app, mut server) = protected(authorizer(Http)).await;
    let ProxyChain { east, west, client, .. } = &mut mesh.chain;
    let (mut gateway, identity) = (TestProxy::new(west, "sealane/gateway"), west.ca.identity(DELEGATED));
    let agent = Arc::new(TrustDomainPolicy::matching(west.ca.bundle(), |_| true));
    let certs = DelegatedCertCache::new(gateway.context.identity.clone(), agent, move |_| {
        Box::pin(std::future::ready(Ok(identity.clone())))
    });
    Arc::get_mut(&mut gateway.context).unwrap().delegated_certs = Some(certs);
    let export = |app, access| inbound(vec![TargetItem { access, ..target(ENDPOINT, None, app) }], &["east"]);
    gateway.apply(vec![
        ConfigItem::Peer(west.peer(true)),
        ConfigItem::Peer(east.peer(false)),
        export(app.address, mesh.access.clone()),
    ]);
    let address = gateway.gateway(ListenerLimits::default()).await;
    client.apply(vec![outbound(vec![by_gateway(
        "west",
        Tier::Remote,
        address,
        &[west.id("sealane/gateway")],
    )])]);
    let rules =
        vec![AccessRule { identities: vec![west.id(DELEGATED).to_string()], ..AccessRule::default() }];
    let only_cart = AccessTable::from_iter([AccessPolicy {
        name: "auth/opa".to_owned(),
        mode: PolicyMode::Enforce,
        rules,
        route: None,
    }]);
    let (_sidecar, meshed) = meshed_authorizer(west, server.address, only_cart).await;
    let workload = |namespace: &str| SourceWorkload {
        namespace: namespace.parse().unwrap(),
        account: "cart".parse().unwrap(),
    };
    set_endpoints(&gateway, vec![meshed]);
    assign_source(&gateway, Some(workload("shop")));
    let _client = mesh.send(GET).await;
    let _check = answer(&mut server, ADMIT).await;
    app.expect(ADMITTED).await;
    assign_source(&gateway, Some(workload("other")));
    expect_failure(&mut mesh.send(GET).await, "cannot identify the called pod").await;

    set_endpoints(&gateway, vec![plaintext(server.address)]);
    expect_failure(&mut mesh.send(GET).await, "mesh the pods of auth/opa").await;
}
