//! Builds the periodic report of connection stats for the agent.

use crate::telemetry::connections::ConnectionLog;
use sealane_core::diagnostics::summary::ProxyStatsReport;
use sealane_core::time::Millis;
use sealane_trust::tls::TlsIdentity;
use std::sync::Arc;

/// Reports connection stats to the agent.
#[derive(Debug)]
pub(crate) struct StatsReporter {
    connections: Arc<ConnectionLog>,
    identity: TlsIdentity,
    /// The certificate expiry that was last reported.
    reported_expiry: Option<Millis>,
}

impl StatsReporter {
    /// Creates a reporter that has reported nothing yet.
    pub(crate) fn new(connections: Arc<ConnectionLog>, identity: TlsIdentity) -> Self {
        StatsReporter { connections, identity, reported_expiry: None }
    }

    /// Resets the reporter for a new stream to the agent, and discards the stats counted before it.
    pub(crate) fn reset(&mut self) {
        drop((self.connections.take_stats(), self.connections.metrics.requests.edges.take_report()));
        self.reported_expiry = None;
    }

    /// The next report; `None` if there is nothing new.
    pub(crate) fn take_report(&mut self) -> Option<ProxyStatsReport> {
        let (failures, traffic) = self.connections.take_stats();
        let not_after = self.identity.current().not_after;
        let is_known = self.reported_expiry.replace(not_after) == Some(not_after);
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let metrics = &self.connections.metrics;
        let (requests, limit) = (metrics.requests.edges.take_report(), metrics.last_refusal.take_limit());
        let refusal = metrics.last_refusal.take_refusal();
        let is_empty = failures.is_empty()
            && traffic.is_empty()
            && requests.edges.is_empty()
            && limit.is_empty()
            && refusal.is_empty();
        (!is_known || !is_empty).then_some(ProxyStatsReport {
            failures,
            traffic,
            not_after,
            version,
            requests,
            limit,
            refusal,
        })
    }
}
