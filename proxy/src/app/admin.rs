//! The admin listener, the counterpart of Envoy's admin interface: liveness, readiness, metrics, the config dump and the
//! connection log. Plain HTTP, on loopback by default. No response contains a secret. Remote clients can reach only the
//! probe and metrics routes.

pub(crate) mod dump;
pub(crate) mod health;

use crate::context::ProxyContext;
use crate::identity::not_ready_reason;
use crate::identity::wait_reason::IdentityWaitReason;
use crate::io::linger::reset_on_drop;
use crate::listen::conn_limit::{ConnectionLimiter, ListenerLimits};
use crate::listen::proxy_protocol;
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, Uri, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use sealane_core::text::escape_control;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

/// Maximum concurrent admin connections; further ones wait. With [`HEADER_READ_TIMEOUT`] it bounds how long idle connections
/// can delay a health probe.
const MAX_CONNECTIONS: usize = 512;
/// Timeout for reading the request headers.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Admin connections are closed at this age. Metrics scrapers reconnect.
const MAX_CONNECTION_AGE: Duration = Duration::from_secs(300);
/// Like `/readyz`, but a starting proxy delays its response until it serves, for at most [`START_WAIT_TIMEOUT`].
const WAITING_READINESS_ROUTE: &str = "/readyz?wait";
/// Shorter than the timeout of an injected sidecar's readiness probe.
const START_WAIT_TIMEOUT: Duration = Duration::from_secs(9);
const START_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Why a proxy with `--mesh` is not ready.
pub(crate) const AWAITS_MESH: &str = "waiting for the agent's configuration for local calls (--mesh): check the pod's label and the agent's version";

/// State of the admin listener.
#[derive(Debug)]
pub(crate) struct ProxyAdminState {
    /// The proxy's context, set once the proxy has an identity and is serving.
    pub(crate) context: OnceLock<Arc<ProxyContext>>,
    /// Whether the proxy runs with `--mesh`, and waits for a configuration for local calls.
    pub(crate) awaits_mesh: AtomicBool,
    /// Whether a starting ingress waits for its agent to serve its Gateway.
    pub(crate) awaits_gateway: AtomicBool,
    /// Why `context` is not set yet.
    pub(crate) wait_reason: IdentityWaitReason,
    /// The metrics, available from startup.
    pub(crate) metrics: Arc<crate::telemetry::metrics::ProxyMetrics>,
    /// The shutdown state.
    pub(crate) drain: crate::connections::Drain,
}

/// Why `/readyz` fails.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotReady {
    #[error("draining")]
    Draining,
    #[error("stopping: the proxy accepts connections until the end of --linger")]
    Lingering,
    #[error("{AWAITS_MESH}")]
    AwaitsMesh,
    #[error("the proxy has no identity yet")]
    NoIdentity,
    #[error("the proxy has no identity yet: {0}")]
    IdentityDelayed(String),
    #[error("the proxy has not received its configuration yet")]
    NoConfiguration,
    #[error("{0}")]
    CertificateExpired(String),
    #[error("the gateway is not listening yet for pods without a proxy")]
    GatewayPortsPending,
    #[error("the gateway cannot open all listeners for pods without a proxy: {0}")]
    GatewayPortsFailed(String),
    #[error("the ingress cannot open all listeners of its Gateway: {0}")]
    IngressPortsFailed(String),
    #[error(
        "the agent does not serve this proxy's Gateway: create it, or check its name, namespace and class"
    )]
    GatewayMissing,
}

