use super::*;
use bytes::Bytes;
use proptest::prelude::*;
use std::cell::RefCell;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

/// Records one line for each request.
struct Lines<'a>(&'a RefCell<Vec<String>>);

impl RequestRecorder for Lines<'_> {
    type Request = String;

    fn begin(&mut self, request: &impl RouteRequest) -> String {
        let trace = request.header("traceparent").unwrap_or_default();
        String::from_utf8_lossy(&[request.method(), request.path(), &trace].join(&b' ')).trim_end().to_owned()
    }

    fn end(&mut self, request: String, ObservedResponse { record, proxy_error }: ObservedResponse) {
        let AttemptRecord { status, grpc_status, .. } = record;
        let more = grpc_status.map(|code| code.to_string()).into_iter().chain(proxy_error);
        let more =
            more.chain((record.end != Some(AttemptEnd::Complete)).then(|| format!("{:?}", record.outcome())));
        self.0
            .borrow_mut()
            .push(more.fold(format!("{request}: {status}"), |line, more| format!("{line} {more}")));
    }
}

/// The requests in a transcript, whose parts say whether the client sent them. The result must not depend on the reads' size.
fn observe(transcript: &[(bool, impl AsRef<[u8]>)]) -> Vec<String> {
    let results = [usize::MAX, 4, 7, 1000].map(|size| {
        let lines = RefCell::default();
        let mut observer = HttpObserver::new(Lines(&lines), Limits::default());
        for (is_client, bytes) in transcript {
            for part in bytes.as_ref().chunks(size) {
                if *is_client { observer.on_client_bytes(part) } else { observer.on_server_bytes(part) }
            }
        }
        drop(observer);
        lines.into_inner()
    });
    assert!(results.iter().all(|result| *result == results[0]), "{results:#?}");
    results[0].clone()
}

#[test]
fn http1_requests_are_paired_with_their_responses() {
    let seen = observe(&[
        (
            true,
            "POST /a?secret HTTP/1.1\r\nTraceParent: t\r\ntransfer-encoding: chunked\r\n\r\n3\r\nGET\r\n0\r\n\r\n",
        ),
        (
            true,
            "HEAD /b HTTP/1.1\r\n\r\nGET http://user:secret@host/c HTTP/1.1\r\n\r\nGET /d HTTP/1.1\r\n\r\nGET /e HTTP/1.1\r\n\r\n",
        ),
        (false, "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 500 Oops\r\ncontent-length: 8\r\n\r\nHTTP/1.1"),
        (false, "HTTP/1.1 200 OK\r\ncontent-length: 99\r\n\r\n"),
        (
            false,
            "HTTP/1.1 403 No\r\nProxy-Status: sealane; error=x; details=\"denied\"\r\ncontent-length: 0\r\n\r\n",
        ),
        (false, "HTTP/1.0 201 Created\r\n\r\nuntil the close"),
    ]);
    assert_eq!(
        seen,
        ["POST /a t: 500", "HEAD /b: 200", "GET /c: 403 denied", "GET /d: 201", "GET /e: 0 Cancelled"]
    );
}

#[test]
fn requests_after_an_h2c_upgrade_are_observed() {
    // The frames are HEADERS with entries of the static table: status 200, `GET /` and status 500.
    let transcript: [(bool, &[u8]); 5] = [
        (true, b"GET /first HTTP/1.1\r\nUpgrade: h2c\r\nHTTP2-Settings: AA\r\n\r\n"),
        (false, b"HTTP/1.1 101 Go\r\nUpgrade: h2c\r\n\r\n\0\0\x01\x01\x05\0\0\0\x01\x88"),
        (true, crate::codec::detect::HTTP2_PREFACE),
        (true, b"\0\0\x02\x01\x05\0\0\0\x03\x82\x84"),
        (false, b"\0\0\x01\x01\x05\0\0\0\x03\x8e"),
    ];
    assert_eq!(observe(&transcript), ["GET /first: 200", "GET /: 500"]);
}

#[test]
fn tunnels_and_other_protocols_are_ignored() {
    let (get, ok) =
        ((true, "GET /inner HTTP/1.1\r\n\r\n"), (false, "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"));
    let upgrade = [
        (true, "GET /ws HTTP/1.1\r\nupgrade: websocket\r\n\r\n\x01early"),
        (false, "HTTP/1.1 101 Go\r\n\r\n"),
    ];
    assert_eq!(observe(&[upgrade[0], upgrade[1], get, ok]), ["GET /ws: 101"]);
    assert_eq!(observe(&[(false, "220 smtp ready\r\n"), get, ok]), [""; 0]);
    assert_eq!(observe(&[(true, "*1\r\n$4\r\nPING\r\n"), get, ok]), [""; 0]);
    let endless = format!("GET / HTTP/1.1\r\nx: {}", "a".repeat(Limits::default().max_head_bytes));
    assert_eq!(observe(&[(true, endless.as_str()), (true, "\r\n\r\n"), ok]), [""; 0]);
}

