//! The client of [`super::application`]. It reports how each request ended, and which pod answered.

use super::application::{EMPTY_MESSAGE, POD_HEADER};
use anyhow::Result;
use axum::body::Body;
use futures::StreamExt;
use futures::stream::LocalBoxStream;
use http_body_util::BodyExt;
use hyper::Request;
use hyper::header::{CONTENT_TYPE, HeaderValue, SET_COOKIE, TE};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::MissedTickBehavior;
use tokio_stream::wrappers::IntervalStream;

/// The time between two requests of [`open_loop`].
pub const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of requests that [`open_loop`] sends after one that has not ended.
const MAX_IN_FLIGHT: usize = 64;
/// The minimum time between two requests of a client with a concurrency limit, so that its backlog is no burst.
const MIN_REQUEST_INTERVAL: Duration = Duration::from_millis(40);

/// The protocol of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// GET requests on pooled HTTP/1.1 connections.
    Http1,
    /// Unary calls on one HTTP/2 connection.
    Grpc,
    /// A new connection for each GET request, to a port that the proxies relay as plain TCP.
    Tcp,
}

/// How a request ended for the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClientOutcome {
    /// A complete response with 200, and in gRPC with `OK`.
    Success,
    /// Another HTTP status.
    Status(u16),
    /// Another gRPC status.
    GrpcStatus(u8),
    /// The connection or the stream broke, or the response was invalid.
    Broken,
    /// The client's timeout expired, and it closed the connection or reset the stream.
    ClientTimeout,
}

/// The result of one request.
#[derive(Debug, Clone)]
pub struct RequestRecord {
    /// How the request ended.
    pub outcome: ClientOutcome,
    /// The pod that sent the response's head, if one did.
    pub pod: Option<String>,
    /// The cookies that the response set, as `NAME=VALUE`.
    pub cookies: Vec<String>,
}

impl RequestRecord {
    /// Whether the request did not succeed.
    #[must_use]
    pub fn is_failure(&self) -> bool {
        self.outcome != ClientOutcome::Success
    }
}

/// A client of one address. It repeats no request that it has sent.
#[derive(Debug)]
pub struct RecordingClient {
    pool: Client<HttpConnector, Body>,
    address: SocketAddr,
    protocol: Protocol,
    timeout: Duration,
    concurrency_limit: Option<Arc<Semaphore>>,
    /// Only one request of each client waits for a permit, so that clients get equal shares.
    queue: Mutex<()>,
}

impl RecordingClient {
    /// A client that gives up a request after `timeout`. It does not tell the server of that timeout.
    #[must_use]
    pub fn new(address: SocketAddr, protocol: Protocol, timeout: Duration) -> Self {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        let pool = Client::builder(TokioExecutor::new())
            .http2_only(protocol == Protocol::Grpc)
            .pool_max_idle_per_host(if protocol == Protocol::Tcp { 0 } else { usize::MAX })
            .build(connector);
        RecordingClient { pool, address, protocol, timeout, concurrency_limit: None, queue: Mutex::new(()) }
    }

    /// Sets a concurrency limit, which clients may share. On a busy machine they then slow down, and do not overload the proxies.
    #[must_use]
    pub fn with_concurrency_limit(self, permits: Arc<Semaphore>) -> Self {
        RecordingClient { concurrency_limit: Some(permits), ..self }
    }

    /// Requests `/` in an [`open_loop`].
    pub fn load(&self) -> LocalBoxStream<'_, RequestRecord> {
        open_loop(|_| self.send("/", None))
    }

    /// Sends one request, with an optional header, and reads the whole response.
    pub async fn send(&self, path: &str, header: Option<(&str, String)>) -> RequestRecord {
        let Some(permits) = &self.concurrency_limit else { return self.send_now(path, header).await };
        let first_in_queue = self.queue.lock().await;
        tokio::time::sleep(MIN_REQUEST_INTERVAL).await;
        let _permit = permits.acquire().await;
        drop(first_in_queue);
        self.send_now(path, header).await
    }

    async fn send_now(&self, path: &str, header: Option<(&str, String)>) -> RequestRecord {
        let mut record =
            RequestRecord { outcome: ClientOutcome::ClientTimeout, pod: None, cookies: Vec::new() };
        if let Ok(ended) = tokio::time::timeout(self.timeout, self.exchange(path, header, &mut record)).await
        {
            record.outcome = ended.unwrap_or(ClientOutcome::Broken);
        }
        record
    }

    async fn exchange(
        &self,
        path: &str,
        header: Option<(&str, String)>,
        record: &mut RequestRecord,
    ) -> Result<ClientOutcome> {
        let mut request = Request::builder().uri(format!("http://{}{path}", self.address));
        if let Some((name, value)) = header {
            request = request.header(name, value);
        }
        let request = match self.protocol {
            Protocol::Http1 | Protocol::Tcp => request.body(Body::empty())?,
            Protocol::Grpc => request
                .method("POST")
                .header(CONTENT_TYPE, "application/grpc")
                .header(TE, "trailers")
                .body(EMPTY_MESSAGE.into())?,
        };
        let (head, body) = self.pool.request(request).await?.into_parts();
        let without_attributes =
            |value: &HeaderValue| value.to_str().ok()?.split(';').next().map(str::to_owned);
        record.pod = head.headers.get(POD_HEADER).and_then(without_attributes);
        record.cookies = head.headers.get_all(SET_COOKIE).iter().filter_map(without_attributes).collect();
        let body = body.collect().await?;
        let grpc_status = body.trailers().unwrap_or(&head.headers).get("grpc-status");
        Ok(match (head.status.as_u16(), self.protocol, grpc_status) {
            (200, Protocol::Http1 | Protocol::Tcp, _) => ClientOutcome::Success,
            (200, Protocol::Grpc, Some(status)) if status == "0" => ClientOutcome::Success,
            (200, Protocol::Grpc, Some(status)) => ClientOutcome::GrpcStatus(status.to_str()?.parse()?),
            (200, Protocol::Grpc, None) => ClientOutcome::Broken,
            (status, ..) => ClientOutcome::Status(status),
        })
    }
}

/// Starts a numbered request at every [`REQUEST_INTERVAL`], without waiting for responses. Yields the results in the order of
/// the requests. A late tick is skipped, so a busy machine sends no bursts.
pub fn open_loop<'a, F: Future + 'a>(send: impl FnMut(usize) -> F + 'a) -> LocalBoxStream<'a, F::Output> {
    open_loop_every(REQUEST_INTERVAL, send)
}

/// An [`open_loop`] with this time between two requests.
pub fn open_loop_every<'a, F: Future + 'a>(
    interval: Duration,
    mut send: impl FnMut(usize) -> F + 'a,
) -> LocalBoxStream<'a, F::Output> {
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    IntervalStream::new(ticks)
        .enumerate()
        .map(move |(number, _)| send(number))
        .buffered(MAX_IN_FLIGHT)
        .boxed_local()
}
