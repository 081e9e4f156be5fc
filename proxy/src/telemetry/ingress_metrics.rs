//! The metrics of an ingress's listeners. Other roles have no such series.

use super::session_metrics::GaugeGuard;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use rustls::HandshakeKind;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct IngressPortLabels {
    port: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct HandshakeLabels {
    kind: &'static str,
}

#[derive(Debug, Default)]
pub(crate) struct IngressMetrics {
    connections: Family<IngressPortLabels, Gauge>,
    handshakes: Family<HandshakeLabels, Counter>,
}

impl IngressMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "ingress_connections_active",
            "Open client connections of an ingress",
            self.connections.clone(),
        );
        registry.register(
            "ingress_tls_handshakes",
            "Full and resumed TLS handshakes with the clients of an ingress",
            self.handshakes.clone(),
        );
    }

    /// Counts a client connection until the guard is dropped.
    pub(crate) fn connection(&self, port: u16) -> GaugeGuard {
        GaugeGuard::new(self.connections.get_or_create(&IngressPortLabels { port }).clone())
    }

    pub(crate) fn record_handshake(&self, kind: Option<HandshakeKind>) {
        let kind = if kind == Some(HandshakeKind::Resumed) { "resumed" } else { "full" };
        self.handshakes.get_or_create(&HandshakeLabels { kind }).inc();
    }
}
