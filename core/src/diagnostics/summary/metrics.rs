//! Cumulative connection metrics since process start. Proxies and the agent share this code, so their metrics mean the same.
//!
//! Invariant: label values come from the configuration or from a fixed list of reasons. At most 200 services get their own
//! label, and the others share one sum. Counters never decrease.

use super::{Failure, Reason, Side, Tally, Traffic, WAITED_US};
use crate::name::{ClusterName, ServiceKey};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum number of services with their own label.
const SERVICES: usize = 200;
/// Maximum number of (service, cluster, reason) series.
const FAILURES: usize = 1_000;
/// The service label of all services beyond the limit.
const OTHERS: &str = "_other";

/// A service (`None` beyond the limit), the reporting side, and the remote cluster if known.
type Pair = (Option<ServiceKey>, Side, Option<ClusterName>);

/// Cumulative connection and failure counters.
#[derive(Debug, Clone, Default)]
pub struct Totals {
    services: BTreeSet<ServiceKey>,
    traffic: Tally,
    failures: BTreeMap<(Pair, Reason), u64>,
}

impl Totals {
    /// Adds connection stats to the metrics.
    pub fn add(&mut self, traffic: &Traffic) {
        match &traffic.service {
            Some(service) if !self.names(service) => {
                self.traffic.add(&Traffic { service: None, cluster: None, ..traffic.clone() });
            }
            _ => self.traffic.add(traffic),
        }
    }

    /// Adds a failure.
    pub fn failed(&mut self, failure: &Failure) {
        let Failure { service, side, cluster, reason, count, .. } = failure;
        let named = ((Some(service.clone()), *side, cluster.clone()), *reason);
        let has_room = self.failures.len() < FAILURES || self.failures.contains_key(&named);
        let key = if self.names(service) && has_room { named } else { ((None, *side, None), *reason) };
        let sum = self.failures.entry(key).or_default();
        *sum = sum.saturating_add(*count);
    }

    /// Whether a service gets its own label. The first ones seen do.
    fn names(&mut self, service: &ServiceKey) -> bool {
        self.services.contains(service)
            || self.services.len() < SERVICES && self.services.insert(service.clone())
    }

    /// Renders all metrics as OpenMetrics, without the EOF marker. Names start with `prefix`, such as `sealane_proxy`.
    #[must_use]
    pub fn text(&self, prefix: &str) -> String {
        let each =
            || self.traffic.iter().map(|t| (labels(t.service.as_ref(), t.side, t.cluster.as_ref()), t));
        let made = each().map(|(labels, t)| (labels, t.connections));
        let failed = each().map(|(labels, t)| (labels, t.failures));
        let flows = |(labels, t): (String, &Traffic)| {
            [("sent", t.sent), ("received", t.received)]
                .map(|(flow, n)| (format!("{labels},flow=\"{flow}\""), n))
        };
        let reasons = self.failures.iter().map(|(((service, side, cluster), reason), count)| {
            let labels = labels(service.as_ref(), *side, cluster.as_ref());
            (format!("{labels},reason=\"{}\"", word(*reason)), *count)
        });
        let waited =
            each().filter(|(_, t)| t.side == Side::Calling).flat_map(|(labels, t)| buckets(&labels, t));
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
            // No `_sum` series: counts from several proxies are aggregated by bucket only.
            family(&name("wait_seconds"), HISTOGRAM, "Connect latency as seen by callers", waited),
        ]
        .concat()
    }
}

/// A metric type and the suffix of its sample names.
type Kind = (&'static str, &'static str);
const COUNTER: Kind = ("counter", "_total");
const HISTOGRAM: Kind = ("histogram", "_bucket");

fn family(name: &str, (kind, end): Kind, help: &str, samples: impl Iterator<Item = (String, u64)>) -> String {
    let samples = samples.map(|(labels, count)| format!("{name}{end}{{{labels}}} {count}\n"));
    format!("# HELP {name} {help}.\n# TYPE {name} {kind}\n{}", samples.collect::<String>())
}