/// Sends requests between the `h2` library's client and server, and returns their bytes. The path selects the response.
async fn http2_transcript(requests: Vec<http::Request<()>>) -> Vec<(bool, Vec<u8>)> {
    let ((client, mut near), (mut far, server)) = (duplex(1 << 20), duplex(1 << 20));
    tokio::spawn(async move {
        let mut connection = h2::server::handshake(server).await.unwrap();
        while let Some(Ok((request, mut respond))) = connection.accept().await {
            let head = |status: u16| http::Response::builder().status(status).body(()).unwrap();
            match request.uri().path() {
                "/reset" => respond.send_reset(h2::Reason::INTERNAL_ERROR),
                "/grpc" => {
                    let mut body = respond.send_response(head(200), false).unwrap();
                    body.send_data(Bytes::from_static(b"data"), false).unwrap();
                    body.send_trailers(http::HeaderMap::from_iter([(
                        "grpc-status".parse().unwrap(),
                        14.into(),
                    )]))
                    .unwrap();
                }
                _ => respond.send_response(head(503), false).unwrap().send_data(Bytes::new(), true).unwrap(),
            }
        }
    });
    let mut calls = tokio::spawn(async move {
        let (mut sender, connection) = h2::client::handshake(client).await.unwrap();
        tokio::spawn(connection);
        for request in requests {
            if let Ok(response) = sender.send_request(request, true).unwrap().0.await {
                let mut body = response.into_body();
                while body.data().await.is_some() {}
                body.trailers().await.unwrap();
            }
        }
    });
    let (mut transcript, mut up, mut down) = (Vec::new(), vec![0; 1 << 16], vec![0; 1 << 16]);
    loop {
        tokio::select! {
            done = &mut calls => return done.map(|()| transcript).unwrap(),
            Ok(length @ 1..) = near.read(&mut up) => {
                transcript.push((true, up[..length].to_vec()));
                drop(far.write_all(&up[..length]).await);
            }
            Ok(length @ 1..) = far.read(&mut down) => {
                transcript.push((false, down[..length].to_vec()));
                drop(near.write_all(&down[..length]).await);
            }
        }
    }
}

#[tokio::test]
async fn http2_streams_are_followed_through_a_changing_header_table() {
    let (mut requests, mut expected) = (Vec::new(), Vec::new());
    for at in 0..120 {
        let (path, result) =
            [("/grpc", "200 14"), ("/reset", "0 BrokenResponse"), ("/~other_path", "503")][at % 3];
        // The cookies evict table entries, and the largest needs CONTINUATION frames.
        let cookie: Vec<u8> = (b' '..=u8::MAX)
            .filter(|b| *b != 0x7f)
            .cycle()
            .skip(at + 1)
            .take(if at == 7 { 9_000 } else { at * 7 })
            .collect();
        let request = http::Request::put(format!("http://cart{path}?q")).header("cookie", cookie);
        requests.push(request.header("traceparent", format!("t{}", at % 5)).body(()).unwrap());
        expected.push(format!("PUT {path} t{}: {result}", at % 5));
    }
    assert_eq!(observe(&http2_transcript(requests).await), expected);
}

#[test]
fn http2_padding_priority_and_an_early_server_preface_are_understood() {
    let settings = &[0, 0, 0, 4, 0, 0, 0, 0, 0][..];
    let request = &[0, 0, 10, 1, 0x2d, 0, 0, 0, 1, 2, 0, 0, 0, 0, 16, 0x82, 0x84, 0, 0][..];
    let response = &[0, 0, 1, 1, 0x05, 0, 0, 0, 1, 0x8e][..];
    let transcript =
        [(false, settings), (true, crate::codec::detect::HTTP2_PREFACE), (true, request), (false, response)];
    assert_eq!(observe(&transcript), ["GET /: 500"]);
}

proptest! {
    #[test]
    fn no_bytes_cause_a_panic(bytes in prop::collection::vec(prop_oneof![Just(0), 0..12_u8, any::<u8>()], 0..200)) {
        fuzz(&bytes);
        fuzz(&[b"GET / HTTP/1.1\r\n", &bytes[..]].concat());
        drop(crate::hpack::huffman::decode(&bytes));
        fields::FieldDecoder::default().decode(&bytes);
    }
}
