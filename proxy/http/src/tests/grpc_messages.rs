//! The proxy's own gRPC status follows whole messages only.

use super::http2::{Client, headers, serve_app};
use super::raw_http2::{RawPeer, connect};
use super::*;
use crate::budget::{exhaust, reserved_bytes};
use crate::frame::{DATA, END_STREAM};
use http::Response;

fn message(length: usize) -> Vec<u8> {
    [&[0][..], &(length as u32).to_be_bytes(), &vec![7; length]].concat()
}

/// Starts a call whose response has these bytes so far. Returns its client and its server.
async fn respond_with(bytes: &[u8], window: u32) -> (RawPeer, RawPeer) {
    let (mut client, mut app) = connect(window, |_, _| {}).await;
    let call = ":method=POST|:scheme=http|:authority=a|:path=/|content-type=application/grpc";
    client.send_head(END_STREAM, 1, call).await;
    let mut server = RawPeer::server(&mut app, window).await;
    server.head().await;
    server.send_head(0, 1, ":status=200|content-type=application/grpc").await;
    client.head().await;
    for part in bytes.chunks(16_000) {
        server.send(DATA, 0, 1, part).await;
        settle().await;
    }
    (client, server)
}

#[tokio::test(start_paused = true)]
async fn broken_stream_ends_with_unavailable_after_its_last_whole_message() {
    // With a window of 20,000 bytes, the client has only a part of a message when the stream breaks.
    for (whole, cut, window) in
        [(0, 3, 1 << 20), (2, 5, 1 << 20), (1, 600_000, 1 << 20), (3, 100, 20_000), (3, 0, 20_000)]
    {
        let whole = message(31_993).repeat(whole);
        let (mut client, server) = respond_with(&[&whole, &message(700_000)[..cut]].concat(), window).await;
        drop(server);
        settle().await;
        client.grant(1, 1 << 20).await;
        client.data_lengths(whole.len()).await;
        assert!(client.head().await.contains("grpc-status=14"));
        assert_eq!(reserved_bytes(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn bytes_that_cannot_be_held_pass_at_once() {
    let oversized = message(4096 * KIB + 1);
    for (bytes, is_exhausted) in
        [(&oversized[..9], false), (b"no", false), (&message(50_000)[..40_000], true)]
    {
        let _others = is_exhausted.then(|| exhaust(0));
        let (mut client, _server) = respond_with(bytes, 1 << 20).await;
        assert!(!client.data_lengths(bytes.len()).await.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn messages_above_the_window_and_the_servers_own_cut_pass_unchanged() {
    let (proxy, app) = TestProxy::new();
    let (client, mut app) = (Client::new(proxy.connect_http2()).await, serve_app(app));
    let (response, _send) = client.post(headers(&[("content-type", "application/grpc")]));
    let (_, _request, mut respond) = within(app.recv()).await.unwrap();
    let head = Response::builder().header("content-type", "application/grpc").body(()).unwrap();
    let mut sent = [600 * KIB, 0, 1, 600 * KIB, 600 * KIB, 10].map(message).concat();
    sent.pop();
    respond.send_response(head, false).unwrap().send_data(sent.clone().into(), true).unwrap();
    let (mut body, mut received) = (within(response).await.unwrap().into_body(), Vec::new());
    settle().await;
    assert!((300 * KIB..700 * KIB).contains(&reserved_bytes()), "only one message waits for a slow client");
    while let Some(data) = within(body.data()).await.transpose().unwrap() {
        body.flow_control().release_capacity(data.len()).unwrap();
        received.extend_from_slice(&data);
    }
    assert!(received == sent);
}
