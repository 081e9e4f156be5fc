//! The state that all stages of a connection share.

use crate::authz::rate_limit::RateLimiterRegistry;
use crate::authz::token::TokenVerifier;
use crate::config::snapshot::SharedConfig;
use crate::connections::ConnectionRegistry;
use crate::dns::Resolver;
use crate::identity::DelegatedCertCache;
use crate::io::preconnect::PreconnectPool;
use crate::io::splice::PipePool;
use crate::session::memory_budget::MemoryBudget;
use crate::session::migration::pending::MigrationRegistry;
use crate::supervisor::SupervisorLink;
use crate::telemetry::metrics::{ProxyMetrics, TrafficDirection};
use sealane_trust::tls::TlsIdentity;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

/// The state that all connection handlers share.
#[derive(Debug)]
pub(crate) struct ProxyContext {
    /// The current configuration snapshot.
    pub(crate) current: Arc<SharedConfig>,
    /// The proxy's own identity.
    pub(crate) identity: TlsIdentity,
    /// In a gateway: the certificates with which it calls for pods without a proxy.
    pub(crate) delegated_certs: Option<Arc<DelegatedCertCache>>,
    /// In a gateway: the directory with the client certificates of its exits.
    pub(crate) exit_certificates: Option<PathBuf>,
    /// The open connections, and the shutdown state.
    pub(crate) connections: Arc<ConnectionRegistry>,
    /// The metrics.
    pub(crate) metrics: Arc<ProxyMetrics>,
    /// The pool of pipes for forwarding with `splice(2)`.
    pub(crate) pipes: Arc<PipePool>,
    /// The mark for our own sockets, if capture is on and we have the permission to set it.
    pub(crate) mark: Option<u32>,
    /// Resolves the names of outside hosts.
    pub(crate) resolver: Arc<Resolver>,
    /// The addresses of our own listeners, which the proxy never dials.
    pub(crate) own_addresses: Vec<SocketAddr>,
    /// The memory budget of session streams.
    pub(crate) memory_budget: Arc<MemoryBudget>,
    /// The streams that callers may migrate from their multiplexed session to a dedicated connection.
    pub(crate) pending_migrations: Arc<MigrationRegistry>,
    /// In a worker: the passthrough connections that were opened for queued SYNs.
    pub(crate) preconnects: PreconnectPool,
    /// The token buckets of the rate limits.
    pub(crate) rate_limiters: RateLimiterRegistry,
    /// Verifies the tokens that access rules require.
    pub(crate) tokens: TokenVerifier,
    /// The limit on open connections from local applications. Connections to imports and passthrough connections each have
    /// this limit.
    pub(crate) max_outbound: usize,
    /// The limits on HTTP messages and connections.
    pub(crate) http_limits: sealane_http::Limits,
    /// The application ports whose inbound requests get the identity header.
    pub(crate) identity_header_ports: Vec<u16>,
    /// The channel to the supervisor, if this proxy is a worker of the node proxy.
    pub(crate) supervisor: Option<Arc<SupervisorLink>>,
}

impl ProxyContext {
    /// Whether the connection limit of a direction is reached.
    pub(crate) fn is_full(&self, direction: TrafficDirection) -> bool {
        usize::try_from(self.metrics.active(direction).get()).unwrap_or(0) >= self.max_outbound
    }

    /// Whether one of our own listeners accepts connections to this address of the proxy's pod.
    pub(crate) fn listens_on(&self, address: SocketAddr) -> bool {
        let covers = |own: &SocketAddr| own.ip() == address.ip() || own.ip().is_unspecified();
        self.own_addresses.iter().any(|own| own.port() == address.port() && covers(own))
    }

    /// Whether an address is one of our own listeners.
    pub(crate) fn is_own(&self, address: SocketAddr) -> bool {
        self.own_addresses.iter().any(|own| {
            own.port() == address.port()
                && (own.ip() == address.ip() || own.ip().is_unspecified() && address.ip().is_loopback())
        })
    }
}
