//! HTTP/2: the identity header, slow heads, floods, cancellations, the buffer budget and refusals.

use super::*;
use crate::budget::{Purpose, Reservation, exhaust};
use crate::limits::HEAD_TIMEOUT;
use crate::{PeerBucket, ProxyErrorKind, refuse};
use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderMap, Request, Response};
use tokio::time::Instant;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 4;
/// The HPACK block of `POST http://a/`.
const POST: &[u8] = b"\x83\x86\x84\x01\x01a";

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

fn handshake() -> Vec<u8> {
    [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat()
}

/// Whether the bytes end with GOAWAY(ENHANCE_YOUR_CALM) and this debug data.
fn ends_with_goaway(bytes: &[u8], debug_data: &str) -> bool {
    bytes.ends_with(&[&[0, 0, 0, 11], debug_data.as_bytes()].concat())
}

/// A stream at the application, with the number of its connection.
type AppStream = (usize, Request<RecvStream>, SendResponse<Bytes>);

/// Serves the application's connections with HTTP/2.
pub(super) fn serve_app(mut app: TestApp) -> mpsc::UnboundedReceiver<AppStream> {
    let (sender, streams) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        for number in 0.. {
            let (Some(stream), sender) = (app.0.recv().await, sender.clone()) else { return };
            tokio::spawn(async move {
                let mut builder = h2::server::Builder::new();
                let mut connection =
                    builder.initial_connection_window_size(1 << 28).handshake(stream).await.unwrap();
                while let Some(Ok((request, respond))) = connection.accept().await {
                    let _ = sender.send((number, request, respond));
                }
            });
        }
    });
    streams
}

pub(super) struct Client(SendRequest<Bytes>);

impl Client {
    pub(super) async fn new(stream: DuplexStream) -> Client {
        let (requests, connection) = h2::client::handshake(stream).await.unwrap();
        tokio::spawn(connection);
        Client(requests)
    }

    pub(super) fn post(&self, headers: HeaderMap) -> (ResponseFuture, SendStream<Bytes>) {
        let mut request = Request::post("http://a/").body(()).unwrap();
        *request.headers_mut() = headers;
        self.0.clone().send_request(request, false).unwrap()
    }

    pub(super) fn send(
        &self,
        request: http::request::Builder,
        is_end_of_stream: bool,
    ) -> (ResponseFuture, SendStream<Bytes>) {
        self.0.clone().send_request(request.body(()).unwrap(), is_end_of_stream).unwrap()
    }

    /// Opens a stream and cancels it. Returns the number of the application's connection that carried it.
    pub(super) async fn cancel_one(&self, app: &mut mpsc::UnboundedReceiver<AppStream>) -> usize {
        let (_response, mut send) = self.post(HeaderMap::new());
        let (number, _request, _respond) = within(app.recv()).await.unwrap();
        send.send_reset(Reason::CANCEL);
        settle().await;
        number
    }
}

pub(super) fn headers(fields: &[(&'static str, &str)]) -> HeaderMap {
    fields.iter().map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap())).collect()
}

#[tokio::test(start_paused = true)]
async fn identity_header_replaces_headers_and_is_removed_from_trailers() {
    let forged = headers(&[("x-caller", "a"), ("a", "1"), ("x_caller", "b"), ("x-caller", "c")]);
    for (value, expected) in [(Some("web"), &[("a", "1"), ("x-caller", "web")][..]), (None, &[("a", "1")])] {
        let (proxy, app) = TestProxy::with_identity(value);
        let (client, mut app) = (Client::new(proxy.connect_http2()).await, serve_app(app));
        let (response, mut send) = client.post(forged.clone());
        send.send_trailers(forged.clone()).unwrap();
        let (_, mut request, mut respond) = within(app.recv()).await.unwrap();
        assert_eq!(*request.headers(), headers(expected));
        assert_eq!(within(request.body_mut().trailers()).await.unwrap(), Some(headers(&[("a", "1")])));

        respond.send_response(Response::new(()), false).unwrap().send_trailers(forged.clone()).unwrap();
        let mut body = within(response).await.unwrap().into_body();
        assert_eq!(within(body.trailers()).await.unwrap().as_ref(), Some(&forged), "responses are unchanged");
    }
}

