//! A gRPC echo server and its client, built on tonic. The server answers other HTTP requests with its name, after it
//! has read their body.

use anyhow::{Context as _, Result, ensure};
use std::convert::Infallible;
use std::future::{Ready, poll_fn, ready};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{Body as _, BoxFuture, Service, http};
use tonic::metadata::AsciiMetadataValue;
use tonic::server::{StreamingService, UnaryService};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Code, Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

const UNARY: &str = "/sealane.test.Echo/Unary";
const STREAM: &str = "/sealane.test.Echo/Stream";
/// The first eight bytes of its request are the size of its response.
const SIZED: &str = "/sealane.test.Echo/Sized";
const FAIL: &str = "/sealane.test.Echo/Fail";
/// The response metadata with the server's name.
const NAME_METADATA: &str = "x-server-name";
/// The status message of [`FAIL`]. It needs percent-encoding.
const FAIL_MESSAGE: &str = "100 % sold out\n";
/// The timeout of a connect, a call or a shutdown.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Encodes messages as `google.protobuf.BytesValue`.
type BytesCodec = ProstCodec<Vec<u8>, Vec<u8>>;

/// A running echo server. Dropping it starts a graceful shutdown.
#[derive(Debug)]
pub struct EchoServer {
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<(), tonic::transport::Error>>,
}

impl EchoServer {
    /// Starts the server on the current Tokio runtime.
    ///
    /// # Errors
    /// Fails if it cannot listen, or the name is not ASCII.
    pub fn start(listen: SocketAddr, name: &str) -> Result<Self> {
        let incoming = TcpIncoming::bind(listen).with_context(|| format!("cannot listen on {listen}"))?;
        let service = EchoService { name: name.parse()? };
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            let signal = async { stopped.await.unwrap_or(()) };
            let incoming = incoming.with_nodelay(Some(true));
            Server::builder().accept_http1(true).serve_with_incoming_shutdown(service, incoming, signal).await
        });
        Ok(EchoServer { stop, task })
    }

    /// Shuts down gracefully: finishes open requests, and closes every connection.
    ///
    /// # Errors
    /// Fails if a connection does not close in time.
    pub async fn shutdown(self) -> Result<()> {
        drop(self.stop);
        Ok(timeout(TIMEOUT, self.task).await.context("the server still has connections")???)
    }
}

#[derive(Debug, Clone)]
struct EchoService {
    name: AsciiMetadataValue,
}

impl Service<http::Request<Body>> for EchoService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let name = self.name.clone();
        Box::pin(async move {
            let mut grpc = tonic::server::Grpc::new(BytesCodec::default());
            Ok(match request.uri().path() {
                UNARY => grpc.unary(UnaryEcho { name }, request).await,
                STREAM => grpc.streaming(StreamEcho, request).await,
                SIZED => grpc.unary(SizedResponse, request).await,
                FAIL => Status::failed_precondition(FAIL_MESSAGE).into_http(),
                // hyper would send a body even in response to HEAD over HTTP/2.
                _ if request.method() == http::Method::HEAD => http::Response::new(Body::empty()),
                _ => {
                    let mut body = request.into_body();
                    while let Some(Ok(_)) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {}
                    http::Response::new(Body::new(String::from_utf8_lossy(name.as_bytes()).into_owned()))
                }
            })
        })
    }
}

struct UnaryEcho {
    name: AsciiMetadataValue,
}

impl UnaryService<Vec<u8>> for UnaryEcho {
    type Response = Vec<u8>;
    type Future = Ready<Result<Response<Vec<u8>>, Status>>;

    fn call(&mut self, request: Request<Vec<u8>>) -> Self::Future {
        let mut response = Response::new(request.into_inner());
        response.metadata_mut().insert(NAME_METADATA, self.name.clone());
        ready(Ok(response))
    }
}

struct SizedResponse;

impl UnaryService<Vec<u8>> for SizedResponse {
    type Response = Vec<u8>;
    type Future = Ready<Result<Response<Vec<u8>>, Status>>;

