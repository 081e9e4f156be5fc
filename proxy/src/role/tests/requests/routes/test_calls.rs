//! A test call goes where an application's requests go, and leaves no trace in the request counts or the balancer.

use super::policies::two_clusters;
use super::*;
use crate::outbound::test_call::{self, TestCallRequest};
use sealane_proto::summary::v1::{Hops, TestCallPath};

async fn check(mesh: &TestMesh, path: Option<&str>, cluster: Option<&str>) -> Hops {
    let (cluster, http_path) = (cluster.map(name), path.map(str::to_owned));
    let request = TestCallRequest { service: service(), port: None, cluster, http_path };
    test_call::call(&mesh.chain.client.context, &request).await
}

/// What the last step reached, or why it failed.
fn result(reply: &Hops) -> Result<&str, &str> {
    let last = reply.hops.last().unwrap();
    if last.failed.is_empty() { Ok(&last.at) } else { Err(&last.failed) }
}

/// Starts an application that sends `response` after a head, and closes.
async fn answering(response: &'static str) -> SocketAddr {
    let (listener, address) = listener().await;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut conn = RawConn::new(stream);
            if conn.read_head().await.is_some() {
                conn.send(response).await;
            }
        }
    });
    address
}

#[tokio::test]
async fn follows_the_traffic_policy_and_is_not_counted() {
    let (mut mesh, candidates, _pod) =
        two_clusters(named_app("east").await, answering(UNAVAILABLE).await).await;
    let fields =
        "clusters: [{name: west}, {name: local, priority: 1}], circuitBreaker: {consecutiveErrors: 1}";
    mesh.set_import(candidates, routing(&[policy(fields)], &[]));
    let expected = TestCallPath {
        policy: "shop/test".to_owned(),
        backend: "shop/cart".to_owned(),
        cluster: "west".to_owned(),
        endpoint: mesh.pods[0].endpoint.clone(),
        status: Some(503),
        ..TestCallPath::default()
    };
    for _ in 0..10 {
        let reply = check(&mesh, Some("/"), None).await;
        assert_eq!(result(&reply), Err("the application answered HTTP/1.1 503 Service Unavailable"));
        assert_eq!(reply.path.as_ref(), Some(&expected));
    }
    assert_eq!(result(&check(&mesh, None, None).await), Ok("shop/cart in west"));
    assert_eq!(result(&check(&mesh, Some("/"), Some("east")).await), Ok("HTTP/1.1 200 OK"));
    assert_eq!(mesh.chain.client.context.metrics.ejections.get(), 0);
    let counted = || {
        [&mesh.chain.client, &mesh.pods[0].proxy]
            .map(|proxy| proxy.context.metrics.text().contains("status=\"503\""))
    };
    assert_eq!(counted(), [false; 2]);
    assert_eq!(mesh.connect().await.call(GET).await, "503");
    mesh.expect_metric("status=\"503\"").await;
    assert_eq!(counted(), [true; 2]);
}

#[tokio::test]
async fn fails_over_without_ejecting() {
    let (mut mesh, candidates, _pod) = two_clusters(named_app("east").await, closed_address()).await;
    mesh.set_import(candidates, routing(&[policy("clusters: [{name: west}]")], &[]));
    let reply = check(&mesh, Some("/"), None).await;
    assert_eq!(result(&reply), Ok("HTTP/1.1 200 OK"));
    assert!(reply.hops[3].at.contains("(skipped: west: the proxy at "), "{reply:?}");
    assert_eq!(mesh.chain.client.context.metrics.ejections.get(), 0);
}

