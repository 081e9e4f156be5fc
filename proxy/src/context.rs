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

/// The state that all connection handlers share.
#[derive(Debug)]
pub(crate) struct Context {
    /// The current configuration snapshot.
    pub(crate) current: Arc<Current>,
    /// The proxy's own identity.
    pub(crate) identity: Identity,
    /// The connection log.
    pub(crate) connections: Arc<Connections>,
    /// The metrics.
    pub(crate) metrics: Arc<Metrics>,
    /// The shutdown state.
    pub(crate) drain: Drain,
    /// The pipe pool for splicing.
    pub(crate) pipes: Arc<Pipes>,
    /// The mark for our own sockets, if capture is on and we have the permission to set it.
    pub(crate) mark: Option<u32>,
    /// The addresses of our own listeners, which the proxy never dials.
    pub(crate) own: Vec<SocketAddr>,
    /// The memory budget of session streams.
    pub(crate) held: Arc<Held>,
    /// The streams that callers may migrate to a dedicated connection.
    pub(crate) expected: Arc<Expected>,
    /// The limit for connections of local applications. It applies separately to imports and to passthrough.
    pub(crate) max_outbound: usize,
}

impl Context {
    /// Whether the connection limit of a direction is reached.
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