impl ProxyAdminState {
    async fn wait_started(&self) {
        let deadline = tokio::time::Instant::now() + START_WAIT_TIMEOUT;
        while self.context.get().is_none() && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(START_POLL_INTERVAL).await;
        }
    }

    fn ready(&self) -> Result<(), NotReady> {
        if self.drain.draining() {
            return Err(NotReady::Draining);
        }
        if self.drain.leaving() {
            return Err(NotReady::Lingering);
        }
        if self.awaits_gateway.load(Ordering::Relaxed) {
            return Err(NotReady::GatewayMissing);
        }
        if self.awaits_mesh.load(Ordering::Relaxed) {
            return Err(NotReady::AwaitsMesh);
        }
        let Some(context) = self.context.get() else {
            return Err(self.wait_reason.get().map_or(NotReady::NoIdentity, NotReady::IdentityDelayed));
        };
        if !context.current.load().configured() {
            return Err(NotReady::NoConfiguration);
        }
        if context.current.load().lacks_gateway() {
            return Err(NotReady::GatewayMissing);
        }
        if let Some(why) = not_ready_reason(&context.identity.current(), sealane_trust::clock::now()) {
            return Err(NotReady::CertificateExpired(why));
        }
        let gateway_ports = context.current.bind_status.borrow();
        match (gateway_ports.is_pending, gateway_ports.error.as_str()) {
            (false, _) => Ok(()),
            (true, "") => Err(NotReady::GatewayPortsPending),
            (true, why) if context.current.load().ingress.is_some() => {
                Err(NotReady::IngressPortsFailed(why.to_owned()))
            }
            (true, why) => Err(NotReady::GatewayPortsFailed(why.to_owned())),
        }
    }
}

/// Whether a connection may begin with a PROXY protocol header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProxyHeader {
    /// Accept only plain HTTP, without a PROXY protocol header.
    Rejected,
    /// Accept requests with or without the header: a load balancer sends it in health checks too, but the kubelet does not.
    Optional,
}

/// Serves the admin listener forever, also while the proxy drains.
pub(crate) async fn serve(state: Arc<ProxyAdminState>, listener: TcpListener, proxy_header: ProxyHeader) {
    let routes: Routes = |state, origin, method, uri| answer(state, origin, method, uri.path());
    serve_routes(state, listener, proxy_header, routes).await;
}

/// Answers the requests of one listener.
type Routes = fn(&ProxyAdminState, ClientOrigin, &Method, &Uri) -> Response<Full<Bytes>>;

