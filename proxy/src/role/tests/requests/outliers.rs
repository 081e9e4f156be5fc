//! What counts against an endpoint, and what does not.

use super::*;
use h2::Reason;

fn ejections(mesh: &TestMesh) -> u64 {
    mesh.chain.client.context.metrics.ejections.get()
}

/// The number of pods whose last attempt has counted as a failure.
pub(super) fn failures(mesh: &TestMesh) -> usize {
    mesh.chain.client.context.current.load().outbound[&service()].ports[&80].balancer().pods.failing_pods()
}

fn answer_ok((_request, mut respond): H2Stream) {
    respond.send_response(Response::new(()), true).unwrap();
}

/// A server reports an expired deadline by a status or by a reset.
#[tokio::test]
async fn expired_deadline_ejects_no_pod() {
    let (mut mesh, mut app, client) = H2App::meshed(MultiplexMode::Sessions).await;
    mesh.set_routing(&[routes::policy("circuitBreaker: {consecutiveErrors: 1}")], &[]);
    let (response, _send) = client.open(grpc_request(), true).await;
    app.accept().await.1.send_reset(Reason::CANCEL);
    assert_eq!(within("the reset", response).await.unwrap_err().reason(), Some(Reason::CANCEL));
    mesh.expect_requests(0, "", 1).await;
    assert_eq!(ejections(&mesh), 0);
    let (_response, _send) = client.open(grpc_request(), true).await;
    let mut expired = grpc_response();
    expired.headers_mut().insert("grpc-status", 4.into());
    app.accept().await.1.send_response(expired, true).unwrap();
    mesh.expect_requests(200, "4", 1).await;
    assert_eq!(ejections(&mesh), 0);
}

#[tokio::test]
async fn concurrent_failures_count_once() {
    let (mesh, mut app, client) = H2App::meshed(MultiplexMode::Sessions).await;
    let mut streams = Vec::new();
    for _ in 0..20 {
        streams.push((client.open(grpc_request(), true).await, app.accept().await));
    }
    streams.iter_mut().for_each(|(_, (_, respond))| respond.send_reset(Reason::INTERNAL_ERROR));
    mesh.expect_requests(0, "", 20).await;
    assert_eq!((failures(&mesh), ejections(&mesh)), (1, 0));
}

#[tokio::test]
async fn refused_stream_counts_against_its_endpoint_and_goes_to_another() {
    let refusing =
        serve_h2(usize::MAX, |(_request, mut respond)| respond.send_reset(Reason::REFUSED_STREAM)).await;
    let apps = [refusing, serve_h2(usize::MAX, answer_ok).await];
    let mesh = TestMesh::new(&apps, Topology::Direct, MultiplexMode::Sessions).await;
    let client = mesh.connect_h2().await;
    let until_refused = async {
        while failures(&mesh) == 0 {
            assert_eq!(client.call(h2_request(Method::POST, "/")).await.status(), 200);
        }
    };
    within("a counted refusal", until_refused).await;
}

#[tokio::test]
async fn pod_that_denies_the_caller_does_not_eject_its_gateway() {
    let apps = [serve_h2(usize::MAX, answer_ok).await, serve_h2(usize::MAX, answer_ok).await];
    let mut mesh = TestMesh::unmeshed(&apps, Topology::Gateway, MultiplexMode::Sessions).await;
    // Without endpoint discovery, the gateway is the only candidate that could be ejected.
    mesh.chain.client.enable_mesh();
    let pod = &mut mesh.pods[0];
    pod.proxy.apply(vec![with_sessions(inbound(vec![target(&pod.endpoint, None, pod.app)], &["west"]))]);
    let client = mesh.connect_h2().await;
    let until_denied = async {
        while failures(&mesh) == 0 {
            assert_eq!(client.call(h2_request(Method::POST, "/")).await.status(), 200);
        }
    };
    within("a denial", until_denied).await;
    assert_eq!(ejections(&mesh), 0);
}

/// Case 40: the caller's own limit on upstream connections.
#[tokio::test]
async fn own_connection_limit_ejects_no_pod() {
    let apps = [serve_h2(usize::MAX, answer_ok).await, serve_h2(usize::MAX, answer_ok).await];
    let mesh = TestMesh::new(&apps, Topology::Direct, MultiplexMode::Sessions).await;
    let (context, client) = (&mesh.chain.client.context, mesh.connect_h2().await);
    let active = context.metrics.active(TrafficDirection::Outbound);
    active.set(context.max_outbound.try_into().unwrap());
    for _ in 0..10 {
        mesh.send(GET).await.expect_proxy_error(503, "connection_limit_reached").await;
        assert_eq!(client.call(h2_request(Method::GET, "/")).await.status(), 503);
    }
    mesh.expect_requests(503, "", 20).await;
    assert_eq!((failures(&mesh), ejections(&mesh)), (0, 0));
    active.set(0);
    assert_eq!(client.call(h2_request(Method::GET, "/")).await.status(), 200);
}
