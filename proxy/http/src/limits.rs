//! The limits that an operator can change.

use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::LazyLock;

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
}

impl Limits {
    /// The default limits.
    pub const DEFAULT: Limits =
        Limits { max_head_bytes: 128 * 1024, max_headers: 1000, max_streams: 1024, peer: None };
}

impl Default for Limits {
    fn default() -> Self {
        Limits::DEFAULT
    }
}

/// A peer's share of the buffer budget. Peers are hashed into 256 buckets by a secret key, so no table grows with them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerBucket(pub(crate) u8);

impl PeerBucket {
    /// The bucket of a peer's identity or address.
    pub fn of(peer: impl Hash) -> Self {
        static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        PeerBucket(KEY.hash_one(peer).to_le_bytes()[0])
    }

    /// The bucket's number.
    #[must_use]
    pub fn index(self) -> usize {
        self.0.into()
    }
}
