//! Metrics for sessions and streams. Streams also count in the connection metrics, which have their bytes.

use crate::telemetry::metrics::TrafficDirection;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct SessionLabels {
    direction: TrafficDirection,
}

/// The session and stream metrics.
#[derive(Debug, Default)]
pub(crate) struct SessionMetrics {
    sessions: Family<SessionLabels, Gauge>,
    streams: Family<SessionLabels, Gauge>,
    opened: Family<SessionLabels, Counter>,
    migrated: Family<SessionLabels, Counter>,
}

/// Increments a gauge until dropped.
#[derive(Debug)]
pub(crate) struct GaugeGuard(Gauge);

impl GaugeGuard {
    /// Increments the gauge.
    pub(crate) fn new(gauge: Gauge) -> Self {
        gauge.inc();
        GaugeGuard(gauge)
    }

    fn of(family: &Family<SessionLabels, Gauge>, direction: TrafficDirection) -> Self {
        GaugeGuard::new(family.get_or_create(&SessionLabels { direction }).clone())
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl SessionMetrics {
    /// Registers the metrics.
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register("sessions_active", "Open sessions with other proxies", self.sessions.clone());
        registry.register(
            "session_streams_active",
            "Open streams (client connections) in sessions",
            self.streams.clone(),
        );
        registry.register("sessions", "Sessions established with other proxies", self.opened.clone());
        registry.register(
            "session_streams_moved",
            "Streams migrated to a dedicated connection, as bulk transfers or because of packet loss",
            self.migrated.clone(),
        );
    }

    /// Counts a new session.
    pub(crate) fn session(&self, direction: TrafficDirection) -> GaugeGuard {
        self.opened.get_or_create(&SessionLabels { direction }).inc();
        GaugeGuard::of(&self.sessions, direction)
    }

    /// Counts a new stream.
    pub(crate) fn stream(&self, direction: TrafficDirection) -> GaugeGuard {
        GaugeGuard::of(&self.streams, direction)
    }

    /// Counts a stream that migrated to a dedicated connection.
    pub(crate) fn migrated(&self, direction: TrafficDirection) {
        self.migrated.get_or_create(&SessionLabels { direction }).inc();
    }

    /// The number of migrated streams.
    #[cfg(test)]
    pub(crate) fn total_migrated(&self, direction: TrafficDirection) -> u64 {
        self.migrated.get_or_create(&SessionLabels { direction }).get()
    }

    /// The numbers of open sessions and streams in a direction.
    pub(crate) fn open(&self, direction: TrafficDirection) -> (i64, i64) {
        let of =
            |family: &Family<SessionLabels, Gauge>| family.get_or_create(&SessionLabels { direction }).get();
        (of(&self.sessions), of(&self.streams))
    }
}
