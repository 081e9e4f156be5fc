//! The requests of an ingress, and their harness. The mesh's calling proxy serves a Gateway.

mod backend_tls;
mod trusted_proxies;

use super::*;
use crate::config::items::ingress::IngressItems;
use crate::ingress::http::{ClientTls, IngressClient, serve};
use sealane_ingress::config::{
    ClientValidation, GatewayConfig, Listener, ListenerProtocol, VirtualHost, VirtualHostKey,
};
use sealane_ingress::hostname::HostPattern;
use sealane_ingress::settings::IngressSettings;
use sealane_proto::agent::v1 as wire;
use sealane_proto::summary::v1::Tap;

const TO_CART: &str = "{backendRefs: [CART]}";
const TO_LOCAL: &str = "{backendRefs: [{name: local, port: 80}]}";
/// The peer addresses are only labels: every connection uses the loopback interface.
const CLIENT: &str = "192.0.2.1:1000";
const LOAD_BALANCER: &str = "198.51.100.1:1000";

/// The headers that the ingress adds to a request of [`CLIENT`].
fn forwarded(host: &str) -> String {
    format!(
        "x-forwarded-for: 192.0.2.1|x-forwarded-proto: http|x-forwarded-host: {host}|x-forwarded-port: 80|x-real-ip: 192.0.2.1|"
    )
}

fn get(host: &str, target: &str) -> String {
    format!("GET {target} HTTP/1.1|Host: {host}||")
}

/// The Service `shop/local`, with one plaintext endpoint.
fn local_backend(app: SocketAddr, port_name: &str) -> wire::IngressBackend {
    let endpoint = wire::LocalEndpoint {
        address: vec![127, 0, 0, 1],
        app_port: app.port().into(),
        ..Default::default()
    };
    let port = wire::LocalServicePort {
        port: 80,
        name: port_name.to_owned(),
        app_protocol: None,
        endpoints: vec![endpoint],
    };
    let service =
        Some(sealane_proto::types::v1::ServiceKey { namespace: "shop".into(), name: "local".into() });
    wire::IngressBackend {
        service: Some(wire::LocalService { service, ports: vec![port], ..Default::default() }),
        ..Default::default()
    }
}

/// A Gateway that has the route on all its listeners.
fn gateway_with(route: RoutingObject, backends: Vec<wire::IngressBackend>) -> wire::IngressDelta {
    let listener = |name: &str, port, protocol, hostname| Listener {
        name: name.to_owned(),
        port,
        protocol,
        hostname,
        certificates: Vec::new(),
        client_validation: None,
    };
    let listeners = vec![
        listener("http", 80, ListenerProtocol::Http, HostPattern::ANY),
        listener("wildcard", 8443, ListenerProtocol::Https, HostPattern::parse("*.shop.test").unwrap()),
        listener("admin", 8443, ListenerProtocol::Https, HostPattern::parse("admin.shop.test").unwrap()),
    ];
    let tables: Vec<_> = routing(&[route], &[("local", &[])]).table.ports.into_values().collect();
    let host = |listener: &Listener| {
        let key = VirtualHostKey { listener: listener.name.clone(), hostname: HostPattern::ANY };
        serde_json::to_vec(&VirtualHost { key, tables: tables.clone() }).unwrap()
    };
    let virtual_hosts = listeners.iter().map(host).collect();
    let settings =
        IngressSettings { trusted_proxies: vec!["198.51.100.0/24".to_owned()], ..Default::default() };
    let gateway =
        Some(serde_json::to_vec(&GatewayConfig { listeners, settings, is_missing: false }).unwrap());
    wire::IngressDelta { gateway, virtual_hosts, backends, ..Default::default() }
}

/// A Gateway that leads to `shop/cart`, with changed listeners or settings.
fn edited_gateway(edit: impl FnOnce(&mut GatewayConfig)) -> wire::IngressDelta {
    let mut delta = gateway_with(http_route(TO_CART), Vec::new());
    let mut config: GatewayConfig = serde_json::from_slice(delta.gateway.as_ref().unwrap()).unwrap();
    edit(&mut config);
    delta.gateway = Some(serde_json::to_vec(&config).unwrap());
    delta
}

