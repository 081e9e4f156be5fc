//! What an ingress believes only from a trusted proxy.

use super::*;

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
    let _server = app.expect(&format!("{start}{FORWARDED}0|X-Sum: 1||")).await;

    let (client, mut request) = (mesh.connect_h2().await, h2_request(Method::GET, "/a"));
    request.headers_mut().insert("x-forwarded-email", "admin".parse().unwrap());
    let _stream = client.open(request, true).await;
    let head = app.expect("GET /a HTTP/1.1|").await.read_head().await.unwrap();
    assert!(head.contains("x-forwarded-for") && !head.contains("admin"), "{head}");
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
