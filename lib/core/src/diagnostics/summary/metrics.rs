//! Cumulative Prometheus connection metrics since process start. Proxies and the agent share this code, so their metrics
//! mean the same.
//!
//! Invariant: label values come from the configuration or from a fixed list of reasons. At most 200 services get their own
//! label, and the others share one sum. Counters never decrease.

use super::{
    CONNECT_LATENCY_BUCKETS_US, CallFailure, CallFailureReason, ConnectionSide, TrafficStats, TrafficTally,
};
use crate::name::{ClusterName, ServiceKey};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum number of services with their own label.
const MAX_SERVICES: usize = 200;
/// Maximum number of (service, cluster, reason) series.
const MAX_FAILURE_SERIES: usize = 1_000;
/// The `service` label value shared by all services beyond the limit on labelled services.
const OVERFLOW_SERVICE_LABEL: &str = "_other";

/// The labels of a traffic series: the service (`None` beyond the limit on labelled services), the reporting side (outbound
/// or inbound), and the remote cluster if known.
type TrafficSeriesKey = (Option<ServiceKey>, ConnectionSide, Option<ClusterName>);

/// Cumulative connection and failure counters.
#[derive(Debug, Clone, Default)]
pub struct ConnectionMetrics {
    services: BTreeSet<ServiceKey>,
    traffic: TrafficTally,
    failures: BTreeMap<(TrafficSeriesKey, CallFailureReason), u64>,
}

impl ConnectionMetrics {
    /// Adds connection stats to the metrics.
    pub fn add(&mut self, traffic: &TrafficStats) {
        match &traffic.service {
            Some(service) if !self.admit_service(service) => {
                self.traffic.add(&TrafficStats { service: None, cluster: None, ..traffic.clone() });
            }
            _ => self.traffic.add(traffic),
        }
    }

    /// Adds failed calls to the failure counters.
    pub fn failed(&mut self, failure: &CallFailure) {
        let CallFailure { service, side, cluster, reason, count, .. } = failure;
        let named = ((Some(service.clone()), *side, cluster.clone()), *reason);
        let has_room = self.failures.len() < MAX_FAILURE_SERIES || self.failures.contains_key(&named);
        let key =
            if self.admit_service(service) && has_room { named } else { ((None, *side, None), *reason) };
        let sum = self.failures.entry(key).or_default();
        *sum = sum.saturating_add(*count);
    }

    /// Whether a service gets its own metric label. Only the first `MAX_SERVICES` services seen do.
    fn admit_service(&mut self, service: &ServiceKey) -> bool {
        self.services.contains(service)
            || self.services.len() < MAX_SERVICES && self.services.insert(service.clone())
    }

    /// Renders all metrics as OpenMetrics, without the EOF marker. Names start with `prefix`, such as `sealane_proxy`.
    #[must_use]
    pub fn text(&self, prefix: &str) -> String {
        let each =
            || self.traffic.iter().map(|t| (labels(t.service.as_ref(), t.side, t.cluster.as_ref()), t));
        let made = each().map(|(labels, t)| (labels, t.connections));
        let failed = each().map(|(labels, t)| (labels, t.failures));
        let flows = |(labels, t): (String, &TrafficStats)| {
            [("sent", t.sent), ("received", t.received)]
                .map(|(flow, n)| (format!("{labels},flow=\"{flow}\""), n))
        };
        let reasons = self.failures.iter().map(|(((service, side, cluster), reason), count)| {
            let labels = labels(service.as_ref(), *side, cluster.as_ref());
            (format!("{labels},reason=\"{}\"", reason_label(*reason)), *count)
        });
        let latency_buckets = each()
            .filter(|(_, t)| t.side == ConnectionSide::Calling)
            .flat_map(|(labels, t)| buckets(&labels, t));
        let name = |name: &str| format!("{prefix}_service_{name}");
        [
            family(&name("connections"), COUNTER, "Established connections", made),
            family(&name("connections_failed"), COUNTER, "Failed connections", failed),
            family(&name("bytes"), COUNTER, "Bytes to the application and back", each().flat_map(flows)),
            family(
                &name("failures"),
                COUNTER,
                "Failed connection attempts by reason. One connection can fail at several endpoints",
                reasons,
            ),
            // The latency histogram has no `_sum` series: counts from several proxies are aggregated by bucket only.
            family(&name("wait_seconds"), HISTOGRAM, "Connect latency as seen by callers", latency_buckets),
        ]
        .concat()
    }
}

/// An OpenMetrics type and the suffix of its sample names, such as `counter` and `_total`.
type MetricTypeAndSuffix = (&'static str, &'static str);
const COUNTER: MetricTypeAndSuffix = ("counter", "_total");
const HISTOGRAM: MetricTypeAndSuffix = ("histogram", "_bucket");

fn family(
    name: &str,
    (kind, end): MetricTypeAndSuffix,
    help: &str,
    samples: impl Iterator<Item = (String, u64)>,
) -> String {
    let samples = samples.map(|(labels, count)| format!("{name}{end}{{{labels}}} {count}\n"));
    format!("# HELP {name} {help}.\n# TYPE {name} {kind}\n{}", samples.collect::<String>())
}

/// Formats the labels. Names contain no quotes, so nothing needs escaping.
fn labels(service: Option<&ServiceKey>, side: ConnectionSide, cluster: Option<&ClusterName>) -> String {
    let service = service.map_or_else(|| OVERFLOW_SERVICE_LABEL.to_owned(), ToString::to_string);
    let direction = match side {
        ConnectionSide::Calling => "outbound",
        ConnectionSide::Called => "inbound",
    };
    let cluster = cluster.map_or("", ClusterName::as_str);
    format!("cluster=\"{cluster}\",service=\"{service}\",direction=\"{direction}\"")
}

