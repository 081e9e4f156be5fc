//! The plain HTTP admin listener: `/livez`, `/readyz`, `/metrics`, and `/status` for loopback clients. It serves from
//! startup, even while the agent waits to join.

use crate::status::StatusReporter;
use crate::status::metrics::AgentMetrics;
use crate::status::startup::StartupStatus;
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use sealane_core::text::escape_control;
use serde::Serialize;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// Limit of concurrent admin connections. With [`HEADER_READ_TIMEOUT`] it bounds how long idle connections can block a
/// liveness or readiness probe.
const MAX_CONNECTIONS: usize = 512;
/// Timeouts for reading the request headers, and for the whole connection.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(2);
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// The state behind the admin endpoints.
#[derive(Debug, Clone)]
pub struct AdminState {
    waiting: StartupStatus,
    running: Arc<OnceLock<RunningAdminState>>,
}

/// The state of the admin HTTP endpoints that exists only once the agent has joined the federation.
#[derive(Debug)]
pub struct RunningAdminState {
    /// Builds the `/status` report.
    pub reporter: StatusReporter,
    /// The metrics served at `/metrics`.
    pub metrics: Arc<AgentMetrics>,
}

/// Serves the admin endpoints until `stop` is cancelled.
pub async fn serve(listener: TcpListener, admin: AdminState, stop: CancellationToken) {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let accepted = tokio::select! {
            () = stop.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(%error, "cannot accept an admin connection");
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
        };
        // At the limit, close the connection immediately so that the client does not hang.
        if let Ok(permit) = permits.clone().try_acquire_owned() {
            let admin = admin.clone();
            tokio::spawn(async move {
                let _place = permit;
                let served =
                    tokio::time::timeout(CONNECTION_TIMEOUT, connection(stream, peer.ip(), admin)).await;
                if let Ok(Err(error)) = served {
                    tracing::debug!(%error, "admin connection ended with an error");
                }
            });
        }
    }
}

async fn connection(stream: TcpStream, peer: IpAddr, admin: AdminState) -> Result<(), hyper::Error> {
    let service = service_fn(move |request: Request<Incoming>| {
        let answer = match request.uri().path() {
            path if is_forbidden(peer, path) => {
                let why = "/status answers only from this host, at a loopback address\n".to_owned();
                text(StatusCode::FORBIDDEN, "text/plain", why)
            }
            path => admin.respond(request.method(), path),
        };
        async move { Ok::<_, Infallible>(answer) }
    });
    hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_READ_TIMEOUT)
        .max_buf_size(16 * 1024)
        .serve_connection(TokioIo::new(stream), service)
        .await
}

/// Probes and scrapers are remote, but `/status` reveals identities and is served only on loopback.
fn is_forbidden(peer: IpAddr, path: &str) -> bool {
    path == "/status" && !peer.to_canonical().is_loopback()
}

impl AdminState {
    /// Creates the state of an agent that is still starting.
    #[must_use]
    pub fn new(waiting: StartupStatus) -> Self {
        AdminState { waiting, running: Arc::default() }
    }

    /// Marks the agent as running.
    pub fn set_running(&self, running: RunningAdminState) {
        // Ignore the result: the running state can be set once, and only this method sets it.
        let _ = self.running.set(running);
    }

    fn respond(&self, method: &Method, path: &str) -> Response<Full<Bytes>> {
        if !matches!(*method, Method::GET | Method::HEAD) {
            return text(StatusCode::METHOD_NOT_ALLOWED, "text/plain", "only GET is allowed\n".to_owned());
        }
        match (path, self.running.get()) {
            ("/livez", _) => text(StatusCode::OK, "text/plain", "ok\n".to_owned()),
            ("/readyz" | "/metrics", None) => {
                let why = self.waiting.report().not_ready;
                text(StatusCode::SERVICE_UNAVAILABLE, "text/plain", format!("{why}\n"))
            }
            ("/status", None) => json(&self.waiting.report()),
            (path, Some(running)) => running.respond(path),
            (_, None) => not_found(),
        }
    }
}

