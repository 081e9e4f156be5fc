//! The client's side of a test request: a GET, or gRPC's health check, over an in-memory stream.

use super::target::TestTarget;
use crate::config::app_protocol::RequestProtocol;
use crate::grpc_health;
use crate::outbound::http::test_client::TestClient;
use bytes::Bytes;
use futures::FutureExt;
use http::{HeaderValue, Request, Response, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use sealane_runtime::error_text::root_cause;
use std::future::pending;
use std::time::{Duration, Instant};
use tokio::io::{DuplexStream, duplex};
use tokio::time::timeout;

const STREAM_BUFFER_BYTES: usize = 16 * 1024;
/// A body is read to see whether it breaks off. A longer or slower one may be a download or a stream, and is no failure.
const MAX_BODY_BYTES: usize = 256 * 1024;
const BODY_TIMEOUT: Duration = Duration::from_secs(2);

/// What only the client knows of a response.
pub(super) struct TestResponse {
    /// The time until the head.
    pub(super) latency: Duration,
    /// The status in the body, if that is the response of a health check.
    pub(super) serving_status: Option<i32>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum TestRequestError {
    #[error("the test request is invalid: {0}")]
    Invalid(#[from] http::Error),
    #[error("the request got no valid response: {}", root_cause(.0))]
    NoResponse(#[from] hyper::Error),
}

/// Sends the request, and lets `proxy` serve it.
pub(super) async fn send(
    proxy: &TestClient<'_>,
    target: &TestTarget<'_>,
    path: &str,
) -> Result<TestResponse, TestRequestError> {
    let (request, began) = (build(target, path)?, Instant::now());
    let (near, far) = duplex(STREAM_BUFFER_BYTES);
    let client = async {
        let body = exchange(near, target.protocol(), request).await?.into_body();
        let latency = began.elapsed();
        // The proxy's side records whether the body broke off.
        let body = timeout(BODY_TIMEOUT, Limited::new(body, MAX_BODY_BYTES).collect()).await;
        let serving_status = body.ok().and_then(|body| grpc_health::serving_status(&body.ok()?.to_bytes()));
        Ok(TestResponse { latency, serving_status })
    };
    tokio::select! {
        response = client => response,
        never = proxy.serve(far).boxed().then(|()| pending()) => never,
    }
}

fn build(target: &TestTarget<'_>, path: &str) -> http::Result<Request<Full<Bytes>>> {
    let (authority, get) = (target.authority(), Request::builder().header(header::ACCEPT, "*/*"));
    let mut request = match target.protocol() {
        RequestProtocol::Http1 => get.uri(path).header(header::HOST, authority).body(Full::default()),
        RequestProtocol::Http2 => get.uri(format!("http://{authority}{path}")).body(Full::default()),
        RequestProtocol::Grpc => grpc_health::request(authority, String::new()),
    }?;
    request.headers_mut().insert(header::USER_AGENT, HeaderValue::from_static("sealane-check"));
    Ok(request)
}

/// The connection's task ends when the other end of `stream` is dropped.
async fn exchange(
    stream: DuplexStream,
    protocol: RequestProtocol,
    request: Request<Full<Bytes>>,
) -> hyper::Result<Response<Incoming>> {
    let stream = TokioIo::new(stream);
    if protocol == RequestProtocol::Http1 {
        let (mut sender, connection) =
            http1::Builder::new().title_case_headers(true).handshake(stream).await?;
        tokio::spawn(connection);
        sender.send_request(request).await
    } else {
        let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
        tokio::spawn(connection);
        sender.send_request(request).await
    }
}