#[tokio::test(start_paused = true)]
async fn slow_head_costs_the_connection() {
    let open = frame(HEADERS, 0, 1, POST);
    let complete = frame(HEADERS, END_HEADERS, 1, POST);
    for bytes in [
        PREFACE[..10].to_vec(),
        PREFACE.to_vec(),
        [PREFACE, &frame(SETTINGS, 0, 0, &[0, 3, 0, 0, 0, 1])[..12]].concat(),
        [&handshake(), &complete[..4]].concat(),
        [&handshake(), &complete[..12]].concat(),
        [handshake(), open.clone()].concat(),
    ] {
        let (proxy, _app) = TestProxy::new();
        let (mut client, began) = (proxy.connect_http2(), Instant::now());
        client.write_all(&bytes).await.unwrap();
        if bytes.ends_with(&open) {
            // Further frames of the same head do not extend the timeout.
            sleep(HEAD_TIMEOUT / 2).await;
            client.write_all(&frame(CONTINUATION, 0, 1, &[])).await.unwrap();
        }
        read_to_close(&mut client).await;
        assert_eq!(began.elapsed().as_secs(), HEAD_TIMEOUT.as_secs(), "{bytes:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn head_timeout_spares_idle_connections_and_slow_bodies() {
    let (proxy, app) = TestProxy::new();
    let (mut client, mut app) = (proxy.connect_http2(), serve_app(app));
    client.write_all(&handshake()).await.unwrap();
    sleep(2 * HEAD_TIMEOUT).await;
    // Each write ends one head and begins the next.
    let heads =
        [1, 3, 5].map(|id| [frame(HEADERS, 0, id, POST), frame(CONTINUATION, END_HEADERS, id, &[])].concat());
    for part in heads.concat().chunks(heads[0].len() - 1) {
        client.write_all(part).await.unwrap();
        sleep(HEAD_TIMEOUT * 2 / 3).await;
    }
    for part in frame(DATA, 0, 1, b"ok").chunks(10) {
        client.write_all(part).await.unwrap();
        sleep(2 * HEAD_TIMEOUT).await;
    }
    let (_, mut request, _respond) = within(app.recv()).await.unwrap();
    assert_eq!(within(request.body_mut().data()).await.unwrap().unwrap(), "ok");
}

#[tokio::test(start_paused = true)]
async fn continuation_flood_costs_the_connection() {
    let (proxy, app) = TestProxy::new();
    let mut client = proxy.connect_http2();
    let flood = [handshake(), frame(HEADERS, 0, 1, POST), frame(CONTINUATION, 0, 1, &[]).repeat(100)];
    client.write_all(&flood.concat()).await.unwrap();
    assert!(ends_with_goaway(&read_to_close(&mut client).await, "too_many_continuations"));
    assert!(app.0.is_empty());
}

#[tokio::test(start_paused = true)]
async fn rapid_reset_costs_the_connection() {
    let (mut proxy, app) = TestProxy::new();
    proxy.limits.max_streams = 10;
    let mut client = proxy.connect_http2();
    let reset = |n: u32| {
        [frame(HEADERS, END_HEADERS, 2 * n + 1, POST), frame(3, 0, 2 * n + 1, &[0, 0, 0, 8])].concat()
    };
    client.write_all(&[handshake(), (0..20).flat_map(reset).collect()].concat()).await.unwrap();
    assert!(ends_with_goaway(&read_to_close(&mut client).await, "too_many_resets"));
    assert!(app.0.is_empty());
}

/// Case 34: stalled uploads on all other streams of a client do not block its last one.
#[tokio::test(start_paused = true)]
async fn stalled_uploads_block_no_other_stream() {
    let (mut proxy, app) = TestProxy::new();
    proxy.limits.max_streams = 100;
    let (client, mut app) = (Client::new(proxy.connect_http2()).await, serve_app(app));
    let (body, mut streams) = (Bytes::from(vec![0; 1024 * KIB]), Vec::new());
    for _ in 0..100 {
        let (response, mut send) = client.post(HeaderMap::new());
        send.send_data(body.clone(), true).unwrap();
        streams.push((response, send, within(app.recv()).await.unwrap()));
        settle().await;
    }
    assert_eq!(proxy.tracked.load(Ordering::Relaxed), 100, "the memory budget counts each upload");
    let (_response, _send, (_, mut request, _respond)) = streams.pop().unwrap();
    while let Some(data) = within(request.body_mut().data()).await {
        request.body_mut().flow_control().release_capacity(data.unwrap().len()).unwrap();
    }
}

/// Each poll of a task costs a trip through the scheduler.
#[tokio::test(start_paused = true)]
async fn unary_call_polls_the_client_connection_twice() {
    let ((proxy, app), (client, mut stream)) = (TestProxy::new(), duplex(KIB));
    let polls = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&polls);
    let mut serve = Box::pin(async move {
        crate::http2::serve(&mut stream, Vec::new(), proxy.limits, || NoFilters, move || proxy.clone()).await
    });
    tokio::spawn(std::future::poll_fn(move |cx| {
        counter.fetch_add(1, Ordering::Relaxed);
        serve.as_mut().poll(cx)
    }));
    let (client, mut app) = (Client::new(client).await, serve_app(app));
    // The first call also opens the connections.
    for _ in 0..2 {
        polls.store(0, Ordering::Relaxed);
        let (response, mut send) = client.post(HeaderMap::new());
        send.send_data("question".into(), true).unwrap();
        let (_, _request, mut respond) = within(app.recv()).await.unwrap();
        settle().await;
        let mut send = respond.send_response(Response::new(()), false).unwrap();
        send.send_data("answer".into(), false).unwrap();
        send.send_trailers(headers(&[("grpc-status", "0")])).unwrap();
        within(response).await.unwrap();
        settle().await;
    }
    assert_eq!(polls.load(Ordering::Relaxed), 2);
}

#[tokio::test(start_paused = true)]
async fn upload_that_waits_for_a_connection_counts_in_the_memory_budget() {
    let (proxy, _silent_app) = TestProxy::new();
    let client = Client::new(proxy.connect_http2()).await;
    let (_response, mut send) = client.post(HeaderMap::new());
    send.send_data(vec![0; 200 * KIB].into(), false).unwrap();
    settle().await;
    assert_eq!(proxy.tracked.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn refused_stream_is_replayed_unless_the_budget_is_exhausted() {
    for (size, is_exhausted, is_replayed) in
        [(40 * KIB, false, true), (KIB, true, true), (40 * KIB, true, false)]
    {
        let _others = is_exhausted.then(|| exhaust(0));
        let (proxy, app) = TestProxy::new();
        let (client, mut app) = (Client::new(proxy.connect_http2()).await, serve_app(app));
        let body: Vec<u8> = (0..=250).cycle().take(size).collect();
        let (response, mut send) = client.post(HeaderMap::new());
        send.send_data(body.clone().into(), false).unwrap();
        send.send_trailers(headers(&[("a", "1")])).unwrap();
        for _ in 0..if is_replayed { 3 } else { 1 } {
            let (_, mut request, mut respond) = within(app.recv()).await.unwrap();
            let mut received = Vec::new();
            while let Some(data) = within(request.body_mut().data()).await {
                received.extend_from_slice(&data.unwrap());
            }
            request.body_mut().flow_control().release_capacity(size).unwrap();
            assert!(received == body && request.body_mut().trailers().await.unwrap().is_some());
            respond.send_reset(Reason::REFUSED_STREAM);
        }
        if !is_replayed {
            assert_eq!(within(response).await.unwrap_err().reason(), Some(Reason::REFUSED_STREAM));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn large_heads_are_refused_while_the_budget_is_exhausted() {
    let _others = exhaust(0);
    let (proxy, _app) = TestProxy::new();
    let client = Client::new(proxy.connect_http2()).await;
    let (response, _send) = client.post(headers(&[("cookie", &"a".repeat(40 * KIB))]));
    assert_eq!(within(response).await.unwrap().status(), 503);

    // An unfinished head cannot be answered, so its connection ends.
    let (mut client, began) = (proxy.connect_http2(), Instant::now());
    let value = [POST, b"\x00\x01a\x7f\xff\xff\x03"].concat();
    let parts =
        [handshake(), frame(HEADERS, 0, 1, &value), frame(CONTINUATION, 0, 1, &[b'a'; 16 * KIB]).repeat(2)];
    client.write_all(&parts.concat()).await.unwrap();
    read_to_close(&mut client).await;
    assert!(began.elapsed() < HEAD_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn refusal_is_a_goaway_with_the_cause() {
    let (client, mut stream) = duplex(KIB);
    tokio::spawn(async move {
        refuse(&mut stream, ProxyError::new(ProxyErrorKind::ConnectionLimit, "full")).await
    });
    let (response, _send) = Client::new(client).await.post(HeaderMap::new());
    let error = within(response).await.unwrap_err();
    assert!(error.is_go_away() && error.to_string().contains("connection_limit_reached"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn replay_copy_counts_against_the_share_of_its_peer() {
    let (mut proxy, app) = TestProxy::new();
    proxy.limits.peer = Some(PeerBucket(1));
    let mut share = Reservation::new(proxy.limits.peer);
    assert!(share.try_cover(16 * 1024 * KIB, Purpose::Head));
    let (client, mut app) = (Client::new(proxy.connect_http2()).await, serve_app(app));
    let (response, mut send) = client.post(HeaderMap::new());
    send.send_data(vec![0; 40 * KIB].into(), true).unwrap();
    let (_, _request, mut respond) = within(app.recv()).await.unwrap();
    settle().await;
    respond.send_reset(Reason::REFUSED_STREAM);
    assert_eq!(within(response).await.unwrap_err().reason(), Some(Reason::REFUSED_STREAM));
    assert!(app.try_recv().is_err(), "the request was replayed");
}

#[tokio::test(start_paused = true)]
async fn request_that_is_not_admitted_gets_refused_stream_or_503() {
    let (mut proxy, app) = TestProxy::new();
    proxy.overload = Some(ProxyError::new(ProxyErrorKind::ConnectionLimit, "full"));
    let client = Client::new(proxy.connect_http2()).await;
    for _ in 0..2 {
        let (response, _send) = client.post(HeaderMap::new());
        assert_eq!(within(response).await.unwrap_err().reason(), Some(Reason::REFUSED_STREAM));
    }
    let mut http1_client = proxy.connect_http1();
    send(&mut http1_client, "GET / HTTP/1.1|Host: a||").await;
    assert!(read_to_close(&mut http1_client).await.starts_with(b"HTTP/1.1 503 "));
    assert!(app.0.is_empty());
}