async fn serve_routes(
    state: Arc<ProxyAdminState>,
    listener: TcpListener,
    proxy_header: ProxyHeader,
    routes: Routes,
) {
    let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    // Limit remote clients separately. Otherwise one could use up all admin connection slots, and the kubelet would restart
    // a healthy proxy.
    let limiter = ConnectionLimiter::new(ListenerLimits::for_probe_port());
    loop {
        let Ok(slot) = Arc::clone(&slots).acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, peer)) => {
                let state = Arc::clone(&state);
                let origin = ClientOrigin::of(peer.ip());
                let permit = (origin == ClientOrigin::Remote).then(|| limiter.acquire(peer.ip())).transpose();
                let Ok(permit) = permit else {
                    reset_on_drop(&stream);
                    continue;
                };
                tokio::spawn(async move {
                    let evicted = async {
                        match &permit {
                            Some(permit) => permit.evicted().await,
                            None => std::future::pending().await,
                        }
                    };
                    // Close the connection at its maximum age, or when the limiter evicts it. The client can repeat the
                    // request.
                    tokio::select! {
                        _ = tokio::time::timeout(MAX_CONNECTION_AGE, connection(state, stream, origin, proxy_header, routes)) => {}
                        () = evicted => {}
                    }
                    drop(slot);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept an admin connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Whether an admin client is local or remote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClientOrigin {
    /// The client is on this host, or in this pod.
    Loopback,
    Remote,
}

impl ClientOrigin {
    fn of(address: IpAddr) -> Self {
        if address.to_canonical().is_loopback() { ClientOrigin::Loopback } else { ClientOrigin::Remote }
    }
}

async fn connection(
    state: Arc<ProxyAdminState>,
    mut stream: TcpStream,
    mut origin: ClientOrigin,
    proxy_header: ProxyHeader,
    routes: Routes,
) {
    if proxy_header == ProxyHeader::Optional {
        let skipped =
            tokio::time::timeout(HEADER_READ_TIMEOUT, proxy_protocol::skip_header(&mut stream)).await;
        match skipped.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            // Treat a client that sent a PROXY protocol header as remote: a load balancer on this host may forward remote
            // clients, and the address in the header can be forged.
            Ok(true) => origin = ClientOrigin::Remote,
            Ok(false) => {}
            Err(error) => return tracing::debug!(%error, "admin connection ended before its request"),
        }
    }
    let service = service_fn(move |request: Request<Incoming>| {
        let state = Arc::clone(&state);
        async move {
            if request.uri() == WAITING_READINESS_ROUTE {
                state.wait_started().await;
            }
            Ok::<_, Infallible>(if request.headers().contains_key(header::ORIGIN) {
                // Reject requests with `Origin`: only browsers send it, on behalf of a web page.
                text(StatusCode::FORBIDDEN, "requests from web pages are not allowed\n")
            } else {
                routes(&state, origin, request.method(), request.uri())
            })
        }
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_READ_TIMEOUT)
        .max_buf_size(16 * 1024)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = served.await {
        tracing::debug!(%error, "admin connection ended with an error");
    }
}

fn answer(
    state: &ProxyAdminState,
    origin: ClientOrigin,
    method: &Method,
    path: &str,
) -> Response<Full<Bytes>> {
    match (method, path) {
        (_, "/config" | "/connections" | "/drain") if origin == ClientOrigin::Remote => {
            text(StatusCode::FORBIDDEN, "this route is available only through a loopback address\n")
        }
        (&Method::GET, "/livez") => text(StatusCode::OK, "ok\n"),
        (&Method::GET, "/readyz") => match state.ready() {
            Ok(()) => text(StatusCode::OK, "ok\n"),
            Err(why) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
        },
        (&Method::GET, "/metrics") => {
            let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
            response(StatusCode::OK, kind, state.metrics.text())
        }
        (&Method::GET, "/config") => match state.context.get() {
            Some(context) => json(&dump::ConfigDump::of(context)),
            None => text(StatusCode::SERVICE_UNAVAILABLE, "the proxy has no identity yet\n"),
        },
        (&Method::GET, "/connections") => match state.context.get() {
            Some(context) => json(&context.connections.dump()),
            None => json(&[(); 0]),
        },
        (&Method::POST, "/drain") => {
            state.drain.begin();
            text(StatusCode::ACCEPTED, "draining\n")
        }
        (_, "/livez" | "/readyz" | "/metrics" | "/config" | "/connections" | "/drain") => {
            text(StatusCode::METHOD_NOT_ALLOWED, "method not allowed\n")
        }
        _ => text(
            StatusCode::NOT_FOUND,
            "not found; the routes are /livez, /readyz, /metrics, /config, /connections and POST /drain\n",
        ),
    }
}

fn json(value: &impl serde::Serialize) -> Response<Full<Bytes>> {
    match serde_json::to_string_pretty(value) {
        Ok(body) => response(StatusCode::OK, "application/json", escape_control(body)),
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
    }
}

fn text(status: StatusCode, body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    response(status, "text/plain; charset=utf-8", body)
}

fn response(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static(kind));
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connections::Drain;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[test]
    fn config_and_drain_are_loopback_only() {
        let metrics = Arc::new(crate::telemetry::metrics::ProxyMetrics::new());
        let wait_reason = IdentityWaitReason::default();
        let state = ProxyAdminState {
            context: OnceLock::new(),
            awaits_mesh: AtomicBool::new(false),
            awaits_gateway: AtomicBool::new(false),
            wait_reason: wait_reason.clone(),
            metrics,
            drain: Drain::default(),
        };
        wait_reason.set("the agent does not answer".to_owned());
        let why = "the proxy has no identity yet: the agent does not answer";
        assert_eq!(state.ready().unwrap_err().to_string(), why);
        let status_of = |origin, method: &Method, path| answer(&state, origin, method, path).status();
        for path in ["/config", "/connections"] {
            assert_eq!(status_of(ClientOrigin::Remote, &Method::GET, path), StatusCode::FORBIDDEN, "{path}");
            assert_ne!(
                status_of(ClientOrigin::Loopback, &Method::GET, path),
                StatusCode::FORBIDDEN,
                "{path}"
            );
        }
        assert_eq!(status_of(ClientOrigin::Remote, &Method::GET, "/livez"), StatusCode::OK);
        assert_eq!(status_of(ClientOrigin::Remote, &Method::POST, "/drain"), StatusCode::FORBIDDEN);
        assert!(!state.drain.draining());
        assert_eq!(status_of(ClientOrigin::Loopback, &Method::POST, "/drain"), StatusCode::ACCEPTED);
        assert!(state.drain.draining());
    }

    /// Sends `prefix` and then a request, and returns the response status; `None` if there is no response.
    async fn status(proxy_header: ProxyHeader, prefix: &[u8], request: &str) -> Option<u16> {
        let metrics = Arc::new(crate::telemetry::metrics::ProxyMetrics::new());
        let (wait_reason, drain) = (IdentityWaitReason::default(), Drain::default());
        let state = Arc::new(ProxyAdminState {
            context: OnceLock::new(),
            awaits_mesh: AtomicBool::new(false),
            awaits_gateway: AtomicBool::new(false),
            wait_reason,
            metrics,
            drain,
        });
        let (listener, address) = crate::role::tests::listener().await;
        tokio::spawn(serve(state, listener, proxy_header));
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = format!("{request} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
        stream.write_all(&[prefix, request.as_bytes()].concat()).await.unwrap();
        let mut response = Vec::new();
        // Ignore a read error: the admin listener may reset a connection that it rejects.
        let _ = stream.read_to_end(&mut response).await;
        String::from_utf8(response).unwrap().split(' ').nth(1)?.parse().ok()
    }

    #[tokio::test]
    async fn a_proxy_protocol_header_is_optional_and_grants_nothing() {
        use ProxyHeader::{Optional, Rejected};
        let header = |rest: &[u8]| [b"\r\n\r\n\0\r\nQUIT\n", rest].concat();
        let local = header(&[0x20, 0, 0, 0]);
        // A PROXY v2 header for a loopback client, with a TLV after the addresses.
        let proxy = header(&[0x21, 0x11, 0, 16, 127, 0, 0, 1, 127, 0, 0, 1, 0, 80, 0, 80, 4, 0, 1, 0]);
        for header in [&local, &proxy] {
            assert_eq!(status(Optional, header, "GET /livez").await, Some(200));
            assert_eq!(status(Optional, header, "GET /readyz").await, Some(503));
            for request in ["GET /config", "GET /connections", "POST /drain"] {
                assert_eq!(status(Optional, header, request).await, Some(403), "{request}");
            }
            assert_eq!(status(Rejected, header, "GET /livez").await, Some(400));
        }
        assert_eq!(status(Optional, &[], "GET /livez").await, Some(200));
        assert_eq!(status(Optional, &[], "POST /drain").await, Some(202));
        assert_eq!(status(Optional, &header(&[0x11, 0, 0, 0]), "GET /livez").await, None);
    }

    #[test]
    fn every_loopback_address_form_is_local() {
        let of = |address: &str| ClientOrigin::of(address.parse().unwrap());
        for here in ["127.0.0.1", "127.21.0.1", "::1", "::ffff:127.0.0.1"] {
            assert_eq!(of(here), ClientOrigin::Loopback, "{here}");
        }
        for elsewhere in ["10.0.0.1", "fd00::1", "::ffff:10.0.0.1", "0.0.0.0"] {
            assert_eq!(of(elsewhere), ClientOrigin::Remote, "{elsewhere}");
        }
    }
}