impl RunningAdminState {
    fn respond(&self, path: &str) -> Response<Full<Bytes>> {
        match path {
            "/readyz" => match self.reporter.not_ready() {
                None => text(StatusCode::OK, "text/plain", "ok\n".to_owned()),
                Some(why) => text(StatusCode::SERVICE_UNAVAILABLE, "text/plain", escape_control(why) + "\n"),
            },
            "/status" => json(&self.reporter.report()),
            "/metrics" => {
                let end = self.reporter.store.identity().current().not_after.0;
                let exports = self.reporter.catalog.borrow().as_ref().map_or(0, |c| c.shards.len());
                match self.metrics.text(&self.reporter.report(), end, exports) {
                    Ok(body) => text(
                        StatusCode::OK,
                        "application/openmetrics-text; version=1.0.0; charset=utf-8",
                        body,
                    ),
                    Err(e) => text(StatusCode::INTERNAL_SERVER_ERROR, "text/plain", format!("{e}\n")),
                }
            }
            _ => not_found(),
        }
    }
}

fn not_found() -> Response<Full<Bytes>> {
    text(StatusCode::NOT_FOUND, "text/plain", "try /livez, /readyz, /metrics or /status\n".to_owned())
}

fn json(report: &impl Serialize) -> Response<Full<Bytes>> {
    match serde_json::to_string_pretty(report) {
        Ok(body) => text(StatusCode::OK, "application/json", escape_control(body) + "\n"),
        Err(e) => text(StatusCode::INTERNAL_SERVER_ERROR, "text/plain", format!("{e}\n")),
    }
}

fn text(status: StatusCode, kind: &'static str, body: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    response.headers_mut().insert(http::header::CONTENT_TYPE, http::HeaderValue::from_static(kind));
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::ProjectedArgs;
    use http_body_util::BodyExt;

    #[tokio::test]
    async fn starting_agent_is_live_but_not_ready_and_reports_why() {
        let (join_token_projected, join_cluster) = (None, Some("east".parse().unwrap()));
        let args = ProjectedArgs {
            join_token_projected,
            join_cluster,
            join_federation: None,
            join_root: None,
            join_servers: Vec::new(),
        };
        let waiting = StartupStatus::new(&args);
        let admin = AdminState::new(waiting.clone());
        waiting.set_reason("waiting for this".to_owned());
        let get = async |path| {
            let answer = admin.respond(&Method::GET, path);
            let (status, body) = (answer.status().as_u16(), answer.into_body().collect().await.unwrap());
            (status, String::from_utf8(body.to_bytes().to_vec()).unwrap())
        };
        assert_eq!(get("/livez").await, (200, "ok\n".to_owned()));
        for path in ["/readyz", "/metrics"] {
            assert_eq!(get(path).await, (503, "waiting for this\n".to_owned()));
        }
        let (status, body) = get("/status").await;
        let json: serde_json::Value = serde_json::from_str(&body).unwrap();
        assert_eq!((status, json["cluster"].as_str()), (200, Some("east")));
        assert_eq!(json["not_ready"], "waiting for this");
        assert_eq!(get("/other").await.0, 404);
    }

    #[test]
    fn status_is_served_only_on_loopback() {
        for here in ["127.0.0.1", "127.21.0.1", "::1", "::ffff:127.0.0.1"] {
            assert!(!is_forbidden(here.parse().unwrap(), "/status"), "{here}");
        }
        for elsewhere in ["10.0.0.1", "fd00::1", "::ffff:10.0.0.1"] {
            assert!(is_forbidden(elsewhere.parse().unwrap(), "/status"), "{elsewhere}");
            assert!(!is_forbidden(elsewhere.parse().unwrap(), "/metrics"), "{elsewhere}");
        }
    }
}
