//! The spec of an exit: a ForeignService of the type `External`.

use super::{deserialize, parse_app_protocol, parse_ports, port_number};
use crate::index::FieldError;
use sealane_route::hostname::HostPattern;
use sealane_trust::web_certificate::normalize_roots;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Outside hosts to which this cluster's gateways connect for callers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExitSpec {
    /// The host's name, or a wildcard.
    pub host: HostPattern,
    /// The TCP ports that callers dial.
    pub ports: BTreeSet<u16>,
    /// The application protocol of all ports.
    pub app_protocol: Option<String>,
    /// Set if the gateways originate TLS.
    pub tls: Option<TlsOrigination>,
}

/// The TLS that a gateway adds to a plaintext connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsOrigination {
    /// The host's port, if it is not the one that the caller dialled.
    pub port: Option<u16>,
    /// The trusted roots as PEM, instead of the public ones.
    pub roots: Option<String>,
    /// Whether the gateway presents the certificate in its own files.
    pub client_certificate: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RawExit {
    #[serde(rename = "type")]
    _type: String,
    host: String,
    ports: Vec<Value>,
    app_protocol: Option<String>,
    tls: Option<RawTls>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RawTls {
    port: Option<Value>,
    roots: Option<String>,
    #[serde(default)]
    client_certificate: bool,
}

impl ExitSpec {
    pub(super) fn parse(spec: &Value) -> Result<Self, FieldError> {
        let RawExit { host, ports, app_protocol, tls, .. } = deserialize(spec)?;
        // Reading it as absent would send plaintext to the host.
        if spec.get("tls").is_some_and(Value::is_null) {
            return Err(FieldError::new("spec.tls", "has no value; write `tls: {}` for the defaults"));
        }
        if host.parse::<IpAddr>().is_ok() {
            return Err(FieldError::new("spec.host", "must be a DNS name, not an address"));
        }
        Ok(ExitSpec {
            host: HostPattern::parse(&host).map_err(|error| FieldError::new("spec.host", error))?,
            ports: parse_ports(&ports)?,
            app_protocol: parse_app_protocol(app_protocol)?,
            tls: tls.map(RawTls::parse).transpose()?,
        })
    }
}

impl RawTls {
    fn parse(self) -> Result<TlsOrigination, FieldError> {
        let invalid_port = || FieldError::new("spec.tls.port", "must be a port number, such as 443");
        let roots = self.roots.map(|text| normalize_roots(text.as_bytes())).transpose();
        Ok(TlsOrigination {
            port: self.port.map(|port| port_number(&port).ok_or_else(invalid_port)).transpose()?,
            roots: roots.map_err(|error| FieldError::new("spec.tls.roots", error))?,
            client_certificate: self.client_certificate,
        })
    }
}
