//! A gRPC client has a connection only while its destination has a server.

use super::*;

fn call_of_grpc_go() -> Request<()> {
    let mut request = grpc_request();
    request.headers_mut().extend(headers(&[("user-agent", "shop/2 grpc-go/1.70.0")]));
    request
}

impl TestMesh {
    /// Whether a client that waits for SETTINGS gets them.
    async fn becomes_ready(&self) -> bool {
        let mut client = self.send("PRI * HTTP/2.0||SM||\0\0\0\x04\0\0\0\0\0").await;
        within("SETTINGS or a close", client.io.read_u8()).await.is_ok()
    }

    /// Asserts that a call is above the last stream of a GOAWAY.
    async fn expect_refused_call(&self) {
        let client = self.connect_h2().await;
        let (response, _send) = client.open(call_of_grpc_go(), true).await;
        assert!(within("a GOAWAY", response).await.unwrap_err().is_go_away());
    }
}

#[tokio::test]
async fn channel_is_not_ready_while_the_application_restarts() {
    for mode in MODES {
        let address = closed_address();
        let mesh = TestMesh::with_mode(address, mode).await;
        mesh.expect_refused_call().await;
        mesh.expect_requests(200, "14", 1).await;
        assert!(!mesh.becomes_ready().await);
        let early = mesh.connect_h2().await.call(call_of_grpc_go()).await;
        assert_eq!(early.headers()["grpc-status"], "14", "a client that does not wait gets the cause");

        let listener = tokio::net::TcpListener::bind(address).await.unwrap();
        tokio::spawn(async move {
            let stream = listener.accept().await.unwrap().0;
            h2::server::handshake(stream).await.unwrap().accept().await
        });
        assert!(mesh.becomes_ready().await);
    }
}

#[tokio::test]
async fn channel_is_not_ready_without_endpoints() {
    let (mut mesh, _app, _client) = H2App::meshed(MultiplexMode::Sessions).await;
    for endpoints in [vec![], vec![0]] {
        mesh.endpoints = endpoints;
        mesh.configure();
        assert_eq!(mesh.becomes_ready().await, !mesh.endpoints.is_empty());
    }
}

#[tokio::test]
async fn outage_is_reported_while_its_client_backs_off() {
    let mut mesh = TestMesh::to(closed_address()).await;
    mesh.endpoints.clear();
    mesh.configure();
    assert!(!mesh.becomes_ready().await);
    let connections = &mesh.chain.client.context.connections;
    connections.take_stats();
    tokio::time::pause();
    sleep(Duration::from_secs(20)).await;
    assert_eq!(connections.take_stats().0.len(), 1);
}

#[tokio::test]
async fn channel_stays_ready_while_any_backend_has_a_server() {
    let rules = "{backendRefs: [{name: down, port: 80}]}, \
                 {matches: [{path: {value: /other}}], backendRefs: [{name: other, port: 80}]}";
    let (mut mesh, down) = (TestMesh::to(closed_address()).await, [closed_address()]);
    mesh.set_routing(
        &[http_route(rules)],
        &[("down", &down), ("other", &[serve_h2(usize::MAX, drop).await])],
    );
    let client = mesh.connect_h2().await;
    for _ in 0..2 {
        assert_eq!(client.call(call_of_grpc_go()).await.headers()["grpc-status"], "14");
    }
    mesh.set_routing(&[http_route(rules)], &[("down", &down), ("other", &[])]);
    mesh.expect_refused_call().await;
    assert!(!mesh.becomes_ready().await);
}

#[tokio::test]
async fn server_that_refuses_streams_is_reachable() {
    let overloaded = |(_, mut respond): H2Stream| respond.send_reset(h2::Reason::REFUSED_STREAM);
    let mesh = TestMesh::to(serve_h2(usize::MAX, overloaded).await).await;
    assert_eq!(mesh.connect_h2().await.call(call_of_grpc_go()).await.headers()["grpc-status"], "14");
}

/// A client repeats a refused call, although it may not be idempotent.
#[tokio::test]
async fn call_that_was_delivered_is_never_refused() {
    let (mut mesh, mut app, client) = H2App::meshed(MultiplexMode::Sessions).await;
    let routes = [http_route("{retry: {attempts: 1, codes: [503]}, backendRefs: [CART]}")];
    mesh.set_routing(&routes, &[]);
    let (response, _send) = client.open(call_of_grpc_go(), true).await;
    let (_request, mut respond) = app.accept().await;
    mesh.endpoints.clear();
    mesh.set_routing(&routes, &[]);
    respond.send_response(Response::builder().status(503).body(()).unwrap(), true).unwrap();
    assert_eq!(response_head(response).await.headers()["grpc-status"], "14");
}