    fn call(&mut self, request: Request<Vec<u8>>) -> Self::Future {
        let size = request.get_ref().first_chunk().map(|size| u64::from_be_bytes(*size) as usize);
        let response = size.map(|size| Response::new(vec![b'x'; size]));
        ready(response.ok_or_else(|| Status::invalid_argument("the request has no size")))
    }
}

struct StreamEcho;

impl StreamingService<Vec<u8>> for StreamEcho {
    type Response = Vec<u8>;
    type ResponseStream = Streaming<Vec<u8>>;
    type Future = Ready<Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: Request<Streaming<Vec<u8>>>) -> Self::Future {
        ready(Ok(Response::new(request.into_inner())))
    }
}

/// A client of [`EchoServer`]. Its clones share one HTTP/2 connection.
#[derive(Debug, Clone)]
pub struct EchoClient(tonic::client::Grpc<Channel>);

impl EchoClient {
    /// Opens the connection.
    ///
    /// # Errors
    /// Fails if the connect fails.
    pub async fn connect(address: SocketAddr) -> Result<Self> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?.connect_timeout(TIMEOUT);
        Ok(EchoClient(tonic::client::Grpc::new(endpoint.connect().await?)))
    }

    /// Makes a unary call, and returns the server's name.
    ///
    /// # Errors
    /// Fails unless the server echoes the payload.
    pub async fn unary(&mut self, payload: &[u8]) -> Result<String> {
        let response = self.call(UNARY, payload).await??;
        ensure!(response.get_ref() == payload, "the response differs from the request");
        let name = response.metadata().get(NAME_METADATA).context("the response has no server name")?;
        Ok(name.to_str()?.to_owned())
    }

    /// Makes a unary call with messages of these sizes. A request has at least 8 bytes, and tonic limits a message to 4 MiB.
    ///
    /// # Errors
    /// Fails unless the response has that size.
    pub async fn sized(&mut self, request_bytes: usize, response_bytes: usize) -> Result<()> {
        let size = (response_bytes as u64).to_be_bytes();
        let padding = vec![b'x'; request_bytes.saturating_sub(size.len())];
        let received = self.call(SIZED, &[&size[..], &padding].concat()).await??.into_inner().len();
        ensure!(received == response_bytes, "the response has {received} bytes instead of {response_bytes}");
        Ok(())
    }

    /// Makes a call that the server fails with a trailers-only response.
    ///
    /// # Errors
    /// Fails unless the server's status code and message arrive.
    pub async fn check_error_status(&mut self) -> Result<()> {
        let status = self.call(FAIL, b"").await?.err().context("the call succeeded")?;
        ensure!((status.code(), status.message()) == (Code::FailedPrecondition, FAIL_MESSAGE), "{status:?}");
        Ok(())
    }

    /// Makes a bidirectional streaming call. Sends each message only after the echo of the previous one.
    ///
    /// # Errors
    /// Fails unless every message is echoed, and the stream then ends.
    pub async fn ping_pong(&mut self, messages: &[&[u8]]) -> Result<()> {
        let exchange = async {
            let (sender, receiver) = mpsc::channel(1);
            self.0.ready().await?;
            let (request, path) =
                (Request::new(ReceiverStream::new(receiver)), PathAndQuery::from_static(STREAM));
            let mut echoes = self.0.streaming(request, path, BytesCodec::default()).await?.into_inner();
            for message in messages {
                sender.send(message.to_vec()).await.ok().context("the request stream is closed")?;
                ensure!(echoes.message().await?.as_deref() == Some(*message), "a message was not echoed");
            }
            drop(sender);
            ensure!(echoes.message().await?.is_none(), "the stream has an extra message");
            Ok(())
        };
        timeout(TIMEOUT, exchange).await.context("the streaming call timed out")?
    }

    async fn call(
        &mut self,
        path: &'static str,
        payload: &[u8],
    ) -> Result<Result<Response<Vec<u8>>, Status>> {
        let call = async {
            self.0.ready().await?;
            let (request, path) = (Request::new(payload.to_vec()), PathAndQuery::from_static(path));
            Ok(self.0.unary(request, path, BytesCodec::default()).await)
        };
        timeout(TIMEOUT, call).await.context("the call timed out")?
    }
}
