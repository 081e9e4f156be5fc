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
    /// A copy of the request without its body. Only the status 200 admits.
    Http,
}

/// A service that decides about each request that a rule matches.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Authorizer {
    /// The Service or the import.
    pub service: ServiceKey,
    /// Whether `service` names a ServiceImport.
    pub is_import: bool,
    /// The service's port.
    pub port: u16,
    /// The protocol.
    pub protocol: AuthorizerProtocol,
    /// The time for the whole check, including the connection.
    pub timeout: Duration,
    /// For HTTP: the text before the request's path.
    pub path_prefix: String,
    /// The headers that the authorizer gets, in lower case, besides `Host` and `Authorization`. For gRPC, an empty list means all.
    pub request_headers: Vec<String>,
    /// The headers that an admitting answer may set on the request, in lower case.
    pub response_headers: Vec<String>,
    /// When the policy was created. If several rules match, the authorizer of the oldest policy decides.
    pub policy_created: Millis,
}

impl Authorizer {
    /// The timeout of an authorizer that sets none.
    pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(1);
    /// The longest timeout.
    pub const MAX_TIMEOUT: Duration = Duration::from_secs(10);
}

/// Whether a header may be copied to or from an authorizer. Its name must be in lower case.
#[must_use]
pub fn is_authorizer_header(name: &str) -> bool {
    (1..=MAX_HEADER_NAME_LENGTH).contains(&name.len())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.'))
        && !RESERVED_HEADERS.contains(&name.replace(['_', '.'], "-").as_str())
}