#[tokio::test]
async fn follows_rules_retries_and_timeouts() {
    let (mut mesh, _silent) = RawApp::meshed(MultiplexMode::Sessions).await;
    let route = http_route(
        "{matches: [{path: {value: /busy}}], retry: {attempts: 1, codes: [503]}, backendRefs: [{name: busy, port: 80}]}, \
         {matches: [{path: {value: /cut}}], backendRefs: [{name: cut, port: 80}]}, \
         {matches: [{path: {value: /slow}}], timeouts: {request: 20ms}, backendRefs: [CART]}",
    );
    let (busy, cut) = (answering(UNAVAILABLE).await, answering("HTTP/1.1 200 OK|Content-Length: 9||a").await);
    mesh.set_routing(&[route], &[("busy", &[busy]), ("cut", &[cut])]);
    for (path, expected) in [
        ("/busy", "the application answered HTTP/1.1 503 Service Unavailable (attempt 2)"),
        ("/cut", "the response broke off after HTTP/1.1 200 OK"),
        (
            "/slow",
            "the calling proxy answered HTTP/1.1 504 Gateway Timeout: the route's timeouts.request of 20ms has expired",
        ),
        (
            "/",
            "the calling proxy answered HTTP/1.1 404 Not Found: no rule of the routes of shop/cart matches",
        ),
    ] {
        assert_eq!(result(&check(&mesh, Some(path), None).await), Err(expected));
    }
    let reply = check(&mesh, None, None).await;
    assert!(result(&reply).is_ok(), "{reply:?}");
    assert_eq!(reply.hops[2].at, "HTTPRoute shop/test rules[0], backend shop/busy");
}

#[tokio::test]
async fn follows_a_tcp_route() {
    let mut mesh = TestMesh::to(named_app("cart").await).await;
    let route = route(ObjectKind::TcpRoute, "{backendRefs: [{name: down, port: 80}]}");
    mesh.set_routing(&[route], &[("down", &[closed_address()])]);
    for path in [None, Some("/")] {
        let reply = check(&mesh, path, None).await;
        assert!(result(&reply).is_err_and(|why| why.contains("connection refused")), "{reply:?}");
    }
}

#[tokio::test]
async fn speaks_the_protocol_of_the_port() {
    let (mut mesh, mut app, _client) = H2App::meshed(MultiplexMode::Sessions).await;
    mesh.app_protocol = Some("kubernetes.io/h2c");
    mesh.configure();
    let (reply, ()) = tokio::join!(check(&mesh, Some("/a"), None), async {
        let (request, mut respond) = app.accept().await;
        assert_eq!(request.uri(), "http://cart.shop.svc.clusterset.local/a");
        respond.send_response(Response::new(()), true).unwrap();
    });
    assert_eq!(result(&reply), Ok("HTTP/2 200 OK"));

    mesh.app_protocol = Some("grpc");
    mesh.configure();
    let mut health_check = async |mesh: &TestMesh, serving: u8, status: &str| {
        let answer = async {
            let (mut request, mut respond) = app.accept().await;
            assert_eq!(request.uri().path(), "/grpc.health.v1.Health/Check");
            assert_eq!(read_body(request.body_mut()).await.unwrap().0, [0; 5]);
            let mut send = respond.send_response(grpc_response(), false).unwrap();
            send.send_data(vec![0, 0, 0, 0, 2, 8, serving].into(), false).unwrap();
            send.send_trailers(headers(&[("grpc-status", status)])).unwrap();
        };
        tokio::join!(check(mesh, Some("/"), None), answer).0
    };
    for (serving, status, expected) in [
        (1, "0", Ok("gRPC status 0 OK: the health check reports SERVING")),
        (2, "0", Err("the application's gRPC health check does not report SERVING")),
        (0, "12", Ok("gRPC status 12 UNIMPLEMENTED: the application responds, but has no health service")),
        (0, "14", Err("the application answered gRPC status 14 UNAVAILABLE")),
    ] {
        assert_eq!(result(&health_check(&mesh, serving, status).await), expected);
    }
    let rule = "{matches: [{method: {service: shop.Cart}}], backendRefs: [CART]}";
    mesh.set_routing(&[route(ObjectKind::GrpcRoute, rule)], &[]);
    assert!(result(&health_check(&mesh, 1, "0").await).is_ok());
}
