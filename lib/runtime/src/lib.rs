//! Runtime support for all Sealane programs: TLS listeners and their limits, gRPC and HTTPS clients, egress through
//! forward proxies, name resolution, backoff, rate limiters, files and error texts.
//!
//! - `acceptor`: the TLS listener, its connection limits and its handshake queue, under every gRPC and HTTPS service.
//! - `lifo_semaphore`: the concurrency limit for work whose clients time out and retry (ADR 57).
//! - `grpc`, `https`, `bundle_endpoint`: servers and clients.
//! - `dns`: the stub resolver for every lookup of a name (ADR 62).
//! - `egress`, `happy_eyeballs`: outbound connections, direct or through an HTTP proxy (ADR 25); the DNS cache; failover
//!   between the addresses of a name.
//! - `tls_dial`, `key_exchange`: every TLS dial between components, with the fallback from post-quantum key exchange
//!   (ADR 61); its option, metrics and warnings.
//! - `backoff`, `hedge`, `rate_limit`, `eviction`: the shared backoff, hedged attempts (ADR 24), rate limiters, and the
//!   eviction order of connection limiters.
//! - `file`, `key_file`, `write_throttle`: atomic file writes, private key files, and the limit on time spent writing.
//! - `disk`: the free space of a disk, and whether it accepts writes.
//! - `aligned_timer`: periodic timers that fire together in all processes of a machine, so that an idle process wakes up
//!   less often.
//! - `descriptor_channel`, `process`: messages with file descriptors between two processes; the limit of open files, and core dumps.
//! - `mutex`: locks without poisoning.
//! - `error_text`: turns errors of libraries and of the operating system into messages.
//!
//! The crate also builds for macOS, for the CLI. There it lacks `descriptor_channel`, the `timerfd` and some socket options.
//!
//! Invariant: everything that an unauthenticated peer can make a listener hold is bounded.

pub mod acceptor;
pub mod aligned_timer;
pub mod backoff;
pub mod bundle_endpoint;
#[cfg(target_os = "linux")]
pub mod descriptor_channel;
pub mod disk;
pub mod dns;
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
pub mod mutex;
pub mod native_roots;
pub mod process;
pub mod rate_limit;
mod tcp;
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
