//! Serves metrics over plain HTTP for a scraper on the same machine.

use crate::context::{ServerContext, scrape};
use crate::rest::starting::StartupProgress;
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

/// Maximum concurrent connections; more wait. With [`HEADER_READ_TIMEOUT`] this bounds how long idle connections can delay a
/// scraper.
const MAX_METRICS_CONNECTIONS: usize = 512;
/// Maximum lifetime of one connection.
const MAX_CONNECTION_AGE: Duration = Duration::from_secs(60);
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The server whose metrics are served. A starting server has none yet.
#[derive(Clone)]
pub(super) enum MetricsSource {
    Starting(StartupProgress),
    Running(ServerContext),
}

/// Serves metrics until `stop` is cancelled.
pub(super) async fn serve(listener: TcpListener, source: MetricsSource, stop: CancellationToken) {
    let permits = Arc::new(Semaphore::new(MAX_METRICS_CONNECTIONS));
    // A scraper must reconnect to reach the server once it has started.
    let keep_alive = matches!(source, MetricsSource::Running(_));
    loop {
        // The semaphore is never closed, so acquiring a permit cannot fail.
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
        let stream = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => stream,
                Err(_) => {
                    sleep(Duration::from_millis(50)).await;
                    continue;
                }
            },
        };
        let source = source.clone();
        tokio::spawn(async move {
            let _permit = permit;
            let service = service_fn(move |request| {
                let response = handle_request(&source, &request);
                async move { Ok::<_, Infallible>(response) }
            });
            let mut http = hyper::server::conn::http1::Builder::new();
            http.timer(TokioTimer::new()).header_read_timeout(HEADER_READ_TIMEOUT).max_buf_size(16 * 1024);
            http.keep_alive(keep_alive);
            // Ignore connection errors and timeouts: the scraper reconnects.
            let _ = timeout(MAX_CONNECTION_AGE, http.serve_connection(TokioIo::new(stream), service)).await;
        });
    }
}

fn handle_request(source: &MetricsSource, request: &Request<Incoming>) -> Response<axum::body::Body> {
    let (status, body) = match (request.method(), request.uri().path()) {
        (&Method::GET, "/metrics") => match source {
            MetricsSource::Starting(progress) => (StatusCode::SERVICE_UNAVAILABLE, format!("{progress}\n")),
            MetricsSource::Running(serving) => (StatusCode::OK, scrape(serving)),
        },
        (&Method::GET, "/livez") => (StatusCode::OK, "ok\n".to_owned()),
        (_, "/metrics" | "/livez") => (StatusCode::METHOD_NOT_ALLOWED, String::new()),
        _ => (StatusCode::NOT_FOUND, "not found: this port serves only /metrics and /livez\n".to_owned()),
    };
    let mut response = Response::new(axum::body::Body::from(Bytes::from(body)));
    *response.status_mut() = status;
    let kind = http::HeaderValue::from_static("application/openmetrics-text; version=1.0.0; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, kind);
    response
}
