//! An application probe or HTTP lifecycle hook: its command-line form and its execution.
//!
//! The format is that of the pod's manifest, so the injector only has to copy it. Results follow the kubelet's rules, except
//! that a redirect counts as success and is not followed.

use super::error::{InvalidProbe, ProbeFailure};
use super::insecure_tls;
use crate::grpc_health::{self, SERVING};
use crate::tls::client::connect;
use bytes::Bytes;
use http::{HeaderName, HeaderValue, Request, StatusCode, header};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use sealane_trust::sha256;
use serde::Deserialize;
use std::net::{IpAddr, SocketAddr};
use std::num::{NonZeroU16, NonZeroU32};
use std::pin::pin;
use std::str::FromStr;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// Upper bound for a probe's timeout, whatever the probe specifies.
const MAX_PROBE_TIMEOUT: Duration = Duration::from_secs(300);
/// Upper bound for a lifecycle hook. Hooks have no timeout of their own, and a `preStop` hook may use the whole grace period.
const HOOK_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);
/// How much of the body of a hook's response is awaited.
const MAX_HOOK_RESPONSE_SIZE: usize = 10 * 1024;
/// The size limit of a gRPC health response: one status field, and room for extensions.
const MAX_HEALTH_RESPONSE_SIZE: usize = 1024;

/// A Kubernetes health probe of an application container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AppProbe {
    name: String,
    action: ProbeAction,
    timeout: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum ProbeAction {
    Http(HttpGet),
    Hook(HttpGet),
    Tcp(TcpSocket),
    Grpc(GrpcProbe),
}

/// The fields of a Kubernetes probe that define its action. Scheduling is left to the kubelet.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ProbeSpec {
    http_get: Option<HttpGet>,
    tcp_socket: Option<TcpSocket>,
    grpc: Option<GrpcProbe>,
    timeout_seconds: Option<NonZeroU32>,
}

