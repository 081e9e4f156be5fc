//! The configuration of one Gateway's proxies.
//!
//! The wire form is JSON. Unknown fields are errors, so a proxy never ignores a part that a newer agent added.

use crate::hostname::HostPattern;
use crate::settings::IngressSettings;
use sealane_route::table::PortRoutes;
use serde::{Deserialize, Serialize};

/// The prefix of the ServiceAccount, the Deployment and the Service of a Gateway.
pub const NAME_PREFIX: &str = "sealane-ingress-";
/// The port of the health endpoint on Kubernetes, on the pods and on the Service.
pub const HEALTH_PORT: u16 = 15_021;

/// A Gateway without its routes, keys and backends, which change apart from it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GatewayConfig {
    /// The listeners of the Gateway and of its ListenerSets. A refused one has no certificates and no routes.
    /// No two have the same port and host name.
    pub listeners: Vec<Listener>,
    /// The limits, and the peers whose forwarded headers are believed.
    pub settings: IngressSettings,
    /// Whether the agent serves no such Gateway. Its proxies are then not ready, unlike those of a Gateway without valid listeners.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_missing: bool,
}

/// One listener. It owns its host name even while it has no usable certificate, so no other listener gets its requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listener {
    /// The listener's name. That of a ListenerSet is `namespace/set/name`.
    pub name: String,
    /// The port.
    pub port: u16,
    /// The protocol. The listeners of one port are all HTTP, or all use TLS, or are one TCP listener.
    pub protocol: ListenerProtocol,
    /// The names that it serves.
    pub hostname: HostPattern,
    /// The namespace/name of each usable Secret. A listener that terminates TLS and has none refuses handshakes.
    pub certificates: Vec<String>,
    /// How client certificates are checked, if they are requested.
    pub client_validation: Option<ClientValidation>,
}

/// What a listener speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListenerProtocol {
    /// HTTP/1 and HTTP/2 in plaintext.
    Http,
    /// HTTP/1 and HTTP/2 over TLS.
    Https,
    /// TLS that is routed by its server name, and not decrypted.
    TlsPassthrough,
    /// TLS that is decrypted, and relayed as TCP.
    TlsTerminate,
    /// TCP.
    Tcp,
}

impl ListenerProtocol {
    /// Whether the listener decrypts, and so needs a certificate.
    #[must_use]
    pub fn terminates_tls(self) -> bool {
        matches!(self, Self::Https | Self::TlsTerminate)
    }
}

/// The check of client certificates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientValidation {
    /// The roots, as PEM. Without any, no certificate is valid.
    pub roots: String,
    /// Whether a client without a valid certificate is admitted too (`AllowInsecureFallback`).
    pub is_optional: bool,
}

/// Names a [`VirtualHost`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VirtualHostKey {
    /// A [`Listener::name`].
    pub listener: String,
    /// The host name as the routes wrote it, which decides their precedence. It intersects the listener's.
    pub hostname: HostPattern,
}

/// The routes that one listener has for one host name. It is the unit in which changes are sent.
///
/// A `Backend::Local` is found by its service and port. Its IP address is unspecified, because a headless Service has none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VirtualHost {
    /// The listener and the host name.
    pub key: VirtualHostKey,
    /// One table for each kind of route, in the order of `ObjectKind`. The rules have no `server_names`.
    pub tables: Vec<PortRoutes>,
}

/// TLS from the ingress to a port of a Service, as a BackendTLSPolicy asks for it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackendTls {
    /// The policy's namespace/name.
    pub policy: String,
    /// The server name that is sent. The certificate must have it, unless alternative names are given.
    pub hostname: String,
    /// The trusted roots.
    pub roots: BackendRoots,
    /// Alternative DNS names. One of these, or of `uris`, is enough.
    pub dns_names: Vec<String>,
    /// Alternative URIs.
    pub uris: Vec<String>,
    /// The namespace/name of the Secret with the Gateway's client certificate.
    pub client_certificate: Option<String>,
}

/// The roots that a backend's certificate must lead to.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum BackendRoots {
    /// The public roots.
    System,
    /// These roots, as PEM.
    Given(String),
    /// The policy is invalid, so every request fails. Nothing is sent in plaintext.
    Invalid,
}
