//! Properties of the repair, for any framing, any use of the dynamic table, and any sizes of reads and writes.

use super::app_stream::RepairingStream;
use super::check::{fuzz_repair, repaired};
use super::request::RequestRules;
use super::*;
use crate::codec::detect::HTTP2_PREFACE;
use crate::frame::{CONTINUATION, DATA, END_HEADERS, FRAME_HEADER_BYTES, PADDED, PRIORITY, SETTINGS};
use futures::future::join;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(future)
}

#[derive(Debug, Clone)]
struct TestRequest {
    /// The values of `:authority`, `:path` and `x`.
    values: [&'static str; 3],
    table_size: u8,
    padding: u8,
    split: Index,
}

fn requests(authorities: &'static [&str], paths: &'static [&str]) -> impl Strategy<Value = Vec<TestRequest>> {
    let values = [select(authorities), select(paths), select(&["1", "22", "333"][..])];
    let request = (values, 0..128_u8, 0..3_u8, any::<Index>());
    let request = request.prop_map(|(values, table_size, padding, split)| TestRequest {
        values,
        table_size,
        padding,
        split,
    });
    prop::collection::vec(request, 1..10)
}

fn odd_requests() -> impl Strategy<Value = Vec<TestRequest>> {
    requests(&["a", "a", "b:1", "b:1", "", "/run/a"], &["/", "/a", "/a", "/<"])
}

/// Encodes requests with a small dynamic table, so that most blocks evict entries.
fn encode(requests: &[TestRequest]) -> Vec<u8> {
    let (mut bytes, mut table) = (frame::encode(SETTINGS, 0, 0, &[]), Vec::<(&str, &str)>::new());
    for (stream, request) in (1..).step_by(2).zip(requests) {
        let evict = |table: &mut Vec<(&str, &str)>| {
            let max_size = 31 + usize::from(request.table_size);
            while table.iter().map(|(name, value)| name.len() + value.len() + 32).sum::<usize>() > max_size {
                table.pop();
            }
        };
        let mut block = vec![0x3f, request.table_size, 0x83, 0x86];
        evict(&mut table);
        for (name, value) in [":authority", ":path", "x"].into_iter().zip(request.values) {
            if let Some(at) = table.iter().position(|entry| *entry == (name, value)) {
                block.push(0x80 + 62 + at as u8);
                continue;
            }
            match table.iter().position(|entry| entry.0 == name) {
                Some(0) => block.push(0x40 + 62),
                Some(at) => block.extend([0x7f, at as u8 - 1]),
                None => block.extend([&[0x40, name.len() as u8], name.as_bytes()].concat()),
            }
            block.extend([&[value.len() as u8], value.as_bytes()].concat());
            table.insert(0, (name, value));
            evict(&mut table);
        }
        if request.padding == 0 {
            bytes.extend(frame::encode(HEADERS, END_HEADERS, stream, &block));
        } else {
            let (first, rest) = block.split_at(request.split.index(block.len()));
            let first = [&[request.padding, 0, 0, 0, 0, 9], first, &vec![0; request.padding.into()]].concat();
            bytes.extend(frame::encode(HEADERS, PADDED | PRIORITY, stream, &first));
            bytes.extend(frame::encode(CONTINUATION, END_HEADERS, stream, rest));
        }
        bytes.extend(frame::encode(DATA, 0, stream, b"body"));
    }
    bytes
}

proptest! {
    #[test]
    fn library_decodes_the_values_that_were_sent(requests in odd_requests(), size in 1..200_usize) {
        let bytes = [HTTP2_PREFACE, &repaired::<RequestRules>(&encode(&requests), size)].concat();
        let (mut client, server) = duplex(1 << 16);
        block_on(client.write_all(&bytes)).unwrap();
        let mut server = block_on(h2::server::handshake(server)).unwrap();
        for request in requests {
            let accepted = futures::FutureExt::now_or_never(server.accept()).unwrap();
            let head = accepted.unwrap().unwrap().0.map(drop);
            let authority = head.uri().authority().map(|authority| authority.as_str().as_bytes());
            let authority = authority.xor(Carrier::Authority.get(&head)).unwrap();
            let path = Carrier::Path.get(&head).unwrap_or(head.uri().path().as_bytes());
            prop_assert_eq!([authority, path, head.headers()["x"].as_bytes()], request.values.map(str::as_bytes));
        }
    }

    #[test]
    fn ordinary_requests_pass_unchanged(requests in requests(&["a", "b:1"], &["/", "/a?b"]), size in 1..200_usize) {
        let bytes = encode(&requests);
        prop_assert_eq!(repaired::<RequestRules>(&bytes, size), bytes);
    }

    #[test]
    fn damaged_frames_give_one_result_for_all_read_sizes(requests in odd_requests(), size: u8, damage: [(Index, u8); 2]) {
        let mut bytes = [vec![size], encode(&requests)].concat();
        for (at, byte) in damage {
            *at.get_mut(&mut bytes) = byte;
        }
        fuzz_repair(&bytes);
    }

    #[test]
    fn carrier_is_restored_for_all_write_sizes(size in 1..200_usize, capacity in 1..100_usize) {
        let connection = |block: &[u8]| {
            let data = frame::encode(DATA, 0, 1, b"body");
            [HTTP2_PREFACE, &data, &frame::encode(HEADERS, END_HEADERS, 3, block), &data].concat()
        };
        let sent = connection(&[b"\x84\x10\x18", Carrier::Path.name().as_str().as_bytes(), b"\x02/<"].concat());
        let ((stream, mut app), mut received) = (duplex(capacity), Vec::new());
        let writing = async {
            let mut stream = RepairingStream::boxed(stream, &Limits::DEFAULT);
            for part in sent.chunks(size) {
                stream.write_all(part).await.unwrap();
            }
            stream.flush().await.unwrap();
        };
        block_on(join(writing, app.read_to_end(&mut received))).1.unwrap();
        prop_assert_eq!(received, connection(b"\x00\x05:path\x02/<"));
    }
}

#[test]
fn repaired_block_may_grow_to_several_frames_but_not_without_limit() {
    // An empty authority, a table entry with 3,967 bytes, and references to that entry.
    let repair = |references| {
        let block =
            [&b"\x82\x86\x84\x81\x40\x01x\x7f\x80\x1e"[..], &[b'a'; 3967], &vec![0xbe; references]].concat();
        repaired::<RequestRules>(&frame::encode(HEADERS, END_HEADERS, 1, &block), 1000)
    };
    let bytes = [HTTP2_PREFACE, &frame::encode(SETTINGS, 0, 0, &[]), &repair(9)].concat();
    let (mut client, server) = duplex(1 << 16);
    block_on(client.write_all(&bytes)).unwrap();
    let mut server = block_on(h2::server::handshake(server)).unwrap();
    assert_eq!(block_on(server.accept()).unwrap().unwrap().0.headers().get_all("x").iter().count(), 10);
    assert_eq!(&repair(1000)[FRAME_HEADER_BYTES..], INVALID_BLOCK);
}
