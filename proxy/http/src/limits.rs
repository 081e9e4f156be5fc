//! The limits that an operator can change.

use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::LazyLock;
use std::time::Duration;

/// The head timeout inside the mesh.
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_secs(30);

/// The limits on HTTP messages and connections. They apply to requests and to responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The size limit of a head, with its start line and any empty lines before it. Trailers have the same limit.
    /// Set by `--http-max-head-bytes`.
    pub max_head_bytes: usize,
    /// The most headers in an HTTP/1 head. Set by `--http-max-headers`.
    pub max_headers: usize,
    /// The most concurrent streams on a client's HTTP/2 connection. Set by `--http-max-streams`.
    pub max_streams: u32,
    /// The client's share of the buffer budget. `None` for the sidecar's own pod, which may use all of it.
    pub peer: Option<PeerBucket>,
    /// The further limits of a public listener.
    pub edge: Option<EdgeLimits>,
}

/// The limits for clients on the open internet. [`serve_edge`](crate::serve_edge) enforces them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EdgeLimits {
    /// The time for a request's head, and for the first bytes of a connection.
    pub head_timeout_seconds: u32,
    /// How long a client may pause inside a request's body, or leave a response unread.
    pub body_timeout_seconds: u32,
    /// How long a connection without a request stays open.
    pub idle_timeout_seconds: u32,
    /// The size limit of a request's body.
    pub max_body_bytes: Option<u64>,
    /// The HTTP/2 flow-control window for a request's body.
    pub stream_window_bytes: u32,
}

impl Limits {
    /// The default limits.
    pub const DEFAULT: Limits =
        Limits { max_head_bytes: 128 * 1024, max_headers: 1000, max_streams: 1024, peer: None, edge: None };

    /// How long a client may take for a request head, from its first byte.
    pub(crate) fn head_timeout(&self) -> Duration {
        self.edge.map_or(HEAD_TIMEOUT, |edge| Duration::from_secs(edge.head_timeout_seconds.into()))
    }

    pub(crate) fn body_timeout(&self) -> Option<Duration> {
        self.edge.map(|edge| Duration::from_secs(edge.body_timeout_seconds.into()))
    }

    pub(crate) fn idle_timeout(&self) -> Option<Duration> {
        self.edge.map(|edge| Duration::from_secs(edge.idle_timeout_seconds.into()))
    }

    /// Lowers the size limit of a public client's bodies.
    pub(crate) fn limit_body(&mut self, max_bytes: u64) {
        let max_bytes = max_bytes.min(self.max_body_bytes());
        self.edge.iter_mut().for_each(|edge| edge.max_body_bytes = Some(max_bytes));
    }

    pub(crate) fn max_body_bytes(&self) -> u64 {
        self.edge.and_then(|edge| edge.max_body_bytes).unwrap_or(u64::MAX)
    }
}

impl Default for Limits {
    fn default() -> Self {
        Limits::DEFAULT
    }
}

/// A peer's place in the tables of shared limits. Peers are hashed by a secret key, so no table grows with them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerBucket(pub(crate) u16);

impl PeerBucket {
    /// The bucket of a peer's identity or address.
    pub fn of(peer: impl Hash) -> Self {
        static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        let [low, high, ..] = KEY.hash_one(peer).to_le_bytes();
        PeerBucket(u16::from_le_bytes([low, high]))
    }

    /// The bucket's number in a table of 256.
    #[must_use]
    pub fn index(self) -> usize {
        usize::from(self.0 % 256)
    }
}