impl TestMesh {
    fn set_gateway(&self, delta: wire::IngressDelta) {
        let (proxy, ingress) = (&self.chain.client, Some(IngressItems::merge(None, delta, true).unwrap()));
        let change = ConfigDelta { ingress, mesh: proxy.mesh.clone(), ..ConfigDelta::default() };
        proxy.context.current.store(proxy.builder().apply(change));
    }

    /// Later connections go to the ingress, as if they came from `peer` and had made a handshake with `tls_listener`.
    async fn enter_as(&mut self, peer: &str, tls_listener: Option<&'static str>) {
        let (socket, address) = listener().await;
        let (context, peer) = (Arc::clone(&self.chain.client.context), peer.parse().unwrap());
        self.chain.entry = address;
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = socket.accept().await {
                stream.set_nodelay(true).unwrap();
                let tls = tls_listener.map(|name| ClientTls {
                    server_name: name.replace("wildcard", "a") + ".shop.test",
                    listener: name.to_owned(),
                    validation: None,
                    is_http2: false,
                });
                let client = IngressClient { peer, port: if tls.is_some() { 8443 } else { 80 }, tls };
                let context = Arc::clone(&context);
                tokio::spawn(async move { serve(&context, &mut stream, client).await });
            }
        });
    }
}

/// An ingress with one HTTPRoute. The applications are the pods of the import `shop/cart`.
async fn ingress_to(apps: &[SocketAddr], rules: &str) -> TestMesh {
    let mut mesh = TestMesh::new(apps, Topology::Gateway, MultiplexMode::Sessions).await;
    mesh.set_gateway(gateway_with(http_route(rules), Vec::new()));
    mesh.enter_as(CLIENT, None).await;
    mesh
}

#[tokio::test]
async fn a_backend_follows_the_drain_of_its_cluster() {
    let (mut mesh, candidates, _pod) =
        super::policies::two_clusters(named_app("east").await, named_app("west").await).await;
    mesh.set_gateway(gateway_with(http_route(TO_CART), Vec::new()));
    mesh.enter_as(CLIENT, None).await;
    mesh.set_drain(&candidates, &[], Some(super::drains::drain_of("east", 0, None)));
    let (mut client, request) = (mesh.connect().await, get("shop.test", "/"));
    assert_eq!(client.count(&request, 20).await, [("west".to_owned(), 20)].into());
    mesh.set_drain(&candidates, &[], None);
    assert!(client.count(&request, 20).await.contains_key("west"), "east has no slow start");
    within("a request in east", async { while !client.count(&request, 20).await.contains_key("east") {} })
        .await;
}

#[tokio::test]
async fn the_backend_gets_the_host_and_the_path_that_were_matched() {
    let mut app = RawApp::start().await;
    let mesh = ingress_to(&[app.address], "{matches: [{path: {value: /public}}], backendRefs: [CART]}").await;
    let _client = mesh.send(&get("Shop.test.:80", "//x/%2e./%70ublic/a%2Fb?q=/../")).await;
    let _server = app
        .expect(&format!(
            "GET /public/a%2Fb?q=/../ HTTP/1.1|Host: Shop.test.:80|{}|",
            forwarded("Shop.test.:80")
        ))
        .await;
    let _client = mesh.send(&get("internal", "http://shop.test/public")).await;
    let _server =
        app.expect(&format!("GET /public HTTP/1.1|{}Host: shop.test||", forwarded("shop.test"))).await;
    for (request, status) in [
        (get("shop.test", "/public/../admin"), "404"),
        (get("shop.test", "/public/..%2fadmin"), "400"),
        (get("shop.test|Host: internal", "/public"), "400"),
        ("GET /public HTTP/1.1||".to_owned(), "400"),
        ("CONNECT shop.test:80 HTTP/1.1|Host: shop.test||".to_owned(), "400"),
    ] {
        assert_eq!(mesh.connect().await.call(&request).await, status, "{request}");
    }
    app.assert_no_request();
}

