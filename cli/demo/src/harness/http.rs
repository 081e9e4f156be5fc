//! A plain HTTP/1.1 client with one connection per request, so that each request is routed anew.

use anyhow::{Context, Result, bail};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Bytes;
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

/// The header whose value the demo's application echoes.
pub const MARKER_HEADER: &str = "x-sealane-marker";

/// The application's response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Greeting {
    /// The responding application's name: cluster and pod.
    pub name: String,
    /// The responding application's cluster.
    pub cluster: String,
    /// The marker (a unique text in a request header) that the application echoed, if the request had one.
    pub marker: Option<String>,
}

/// Generates a marker: a unique random text that identifies a request.
///
/// # Errors
/// Fails if the system's random source fails.
pub fn marker() -> Result<String> {
    let bytes = sealane_trust::random::<16>().context("cannot generate a random marker")?;
    Ok(format!("marker-{:032x}", u128::from_be_bytes(bytes)))
}
/// The total timeout of one request.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The size limit of a response.
const MAX_RESPONSE_SIZE: usize = 8 * 1024 * 1024;

/// An HTTP response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlainHttpResponse {
    /// The HTTP status code.
    pub status: u16,
    /// The response body.
    pub body: Vec<u8>,
}

impl PlainHttpResponse {
    /// Parses the body of a successful response as JSON.
    ///
    /// # Errors
    /// Fails if the status is not 2xx, or the body is not the expected JSON.
    pub fn json<T: serde::de::DeserializeOwned>(&self) -> Result<T> {
        if !(200..300).contains(&self.status) {
            bail!("the response status was {}: {}", self.status, String::from_utf8_lossy(&self.body));
        }
        serde_json::from_slice(&self.body).context("the response is not the JSON that was expected")
    }
}

/// Sends a plain GET.
///
/// # Errors
/// Fails if the connect fails, or no complete response arrives in time.
pub async fn get(address: SocketAddr, path: &str) -> Result<PlainHttpResponse> {
    request(Method::GET, address, path, None, REQUEST_TIMEOUT).await
}

/// Sends a GET with a custom timeout, and with a marker: a unique text in a request header that the application echoes.
///
/// # Errors
/// Fails if the connect fails, or no complete response arrives in time.
pub async fn get_with_marker(
    address: SocketAddr,
    marker: &str,
    timeout: Duration,
) -> Result<PlainHttpResponse> {
    request(Method::GET, address, "/", Some(marker), timeout).await
}

/// Sends a POST without a body.
///
/// # Errors
/// Fails if the connect fails, or no complete response arrives in time.
pub async fn post(address: SocketAddr, path: &str) -> Result<PlainHttpResponse> {
    request(Method::POST, address, path, None, REQUEST_TIMEOUT).await
}

/// A persistent connection for several requests.
#[derive(Debug)]
pub struct KeepAliveConnection {
    host: String,
    sender: hyper::client::conn::http1::SendRequest<Empty<Bytes>>,
    connection: JoinHandle<hyper::Result<()>>,
}

impl KeepAliveConnection {
    /// Opens an HTTP/1.1 keep-alive connection.
    ///
    /// # Errors
    /// Fails if the connect fails.
    pub async fn open(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address).await.context("cannot connect")?;
        Self::over(stream, address.to_string()).await
    }

    pub(super) async fn over(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        host: String,
    ) -> Result<Self> {
        let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        Ok(KeepAliveConnection { host, sender, connection: tokio::spawn(connection) })
    }

    /// Sends a GET on this connection, with the marker text in a header that the application echoes.
    ///
    /// # Errors
    /// Fails if the connection is closed, or no complete response arrives in time.
    pub async fn get_with_marker(&mut self, marker: &str) -> Result<PlainHttpResponse> {
        let request = Request::builder().uri("/").header("host", &self.host).header(MARKER_HEADER, marker);
        let request = request.body(Empty::<Bytes>::new()).context("cannot build the request")?;
        let exchange = async {
            self.sender.ready().await?;
            read_response(self.sender.send_request(request).await?).await
        };
        tokio::time::timeout(REQUEST_TIMEOUT, exchange).await.context("timed out with no answer")?
    }
}

impl Drop for KeepAliveConnection {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

async fn read_response(response: hyper::Response<hyper::body::Incoming>) -> Result<PlainHttpResponse> {
    let status = response.status().as_u16();
    let body = Limited::new(response.into_body(), MAX_RESPONSE_SIZE).collect().await;
    let body = body.map_err(|e| anyhow::anyhow!("the response was truncated: {e}"))?.to_bytes().to_vec();
    Ok(PlainHttpResponse { status, body })
}

async fn request(
    method: Method,
    address: SocketAddr,
    path: &str,
    marker: Option<&str>,
    timeout: Duration,
) -> Result<PlainHttpResponse> {
    let exchange = exchange(method, address, path, marker);
    tokio::time::timeout(timeout, exchange)
        .await
        .with_context(|| format!("no answer from {address}{path} within {timeout:?}"))?
        .with_context(|| format!("no answer from {address}{path}"))
}

async fn exchange(
    method: Method,
    address: SocketAddr,
    path: &str,
    marker: Option<&str>,
) -> Result<PlainHttpResponse> {
    let stream = TcpStream::connect(address).await.context("cannot connect")?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let mut request = Request::builder().method(method).uri(path).header("host", address.to_string());
    request = request.header("connection", "close");
    if let Some(marker) = marker {
        request = request.header(MARKER_HEADER, marker);
    }
    let request = request.body(Empty::<Bytes>::new()).context("cannot build the request")?;
    let answer = async { read_response(sender.send_request(request).await?).await };
    tokio::pin!(answer, connection);
    tokio::select! {
        answer = &mut answer => answer,
        ended = &mut connection => {
            // The connection may close before its response has been read, so wait up to a second more for the response.
            match tokio::time::timeout(Duration::from_secs(1), answer).await {
                Ok(answer) => answer,
                Err(_) => { ended?; bail!("the connection closed without a response") }
            }
        }
    }
}
