//! The proxy's metrics. Labels come from enums and configured services, never from unauthenticated input.

use crate::authz::audit::Judged;
use crate::telemetry::capture_check::Proof;
use crate::telemetry::session_metrics::Counts;
use prometheus_client::encoding::text::{encode_eof, encode_registry};
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use sealane_core::diagnostics::summary::Totals;
use sealane_core::name::ServiceKey;
use std::fmt::{self, Write as _};
use std::sync::{Arc, Mutex, PoisonError};

/// The direction of a connection, relative to this proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Direction {
    /// A local application calls an import.
    Outbound,
    /// A peer calls a local application.
    Inbound,
    /// A peer's connection passes through, encrypted.
    Gateway,
    /// A captured connection that is not to an import.
    Passthrough,
    /// A plaintext caller reaches a local application.
    Plain,
    /// A liveness probe, or a test call.
    Probe,
}

impl Direction {
    /// The label in dumps and metrics.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Direction::Outbound => "outbound",
            Direction::Inbound => "inbound",
            Direction::Gateway => "gateway",
            Direction::Passthrough => "passthrough",
            Direction::Plain => "plain",
            Direction::Probe => "probe",
        }
    }
}

/// The path that a connection takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Route {
    /// The connection goes directly to the endpoint.
    Direct,
    /// Through a gateway.
    Gateway,
    /// The connection is spliced to an endpoint's inbound proxy.
    Spliced,
    /// TLS is terminated here.
    Terminated,
    /// No path: the connection was refused.
    None,
}

/// How a connection ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Verdict {
    /// Both sides closed.
    Closed,
    /// The connection failed.
    Failed,
    /// It was not authorized, or no endpoint could serve it.
    Refused,
}

impl Route {
    /// The label in dumps and metrics.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Route::Direct => "direct",
            Route::Gateway => "gateway",
            Route::Spliced => "spliced",
            Route::Terminated => "terminated",
            Route::None => "none",
        }
    }
}

