//! How many sessions and streams there are. The streams count among the connections as well, where their bytes are.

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

/// The counters.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    sessions: Family<Of, Gauge>,
    streams: Family<Of, Gauge>,
    opened: Family<Of, Counter>,
    moved: Family<Of, Counter>,
}

/// One that is open until this is dropped.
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
    /// Shows them among the proxy's metrics.
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register("sessions_active", "Sessions with other proxies open now", self.sessions.clone());
        registry.register(
            "session_streams_active",
            "Connections open now inside of sessions",
            self.streams.clone(),
        );
        registry.register("sessions", "Sessions with other proxies that began", self.opened.clone());
        registry.register(
            "session_streams_moved",
            "Large transfers that went on by a connection of their own",
            self.moved.clone(),
        );
    }

    /// A session began.
    pub(crate) fn session(&self, direction: Direction) -> Open {
        self.opened.get_or_create(&Of { direction }).inc();
        Open::new(&self.sessions, direction)
    }

    /// A stream began.
    pub(crate) fn stream(&self, direction: Direction) -> Open {
        Open::new(&self.streams, direction)
    }

    /// A stream goes on by a connection of its own.
    pub(crate) fn moved(&self, direction: Direction) {
        self.moved.get_or_create(&Of { direction }).inc();
    }

    /// How many streams did so.
    #[cfg(test)]
    pub(crate) fn all_moved(&self, direction: Direction) -> u64 {
        self.moved.get_or_create(&Of { direction }).get()
    }

    /// The sessions of a direction that are open, and their streams.
    pub(crate) fn open(&self, direction: Direction) -> (i64, i64) {
        let of = |family: &Family<Of, Gauge>| family.get_or_create(&Of { direction }).get();
        (of(&self.sessions), of(&self.streams))
    }
}