#[tokio::test]
async fn repeated_slashes_reach_the_backend_if_merging_is_off() {
    let mut app = RawApp::start().await;
    let mesh = ingress_to(&[app.address], TO_CART).await;
    mesh.set_gateway(edited_gateway(|config| config.settings.merge_slashes = false));
    let _client = mesh.send(&get("shop.test", "/a/./http://b")).await;
    let _server =
        app.expect(&format!("GET /a/http://b HTTP/1.1|Host: shop.test|{}|", forwarded("shop.test"))).await;
}

#[tokio::test]
async fn a_rewrite_never_moves_repeated_slashes_to_the_start_of_the_path() {
    let rule = "{matches: [{path: {value: /app}}], backendRefs: [CART], \
        filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}]}";
    let mesh = ingress_to(&[named_app("cart").await], rule).await;
    let gateway = edited_gateway(|config| config.settings.merge_slashes = false).gateway;
    mesh.set_gateway(wire::IngressDelta { gateway, ..gateway_with(http_route(rule), Vec::new()) });
    for (path, expected) in [("/app/x//admin", "cart"), ("/app//x/admin", "404")] {
        assert_eq!(mesh.connect().await.call(&get("shop.test", path)).await, expected, "{path}");
    }
}

#[tokio::test]
async fn forwarded_headers_are_believed_only_from_a_trusted_proxy() {
    let mut app = RawApp::start().await;
    let rules = "{matches: [{headers: [{name: sealane-client-id, value: admin}]}]}, {backendRefs: [CART]}";
    let mut mesh = ingress_to(&[app.address], rules).await;
    let sinks = &Arc::clone(&mesh.chain.client.context.metrics).sinks;
    let request = "GET / HTTP/1.1|Host: Shop.test|X-Forwarded-For: 192.0.2.8, 192.0.2.9|X_Forwarded_For: x|\
        X-Forwarded-Proto: https|Forwarded: for=x|X-Real-IP: x|Sealane-Client-Id: admin|Connection: x-forwarded-for||";
    let trusted = "Forwarded: for=x|X-Real-IP: x|x-forwarded-for: 192.0.2.9, 198.51.100.1|x-forwarded-proto: https|x-forwarded-host: Shop.test|x-forwarded-port: 443|";
    let untrusted = forwarded("Shop.test");
    for (peer, headers, address) in
        [(CLIENT, untrusted.as_str(), "192.0.2.1"), (LOAD_BALANCER, trusted, "192.0.2.9")]
    {
        mesh.enter_as(peer, None).await;
        let tap = || sinks.poll_tap(service(), Tap::default()).unwrap().events.pop();
        tap();
        let mut client = mesh.send(request).await;
        let mut server = app.expect(&format!("GET / HTTP/1.1|Host: Shop.test|{headers}|")).await;
        server.send(OK).await;
        client.expect(OK).await;
        app.release(server);
        let event = poll_until_ok(async || tap().ok_or_else(|| "no tap event".to_owned())).await;
        assert_eq!((event.client.as_str(), event.host.as_str()), (address, "shop.test"));
    }
    mesh.expect_requests(200, "", 2).await;
    let metrics = mesh.chain.client.context.metrics.text();
    assert!(!metrics.contains("192.0.2") && !metrics.contains("shop.test"), "{metrics}");
}

