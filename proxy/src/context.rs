//! The state that all stages of a connection share.

use crate::config::snapshot::Current;
use crate::io::drain::Drain;
use crate::io::splice::Pipes;
use crate::session::memory_budget::Held;
use crate::session::migration::pending::Expected;
use crate::telemetry::connections::Connections;
use crate::telemetry::metrics::{Direction, Metrics};
use sealane_trust::tls::Identity;
use std::net::SocketAddr;
use std::sync::Arc;

/// What every stage shares.
#[derive(Debug)]
pub(crate) struct Context {
    /// The configuration.
    pub(crate) current: Arc<Current>,
    /// Who we are.
    pub(crate) identity: Identity,
    /// The record of connections.
    pub(crate) connections: Arc<Connections>,
    /// The counters.
    pub(crate) metrics: Arc<Metrics>,
    /// The end.
    pub(crate) drain: Drain,
    /// For splicing.
    pub(crate) pipes: Arc<Pipes>,
    /// The mark of our own sockets, where we may set one and captured connections make it useful.
    pub(crate) mark: Option<u32>,
    /// Our own listeners: never dialled by us.
    pub(crate) own: Vec<SocketAddr>,
    /// What the streams of sessions hold in memory.
    pub(crate) held: Arc<Held>,
    /// The streams that callers may continue by a connection of its own.
    pub(crate) expected: Arc<Expected>,
    /// Connections of local applications at a time: to imports, and as many to elsewhere.
    pub(crate) max_outbound: usize,
}

impl Context {
    /// Whether there are as many connections of a direction as there may be.
    pub(crate) fn is_full(&self, direction: Direction) -> bool {
        usize::try_from(self.metrics.active(direction).get()).unwrap_or(0) >= self.max_outbound
    }

    /// Whether an address is one of our own listeners.
    pub(crate) fn is_own(&self, address: SocketAddr) -> bool {
        self.own.iter().any(|own| {
            own.port() == address.port()
                && (own.ip() == address.ip() || own.ip().is_unspecified() && address.ip().is_loopback())
        })
    }
}
