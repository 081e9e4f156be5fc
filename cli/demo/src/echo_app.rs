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
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

/// The maximum number of concurrent connections; further ones wait in the listen queue.
const MAX_CONNECTIONS: usize = 256;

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
    let greeting = Arc::new(Greeting { name: args.name, cluster, marker: None });
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    tracing::info!(listen = %args.listen, "ready");
    loop {
        let permit = Arc::clone(&permits).acquire_owned().await.context("the semaphore is never closed")?;
        let Ok((stream, _)) = listener.accept().await else { continue };
        let greeting = Arc::clone(&greeting);
        tokio::spawn(async move {
            serve(stream, greeting).await;
            drop(permit);
        });
    }
}

async fn serve(stream: TcpStream, greeting: Arc<Greeting>) {
    let service = service_fn(move |request: Request<Incoming>| {
        let answer = answer(&greeting, &request);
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

fn answer(greeting: &Greeting, request: &Request<Incoming>) -> Response<Full<Bytes>> {
    let marker = request.headers().get(MARKER_HEADER).and_then(|m| m.to_str().ok()).map(str::to_owned);
    let greeting = Greeting { marker, ..greeting.clone() };
    let body = serde_json::to_vec(&greeting).unwrap_or_default();
    let mut response = Response::new(Full::new(Bytes::from(body)));
    response
        .headers_mut()
        .insert("content-type", hyper::header::HeaderValue::from_static("application/json"));
    response
}
