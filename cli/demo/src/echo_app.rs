//! The sample application of the demo and the tests. It responds with its name and echoes the request's marker header. The
//! submodules provide a client and a traffic recorder for container images that have no other tools.

pub mod call;
pub mod sniff;

pub use crate::harness::http::Greeting;

use crate::harness::http::MARKER_HEADER;
use anyhow::{Context, Result};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

/// The maximum number of concurrent connections; further ones wait in the listen queue.
const MAX_CONNECTIONS: usize = 256;
/// After a POST to this path, the application answers every request with 500.
pub(crate) const FAIL_PATH: &str = "/demo/fail";
/// After a POST to this path, the application answers with 200 again.
pub(crate) const RECOVER_PATH: &str = "/demo/recover";

/// The state that all connections share.
struct AppState {
    greeting: Greeting,
    is_failing: AtomicBool,
}

/// Arguments of `sealane app`.
#[derive(Debug, clap::Args)]
pub struct AppArgs {
    /// The address to listen on.
    #[arg(long)]
    pub listen: SocketAddr,
    /// The name to respond with: CLUSTER/POD.
    #[arg(long)]
    pub name: String,
}

/// Runs the sample application's HTTP server until the process exits.
///
/// # Errors
/// Fails if the address cannot be bound.
pub async fn run(args: AppArgs) -> Result<()> {
    let listener =
        TcpListener::bind(args.listen).await.with_context(|| format!("cannot listen on {}", args.listen))?;
    let cluster = args.name.split('/').next().unwrap_or_default().to_owned();
    let greeting = Greeting { name: args.name, cluster, marker: None };
    let state = Arc::new(AppState { greeting, is_failing: AtomicBool::new(false) });
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    tracing::info!(listen = %args.listen, "ready");
    loop {
        let permit = Arc::clone(&permits).acquire_owned().await.context("the semaphore is never closed")?;
        let Ok((stream, _)) = listener.accept().await else { continue };
        let state = Arc::clone(&state);
        tokio::spawn(async move {
            serve(stream, state).await;
            drop(permit);
        });
    }
}

async fn serve(stream: TcpStream, state: Arc<AppState>) {
    let service = service_fn(move |request: Request<Incoming>| {
        let answer = answer(&state, &request);
        async move { Ok::<_, Infallible>(answer) }
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(Duration::from_secs(10))
        .half_close(true)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = connection.await {
        tracing::debug!(%error, "connection ended with an error");
    }
}

fn answer(state: &AppState, request: &Request<Incoming>) -> Response<Full<Bytes>> {
    if let (&Method::POST, path @ (FAIL_PATH | RECOVER_PATH)) = (request.method(), request.uri().path()) {
        state.is_failing.store(path == FAIL_PATH, Ordering::Relaxed);
    }
    let marker = request.headers().get(MARKER_HEADER).and_then(|m| m.to_str().ok()).map(str::to_owned);
    let greeting = Greeting { marker, ..state.greeting.clone() };
    let body = serde_json::to_vec(&greeting).unwrap_or_default();
    let mut response = Response::new(Full::new(Bytes::from(body)));
    if state.is_failing.load(Ordering::Relaxed) {
        *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
    }
    response
        .headers_mut()
        .insert("content-type", hyper::header::HeaderValue::from_static("application/json"));
    response
}
