//! The settings of a Gateway's proxies that Gateway API has no field for. The defaults are made for the open internet.

use sealane_route::rule_policy::Compression;
use serde::{Deserialize, Serialize};

const DEFAULT_IDLE_TIMEOUT_SECONDS: u32 = 75;
/// Google's HTTP load balancers reuse a connection for a fixed 600 s.
const HTTP_PROXY_IDLE_TIMEOUT_SECONDS: u32 = 620;

/// The part `proxy` of a Gateway's parameters. The limits hold for each replica.
///
/// A released proxy refuses unknown fields, so those that it lacks are sent only if they are set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct IngressSettings {
    /// The CIDR ranges of the peers that are exempt from limits, and whose forwarded headers are believed.
    pub trusted_proxies: Vec<String>,
    /// Whether each connection from `trusted_proxies` begins with a PROXY header.
    pub proxy_protocol: bool,
    /// The CIDR ranges of the peers that are exempt from the limits for each source.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unlimited_sources: Vec<String>,
    /// The CIDR ranges of the peers whose connections must begin with a PROXY header.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub proxy_protocol_sources: Vec<String>,
    /// The CIDR ranges of the HTTP proxies whose `X-Forwarded-*` headers are believed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub forwarded_header_sources: Vec<String>,
    /// Whether repeated slashes in a path become one.
    pub merge_slashes: bool,
    /// The maximum number of client connections.
    pub max_connections: u32,
    /// The maximum number of connections from one IPv4 address or IPv6 /64.
    pub max_connections_per_source: u32,
    /// The maximum number of TLS handshakes a second from one source.
    pub max_handshakes_per_second_per_source: u32,
    /// The maximum number of concurrent streams on an HTTP/2 connection.
    pub max_streams: u32,
    /// The HTTP/2 flow-control window for a request's body.
    pub stream_window_bytes: u32,
    /// The size limit of a request's head.
    pub max_head_bytes: u32,
    /// The size limit of a request's body.
    pub max_body_bytes: Option<u64>,
    /// The time for a TLS handshake, and for a request's head.
    pub head_timeout_seconds: u32,
    /// How long a client may pause inside a request's body, or leave a response unread.
    pub body_timeout_seconds: u32,
    /// How long an HTTP connection without a request stays open.
    pub idle_timeout_seconds: u32,
    /// The compression of the responses of all rules whose policies set none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compression: Option<Compression>,
}

impl IngressSettings {
    /// The idle timeout for a peer. An HTTP proxy gets a longer default: it must close first, or its next request may cross the close.
    #[must_use]
    pub fn idle_timeout_seconds_for(&self, is_http_proxy: bool) -> u32 {
        let is_default = self.idle_timeout_seconds == DEFAULT_IDLE_TIMEOUT_SECONDS;
        if is_http_proxy && is_default { HTTP_PROXY_IDLE_TIMEOUT_SECONDS } else { self.idle_timeout_seconds }
    }
}

impl Default for IngressSettings {
    fn default() -> Self {
        IngressSettings {
            trusted_proxies: Vec::new(),
            proxy_protocol: false,
            unlimited_sources: Vec::new(),
            proxy_protocol_sources: Vec::new(),
            forwarded_header_sources: Vec::new(),
            merge_slashes: true,
            max_connections: 10_000,
            max_connections_per_source: 1_000,
            max_handshakes_per_second_per_source: 200,
            max_streams: 100,
            stream_window_bytes: 256 * 1024,
            max_head_bytes: 32 * 1024,
            max_body_bytes: None,
            head_timeout_seconds: 10,
            body_timeout_seconds: 60,
            idle_timeout_seconds: DEFAULT_IDLE_TIMEOUT_SECONDS,
            compression: None,
        }
    }
}