impl Verdict {
    /// The label in dumps and metrics.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Verdict::Closed => "closed",
            Verdict::Failed => "failed",
            Verdict::Refused => "refused",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Ended {
    direction: Direction,
    service: String,
    route: Route,
    verdict: Verdict,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Flow {
    direction: Direction,
    service: String,
    flow: FlowWay,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum FlowWay {
    Sent,
    Received,
}

impl FlowWay {
    fn as_str(self) -> &'static str {
        match self {
            FlowWay::Sent => "sent",
            FlowWay::Received => "received",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Of {
    direction: Direction,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ProbeOf {
    cluster: String,
    address: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RefusedBy {
    reason: &'static str,
}

macro_rules! words {
    ($($kind:ty),+) => {$(
        impl EncodeLabelValue for $kind {
            fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), fmt::Error> {
                encoder.write_str(self.as_str())
            }
        }
    )+};
}
words!(Direction, Route, Verdict, FlowWay);

/// The proxy's metrics.
#[derive(Debug)]
pub(crate) struct Metrics {
    registry: Registry,
    ended: Family<Ended, Counter>,
    bytes: Family<Flow, Counter>,
    active: Family<Of, Gauge>,
    turned_away: Family<RefusedBy, Counter>,
    probes_up: Family<ProbeOf, Gauge>,
    /// Ejections of gateways and endpoints.
    pub(crate) ejections: Counter,
    /// The version of the configuration in use.
    pub(crate) config_version: Gauge,
    /// When our certificate expires, in seconds since 1970.
    pub(crate) certificate_expiry: Gauge,
    certificate_expired: Gauge,
    /// 1 while the config stream from the agent is connected.
    pub(crate) agent_connected: Gauge,
    /// The calls that violate access policies.
    pub(crate) judged: Judged,
    /// Whether the pod's connections are captured.
    pub(crate) proof: Proof,
    /// Sessions with other proxies, and their streams.
    pub(crate) sessions: Counts,
    /// Connections by service, and by the cluster at the other end.
    pub(crate) services: Arc<Mutex<Totals>>,
}

impl Metrics {
    /// Creates and registers all metrics.
    pub(crate) fn new() -> Self {
        let mut metrics = Metrics {
            registry: Registry::with_prefix("sealane_proxy"),
            ended: Family::default(),
            bytes: Family::default(),
            active: Family::default(),
            turned_away: Family::default(),
            probes_up: Family::default(),
            ejections: Counter::default(),
            config_version: Gauge::default(),
            certificate_expiry: Gauge::default(),
            certificate_expired: Gauge::default(),
            agent_connected: Gauge::default(),
            judged: Judged::default(),
            proof: Proof::default(),
            sessions: Counts::default(),
            services: Arc::default(),
        };
        let registry = &mut metrics.registry;
        registry.register("connections", "Completed connections", metrics.ended.clone());
        registry.register(
            "bytes",
            "Payload bytes transferred (ciphertext bytes in a gateway)",
            metrics.bytes.clone(),
        );
        registry.register("connections_active", "Open connections", metrics.active.clone());
        let turned_away = metrics.turned_away.clone();
        registry.register(
            "turned_away",
            "Connections dropped before they were routed to a service",
            turned_away,
        );
        registry.register(
            "probe_up",
            "1 if the last probe of a cluster succeeded",
            metrics.probes_up.clone(),
        );
        registry.register(
            "ejections",
            "Outlier ejections of gateways and endpoints",
            metrics.ejections.clone(),
        );
        registry.register(
            "config_version",
            "Version of the configuration in use",
            metrics.config_version.clone(),
        );
        let expiry = metrics.certificate_expiry.clone();
        registry.register(
            "certificate_expiry_seconds",
            "Expiry of the proxy's certificate, in Unix seconds",
            expiry,
        );
        registry.register(
            "certificate_expired",
            "1 while the proxy's certificate is expired, so that no peer accepts its connections",
            metrics.certificate_expired.clone(),
        );
        registry.register(
            "agent_connected",
            "1 while the config stream from the agent is connected",
            metrics.agent_connected.clone(),
        );
        metrics.sessions.register(registry);
        let refused = metrics.judged.refused.clone();
        registry.register("policy_refused", "Calls denied or terminated by an access policy", refused);
        registry.register(
            "policy_passed",
            "Calls allowed that an access policy would deny if it were enforced",
            metrics.judged.passed.clone(),
        );
        metrics
    }

    /// Encodes the metrics in the OpenMetrics text format.
    pub(crate) fn text(&self) -> String {
        let now = i64::try_from(sealane_trust::clock::now().0 / 1000).unwrap_or(i64::MAX);
        let end = self.certificate_expiry.get();
        self.certificate_expired.set(i64::from(end != 0 && end < now));
        let mut text = String::new();
        // Connections wait for this lock, so copy the totals and format them outside it.
        let services = self.services.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let written = encode_registry(&mut text, &self.registry).and_then(|()| {
            text.push_str(&services.text("sealane_proxy"));
            encode_eof(&mut text)
        });
        if let Err(error) = written {
            tracing::error!(%error, "cannot write metrics");
        }
        text
    }

    /// The byte counters of a connection: sent, received.
    pub(crate) fn flows(&self, direction: Direction, service: Option<&ServiceKey>) -> (Counter, Counter) {
        let of = |flow| {
            let flow = Flow { direction, service: label(service), flow };
            self.bytes.get_or_create(&flow).clone()
        };
        (of(FlowWay::Sent), of(FlowWay::Received))
    }

    /// The gauge of open connections in a direction.
    pub(crate) fn active(&self, direction: Direction) -> Gauge {
        self.active.get_or_create(&Of { direction }).clone()
    }

    /// Counts a connection that ended.
    pub(crate) fn ended(
        &self,
        direction: Direction,
        service: Option<&ServiceKey>,
        route: Route,
        verdict: Verdict,
    ) {
        self.ended.get_or_create(&Ended { direction, service: label(service), route, verdict }).inc();
    }

    /// Counts a connection that was rejected before it named a service.
    pub(crate) fn turned_away(&self, reason: &'static str) {
        self.turned_away.get_or_create(&RefusedBy { reason }).inc();
    }

    /// Records the result of a probe.
    pub(crate) fn probed(&self, cluster: &str, address: &str, up: bool) {
        let of = ProbeOf { cluster: cluster.to_owned(), address: address.to_owned() };
        self.probes_up.get_or_create(&of).set(i64::from(up));
    }

    /// Removes the series of a probe address that is gone.
    pub(crate) fn forget_probe(&self, cluster: &str, address: &str) {
        self.probes_up.remove(&ProbeOf { cluster: cluster.to_owned(), address: address.to_owned() });
    }
}

fn label(service: Option<&ServiceKey>) -> String {
    service.map(ToString::to_string).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_counted_is_scraped() {
        let metrics = Metrics::new();
        let service = ServiceKey::parse("shop/cart").unwrap();
        metrics.flows(Direction::Gateway, Some(&service)).0.inc_by(7);
        metrics.ended(Direction::Outbound, Some(&service), Route::Gateway, Verdict::Closed);
        metrics.probed("west", "127.0.0.1:1", true);
        let text = metrics.text();
        for line in [
            "sealane_proxy_bytes_total{direction=\"gateway\",service=\"shop/cart\",flow=\"sent\"} 7",
            "sealane_proxy_connections_total{direction=\"outbound\",service=\"shop/cart\",route=\"gateway\",verdict=\"closed\"} 1",
            "sealane_proxy_probe_up{cluster=\"west\",address=\"127.0.0.1:1\"} 1",
            "sealane_proxy_ejections_total 0",
            "sealane_proxy_agent_connected 0",
            "sealane_proxy_certificate_expired 0",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} in\n{text}");
        }
        assert!(text.contains("# TYPE sealane_proxy_service_connections counter"), "{text}");
        assert!(text.ends_with("# EOF\n"), "{text}");
        metrics.certificate_expiry.set(1);
        assert!(metrics.text().lines().any(|l| l == "sealane_proxy_certificate_expired 1"));
    }
}
