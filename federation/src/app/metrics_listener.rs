//! Serves metrics over plain HTTP for a scraper on the same machine.

use crate::context::{ServerContext, scrape};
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

/// Serves metrics until `stop` is cancelled.
pub(super) async fn serve(listener: TcpListener, serving: ServerContext, stop: CancellationToken) {
    let permits = Arc::new(Semaphore::new(MAX_METRICS_CONNECTIONS));
    loop {
        // The semaphore is never closed, so acquiring a permit cannot fail.
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
        let stream = tokio::select! {
            () = stop.cancelled() => return,
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => stream,
                Err(_) => {
                    sleep(Duration::from_millis(50)).await;
                    continue;
                }
            },
        };
        let serving = serving.clone();
        tokio::spawn(async move {
            let _permit = permit;
            let service = service_fn(move |request| {
                let response = handle_request(&serving, &request);
                async move { Ok::<_, Infallible>(response) }
            });
            let mut http = hyper::server::conn::http1::Builder::new();
            http.timer(TokioTimer::new()).header_read_timeout(HEADER_READ_TIMEOUT).max_buf_size(16 * 1024);
            // Ignore connection errors and timeouts: the scraper reconnects.
            let _ = timeout(MAX_CONNECTION_AGE, http.serve_connection(TokioIo::new(stream), service)).await;
        });
    }
}

fn handle_request(serving: &ServerContext, request: &Request<Incoming>) -> Response<axum::body::Body> {
    let (status, body) = match (request.method(), request.uri().path()) {
        (&Method::GET, "/metrics") => (StatusCode::OK, scrape(serving)),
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
