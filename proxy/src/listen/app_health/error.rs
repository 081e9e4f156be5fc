//! The errors of application probes.

use crate::tls::error_text;
use sealane_runtime::error_text::error_chain;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

const USAGE: &str =
    r#"write CONTAINER/KIND=PROBE, as in cart/liveness={"httpGet":{"path":"/healthz","port":8080}}"#;

/// An invalid value of `--app-probe`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidProbe {
    #[error("{0:?} is not valid: {USAGE}")]
    Syntax(String),
    #[error("{0:?} does not name a probe: {USAGE}")]
    Name(String),
    #[error("the probe {0} is not valid: {1}")]
    Spec(String, serde_json::Error),
    #[error("the probe {0} is not valid: {1}")]
    Request(String, http::Error),
    #[error("the probe {0} must have exactly one of httpGet, tcpSocket and grpc")]
    Action(String),
}

/// Why a probe finds the application unhealthy.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProbeFailure {
    #[error("the application did not respond within {} s", .0.as_secs())]
    Timeout(Duration),
    #[error("cannot connect to {address}: {}", error_text(.error))]
    Connect { address: SocketAddr, error: io::Error },
    #[error(transparent)]
    Request(#[from] http::Error),
    #[error(transparent)]
    TlsConfig(#[from] rustls::Error),
    #[error("{}", error_text(.0))]
    Handshake(io::Error),
    #[error("{}", error_chain(.0))]
    Http(#[from] hyper::Error),
    #[error("the application responded with {0}")]
    Status(http::StatusCode),
    #[error("cannot read the health service's response: {0}")]
    HealthResponse(Box<dyn std::error::Error + Send + Sync>),
    #[error("the application's health service reports that it is not serving ({0})")]
    NotServing(i32),
    #[error("the application has no health service for this probe")]
    NoHealthService,
}
