//! Builds the periodic report of connection stats for the agent.

use crate::telemetry::connections::ConnectionLog;
use sealane_core::diagnostics::summary::ProxyStatsReport;
use sealane_core::time::Millis;
use sealane_trust::tls::TlsIdentity;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Stats that may be older than this are not reported, because the agent would count them as current.
const MAX_STATS_AGE: Duration = Duration::from_secs(10);

/// Reports connection stats to the agent.
#[derive(Debug)]
pub(crate) struct StatsReporter {
    connections: Arc<ConnectionLog>,
    identity: TlsIdentity,
    /// The certificate expiry that was last reported.
    reported_expiry: Option<Millis>,
    /// When the unreported stats began.
    counted_since: Instant,
}

impl StatsReporter {
    /// Creates a reporter that has reported nothing yet.
    pub(crate) fn new(connections: Arc<ConnectionLog>, identity: TlsIdentity) -> Self {
        StatsReporter { connections, identity, reported_expiry: None, counted_since: Instant::now() }
    }

    /// Resets the reporter for a new stream to the agent, and discards the stats of a long outage. A quick reconnect loses none.
    pub(crate) fn reset(&mut self) {
        if self.counted_since.elapsed() > MAX_STATS_AGE {
            drop((self.connections.take_stats(), self.connections.metrics.requests.edges.take_report()));
        }
        self.reported_expiry = None;
    }

    /// The next report; `None` if there is nothing new.
    pub(crate) fn take_report(&mut self) -> Option<ProxyStatsReport> {
        self.counted_since = Instant::now();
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::connection_stats::ConnectFailure;
    use crate::telemetry::metrics::{ConnectionResult, ProxyMetrics, TrafficDirection};
    use sealane_core::diagnostics::summary::CallFailureReason;

    #[tokio::test(start_paused = true)]
    async fn a_quick_reconnect_loses_no_failure() {
        let connections = ConnectionLog::new(Arc::new(ProxyMetrics::new()));
        let identity = crate::tls::tests::identity("east.fed", "ns/shop/sa/cart");
        let mut reporter = StatsReporter::new(Arc::clone(&connections), identity);
        let (service, from) = ("shop/cart".parse().unwrap(), "127.0.0.1:1".parse().unwrap());
        let failure = [ConnectFailure::new(CallFailureReason::UpstreamUnreachable, "no answer")];
        for (unreported_seconds, reported) in [(6, 1), (6, 1), (60, 0)] {
            let connection = connections.begin(TrafficDirection::Gateway, Some(&service), from);
            connection.fail(ConnectionResult::Failed, "no answer", &failure);
            tokio::time::advance(Duration::from_secs(unreported_seconds)).await;
            reporter.reset();
            assert_eq!(reporter.take_report().unwrap().failures.len(), reported);
        }
    }
}
