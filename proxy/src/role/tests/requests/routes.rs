//! Routes and TrafficPolicies at the caller, and their harness. The parent is the import `shop/cart`.

mod closed_clients;
mod connection_state;
mod connections;
mod cors;
mod drains;
mod endpoint_discovery;
mod ingress;
mod local_name;
mod local_responses;
mod mirrors;
mod policies;
mod reachability;
mod reports;
mod retries;
mod tcp_outcomes;
mod test_calls;

use super::*;
use crate::config::items::local::{LocalEndpointItem, LocalServiceItem, RoutingItem};
use sealane_core::time::Millis;
use sealane_route::compile::{RouteCondition, compile};
use sealane_route::kind::ObjectKind;
use sealane_route::object::{ObjectKey, ObjectMetadata, RoutingObject, Target, TargetKind};
use sealane_route::table::Backend;

const PARENT: &str = "{group: multicluster.x-k8s.io, kind: ServiceImport, name: cart}";
/// A backend that means the parent's own endpoints.
const CART: &str = "{group: multicluster.x-k8s.io, kind: ServiceImport, name: cart, port: 80}";
const UNAVAILABLE: &str = "HTTP/1.1 503 Service Unavailable|Content-Length: 4||busy";

fn unchecked_object(kind: ObjectKind, spec: &str) -> RoutingObject {
    let key = ObjectKey { kind, namespace: service().namespace, name: "test".to_owned() };
    let meta = ObjectMetadata { key, generation: 1, created: Millis(0), scope: None };
    RoutingObject::parse(meta, &serde_saphyr::from_str(&spec.replace("CART", CART)).unwrap())
}

fn object(kind: ObjectKind, spec: &str) -> RoutingObject {
    let object = unchecked_object(kind, spec);
    assert_eq!(object.errors().next(), None);
    object
}

fn route(kind: ObjectKind, rules: &str) -> RoutingObject {
    object(kind, &format!("{{parentRefs: [{PARENT}], rules: [{rules}]}}"))
}

pub(super) fn http_route(rules: &str) -> RoutingObject {
    route(ObjectKind::HttpRoute, rules)
}

pub(super) fn policy(fields: &str) -> RoutingObject {
    object(ObjectKind::TrafficPolicy, &format!("{{targetRef: {PARENT}, {fields}}}"))
}

/// Compiles objects. Each of `backends` is a local Service with these plaintext endpoints.
fn routing(objects: &[RoutingObject], backends: &[(&str, &[SocketAddr])]) -> RoutingItem {
    let port = Port { name: port_name(), protocol: Protocol::Tcp, port: 80, app_protocol: None };
    let mut local = Vec::new();
    for (number, (name, apps)) in (1..).zip(backends) {
        let endpoint = |app: &SocketAddr| LocalEndpointItem::at(*app);
        let item = LocalServiceItem {
            service: format!("shop/{name}").parse().unwrap(),
            ports: vec![(port.clone(), apps.iter().map(endpoint).collect())],
            affinity: SessionAffinity::None,
            affinity_timeout_s: None,
            uses_import: false,
            routing: None,
        };
        local.push((IpAddr::from([127, 77, 1, number]), item));
    }
    let resolve = |_: &RoutingObject, target: &Target, port| {
        let service = target.service.clone();
        match local.iter().find(|(_, item)| item.service == service) {
            _ if target.kind == TargetKind::Import => Ok(Backend::Import { service, port, cluster: None }),
            Some((ip, _)) => Ok(Backend::Local { service, address: SocketAddr::new(*ip, port) }),
            None => Err(RouteCondition::unresolved("BackendNotFound", format!("{target} does not exist"))),
        }
    };
    let parent = Target { kind: TargetKind::Import, service: service() };
    RoutingItem { table: compile(&parent, Ok(&[port]), objects, resolve).routing, backends: local }
}

impl TestMesh {
    pub(super) fn set_routing(&mut self, objects: &[RoutingObject], backends: &[(&str, &[SocketAddr])]) {
        self.set_import(self.candidates(), routing(objects, backends));
    }

    fn set_import(&mut self, candidates: Vec<Candidate>, routing: RoutingItem) {
        let ConfigItem::Outbound(item) = outbound(candidates) else { panic!("an import") };
        let item = OutboundItem { routing: Some(Arc::new(routing)), ..item };
        self.chain.client.apply(vec![ConfigItem::Outbound(item)]);
    }
}

/// A mesh with one HTTPRoute, in front of an application that the test drives.
async fn routed(rules: &str) -> (TestMesh, RawApp) {
    let (mut mesh, app) = RawApp::meshed(MultiplexMode::Sessions).await;
    mesh.set_routing(&[http_route(rules)], &[]);
    (mesh, app)
}

