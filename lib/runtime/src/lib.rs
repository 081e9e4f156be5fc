//! Runtime support for all Sealane programs: TLS listeners and their limits, gRPC and HTTPS clients, egress through
//! forward proxies, backoff, rate limiters, files and error texts.
//!
//! Invariant: everything that an unauthenticated peer can make a listener hold is bounded.

pub mod acceptor;
pub mod aligned_timer;
pub mod backoff;
pub mod bundle_endpoint;
pub mod descriptor_channel;
pub mod egress;
pub mod env;
pub mod error_text;
pub mod eviction;
pub mod file;
pub mod grpc;
mod guarded_stream;
mod happy_eyeballs;
pub mod hedge;
pub mod https;
pub mod incremental_sync;
pub mod key_exchange;
pub mod key_file;
pub mod lifo_semaphore;
pub mod monotonic_clock;
pub mod native_roots;
pub mod process;
pub mod rate_limit;
pub mod tls_dial;
pub mod watch_ext;
pub mod write_throttle;

/// Exports the property test checks to the fuzz targets in `tests/fuzz`.
#[cfg(fuzzing)]
pub mod fuzz {
    /// Fuzzes the parsing of a forward proxy's response.
    pub fn proxy_answer(bytes: &[u8]) {
        crate::egress::tunnel::check::check(bytes);
    }
}