/// Builds the cumulative histogram buckets.
fn buckets(labels: &str, traffic: &TrafficStats) -> Vec<(String, u64)> {
    let bounds =
        CONNECT_LATENCY_BUCKETS_US.iter().map(|us| Duration::from_micros(*us).as_secs_f64().to_string());
    let bounds = bounds.chain(["+Inf".to_owned()]);
    let counts = traffic.connect_latency.iter().scan(0_u64, |sum, count| {
        *sum = sum.saturating_add(*count);
        Some(*sum)
    });
    bounds.zip(counts).map(|(bound, count)| (format!("{labels},le=\"{bound}\""), count)).collect()
}

/// The metric label value of a failure reason.
const fn reason_label(reason: CallFailureReason) -> &'static str {
    match reason {
        CallFailureReason::ApplicationRefused => "application_refused",
        CallFailureReason::ApplicationHangs => "application_hangs",
        CallFailureReason::NoHealthyUpstream => "nowhere_to_go",
        CallFailureReason::UpstreamUnreachable => "place_unreachable",
        CallFailureReason::PeerRefused => "far_end",
        CallFailureReason::NotAllowed => "not_allowed",
        CallFailureReason::Certificate => "certificate",
        CallFailureReason::Broken => "broken",
        CallFailureReason::OwnLimit => "own_limit",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn traffic(service: &str, side: ConnectionSide) -> TrafficStats {
        let west = ClusterName::parse("west").unwrap();
        TrafficStats {
            connections: 1,
            ..TrafficStats::empty(Some(ServiceKey::parse(service).unwrap()), side, Some(west))
        }
    }

    fn failure(service: &str, reason: CallFailureReason) -> CallFailure {
        let (address, message) = ("10.0.0.1:8080".to_owned(), "a sentence".to_owned());
        let service = ServiceKey::parse(service).unwrap();
        let (side, cluster) = (ConnectionSide::Calling, None);
        CallFailure { service, side, cluster, reason, address, message, count: 2, last_ms: 0, first_ms: 0 }
    }

    #[test]
    fn metrics_have_service_and_cluster_labels() {
        let mut totals = ConnectionMetrics::default();
        let mut calls = TrafficStats {
            failures: 1,
            sent: 5,
            received: 7,
            ..traffic("shop/cart", ConnectionSide::Calling)
        };
        calls.waited(300);
        calls.waited(u64::MAX);
        totals.add(&calls);
        totals.add(&traffic("shop/cart", ConnectionSide::Called));
        totals.failed(&failure("shop/cart", CallFailureReason::ApplicationRefused));
        totals.failed(&failure("shop/cart", CallFailureReason::ApplicationRefused));
        let text = totals.text("sealane_proxy");
        let cart = "cluster=\"west\",service=\"shop/cart\"";
        for line in [
            format!("sealane_proxy_service_connections_total{{{cart},direction=\"outbound\"}} 1"),
            format!("sealane_proxy_service_connections_total{{{cart},direction=\"inbound\"}} 1"),
            format!("sealane_proxy_service_connections_failed_total{{{cart},direction=\"outbound\"}} 1"),
            format!("sealane_proxy_service_bytes_total{{{cart},direction=\"outbound\",flow=\"received\"}} 7"),
            "sealane_proxy_service_failures_total{cluster=\"\",service=\"shop/cart\",direction=\"outbound\",\
             reason=\"application_refused\"} 4"
                .to_owned(),
            "# TYPE sealane_proxy_service_wait_seconds histogram".to_owned(),
            format!(
                "sealane_proxy_service_wait_seconds_bucket{{{cart},direction=\"outbound\",le=\"0.00025\"}} 0"
            ),
            format!(
                "sealane_proxy_service_wait_seconds_bucket{{{cart},direction=\"outbound\",le=\"0.0005\"}} 1"
            ),
            format!(
                "sealane_proxy_service_wait_seconds_bucket{{{cart},direction=\"outbound\",le=\"+Inf\"}} 2"
            ),
        ] {
            assert!(text.lines().any(|l| l == line), "{line} in\n{text}");
        }
        let waits = |line: &&str| line.starts_with("sealane_proxy_service_wait_seconds_bucket");
        assert_eq!(
            text.lines().filter(waits).count(),
            CONNECT_LATENCY_BUCKETS_US.len() + 1,
            "only callers wait"
        );
    }

    #[test]
    fn service_label_cardinality_is_bounded() {
        let mut totals = ConnectionMetrics::default();
        for number in 0..3 * MAX_SERVICES {
            let service = format!("shop/s{number:03}");
            totals.failed(&failure(&service, CallFailureReason::PeerRefused));
            totals.add(&traffic(&service, ConnectionSide::Calling));
        }
        let text = totals.text("sealane_agent");
        let named = |name: &str| {
            let lines = text.lines().filter(|line| line.starts_with(name));
            lines.filter_map(|line| line.split("service=\"").nth(1)?.split('"').next()).collect::<Vec<_>>()
        };
        for name in ["sealane_agent_service_connections_total", "sealane_agent_service_failures_total"] {
            let named = named(name);
            assert_eq!(named.len(), MAX_SERVICES + 1, "{name}");
            assert_eq!(
                named.iter().filter(|service| **service == OVERFLOW_SERVICE_LABEL).count(),
                1,
                "{name}"
            );
            assert!(named.contains(&"shop/s199") && !named.contains(&"shop/s200"), "{name}");
        }
        let rest = "{cluster=\"\",service=\"_other\",direction=\"outbound\"} 400";
        assert!(text.contains(&format!("sealane_agent_service_connections_total{rest}")), "{text}");
    }
}
