//! The timeouts and retries of routes.

use super::*;

const RETRY: &str = "{retry: {codes: [503], attempts: 2, backoff: 1ms}, backendRefs: [CART]}";

fn grpc_error(status: u16) -> Response<()> {
    let mut response = grpc_response();
    response.headers_mut().insert("grpc-status", status.into());
    response
}

#[tokio::test]
async fn listed_status_is_retried_until_the_attempts_end() {
    let (mesh, mut app) = routed(RETRY).await;
    let mut client = mesh.connect().await;
    let other = "HTTP/1.1 500 Internal Server Error|Content-Length: 0||";
    for responses in [&[UNAVAILABLE, OK][..], &[UNAVAILABLE; 3], &[other]] {
        client.send(POST).await;
        for response in responses {
            let mut server = app.expect(POST).await;
            server.send(response).await;
            app.release(server);
        }
        client.expect(responses[responses.len() - 1]).await;
    }
    app.assert_no_request();
    mesh.expect_metric("sealane_proxy_request_retries_total{service=\"shop/cart\",result=\"retried\"} 3\n")
        .await;
}

/// Case 37.
#[tokio::test]
async fn exhausted_budget_passes_the_response_on() {
    let (mut mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    mesh.set_routing(&[http_route(RETRY), policy("retries: {budgetPercent: 0, minPerSecond: 0}")], &[]);
    app.exchange(&mut mesh.connect().await, GET, UNAVAILABLE).await;
    mesh.expect_metric(
        "sealane_proxy_request_retries_total{service=\"shop/cart\",result=\"over_budget\"} 1\n",
    )
    .await;
}

/// Case 38.
#[tokio::test]
async fn late_body_arrives_once_and_a_large_one_is_not_retried() {
    let (mesh, mut app) = routed(RETRY).await;
    let head = "POST / HTTP/1.1|Content-Length: 6||pay";
    let mut client = mesh.send(head).await;
    let mut first = app.expect(head).await;
    first.send(UNAVAILABLE).await;
    let mut server = app.expect(head).await;
    client.send("now").await;
    server.expect("now").await;
    server.send(OK).await;
    client.expect(OK).await;
    app.release(server);
    let upload = format!("POST / HTTP/1.1|Content-Length: {MIB}||{}", "a".repeat(MIB));
    let (_, mut server) = tokio::join!(client.send(&upload), app.expect(&upload));
    server.send(UNAVAILABLE).await;
    client.expect(UNAVAILABLE).await;
}

/// Case 36.
#[tokio::test]
async fn unanswered_request_is_retried_only_if_idempotent() {
    let (mesh, mut app) = routed(RETRY).await;
    let mut client = mesh.send(POST).await;
    drop(app.expect(POST).await);
    client.expect_closed().await;
    let mut client = mesh.send(GET).await;
    drop(app.expect(GET).await);
    app.expect(GET).await.send(OK).await;
    client.expect(OK).await;
}

#[tokio::test]
async fn timeouts_end_an_attempt_and_the_request() {
    let rules = "{matches: [{method: GET}], timeouts: {backendRequest: 1s}, retry: {}, backendRefs: [CART]},
        {timeouts: {request: 1s}, retry: {}, backendRefs: [CART]}";
    let (mesh, mut app) = routed(rules).await;
    let mut client = mesh.send(GET).await;
    let mut silent = app.expect(GET).await;
    app.expect(GET).await.send(OK).await;
    client.expect(OK).await;
    silent.expect_closed().await;
    let mut client = mesh.send(POST).await;
    let _silent = app.expect(POST).await;
    client.expect_proxy_error(504, "http_response_timeout").await;
    // A response that has begun is cut off, so that it does not look complete.
    let mut client = mesh.connect().await;
    let _stalled = app.exchange(&mut client, POST, "HTTP/1.1 200 OK|Content-Length: 9||part").await;
    client.expect_reset().await;
    mesh.expect_requests(504, "", 2).await;
    mesh.expect_metric("service=\"shop/cart\",error=\"timeout\"} 2\n").await;
}

#[tokio::test]
async fn grpc_call_times_out_before_and_after_its_head() {
    let (mut mesh, mut app, client) = H2App::meshed(MultiplexMode::Sessions).await;
    mesh.set_routing(&[http_route("{timeouts: {request: 1s}, backendRefs: [CART]}")], &[]);
    let (response, _send) = client.open(grpc_request(), true).await;
    let _silent = app.accept().await;
    assert_eq!(response_head(response).await.headers()["grpc-status"], "4");
    let (mut client_end, _app_end) = app.open_stream(&client).await;
    assert_eq!(read_body(&mut client_end.recv).await.unwrap().1.unwrap()["grpc-status"], "4");
    mesh.expect_requests(504, "4", 2).await;
    let report = mesh.chain.client.context.metrics.requests.edges.take_report();
    assert_eq!(report.edges.iter().map(|(_, counts)| counts.failures).sum::<u64>(), 2);
}

/// Case 39.
#[tokio::test]
async fn grpc_status_is_retried_if_the_head_has_it() {
    let (mut mesh, mut app, client) = H2App::meshed(MultiplexMode::Sessions).await;
    mesh.set_routing(&[policy("retries: {grpcCodes: [UNAVAILABLE]}")], &[]);
    let (response, mut send) = client.open(grpc_request(), false).await;
    send.send_data(Bytes::from_static(b"message"), true).unwrap();
    for status in [14, 5] {
        let (request, mut respond) = app.accept().await;
        assert_eq!(read_body(&mut request.into_body()).await.unwrap().0, b"message");
        respond.send_response(grpc_error(status), true).unwrap();
    }
    assert_eq!(response_head(response).await.headers()["grpc-status"], "5");
    let (mut client_end, mut app_end) = app.open_stream(&client).await;
    app_end.send.send_trailers(headers(&[("grpc-status", "14")])).unwrap();
    assert_eq!(read_body(&mut client_end.recv).await.unwrap().1.unwrap()["grpc-status"], "14");
}

#[tokio::test]
async fn undelivered_request_is_retried_with_the_current_endpoints() {
    let objects = [http_route("{retry: {attempts: 10, backoff: 100ms}, backendRefs: [CART]}")];
    let refusing = direct("west", Tier::Remote, "e-zzzzzzzzzzzzz", closed_address(), None);
    for away in [Vec::new(), vec![refusing]] {
        let (mut mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
        mesh.set_import(away.clone(), routing(&objects, &[]));
        let mut client = mesh.send(POST).await;
        mesh.expect_metric("result=\"retried\"}").await;
        mesh.set_routing(&objects, &[]);
        app.expect(POST).await.send(OK).await;
        client.expect(OK).await;

        let (mut mesh, mut app, client) = H2App::meshed(MultiplexMode::Sessions).await;
        mesh.set_import(away, routing(&objects, &[]));
        let (response, mut send) = client.open(grpc_request(), false).await;
        send.send_data(Bytes::from_static(b"message"), true).unwrap();
        mesh.expect_metric("result=\"retried\"}").await;
        mesh.set_routing(&objects, &[]);
        let (request, mut respond) = app.accept().await;
        assert_eq!(read_body(&mut request.into_body()).await.unwrap().0, b"message");
        respond.send_response(grpc_error(0), true).unwrap();
        assert_eq!(response_head(response).await.headers()["grpc-status"], "0");
    }
}

#[tokio::test]
async fn zero_attempts_turn_off_the_policys_retries_and_the_repetition() {
    let rule = "{retry: {attempts: 0}, backendRefs: [CART]}";
    let (mut mesh, mut app, client) = H2App::meshed(MultiplexMode::Sessions).await;
    mesh.set_routing(&[http_route(rule), policy("retries: {grpcCodes: [UNAVAILABLE]}")], &[]);
    let (response, _send) = client.open(grpc_request(), true).await;
    app.accept().await.1.send_response(grpc_error(14), true).unwrap();
    assert_eq!(response_head(response).await.headers()["grpc-status"], "14");

    let (mesh, mut app) = routed(rule).await;
    let mut client = mesh.connect().await;
    let server = app.exchange(&mut client, GET, OK).await;
    app.release(server);
    client.send(GET).await;
    drop(app.expect(GET).await);
    client.expect_closed().await;
}

#[tokio::test]
async fn route_retries_unavailable_by_the_pushback_and_within_the_deadline() {
    let (mut mesh, mut app, client) = H2App::meshed(MultiplexMode::Sessions).await;
    mesh.set_routing(&[http_route("{retry: {backoff: 1h}, backendRefs: [CART]}")], &[]);
    for (timeout, pushback, is_retried) in [
        ("1H", Some("20"), true),
        ("9H", Some("-1"), false),
        ("9H", Some("soon"), false),
        ("1H", None, false),
    ] {
        let (mut request, mut unavailable) = (grpc_request(), grpc_error(14));
        request.headers_mut().extend(headers(&[("grpc-timeout", timeout)]));
        unavailable
            .headers_mut()
            .extend(headers(pushback.map(|ms| ("grpc-retry-pushback-ms", ms)).as_slice()));
        let (response, _send) = client.open(request, true).await;
        let (first, mut respond) = app.accept().await;
        assert_eq!(first.headers()["grpc-timeout"], timeout);
        respond.send_response(unavailable, true).unwrap();
        if is_retried {
            let (retry, mut respond) = app.accept().await;
            let left_ms = retry.headers()["grpc-timeout"].to_str().unwrap().strip_suffix('m').unwrap();
            assert!(left_ms.parse::<u32>().unwrap() <= 3_600_000 - 20, "{left_ms}");
            assert_eq!(retry.headers()["grpc-previous-rpc-attempts"], "1");
            respond.send_response(grpc_error(0), true).unwrap();
        }
        assert_eq!(
            response_head(response).await.headers()["grpc-status"],
            if is_retried { "0" } else { "14" }
        );
    }
}
