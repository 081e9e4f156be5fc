//! Each attempt has one outcome, which is the same in both HTTP versions.

use super::http2::{Client, headers, serve_app};
use super::*;
use crate::{AttemptTracker, HeaderEdit, ProxyErrorKind};
use h2::Reason;
use http::Response;
use sealane_balance::outcome::Outcome::{self, *};
use std::pin::Pin;
use std::sync::Mutex;
use std::task::Poll;
use tokio::time::Sleep;

const ROUTE_TIMEOUT: Duration = Duration::from_secs(600);
const GET: &str = "GET / HTTP/1.1||";
const PARTIAL: &str = "HTTP/1.1 200 OK|Content-Length: 9||part";
const SIDECAR_ERRORS: [(ProxyErrorKind, Outcome); 5] = [
    (ProxyErrorKind::Denied, RefusedByMesh),
    (ProxyErrorKind::ConnectionLimit, RefusedByMesh),
    (ProxyErrorKind::RateLimited, Overload),
    (ProxyErrorKind::ConnectionRefused, NotDelivered),
    (ProxyErrorKind::BadResponse, BrokenResponse),
];

#[derive(Default)]
struct Seen {
    outcomes: Mutex<Vec<Outcome>>,
    client_closes: AtomicUsize,
}

impl Seen {
    /// The outcomes when every request has ended or timed out.
    async fn take_outcomes(&self) -> Vec<Outcome> {
        sleep(2 * ROUTE_TIMEOUT).await;
        std::mem::take(&mut self.outcomes.lock().unwrap())
    }
}

/// A request with a timeout, whose selector sets a cookie.
struct TrackedRequest {
    proxy: TestProxy,
    tracker: AttemptTracker,
    timeout: Pin<Box<Sleep>>,
    seen: Arc<Seen>,
}

impl Dispatch for TrackedRequest {
    type Selector = Self;

    fn selector(&mut self) -> &mut Self {
        self
    }

    fn record(&mut self, event: RequestEvent<'_>) {
        let ended = self.tracker.observe(event);
        self.seen.outcomes.lock().unwrap().extend(ended.map(|attempt| attempt.record.outcome()));
    }

    fn closes_connection(&self) -> bool {
        false
    }

    fn track_buffer(&self, flow: h2::FlowControl) -> BoxFuture<'static, ()> {
        self.proxy.track_buffer(flow)
    }
}

impl EndpointSelector for TrackedRequest {
    type Endpoint = ();

    fn poll_timeout(&mut self, cx: &mut Context<'_>) -> Poll<ProxyError> {
        self.timeout.as_mut().poll(cx).map(|()| ProxyError::new(ProxyErrorKind::Timeout, "expired"))
    }

    fn pick(&mut self) -> Result<(Arc<ConnectionPool>, ()), ProxyError> {
        self.proxy.pick()
    }

    fn connect(&self, (): &()) -> ConnectFuture {
        self.proxy.connect(&())
    }

    fn response_edit(&self, _status: u16) -> Option<HeaderEdit> {
        Some(HeaderEdit::add("Set-Cookie", "pod=a"))
    }