// Reject unknown fields: one such as `host` could point away from the pod.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct HttpGet {
    port: NonZeroU16,
    #[serde(default)]
    path: String,
    #[serde(default)]
    scheme: ProbeScheme,
    #[serde(default)]
    http_headers: Vec<ProbeHeader>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum ProbeScheme {
    #[default]
    Http,
    Https,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct ProbeHeader {
    name: String,
    #[serde(default)]
    value: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct TcpSocket {
    port: NonZeroU16,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct GrpcProbe {
    port: NonZeroU16,
    service: Option<String>,
}

impl FromStr for AppProbe {
    type Err = InvalidProbe;

    fn from_str(s: &str) -> Result<Self, InvalidProbe> {
        let (name, spec) = s.split_once('=').ok_or_else(|| InvalidProbe::Syntax(s.to_owned()))?;
        if !name.split_once('/').is_some_and(|(container, kind)| !container.is_empty() && !kind.is_empty()) {
            return Err(InvalidProbe::Name(name.to_owned()));
        }
        let spec: ProbeSpec =
            serde_json::from_str(spec).map_err(|error| InvalidProbe::Spec(name.to_owned(), error))?;
        let action = match (spec.http_get, spec.tcp_socket, spec.grpc) {
            (Some(get), None, None) => {
                get.request(IpAddr::from([127, 0, 0, 1]))
                    .map_err(|e| InvalidProbe::Request(name.to_owned(), e))?;
                match name.split('/').nth(1) {
                    Some("postStart" | "preStop") => ProbeAction::Hook(get),
                    _ => ProbeAction::Http(get),
                }
            }
            (None, Some(socket), None) => ProbeAction::Tcp(socket),
            (None, None, Some(grpc)) => ProbeAction::Grpc(grpc),
            _ => {
                return Err(InvalidProbe::Action(name.to_owned()));
            }
        };
        // The default timeout is 1 s, as in Kubernetes.
        let seconds = spec.timeout_seconds.map_or(1, NonZeroU32::get);
        let timeout = match action {
            ProbeAction::Hook(_) => HOOK_TIMEOUT,
            _ => Duration::from_secs(seconds.into()).min(MAX_PROBE_TIMEOUT),
        };
        Ok(AppProbe { name: name.to_owned(), action, timeout })
    }
}

impl AppProbe {
    /// Compares digests, so that the response time does not reveal the token in a hook's name.
    pub(crate) fn has_name(&self, name: &str) -> bool {
        sha256(self.name.as_bytes()) == sha256(name.as_bytes())
    }

    pub(crate) fn is_hook(&self) -> bool {
        matches!(self.action, ProbeAction::Hook(_))
    }

    /// Probes the application at the pod's own address.
    ///
    /// # Errors
    /// Fails with the reason if the application is unhealthy.
    pub(crate) async fn run(&self, pod: IpAddr) -> Result<(), ProbeFailure> {
        let probe = async {
            match &self.action {
                ProbeAction::Http(get) => get.probe(pod).await,
                ProbeAction::Hook(get) => get.run_hook(pod).await,
                ProbeAction::Tcp(socket) => connect_to_app(pod, socket.port).await.map(drop),
                ProbeAction::Grpc(grpc) => grpc.run(pod).await,
            }
        };
        let timed_out = |_| ProbeFailure::Timeout(self.timeout);
        timeout(self.timeout, probe).await.map_err(timed_out)?
    }
}

async fn connect_to_app(pod: IpAddr, port: NonZeroU16) -> Result<tokio::net::TcpStream, ProbeFailure> {
    let address = SocketAddr::new(pod, port.get());
    connect(address, None).await.map_err(|error| ProbeFailure::Connect { address, error })
}

impl HttpGet {
    /// Builds the request. The probe's headers override the defaults.
    fn request(&self, pod: IpAddr) -> Result<Request<Empty<Bytes>>, http::Error> {
        let slash = if self.path.starts_with('/') { "" } else { "/" };
        let mut request = Request::get(format!("{slash}{}", self.path)).body(Empty::new())?;
        let host = HeaderValue::try_from(SocketAddr::new(pod, self.port.get()).to_string())?;
        let headers = request.headers_mut();
        headers.insert(header::HOST, host);
        headers.insert(header::USER_AGENT, HeaderValue::from_static("kube-probe/sealane"));
        for ProbeHeader { name, value } in &self.http_headers {
            headers.insert(HeaderName::try_from(name)?, HeaderValue::try_from(value)?);
        }
        Ok(request)
    }

    async fn probe(&self, pod: IpAddr) -> Result<(), ProbeFailure> {
        let status = self.send(pod, self.scheme, None).await?;
        match status.as_u16() {
            200..400 => Ok(()),
            _ => Err(ProbeFailure::Status(status)),
        }
    }

    /// Like the kubelet, accepts any status, awaits the body, and falls back to HTTP if the port has no TLS.
    async fn run_hook(&self, pod: IpAddr) -> Result<(), ProbeFailure> {
        let send = |scheme| self.send(pod, scheme, Some(MAX_HOOK_RESPONSE_SIZE));
        match send(self.scheme).await {
            Err(ProbeFailure::Handshake(_)) => send(ProbeScheme::Http).await.map(drop),
            result => result.map(drop),
        }
    }

    async fn send(
        &self,
        pod: IpAddr,
        scheme: ProbeScheme,
        body_limit: Option<usize>,
    ) -> Result<StatusCode, ProbeFailure> {
        let request = self.request(pod)?;
        let stream = connect_to_app(pod, self.port).await?;
        match scheme {
            ProbeScheme::Http => get(stream, request, body_limit).await,
            ProbeScheme::Https => {
                let tls = insecure_tls::config()?;
                let stream = TlsConnector::from(tls).connect(pod.into(), stream).await;
                get(stream.map_err(ProbeFailure::Handshake)?, request, body_limit).await
            }
        }
    }
}

async fn get<S>(
    stream: S,
    request: Request<Empty<Bytes>>,
    body_limit: Option<usize>,
) -> Result<StatusCode, ProbeFailure>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let answer = async {
        let response = sender.send_request(request).await?;
        let status = response.status();
        if let Some(limit) = body_limit {
            // Only the wait matters: a body that is too long or incomplete fails nothing.
            let _ = Limited::new(response.into_body(), limit).collect().await;
        }
        Ok(status)
    };
    drive_connection(answer, connection).await
}

impl GrpcProbe {
    async fn run(&self, pod: IpAddr) -> Result<(), ProbeFailure> {
        let address = SocketAddr::new(pod, self.port.get());
        let request = grpc_health::request(address, self.service.clone().unwrap_or_default())?;
        let stream = TokioIo::new(connect_to_app(pod, self.port).await?);
        let handshake = http2::handshake(TokioExecutor::new(), stream).await;
        let (mut sender, connection) = handshake?;
        let answer = async {
            let response = sender.send_request(request).await?;
            let body = Limited::new(response.into_body(), MAX_HEALTH_RESPONSE_SIZE).collect().await;
            let body = body.map_err(ProbeFailure::HealthResponse)?;
            Ok(grpc_health::serving_status(&body.to_bytes()))
        };
        match drive_connection(answer, connection).await? {
            Some(SERVING) => Ok(()),
            Some(status) => Err(ProbeFailure::NotServing(status)),
            None => Err(ProbeFailure::NoHealthService),
        }
    }
}

/// Awaits a response while driving its connection, which may end before the response is read.
async fn drive_connection<T>(
    answer: impl Future<Output = Result<T, ProbeFailure>>,
    connection: impl Future<Output = hyper::Result<()>>,
) -> Result<T, ProbeFailure> {
    let mut answer = pin!(answer);
    let mut connection = pin!(connection);
    tokio::select! {
        answer = &mut answer => answer,
        // Many applications close after their response without a TLS close_notify. The response still counts.
        ended = &mut connection => match (answer.await, ended) {
            (Err(_), Err(error)) => Err(error.into()),
            (answer, _) => answer,
        },
    }
}