/// Starts an HTTP/1 application that answers each head with its name.
async fn named_app(name: &'static str) -> SocketAddr {
    let (listener, address) = listener().await;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut conn = RawConn::new(stream);
                while conn.read_head().await.is_some() {
                    conn.send(&format!("HTTP/1.1 200 OK|Content-Length: {}||{name}", name.len())).await;
                }
            });
        }
    });
    address
}

impl RawConn {
    /// Reads a response with a Content-Length, and returns its head and its body.
    async fn read_response(&mut self) -> (String, String) {
        let head = within("a response", self.read_head()).await.expect("a response");
        let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
        let body = String::from_utf8(self.read_bytes(length.unwrap_or(0)).await).unwrap();
        (head.replace("\r\n", "|"), body)
    }

    /// Sends a request. Returns the body of a 200, and otherwise the status.
    async fn call(&mut self, request: &str) -> String {
        self.send(request).await;
        let (head, body) = self.read_response().await;
        if head.starts_with("HTTP/1.1 200 ") { body } else { head[9..12].to_owned() }
    }

    /// How often each result of [`Self::call`] occurs.
    async fn count(&mut self, request: &str, times: usize) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for _ in 0..times {
            *counts.entry(self.call(request).await).or_default() += 1;
        }
        counts
    }
}

#[tokio::test]
async fn weights_change_on_an_open_connection() {
    let (v1, v2) = (named_app("v1").await, named_app("v2").await);
    let mut mesh = TestMesh::to(named_app("cart").await).await;
    let mut client = mesh.connect().await;
    assert_eq!(client.call(GET).await, "cart");
    for (weight, expected) in [(0, 0..1), (25, 50..150), (100, 400..401)] {
        let backends = format!(
            "{{name: v1, port: 80, weight: {}}}, {{name: v2, port: 80, weight: {weight}}}",
            100 - weight
        );
        mesh.set_routing(
            &[http_route(&format!("{{backendRefs: [{backends}]}}"))],
            &[("v1", &[v1]), ("v2", &[v2])],
        );
        let counts = client.count(GET, 400).await;
        let [old, new] = ["v1", "v2"].map(|name| counts.get(name).copied().unwrap_or(0));
        assert!(old + new == 400 && expected.contains(&new), "{weight}: {counts:?}");
    }
}

#[tokio::test]
async fn request_without_a_rule_or_a_valid_backend_fails_and_keeps_its_connection() {
    let mut mesh =
        TestMesh::unmeshed(&[named_app("cart").await], Topology::Gateway, MultiplexMode::Sessions).await;
    let rules =
        "{matches: [{path: {value: /cart}, headers: [{name: X-Tier, value: 'a,b'}]}], backendRefs: [CART]},
        {matches: [{path: {value: /gone}}], backendRefs: [{name: missing, port: 80}]},
        {matches: [{path: {value: /none}}]}";
    mesh.set_routing(&[http_route(rules)], &[]);
    let mut client = mesh.connect().await;
    for (request, expected) in [
        ("GET /cart/1?x HTTP/1.1|x-tier: a|X-TIER:  b ||", "cart"),
        ("GET http://cart/cart HTTP/1.1|x-tier: a,b||", "cart"),
        ("GET http:///cart HTTP/1.1|x-tier: a,b||", "404"),
        ("GET /cart HTTP/1.1|x-tier-2: a,b||", "404"),
        ("POST /carts HTTP/1.1|x-tier: a,b|Content-Length: 3||pay", "404"),
        ("GET /gone HTTP/1.1||", "500"),
        ("GET /none HTTP/1.1||", "500"),
    ] {
        assert_eq!(client.call(request).await, expected, "{request}");
    }
    // The rest of this body must not be read as a request.
    client.send("POST / HTTP/1.1|Content-Length: 30||").await;
    assert!(client.read_response().await.0.contains("|Connection: close|"));
    client.expect_eof().await;
    let response = mesh.connect_h2().await.call(grpc_request()).await;
    assert_eq!(response.headers()["grpc-status"], "12");
}

/// Case 41.
#[tokio::test]
async fn backend_without_endpoints_fails_its_share_at_once() {
    let (v1, v3) = (named_app("v1").await, named_app("v3").await);
    let mut mesh = TestMesh::to(v1).await;
    let rule = "{backendRefs: [{name: v1, port: 80}, {name: v2, port: 80}, {name: v3, port: 80, weight: 0}]}";
    mesh.set_routing(&[http_route(rule)], &[("v1", &[v1]), ("v2", &[]), ("v3", &[v3])]);
    let mut results = std::collections::BTreeSet::new();
    for _ in 0..50 {
        results.insert(mesh.connect().await.call(GET).await);
    }
    assert_eq!(results, ["503".to_owned(), "v1".to_owned()].into());
}