    fn observe(&mut self, event: RequestEvent<'_>) {
        if matches!(event, RequestEvent::ClientClosed) {
            self.seen.client_closes.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Drop for TrackedRequest {
    fn drop(&mut self) {
        self.seen.outcomes.lock().unwrap().push(self.tracker.end().record.outcome());
    }
}

fn connect(version: http::Version) -> (DuplexStream, TestApp, Arc<Seen>) {
    let ((proxy, app), (client, mut stream)) = (TestProxy::new(), duplex(64 * KIB));
    let seen = Arc::<Seen>::default();
    let shared = Arc::clone(&seen);
    let dispatch = move || TrackedRequest {
        proxy: proxy.clone(),
        tracker: AttemptTracker::default(),
        timeout: Box::pin(sleep(ROUTE_TIMEOUT)),
        seen: Arc::clone(&shared),
    };
    tokio::spawn(async move {
        if version == http::Version::HTTP_2 {
            drop(crate::http2::serve(&mut stream, Vec::new(), Limits::DEFAULT, || NoFilters, dispatch).await);
        } else {
            crate::http1::serve(&mut stream, Vec::new(), Limits::DEFAULT, || NoFilters, dispatch).await;
        }
    });
    (client, app, seen)
}

/// Sends a request and a response. Returns the client's end and the application's.
async fn http1_exchange(request: &str, response: &str) -> (DuplexStream, DuplexStream, Arc<Seen>) {
    let (mut client, mut app, seen) = connect(http::Version::HTTP_11);
    send(&mut client, request).await;
    let mut server = app.accept().await;
    received(&mut server).await;
    send(&mut server, response).await;
    settle().await;
    (client, server, seen)
}

#[tokio::test(start_paused = true)]
async fn http1_outcome_is_known_when_the_response_ends() {
    for (response, if_open, if_closed) in [
        ("HTTP/1.1 404 No|Content-Length: 0||", Success, Success),
        ("HTTP/1.1 500 No|Content-Length: 0||", ApplicationFailure, ApplicationFailure),
        ("HTTP/1.1 429 No|Content-Length: 0||", Overload, Overload),
        ("HTTP/1.1 200 OK||until the close", Timeout, Success),
        (PARTIAL, Timeout, BrokenResponse),
        ("", Timeout, BrokenResponse),
        ("not HTTP||", BrokenResponse, BrokenResponse),
    ] {
        for (stays_open, expected) in [(true, if_open), (false, if_closed)] {
            let (_client, server, seen) = http1_exchange(GET, response).await;
            let _server = stays_open.then_some(server);
            assert_eq!(seen.take_outcomes().await, [expected], "{response}");
        }
    }
    for (kind, expected) in SIDECAR_ERRORS {
        let (_client, _server, seen) = http1_exchange(GET, &ProxyError::new(kind, "no").to_http1(true)).await;
        assert_eq!(seen.take_outcomes().await, [expected], "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn upgrade_is_a_success_and_gets_the_selectors_edit() {
    let request = "GET / HTTP/1.1|Connection: upgrade|Upgrade: a||";
    let (mut client, _server, seen) =
        http1_exchange(request, "HTTP/1.1 103 Hint||HTTP/1.1 101 Go|Upgrade: a||").await;
    assert_eq!(
        received(&mut client).await,
        "HTTP/1.1 103 Hint||HTTP/1.1 101 Go|Upgrade: a|Set-Cookie: pod=a||"
    );
    assert_eq!(seen.take_outcomes().await, [Success]);
}

#[tokio::test(start_paused = true)]
async fn fin_is_reported_at_once_and_cancels_only_an_unanswered_request() {
    for (rest, expected) in [("", Cancelled), ("12345", Success)] {
        let (mut client, mut server, seen) = http1_exchange(GET, PARTIAL).await;
        client.shutdown().await.unwrap();
        settle().await;
        assert_eq!(seen.client_closes.load(Ordering::Relaxed), 1);
        send(&mut server, rest).await;
        drop(server);
        assert_eq!(seen.take_outcomes().await, [expected]);
    }
}

#[tokio::test(start_paused = true)]
async fn http2_outcome_is_known_when_the_response_ends() {
    enum End {
        Trailers(&'static str),
        ServerReset(Reason),
        ClientReset,
        Stall,
    }
    for (content_type, status, end, expected) in [
        ("application/grpc", 200, End::Trailers("0"), Success),
        ("application/grpc", 200, End::Trailers("13"), ApplicationFailure),
        ("application/grpc", 200, End::Trailers("8"), Overload),
        ("application/grpc", 200, End::Stall, Timeout),
        ("text/plain", 200, End::Stall, Timeout),
        ("text/plain", 200, End::ServerReset(Reason::INTERNAL_ERROR), BrokenResponse),
        ("text/plain", 200, End::ServerReset(Reason::CANCEL), Cancelled),
        ("text/plain", 200, End::ClientReset, Cancelled),
        ("text/plain", 500, End::ClientReset, ApplicationFailure),
    ] {
        let (client, app, seen) = connect(http::Version::HTTP_2);
        let (client, mut app) = (Client::new(client).await, serve_app(app));
        let (response, mut upload) = client.post(headers(&[("content-type", content_type)]));
        upload.send_data(bytes::Bytes::new(), true).unwrap();
        let (_, _request, mut respond) = within(app.recv()).await.unwrap();
        let mut body =
            respond.send_response(Response::builder().status(status).body(()).unwrap(), false).unwrap();
        let response = within(response).await.unwrap();
        assert_eq!(response.headers()["set-cookie"], "pod=a");
        match end {
            End::Trailers(status) => body.send_trailers(headers(&[("grpc-status", status)])).unwrap(),
            End::ServerReset(reason) => body.send_reset(reason),
            End::ClientReset => upload.send_reset(Reason::CANCEL),
            End::Stall => {}
        }
        assert_eq!(seen.take_outcomes().await, [expected]);
    }
}

#[tokio::test(start_paused = true)]
async fn timeout_inside_a_grpc_message_is_deadline_exceeded() {
    let (client, app, _) = connect(http::Version::HTTP_2);
    let (client, mut app) = (Client::new(client).await, serve_app(app));
    let (response, _upload) = client.post(headers(&[("content-type", "application/grpc")]));
    let (_, _request, mut respond) = within(app.recv()).await.unwrap();
    let head = Response::builder().header("content-type", "application/grpc").body(()).unwrap();
    let mut send = respond.send_response(head, false).unwrap();
    send.send_data(vec![0, 0, 0, 0, 2, 7].into(), false).unwrap();
    let mut body = within(response).await.unwrap().into_body();
    assert!(within(body.data()).await.is_none());
    assert_eq!(body.trailers().await.unwrap().unwrap()["grpc-status"], "4");
    assert_eq!(within(std::future::poll_fn(|cx| send.poll_reset(cx))).await.unwrap(), Reason::CANCEL);
}

#[tokio::test(start_paused = true)]
async fn refused_stream_and_sidecar_error_each_have_their_outcome() {
    for (kind, expected) in SIDECAR_ERRORS {
        let (client, app, seen) = connect(http::Version::HTTP_2);
        let (client, mut app) = (Client::new(client).await, serve_app(app));
        let _call = client.post(headers(&[("content-type", "application/grpc")]));
        within(app.recv()).await.unwrap().2.send_reset(Reason::REFUSED_STREAM);
        let error = ProxyError::new(kind, "no").to_http2(true);
        within(app.recv()).await.unwrap().2.send_response(error, true).unwrap();
        assert_eq!(seen.take_outcomes().await, [NotDelivered, expected], "{kind:?}");
    }
}