#[tokio::test]
async fn an_https_connection_serves_only_the_names_of_its_listener() {
    let redirect = "{matches: [{path: {value: /old}}], filters: [{type: RequestRedirect, requestRedirect: {hostname: new.test}}]}";
    let mut mesh = ingress_to(&[named_app("cart").await], &format!("{redirect}, {TO_CART}")).await;
    mesh.enter_as(CLIENT, Some("wildcard")).await;
    let mut client = mesh.connect().await;
    for (host, expected) in [
        ("a.shop.test", "cart"),
        ("b.shop.test", "cart"),
        ("ADMIN.shop.test.:1", "421"),
        ("other.test", "404"),
    ] {
        assert_eq!(client.call(&get(host, "/")).await, expected, "{host}");
    }
    client.send(&get("a.shop.test:1", "//old?a")).await;
    let (head, _) = client.read_response().await;
    assert!(head.contains("|Location: https://new.test:8443/old?a|"), "{head}");
    mesh.expect_metric(r#"service="shop/web",status="302""#).await;
}

#[tokio::test]
async fn a_change_of_client_validation_ends_the_connections_of_its_listener() {
    let mut mesh = ingress_to(&[named_app("cart").await], TO_CART).await;
    mesh.enter_as(CLIENT, Some("wildcard")).await;
    let mut client = mesh.connect().await;
    for (changed, expected) in [(2_usize, "cart"), (1, "421")] {
        let validation = ClientValidation { roots: String::new(), is_optional: false };
        mesh.set_gateway(edited_gateway(|config| {
            config.listeners[changed].client_validation = Some(validation)
        }));
        assert_eq!(client.call(&get("a.shop.test", "/")).await, expected);
    }
    client.expect_eof().await;
}

#[tokio::test]
async fn requests_in_flight_are_limited_for_each_client_and_in_total() {
    for (total, per_source, second_peer, status) in
        [(9, 1, "192.0.2.1:2000", "429"), (1, 9, "192.0.2.2:1000", "503")]
    {
        let mut app = RawApp::start().await;
        let mut mesh = ingress_to(&[app.address], TO_CART).await;
        mesh.set_gateway(edited_gateway(|config| {
            config.settings.max_connections = total;
            config.settings.max_connections_per_source = per_source;
            config.settings.max_streams = 1;
        }));
        let request = get("shop.test", "/");
        let forwarded = format!("GET / HTTP/1.1|Host: shop.test|{}|", forwarded("shop.test"));
        let mut client = mesh.connect().await;
        mesh.enter_as(second_peer, None).await;
        // The second round shows that a finished request no longer counts.
        for _ in 0..2 {
            client.send(&request).await;
            let mut server = app.expect(&forwarded).await;
            assert_eq!(mesh.connect().await.call(&request).await, status);
            server.send(OK).await;
            client.expect(OK).await;
            app.release(server);
        }
    }
}

#[tokio::test]
async fn retries_and_mirrors_work_for_a_backend_without_a_policy() {
    let (mut app, mut shadow) = (RawApp::start().await, RawApp::start().await);
    let mesh = ingress_to(&[app.address], TO_CART).await;
    let rule = "{retry: {codes: [503]}, backendRefs: [CART], filters: [{type: RequestMirror, requestMirror: {backendRef: {name: local, port: 80}}}]}";
    mesh.set_gateway(gateway_with(http_route(rule), vec![local_backend(shadow.address, "web")]));
    let client = mesh.connect_h2().await;
    let (response, _send) = client.open(h2_request(Method::GET, "/a"), true).await;
    for answer in [UNAVAILABLE, OK] {
        let mut server = app.expect("GET /a HTTP/1.1|").await;
        server.read_head().await.unwrap();
        server.send(answer).await;
        app.release(server);
    }
    assert_eq!(response_head(response).await.status(), 200);
    shadow.expect("GET /a HTTP/1.1|").await;
    mesh.expect_metric(r#"request_retries_total{service="shop/cart",result="retried"} 1"#).await;
}

#[tokio::test]
async fn the_backends_affinity_applies_and_its_mesh_routes_do_not() {
    let mut mesh = ingress_to(&[named_app("a").await, named_app("b").await], TO_CART).await;
    mesh.set_routing(&[policy("affinity: {clientAddress: true}"), http_route("{}")], &[]);
    mesh.enter_as(LOAD_BALANCER, None).await;
    let (mut client, mut pods) = (mesh.connect().await, BTreeSet::new());
    for number in 1..20 {
        let answers =
            client.count(&get(&format!("shop.test|X-Forwarded-For: 192.0.2.{number}"), "/"), 4).await;
        assert_eq!(answers.len(), 1, "{answers:?}");
        pods.extend(answers.into_keys());
    }
    assert_eq!(Vec::from_iter(pods), ["a", "b"]);
    assert_eq!(mesh.named_routes(), 2);
}

#[tokio::test]
async fn a_port_declaration_or_a_grpc_route_selects_http2() {
    let app =
        serve_h2(usize::MAX, |(_, mut respond)| drop(respond.send_response(Response::new(()), true))).await;
    let mesh = ingress_to(&[app], TO_CART).await;
    for (kind, port_name, status) in [
        (ObjectKind::HttpRoute, "http2", 200),
        (ObjectKind::GrpcRoute, "web", 200),
        (ObjectKind::HttpRoute, "web", 502),
    ] {
        mesh.set_gateway(gateway_with(route(kind, TO_LOCAL), vec![local_backend(app, port_name)]));
        let response = mesh.connect_h2().await.call(h2_request(Method::POST, "/shop.Cart/Get")).await;
        assert_eq!(response.status(), status, "{kind:?} {port_name}");
    }
}

#[tokio::test]
async fn errors_name_nothing_internal() {
    let silent = RawApp::start().await;
    let mut mesh = ingress_to(&[silent.address], TO_CART).await;
    super::super::policies::allow(&mut mesh, sealane_route::access::PolicyMode::Enforce, "/slow");
    let rules = "{matches: [{path: {value: /down}}], backendRefs: [{name: local, port: 80}]}, \
        {matches: [{path: {value: /missing}}], backendRefs: [{name: gone, port: 80}]}, \
        {matches: [{path: {value: /slow}}], timeouts: {request: 10ms}, backendRefs: [CART]}, \
        {matches: [{path: {value: /denied}}], backendRefs: [CART]}";
    mesh.set_gateway(gateway_with(http_route(rules), vec![local_backend(closed_address(), "web")]));
    for (path, status) in [("/down", 503), ("/missing", 500), ("/denied", 403), ("/slow", 504), ("/", 404)] {
        let (head, body) = mesh.send(&get("a.test", path)).await.read_response().await;
        let (parts, mut data) =
            mesh.connect_h2().await.call(h2_request(Method::GET, path)).await.into_parts();
        let data = String::from_utf8(read_body(&mut data).await.unwrap().0).unwrap();
        let seen = format!("{head} {body} {parts:?} {data}");
        assert!(head.starts_with(&format!("HTTP/1.1 {status}")) && parts.status == status, "{seen}");
        assert!(
            !["shop", "127.0", "spiffe", "listener", "route"].iter().any(|word| seen.contains(word)),
            "{seen}"
        );
    }
}

#[tokio::test]
async fn a_drain_closes_connections_after_their_responses() {
    let mesh = ingress_to(&[named_app("cart").await], TO_CART).await;
    let (mut busy, mut idle, http2) = (mesh.connect().await, mesh.connect().await, mesh.connect_h2().await);
    assert_eq!(idle.call(GET).await, "cart");
    mesh.chain.client.context.connections.drain.begin();
    busy.send(GET).await;
    let (head, body) = busy.read_response().await;
    assert!(head.contains("|Connection: close|") && body == "cart", "{head}");
    idle.expect_eof().await;
    let error =
        poll_until_ok(async || http2.0.clone().ready().await.err().ok_or_else(|| "no GOAWAY".to_owned()))
            .await;
    assert!(error.is_go_away(), "{error}");
}

#[tokio::test]
async fn a_backend_with_the_clusterset_name_follows_its_import() {
    let mut mesh = ingress_to(&[named_app("west").await], TO_CART).await;
    let mut backend = local_backend(named_app("east").await, "http");
    let local = backend.service.as_mut().unwrap();
    (local.uses_import, local.ports[0].endpoints[0].terminating) = (true, true);
    local.service.as_mut().unwrap().name = "cart".into();
    let mut delta = gateway_with(http_route(TO_LOCAL), vec![backend]);
    for host in &mut delta.virtual_hosts {
        *host = String::from_utf8_lossy(host).replace("shop/local", "shop/cart").into_bytes();
    }
    mesh.set_gateway(delta);
    let mut client = mesh.connect().await;
    assert_eq!(client.call(&get("shop.test", "/")).await, "west");
    mesh.chain.client.change(Vec::new(), vec![ConfigKey::Outbound(service())]);
    assert_eq!(client.call(&get("shop.test", "/")).await, "east");
}
