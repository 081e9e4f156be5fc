//! An HTTP/1.1 and gRPC server that fails on command. [`super::client`] calls it.

use anyhow::{Context, Result, bail};
use axum::body::{Body, Bytes};
use futures::{StreamExt, stream};
use http_body_util::StreamBody;
use hyper::body::{Frame, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderMap, SET_COOKIE};
use hyper::service::service_fn;
use hyper::{Request, Response, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

/// The response header with the name of the pod.
pub const POD_HEADER: &str = "x-pod";
/// The path for which a healthy server answers 500.
pub const FAILING_PATH: &str = "/failing";
/// The name of the cookie that every response sets, as an application with its own sessions does.
pub const APPLICATION_COOKIE: &str = "app-session";
/// An empty gRPC message. It is the body of HTTP/1.1 responses too.
pub const EMPTY_MESSAGE: Bytes = Bytes::from_static(&[0; 5]);
/// The latency of a success. Errors take no time, so a balancer that compares only latency prefers a failing pod.
const SUCCESS_LATENCY: Duration = Duration::from_millis(50);

/// How a server handles requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Behavior {
    /// It answers 200, and to HTTP/2 requests also the gRPC status `OK`.
    Healthy,
    /// It answers with this HTTP status.
    Status(u16),
    /// It answers with the gRPC status `UNAVAILABLE`, in the response's head.
    GrpcUnavailable,
    /// It never answers.
    Hang,
    /// It sends the head and the start of the body, and nothing more.
    Stall,
    /// It reads the request, and resets the HTTP/1.1 connection or the HTTP/2 stream.
    Reset,
}

/// A running server. Dropping it closes its listener.
#[derive(Debug)]
pub struct FaultyServer {
    /// The listen address.
    pub address: SocketAddr,
    behavior: watch::Sender<Behavior>,
    _listener: AbortOnDropHandle<()>,
}

impl FaultyServer {
    /// Starts a healthy server that names itself `pod`.
    ///
    /// # Errors
    /// Fails if it cannot listen.
    pub async fn start(address: SocketAddr, pod: String) -> Result<Self> {
        let listener =
            TcpListener::bind(address).await.with_context(|| format!("cannot listen on {address}"))?;
        let (behavior, current) = watch::channel(Behavior::Healthy);
        let task = tokio::spawn(async move {
            loop {
                match listener.accept().await {
                    Ok((socket, _)) => drop(tokio::spawn(serve(socket, pod.clone(), current.clone()))),
                    Err(error) => panic!("{pod} cannot accept at {address}: {error}"),
                }
            }
        });
        Ok(FaultyServer { address, behavior, _listener: AbortOnDropHandle::new(task) })
    }

    /// Sets the behavior for all later requests, also on open connections.
    pub fn set(&self, behavior: Behavior) {
        self.behavior.send_replace(behavior);
    }
}

async fn serve(socket: TcpStream, pod: String, behavior: watch::Receiver<Behavior>) -> Result<()> {
    socket.set_nodelay(true)?;
    // Hyper closes its descriptor after an error. The second one keeps the socket open until it can be reset.
    let descriptor = socket.as_fd().try_clone_to_owned()?;
    let service = service_fn(move |request| respond(request, pod.clone(), *behavior.borrow()));
    let builder = auto::Builder::new(TokioExecutor::new());
    if builder.serve_connection(TokioIo::new(socket), service).await.is_err() {
        rustix::net::sockopt::set_socket_linger(descriptor, Some(Duration::ZERO))?;
    }
    Ok(())
}

async fn respond(request: Request<Incoming>, pod: String, behavior: Behavior) -> Result<Response<Body>> {
    let (request, body) = request.into_parts();
    axum::body::to_bytes(Body::new(body), EMPTY_MESSAGE.len()).await?;
    let is_grpc = request.version == Version::HTTP_2;
    let head = Response::builder()
        .header(SET_COOKIE, format!("{APPLICATION_COOKIE}={pod}"))
        .header(POD_HEADER, pod)
        .header(CONTENT_TYPE, if is_grpc { "application/grpc" } else { "application/octet-stream" });
    let response = match behavior {
        Behavior::Healthy if request.uri.path() == FAILING_PATH => head.status(500).body(Body::empty()),
        Behavior::Healthy => {
            tokio::time::sleep(SUCCESS_LATENCY).await;
            head.body(if is_grpc { grpc_success() } else { EMPTY_MESSAGE.into() })
        }
        Behavior::Status(status) => head.status(status).body(Body::empty()),
        Behavior::GrpcUnavailable => head.header("grpc-status", 14).body(Body::empty()),
        Behavior::Hang => std::future::pending().await,
        Behavior::Stall => {
            let start = stream::iter([Ok::<_, Infallible>(EMPTY_MESSAGE)]);
            head.body(Body::from_stream(start.chain(stream::pending())))
        }
        Behavior::Reset => bail!("injected reset"),
    };
    Ok(response?)
}

fn grpc_success() -> Body {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", 0.into());
    let frames = [Frame::data(EMPTY_MESSAGE), Frame::trailers(trailers)];
    Body::new(StreamBody::new(stream::iter(frames.map(Ok::<_, Infallible>))))
}
