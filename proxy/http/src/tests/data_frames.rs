//! The sizes of the DATA and WINDOW_UPDATE frames that the proxy sends.

use super::raw_http2::{RawPeer, WINDOW_UPDATE, add_mirror, connect};
use super::*;
use crate::frame::{DATA, END_STREAM};

const POST: &str = ":method=POST|:scheme=http|:authority=a|:path=/";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Direction {
    Request,
    Response,
    Mirror,
}

const DIRECTIONS: [Direction; 3] = [Direction::Request, Direction::Response, Direction::Mirror];

/// Opens stream 1. Returns the sender of a body, its receiver with the given window, and a peer that must stay connected.
async fn open(direction: Direction, window: u32) -> (RawPeer, RawPeer, Option<RawPeer>) {
    let (mirror, mut mirror_app) = TestProxy::new();
    let (mut client, mut app) = connect(window, move |_, plan| {
        if direction == Direction::Mirror {
            add_mirror(plan, &mirror);
        }
    })
    .await;
    client.send_head(0, 1, POST).await;
    let mut server = RawPeer::server(&mut app, window).await;
    server.head().await;
    match direction {
        Direction::Request => (client, server, None),
        Direction::Response => {
            server.send_head(0, 1, ":status=200").await;
            client.head().await;
            (server, client, None)
        }
        Direction::Mirror => {
            let mut mirror = RawPeer::server(&mut mirror_app, window).await;
            mirror.head().await;
            (client, mirror, Some(server))
        }
    }
}

async fn send_frames(sender: &mut RawPeer, count: usize) {
    for _ in 0..count {
        sender.send(DATA, 0, 1, &[0; 16 * KIB]).await;
    }
    settle().await;
}

#[tokio::test(start_paused = true)]
async fn odd_window_updates_cause_no_tiny_frames() {
    for direction in DIRECTIONS {
        let (mut sender, mut receiver, _other) = open(direction, 16_385).await;
        send_frames(&mut sender, 6).await;
        // One byte is left at the end.
        for increment in [1, 1, 16_382, 32_769, 1, 32_764, 1] {
            receiver.grant(1, increment).await;
            settle().await;
        }
        let lengths = receiver.data_lengths(96 * KIB).await;
        assert!(lengths.iter().all(|length| *length >= KIB), "{direction:?}: {lengths:?}");

        receiver.grant(1, 3).await;
        sender.send(DATA, 0, 1, b"a").await;
        assert_eq!(receiver.next(DATA).await.1, b"a", "the sender's own small frame passes");
        sender.send(DATA, END_STREAM, 1, b"bc").await;
        assert!(receiver.next(DATA).await.0.has(END_STREAM), "{direction:?} adds an empty frame");
    }
}

#[tokio::test(start_paused = true)]
async fn receiver_that_updates_only_an_empty_window_gets_the_whole_body() {
    for (direction, window) in
        DIRECTIONS.into_iter().flat_map(|one| [100, 1500, 16_385].map(|window| (one, window)))
    {
        let (mut sender, mut receiver, _other) = open(direction, window).await;
        send_frames(&mut sender, 3).await;
        let reading = async {
            for part in [0_u8; 48 * KIB].chunks(window as usize) {
                receiver.data_lengths(part.len()).await;
                receiver.grant(1, window).await;
            }
        };
        // The clock is paused, so this counts the proxy's delays: a few, and not one for each window.
        assert!(timeout(Duration::from_millis(500), reading).await.is_ok(), "{direction:?} {window}");
    }
}

#[tokio::test(start_paused = true)]
async fn credit_for_one_tiny_frame_causes_no_second_one() {
    let (mut client, mut server, _) = open(Direction::Request, 1).await;
    send_frames(&mut client, 1).await;
    server.data_lengths(1).await;
    for increment in [1, 20_000] {
        server.grant(1, increment).await;
        sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(server.data_lengths(16_383).await, [16_383]);
}

#[tokio::test(start_paused = true)]
async fn slow_reader_causes_no_small_window_updates() {
    let (mut server, mut client, _) = open(Direction::Response, 0).await;
    send_frames(&mut server, 16).await;
    for _ in 0..400 {
        client.grant(1, 100).await;
        settle().await;
    }
    let increment = u32::from_be_bytes(server.next(WINDOW_UPDATE).await.1.try_into().unwrap());
    assert!(increment >= 16 * 1024, "{increment}");
}

#[tokio::test(start_paused = true)]
async fn empty_frames_between_data_do_not_end_a_connection() {
    for direction in [Direction::Request, Direction::Response] {
        let (mut sender, mut receiver, _other) = open(direction, 65_535).await;
        for _ in 0..150 {
            sender.send(DATA, 0, 1, b"").await;
            sender.send(DATA, 0, 1, b"a").await;
            assert_eq!(receiver.next(DATA).await.1, b"a", "{direction:?}");
        }
    }
}
