//! Metrics for sessions and streams. Streams also count in the connection metrics, which have their bytes.

use crate::telemetry::metrics::Direction;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Of {
    direction: Direction,
}

/// The session and stream metrics.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    sessions: Family<Of, Gauge>,
    streams: Family<Of, Gauge>,
    opened: Family<Of, Counter>,
    moved: Family<Of, Counter>,
}

/// Increments a gauge until dropped.
#[derive(Debug)]
pub(crate) struct Open(Gauge);

impl Open {
    fn new(family: &Family<Of, Gauge>, direction: Direction) -> Self {
        let gauge = family.get_or_create(&Of { direction }).clone();
        gauge.inc();
        Open(gauge)
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl Counts {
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
            "Bulk transfers migrated from a session to a dedicated connection",
            self.moved.clone(),
        );
    }

    /// Counts a new session.
    pub(crate) fn session(&self, direction: Direction) -> Open {
        self.opened.get_or_create(&Of { direction }).inc();
        Open::new(&self.sessions, direction)
    }

    /// Counts a new stream.
    pub(crate) fn stream(&self, direction: Direction) -> Open {
        Open::new(&self.streams, direction)
    }

    /// Counts a stream that migrated to a dedicated connection.
    pub(crate) fn moved(&self, direction: Direction) {
        self.moved.get_or_create(&Of { direction }).inc();
    }

    /// The number of migrated streams.
    #[cfg(test)]
    pub(crate) fn all_moved(&self, direction: Direction) -> u64 {
        self.moved.get_or_create(&Of { direction }).get()
    }

    /// The numbers of open sessions and streams in a direction.
    pub(crate) fn open(&self, direction: Direction) -> (i64, i64) {
        let of = |family: &Family<Of, Gauge>| family.get_or_create(&Of { direction }).get();
        (of(&self.sessions), of(&self.streams))
    }
}
