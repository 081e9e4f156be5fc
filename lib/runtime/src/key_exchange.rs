//! What operators see of the TLS key exchange: the option `--post-quantum`, metrics and warnings.

use crate::error_text::POST_QUANTUM_REQUIRED_MESSAGE;
use crate::monotonic_clock::now_ms;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use rustls::{CommonState, PeerIncompatible};
use sealane_trust::post_quantum::{POST_QUANTUM_ENV_VAR, PostQuantumMode, key_exchange};
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::{fmt, io};

/// The minimum time between two warnings of one kind.
const WARNING_INTERVAL_MS: u64 = 60_000;

static METRICS: LazyLock<KeyExchangeMetrics> = LazyLock::new(KeyExchangeMetrics::default);

/// The command-line option for post-quantum key exchange.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct PostQuantumArgs {
    /// Whether this process uses post-quantum key exchange with other Sealane components: prefer, require or off.
    #[arg(long, global = true, env = POST_QUANTUM_ENV_VAR, default_value = "prefer", value_name = "MODE")]
    post_quantum: PostQuantumMode,
}

impl PostQuantumArgs {
    /// Sets the mode of this process. Call it before any TLS configuration is built.
    pub fn install(self) {
        self.post_quantum.install();
    }
}

/// Counts events, and limits the rate of the warnings about them.
#[derive(Default)]
struct WarningCounter {
    count: Counter,
    next_warning_ms: AtomicU64,
}

impl WarningCounter {
    /// Counts an event. Returns whether to warn about it.
    fn record(&self) -> bool {
        self.count.inc();
        let (now, due) = (now_ms(), self.next_warning_ms.load(Relaxed));
        now >= due
            && self.next_warning_ms.compare_exchange(due, now + WARNING_INTERVAL_MS, Relaxed, Relaxed).is_ok()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct HandshakeLabels {
    side: &'static str,
    key_exchange: &'static str,
}

#[derive(Default)]
struct KeyExchangeMetrics {
    handshakes: Family<HandshakeLabels, Counter>,
    fallbacks: WarningCounter,
    refusals: WarningCounter,
}

impl KeyExchangeMetrics {
    fn register(&self, registry: &mut Registry) {
        let help = "Completed TLS handshakes: as a client of another Sealane component, or as a server of any client";
        registry.register("tls_handshakes", help, self.handshakes.clone());
        let help = "Connections that use X25519 because the post-quantum ClientHello got no answer";
        registry.register("post_quantum_fallbacks", help, self.fallbacks.count.clone());
        let help = "Connections refused because the client did not offer post-quantum key exchange";
        registry.register("post_quantum_refusals", help, self.refusals.count.clone());
    }

    fn record_handshake(&self, side: &'static str, connection: &CommonState) {
        // A resumed TLS 1.2 session has no key exchange.
        let key_exchange = key_exchange(connection).and_then(|group| group.as_str()).unwrap_or("none");
        self.handshakes.get_or_create(&HandshakeLabels { side, key_exchange }).inc();
    }
}

pub(crate) fn record_dialled(connection: &CommonState) {
    METRICS.record_handshake("client", connection);
}

/// Counts a handshake that a listener has completed.
pub fn record_accepted(connection: &CommonState) {
    METRICS.record_handshake("server", connection);
}

/// Records a listener's failed handshake, if `--post-quantum require` caused the failure.
pub fn record_accept_error(error: &io::Error, client: SocketAddr) {
    let mismatch = rustls::Error::PeerIncompatible(PeerIncompatible::NoKxGroupsInCommon);
    if PostQuantumMode::current() == PostQuantumMode::Require && tls_error(error) == Some(&mismatch) {
        record_refusal(client);
    }
}

/// Records that a client was refused because it did not offer post-quantum key exchange.
pub fn record_refusal(client: SocketAddr) {
    if METRICS.refusals.record() {
        tracing::warn!(%client, "refused a client: {POST_QUANTUM_REQUIRED_MESSAGE}");
    }
}

pub(crate) fn record_fallback(destination: &dyn fmt::Display) {
    if METRICS.fallbacks.record() {
        tracing::warn!(
            %destination,
            "fell back to X25519, because the post-quantum ClientHello got no answer: check the firewalls and the MTU on the \
             path (docs/troubleshoot/post-quantum.md)"
        );
    }
}

/// The rustls error inside an I/O error.
pub(crate) fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// Adds this process's key exchange metrics to a registry.
pub fn register_metrics(registry: &mut Registry) {
    METRICS.register(registry);
}
