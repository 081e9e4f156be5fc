//! The settings of a Gateway's proxies that Gateway API has no field for. The defaults are made for the open internet.

use serde::{Deserialize, Serialize};

/// The part `proxy` of a Gateway's parameters. The limits hold for each replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct IngressSettings {
    /// The CIDR ranges of the peers whose `X-Forwarded-*` headers and PROXY headers are believed.
    pub trusted_proxies: Vec<String>,
    /// Whether each connection from a trusted proxy begins with a PROXY header.
    pub proxy_protocol: bool,
    /// Whether repeated slashes in a path become one.
    pub merge_slashes: bool,
    /// The maximum number of client connections.
    pub max_connections: u32,
    /// The maximum number of connections from one IPv4 address or IPv6 /64. It does not apply to trusted proxies.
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
}

impl Default for IngressSettings {
    fn default() -> Self {
        IngressSettings {
            trusted_proxies: Vec::new(),
            proxy_protocol: false,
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
            idle_timeout_seconds: 75,
        }
    }
}
