//! The external authorizer of an access rule.

use sealane_core::name::ServiceKey;
use sealane_core::time::Millis;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The longest name of a listed header, in bytes.
const MAX_HEADER_NAME_LENGTH: usize = 256;

/// The headers that frame a message, manage its connection or name its host, and the caller's identity.
const RESERVED_HEADERS: [&str; 12] = [
    "connection",
    "content-length",
    "expect",
    "host",
    "http2-settings",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    sealane_core::labels::IDENTITY_HEADER,
];

/// The two protocols of Envoy's external authorization (`ext_authz`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE", try_from = "String")]
pub enum AuthorizerProtocol {
    /// The call `envoy.service.auth.v3.Authorization/Check`.
    Grpc,
    /// A copy of the request without its body.
    Http,
}

/// Where an authorizer runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub enum AuthorizerKind {
    /// Behind a Service of the same cluster.
    Service,
    /// Behind an import.
    ServiceImport,
    /// At a loopback port of the proxy's own pod.
    Pod,
}

/// A service that decides about each request that a rule matches.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Authorizer {
    /// The Service or the import. In the proxy's own pod, its name is [`Authorizer::LOCALHOST`].
    pub service: ServiceKey,
    /// Where it runs.
    pub kind: AuthorizerKind,
    /// The service's port.
    pub port: u16,
    /// The protocol.
    pub protocol: AuthorizerProtocol,
    /// The time for the whole check, including the connection.
    pub timeout: Duration,
    /// For HTTP: the text before the request's path.
    pub path_prefix: String,
    /// For HTTP: the path of every check, instead of the request's. It may be empty.
    pub path: String,
    /// For HTTP: the statuses that admit a request. Without any, only 200 does.
    pub admit_statuses: Vec<u16>,
    /// The headers that the authorizer gets, in lower case, besides `Host` and `Authorization`. For gRPC, an empty list means all.
    pub request_headers: Vec<String>,
    /// The headers that an admitting answer may set on the request, in lower case. For gRPC, [`Authorizer::ANY_HEADER`] may be one.
    pub response_headers: Vec<String>,
    /// The headers that an admitting answer may add to the client's response, in lower case.
    pub client_headers: Vec<String>,
    /// When the policy was created. If several rules match, the authorizer of the oldest policy decides.
    pub policy_created: Millis,
}

impl Authorizer {
    /// The timeout of an authorizer that sets none.
    pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(1);
    /// The longest timeout.
    pub const MAX_TIMEOUT: Duration = Duration::from_secs(10);
    /// The name of an authorizer in the proxy's own pod.
    pub const LOCALHOST: &str = "localhost";
    /// The entry of `response_headers` that lets the authorizer replace any header.
    pub const ANY_HEADER: &str = "*";

    /// An authorizer with the default settings.
    #[must_use]
    pub fn new(service: ServiceKey, kind: AuthorizerKind, port: u16, protocol: AuthorizerProtocol) -> Self {
        Authorizer {
            service,
            kind,
            port,
            protocol,
            timeout: Self::DEFAULT_TIMEOUT,
            path_prefix: String::new(),
            path: String::new(),
            admit_statuses: Vec::new(),
            request_headers: Vec::new(),
            response_headers: Vec::new(),
            client_headers: Vec::new(),
            policy_created: Millis(0),
        }
    }

    /// Whether both get the same check for a request, so that the answer of one holds for the other.
    #[must_use]
    pub fn is_same_check(&self, other: &Authorizer) -> bool {
        (&self.service, self.kind, self.port, &self.path_prefix, &self.path)
            == (&other.service, other.kind, other.port, &other.path_prefix, &other.path)
    }

    /// Whether an HTTP answer with this status admits the request.
    #[must_use]
    pub fn admits(&self, status: u16) -> bool {
        if self.admit_statuses.is_empty() { status == 200 } else { self.admit_statuses.contains(&status) }
    }
}

/// Whether a header may be copied to or from an authorizer. Its name must be in lower case.
#[must_use]
pub fn is_authorizer_header(name: &str) -> bool {
    (1..=MAX_HEADER_NAME_LENGTH).contains(&name.len())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.'))
        && !RESERVED_HEADERS.contains(&name.replace(['_', '.'], "-").as_str())
}