const FILTERED: &str = "{matches: [{path: {value: /old}}], filters: [
    {type: RequestHeaderModifier, requestHeaderModifier:
      {set: [{name: X-Set, value: rule}], add: [{name: X-Add, value: '2'}], remove: [x-remove]}},
    {type: ResponseHeaderModifier, responseHeaderModifier: {set: [{name: X-Route, value: a}], remove: [Server]}},
    {type: URLRewrite, urlRewrite: {hostname: new.example, path: {type: ReplacePrefixMatch, replacePrefixMatch: /new}}}],
  backendRefs: [{group: multicluster.x-k8s.io, kind: ServiceImport, name: cart, port: 80,
    filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: x-set, value: backend}]}}]}]}";

#[tokio::test]
async fn filters_change_only_what_they_name_in_http1() {
    let (mesh, mut app) = routed(FILTERED).await;
    let head =
        "POST /old/a?b=%2F HTTP/1.1|Host: cart|x-SET: 1|X-Add: 1|X-Remove: 1|keep:  it|Content-Length: 3";
    let mut client = mesh.send(&format!("{head}|Connection: close||pay")).await;
    let edited = "POST /new/a?b=%2F HTTP/1.1|X-Add: 1|keep:  it|Content-Length: 3|Connection: close|X-Add: 2|x-set: backend";
    let mut server = app.expect(&format!("{edited}|Host: new.example||pay")).await;
    server
        .send("HTTP/1.1 103 Early Hints|Server: a||HTTP/1.1 200 OK|server: a| folded|Content-Length: 2||ok")
        .await;
    client.expect("HTTP/1.1 103 Early Hints|Server: a||").await;
    client.expect("HTTP/1.1 200 OK|Content-Length: 2|Connection: close|X-Route: a||ok").await;
}

#[tokio::test]
async fn filters_apply_to_http2() {
    let (mut mesh, mut app, client) = H2App::meshed(MultiplexMode::Sessions).await;
    mesh.set_routing(&[http_route(FILTERED)], &[]);
    let mut request = h2_request(Method::GET, "/old?b");
    *request.headers_mut() = headers(&[("x-set", "1"), ("x-add", "1"), ("x-remove", "1")]);
    let (response, _send) = client.open(request, true).await;
    let (request, mut respond) = app.accept().await;
    assert_eq!(request.uri(), "http://new.example/new?b");
    assert_eq!(*request.headers(), headers(&[("x-add", "1"), ("x-add", "2"), ("x-set", "backend")]));
    respond.send_response(Response::builder().header("server", "a").body(()).unwrap(), true).unwrap();
    assert_eq!(*response_head(response).await.headers(), headers(&[("x-route", "a")]));
}

#[tokio::test]
async fn proxy_answers_redirects_and_preflights() {
    let rules = "{matches: [{path: {value: /moved}}],
          filters: [{type: RequestRedirect, requestRedirect: {scheme: https, statusCode: 308}}]},
        {filters: [{type: CORS, cors: {allowOrigins: ['https://*.example'], allowMethods: [PUT]}}], backendRefs: [CART]}";
    let (mesh, mut app) = routed(rules).await;
    let mut client = mesh.send("GET /moved?a HTTP/1.1|Host: cart:80||").await;
    client.expect("HTTP/1.1 308 Permanent Redirect|Content-Length: 0|Location: https://cart/moved?a||").await;
    let origin = "Access-Control-Allow-Origin: https://a.example";
    client.send("OPTIONS / HTTP/1.1|Origin: https://a.example|Access-Control-Request-Method: PUT||").await;
    let allowed = "Access-Control-Allow-Methods: PUT|Access-Control-Max-Age: 5";
    client.expect(&format!("HTTP/1.1 204 No Content|{origin}|{allowed}|Vary: Origin||")).await;
    app.assert_no_request();
    let request = "PUT / HTTP/1.1|Origin: https://a.example||";
    client.send(request).await;
    app.expect(request).await.send(OK).await;
    client.expect(&format!("HTTP/1.1 200 OK|Content-Length: 2|{origin}|Vary: Origin||ok")).await;
    let response = mesh.connect_h2().await.call(h2_request(Method::GET, "/moved")).await;
    assert_eq!(response.status(), 308);
    assert_eq!(response.headers()["location"], "https://www.example.com/moved");
}