/// Formats the labels. Names contain no quotes, so nothing needs escaping.
fn labels(service: Option<&ServiceKey>, side: Side, cluster: Option<&ClusterName>) -> String {
    let service = service.map_or_else(|| OTHERS.to_owned(), ToString::to_string);
    let direction = match side {
        Side::Calling => "outbound",
        Side::Called => "inbound",
    };
    let cluster = cluster.map_or("", ClusterName::as_str);
    format!("cluster=\"{cluster}\",service=\"{service}\",direction=\"{direction}\"")
}

/// Builds the cumulative histogram buckets.
fn buckets(labels: &str, traffic: &Traffic) -> Vec<(String, u64)> {
    let bounds = WAITED_US.iter().map(|us| Duration::from_micros(*us).as_secs_f64().to_string());
    let bounds = bounds.chain(["+Inf".to_owned()]);
    let counts = traffic.waited.iter().scan(0_u64, |sum, count| {
        *sum = sum.saturating_add(*count);
        Some(*sum)
    });
    bounds.zip(counts).map(|(bound, count)| (format!("{labels},le=\"{bound}\""), count)).collect()
}

/// The metric label value of a failure reason.
const fn word(reason: Reason) -> &'static str {
    match reason {
        Reason::ApplicationRefused => "application_refused",
        Reason::ApplicationHangs => "application_hangs",
        Reason::NowhereToGo => "nowhere_to_go",
        Reason::PlaceUnreachable => "place_unreachable",
        Reason::FarEnd => "far_end",
        Reason::NotAllowed => "not_allowed",
        Reason::Certificate => "certificate",
        Reason::Broken => "broken",
        Reason::OwnLimit => "own_limit",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn traffic(service: &str, side: Side) -> Traffic {
        let west = ClusterName::parse("west").unwrap();
        Traffic {
            connections: 1,
            ..Traffic::none(Some(ServiceKey::parse(service).unwrap()), side, Some(west))
        }
    }

    fn failure(service: &str, reason: Reason) -> Failure {
        let (place, said) = ("10.0.0.1:8080".to_owned(), "a sentence".to_owned());
        let service = ServiceKey::parse(service).unwrap();
        let (side, cluster) = (Side::Calling, None);
        Failure { service, side, cluster, reason, place, said, count: 2, last_ms: 0, first_ms: 0 }
    }

    #[test]
    fn what_was_counted_is_written_with_its_service_and_cluster() {
        let mut totals = Totals::default();
        let mut calls = Traffic { failures: 1, sent: 5, received: 7, ..traffic("shop/cart", Side::Calling) };
        calls.waited(300);
        calls.waited(u64::MAX);
        totals.add(&calls);
        totals.add(&traffic("shop/cart", Side::Called));
        totals.failed(&failure("shop/cart", Reason::ApplicationRefused));
        totals.failed(&failure("shop/cart", Reason::ApplicationRefused));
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
        assert_eq!(text.lines().filter(waits).count(), WAITED_US.len() + 1, "only callers wait");
    }

    #[test]
    fn only_so_many_services_are_named() {
        let mut totals = Totals::default();
        for number in 0..3 * SERVICES {
            let service = format!("shop/s{number:03}");
            totals.failed(&failure(&service, Reason::FarEnd));
            totals.add(&traffic(&service, Side::Calling));
        }
        let text = totals.text("sealane_agent");
        let named = |name: &str| {
            let lines = text.lines().filter(|line| line.starts_with(name));
            lines.filter_map(|line| line.split("service=\"").nth(1)?.split('"').next()).collect::<Vec<_>>()
        };
        for name in ["sealane_agent_service_connections_total", "sealane_agent_service_failures_total"] {
            let named = named(name);
            assert_eq!(named.len(), SERVICES + 1, "{name}");
            assert_eq!(named.iter().filter(|service| **service == OTHERS).count(), 1, "{name}");
            assert!(named.contains(&"shop/s199") && !named.contains(&"shop/s200"), "{name}");
        }
        let rest = "{cluster=\"\",service=\"_other\",direction=\"outbound\"} 400";
        assert!(text.contains(&format!("sealane_agent_service_connections_total{rest}")), "{text}");
    }
}
