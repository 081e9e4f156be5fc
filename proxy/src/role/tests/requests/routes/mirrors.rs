//! Mirrors (case 42).

use super::*;

const MIRRORED: &str = "{filters: [{type: RequestMirror, requestMirror: {backendRef: {name: shadow, port: 80}}}], backendRefs: [CART]}";
const ANSWERED: &str = "sealane_proxy_mirrored_requests_total{result=\"answered\"}";

fn upload(size: usize) -> String {
    format!("POST / HTTP/1.1|Host: cart|Content-Length: {size}||{}", "a".repeat(size))
}

#[tokio::test]
async fn mirror_gets_the_same_http1_request_even_after_the_original_has_ended() {
    let (mut mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let mut shadow = RawApp::start().await;
    mesh.set_routing(&[http_route(MIRRORED)], &[("shadow", &[shadow.address])]);
    let mut client = mesh.connect().await;
    for (count, request) in (1..).zip([GET.to_owned(), upload(3 * MIB)]) {
        let (_, mut server) = tokio::join!(client.send(&request), app.expect(&request));
        server.send(OK).await;
        client.expect(OK).await;
        app.release(server);
        let mut copy = shadow.expect(&request).await;
        copy.send(UNAVAILABLE).await;
        shadow.release(copy);
        mesh.expect_metric(&format!("{ANSWERED} {count}\n")).await;
    }
}

#[tokio::test]
async fn mirror_that_does_not_read_is_dropped() {
    let (mut mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let (_unread, shadow) = listener().await;
    mesh.set_routing(&[http_route(MIRRORED)], &[("shadow", &[shadow])]);
    let (mut client, request) = (mesh.connect().await, upload(24 * MIB));
    let (_, mut server) = tokio::join!(client.send(&request), app.expect(&request));
    // The original is still open, so the backlog has ended the mirror, not its timeout.
    mesh.expect_metric("sealane_proxy_mirrored_requests_total{result=\"dropped\"} 1\n").await;
    server.send(OK).await;
    client.expect(OK).await;
}

#[tokio::test]
async fn mirror_gets_an_http2_body_and_its_trailers() {
    let (mut mesh, mut app, client) = H2App::meshed(MultiplexMode::Sessions).await;
    let (sender, copies) = mpsc::unbounded_channel();
    let shadow = serve_h2(usize::MAX, move |stream| drop(sender.send(stream))).await;
    mesh.set_routing(&[http_route(MIRRORED)], &[("shadow", &[shadow])]);
    let (response, mut send) = client.open(grpc_request(), false).await;
    let (body, trailers) = (payload(MIB), headers(&[("x-sum", "1")]));
    send.send_data(body.clone(), false).unwrap();
    send.send_trailers(trailers.clone()).unwrap();
    for app in [&mut app, &mut H2App(copies)] {
        let (request, mut respond) = app.accept().await;
        assert_eq!(request.uri(), grpc_request().uri());
        let received = read_body(&mut request.into_body()).await.unwrap();
        assert!(received == (body.to_vec(), Some(trailers.clone())));
        respond.send_response(grpc_response(), true).unwrap();
    }
    assert_eq!(response_head(response).await.status(), 200);
    mesh.expect_metric(&format!("{ANSWERED} 1\n")).await;
}
