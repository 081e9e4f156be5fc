//! Connection limits and timeouts of an acceptor.

use std::time::Duration;

/// Connection limits and timeouts of an acceptor. The defaults suit a federation server with a few hundred clusters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcceptorLimits {
    /// The maximum number of open connections from verified peers.
    pub connections: usize,
    /// The maximum number of open connections without a client certificate.
    pub anonymous: usize,
    /// The maximum number of open connections per source: an IPv4 address, or an IPv6 /64 (one host can own a whole /64).
    pub per_source: usize,
    /// The maximum number of connections whose TLS handshake has not started.
    pub queued: usize,
    /// The maximum number of concurrent TLS handshakes.
    pub handshakes: usize,
    /// The TLS handshake timeout. A connection may also wait this long in the handshake queue.
    pub handshake_timeout: Duration,
    /// How long open connections may drain: after shutdown, and before a peer's certificate expires.
    pub drain: Duration,
    /// The maximum age of a connection that was accepted with an expired certificate, so that the peer can renew it.
    pub expired_peer_timeout: Duration,
    /// How long a revoked peer's connection stays open, so that the peer can be told why. Zero rejects it at once.
    pub revocation_grace_period: Duration,
    /// The interval of HTTP/2 keepalive pings on an idle connection.
    pub keepalive: Duration,
    /// The timeout for a ping's answer and for an HTTP/1.1 request head. Sent data may stay unacknowledged for `keepalive`
    /// plus this.
    pub keepalive_timeout: Duration,
    /// The maximum number of concurrent HTTP/2 streams per connection.
    pub streams: u32,
    /// The maximum size in bytes of an HTTP/2 request's header list, or of an HTTP/1.1 request head.
    pub header_list: u32,
    /// HTTP/2 flow-control window of a stream.
    pub stream_window: u32,
    /// HTTP/2 flow-control window of a connection.
    pub connection_window: u32,
}

impl Default for AcceptorLimits {
    fn default() -> Self {
        AcceptorLimits {
            connections: 4096,
            anonymous: 256,
            // The per-source connection limit is high, because all peers may share one address: behind a NAT, or 127.0.0.1
            // on one machine.
            per_source: 2048,
            queued: 2048,
            // Each TLS handshake in progress holds about 20 KiB of memory.
            handshakes: 512,
            handshake_timeout: Duration::from_secs(5),
            drain: Duration::from_secs(5),
            expired_peer_timeout: Duration::from_secs(30),
            revocation_grace_period: Duration::ZERO,
            keepalive: Duration::from_secs(5),
            keepalive_timeout: Duration::from_secs(5),
            streams: 256,
            header_list: 16 * 1024,
            stream_window: 256 * 1024,
            connection_window: 1024 * 1024,
        }
    }
}
