//! What an ingress believes only from a trusted proxy.

use super::*;
use crate::role::tests::data_path::take_report;
use sealane_core::diagnostics::data_path::{EdgeProtocol, PeerRefusalReason};

#[tokio::test]
async fn a_redirect_keeps_the_scheme_that_a_trusted_proxy_names() {
    let redirect = "{filters: [{type: RequestRedirect, requestRedirect: {hostname: new.test}}]}";
    let mut mesh = ingress_to(&[closed_address()], redirect).await;
    for (peer, tls_listener, expected) in [
        (CLIENT, None, "http://new.test/"),
        (LOAD_BALANCER, None, "https://new.test/"),
        (LOAD_BALANCER, Some("wildcard"), "https://new.test:8443/"),
    ] {
        mesh.enter_as(peer, tls_listener).await;
        let (head, _) =
            mesh.send(&get("a.shop.test|X-Forwarded-Proto: https", "/")).await.read_response().await;
        assert!(head.contains(&format!("|Location: {expected}|")), "{head}");
    }
}

#[tokio::test]
async fn no_x_forwarded_header_or_trailer_of_a_client_passes() {
    let mut app = RawApp::start().await;
    let mesh = ingress_to(&[app.address], TO_CART).await;
    let start = "POST / HTTP/1.1|Host: a|Transfer-Encoding: chunked|X-Forwardedness: 1|";
    let forged = "X-Forwarded-User: admin|x_forwarded_preferred_username: admin|";
    let _client = mesh.send(&format!("{start}{forged}|0|{forged}X-Sum: 1||")).await;
    let _server = app.expect(&format!("{start}{}|0|X-Sum: 1||", forwarded("a"))).await;

    let (client, mut request) = (mesh.connect_h2().await, h2_request(Method::GET, "/a"));
    request.headers_mut().insert("x-forwarded-email", "admin".parse().unwrap());
    let _stream = client.open(request, true).await;
    let head = app.expect("GET /a HTTP/1.1|").await.read_head().await.unwrap();
    assert!(head.contains("x-forwarded-for") && !head.contains("admin"), "{head}");
}

#[tokio::test]
async fn an_unexpected_proxy_header_is_reported_and_a_request_has_an_http_edge() {
    let mut app = RawApp::start().await;
    let mut mesh = ingress_to(&[app.address], TO_CART).await;
    for (peer, expected) in
        [(CLIENT, None), ("10.0.0.1:1000", Some(PeerRefusalReason::UnexpectedProxyHeader))]
    {
        mesh.enter_as(peer, None).await;
        mesh.send("PROXY TCP4 192.0.2.1 192.0.2.2 1 2|GET / HTTP/1.1|Host: a||").await.read_response().await;
        assert_eq!(take_report(&mesh.chain.client).refusals.first().map(|one| one.reason), expected);
    }

    let mut client = mesh.send(&get("a", "/")).await;
    let mut server = app.expect("GET / HTTP/1.1|").await;
    server.send("HTTP/1.1 200 OK|Content-Length: 0||").await;
    client.read_response().await;
    let edges = take_report(&mesh.chain.client).edges;
    let [(edge, counts)] = Vec::from_iter(&edges)[..] else { panic!("not one edge: {edges:?}") };
    assert_eq!(
        (edge.protocol, counts.opened, counts.open, counts.calls().requests),
        (EdgeProtocol::Http, 1, 1, 0)
    );
    assert!(counts.sent > 0 && counts.received > 0);
}

#[tokio::test]
async fn a_client_cannot_force_a_trace() {
    const TRACE: &str = "0123456789abcdef0123456789abcdef";
    let request = get(&format!("a|traceparent: 00-{TRACE}-00000000000000ff-01|X-B3-Sampled: 1"), "/");
    let collector = format!("http://{}", closed_address());
    for (peer, endpoint, trace_per_million, expected) in [
        (CLIENT, collector.as_str(), 0, [false; 3]),
        (CLIENT, collector.as_str(), 1_000_000, [true, false, false]),
        (LOAD_BALANCER, collector.as_str(), 0, [true; 3]),
        (CLIENT, "", 0, [true; 3]),
    ] {
        let mut app = RawApp::start().await;
        let mut mesh = ingress_to(&[app.address], TO_CART).await;
        let telemetry = Some(wire::Telemetry {
            otlp_endpoint: endpoint.to_owned(),
            trace_per_million,
            ..Default::default()
        });
        mesh.chain
            .client
            .context
            .metrics
            .sinks
            .configure(&wire::ProxyWelcome { telemetry, ..Default::default() });
        mesh.enter_as(peer, None).await;
        let _client = mesh.send(&request).await;
        let head = app.expect("GET / HTTP/1.1|").await.read_head().await.unwrap();
        assert_eq!(["traceparent", TRACE, "X-B3"].map(|text| head.contains(text)), expected, "{peer} {head}");
    }
}
