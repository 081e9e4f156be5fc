//! HTTP/2 servers that end a stream or a connection early.

use super::raw_http2::{RawPeer, WINDOW_UPDATE, connect};
use super::*;
use crate::frame::{self, DATA, END_STREAM, GOAWAY, RST_STREAM, SETTINGS};

const POST: &str = ":method=POST|:scheme=http|:authority=a|:path=/";

/// Opens a stream whose response has begun. Both ends have this window.
async fn open_response(window: u32) -> (RawPeer, RawPeer) {
    let (mut client, mut app) = connect(window, |_, _| {}).await;
    client.send_head(0, 1, POST).await;
    let mut server = RawPeer::server(&mut app, window).await;
    server.head().await;
    server.send_head(0, 1, ":status=200").await;
    (client, server)
}

#[tokio::test(start_paused = true)]
async fn reset_follows_the_data_that_came_before_it() {
    for (granted, expected) in [(1 << 20, 64 * KIB), (1, 16 * KIB + 1)] {
        let (mut client, mut server) = open_response(16 * 1024).await;
        for _ in 0..4 {
            server.send(DATA, 0, 1, &[7; 16 * KIB]).await;
        }
        server.send(RST_STREAM, 0, 1, &[0, 0, 0, 2]).await;
        assert_eq!(client.head().await, ":status=200");
        client.grant(1, granted).await;
        client.data_lengths(expected).await;
        assert_eq!(client.next(RST_STREAM).await.1, [0, 0, 0, 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn reset_follows_the_head_without_an_empty_frame() {
    let (mut client, mut server) = open_response(1 << 20).await;
    server.send(RST_STREAM, 0, 1, &[0, 0, 0, 8]).await;
    assert_eq!(client.head().await, ":status=200");
    assert_eq!(client.next(RST_STREAM).await.1, [0, 0, 0, 8]);
}

#[tokio::test(start_paused = true)]
async fn unprocessed_call_that_is_too_large_to_repeat_is_above_the_last_stream_of_a_goaway() {
    let (mut client, mut server) = open_response(1 << 20).await;
    client.head().await;
    client.send_head(0, 3, &format!("{POST}|content-type=application/grpc|user-agent=grpc-c/1")).await;
    for _ in 0..5 {
        client.send(DATA, 0, 3, &[0; 16 * KIB]).await;
    }
    settle().await;
    let last_stream_is_1 = [0, 0, 0, 1, 0, 0, 0, 0];
    server.send(GOAWAY, 0, 0, &last_stream_is_1).await;
    assert_eq!(client.next(GOAWAY).await.1, last_stream_is_1);
    client.send_head(END_STREAM, 5, POST).await;
    for refused in [3, 5] {
        assert_eq!(client.next(RST_STREAM).await.0.stream, refused);
    }
    server.send(DATA, END_STREAM, 1, b"ok").await;
    assert_eq!(client.next(DATA).await.1, b"ok");
}

#[tokio::test(start_paused = true)]
async fn burst_of_tiny_frames_does_not_end_the_connection() {
    let (mut client, mut server) = open_response(0).await;
    client.head().await;
    server.stream.write_all(&frame::encode(DATA, 0, 1, b"a").repeat(70_000)).await.unwrap();
    server.send_head(END_STREAM, 1, "grpc-status=0").await;
    settle().await;
    client.grant(1, 1 << 20).await;
    client.data_lengths(70_000).await;
    assert_eq!(client.head().await, "grpc-status=0");
}

/// .NET reads a response only after its upload has ended.
#[tokio::test(start_paused = true)]
async fn refused_upload_goes_on_while_the_response_is_unread() {
    let (mut client, mut server) = open_response(0).await;
    client.head().await;
    for _ in 0..16 {
        client.send(DATA, 0, 1, &[7; 16 * KIB]).await;
    }
    server.send(DATA, END_STREAM, 1, &[7; 16 * KIB]).await;
    server.send(RST_STREAM, 0, 1, &[0; 4]).await;
    while client.next(WINDOW_UPDATE).await.0.stream != 1 {}
    client.grant(1, 1 << 20).await;
    assert_eq!(client.data_lengths(16 * KIB).await, [16 * KIB]);
}

#[tokio::test(start_paused = true)]
async fn head_above_the_servers_limit_fails_no_other_stream() {
    let (mut client, mut app) = connect(1 << 20, |_, _| {}).await;
    let mut accept = async || {
        let mut stream = app.accept().await;
        stream.write_all(&frame::encode(SETTINGS, 0, 0, &[0, 6, 0, 0, 2, 0])).await.unwrap();
        let mut server = RawPeer::accept(stream, 1 << 20).await;
        server.head().await;
        server
    };
    client.send_head(END_STREAM, 1, POST).await;
    let mut first = accept().await;
    let large = format!("{POST}{}", "|cookie=a".repeat(20));
    client.send_head(END_STREAM, 3, &large).await;
    drop(accept().await);
    assert!(client.head().await.starts_with(":status=431"));

    client.send_head(END_STREAM, 5, &large).await;
    for tolerant in [&mut accept().await, &mut first] {
        tolerant.send_head(END_STREAM, 1, ":status=200").await;
        assert_eq!(client.head().await, ":status=200");
    }
}
