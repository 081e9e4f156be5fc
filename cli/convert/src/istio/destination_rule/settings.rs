//! Translates the `trafficPolicy` of a host or a subset to fields of a TrafficPolicy.

use crate::field::{Field, InputObject};
use crate::inventory::ServiceRef;
use crate::manifest::{SettingPath, check_manifest};
use crate::traffic_policy::policy_manifest;
use serde_json::{Value, json};
use std::cell::Cell;
use std::collections::BTreeMap;

/// The defaults of Envoy.
const DEFAULT_CONSECUTIVE_5XX: u32 = 5;
const DEFAULT_BUDGET_PERCENT: f64 = 20.0;

type Settings = Vec<(SettingPath, Value)>;

/// The parts of a `trafficPolicy`. A subset inherits or replaces each one whole.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SectionKind {
    LoadBalancer,
    ConnectionPool,
    OutlierDetection,
    RetryBudget,
}

impl SectionKind {
    pub(super) const ALL: [Self; 4] =
        [Self::LoadBalancer, Self::ConnectionPool, Self::OutlierDetection, Self::RetryBudget];
}

pub(super) struct Section<'a> {
    kind: SectionKind,
    pub(super) source: Field<'a>,
    pub(super) settings: Settings,
    /// Whether Istio would apply it to any call.
    pub(super) is_used: Cell<bool>,
}

impl<'a> Section<'a> {
    fn read(policy: &Field<'a>, kind: SectionKind, service: &ServiceRef) -> Option<Self> {
        let (name, translate): (_, fn(&Field<'_>) -> Settings) = match kind {
            SectionKind::LoadBalancer => ("loadBalancer", affinity),
            SectionKind::ConnectionPool => ("connectionPool", request_limits),
            SectionKind::OutlierDetection => ("outlierDetection", ejection),
            SectionKind::RetryBudget => ("retryBudget", retry_budget),
        };
        let source = Some(policy.get(name)).filter(Field::is_set)?;
        let settings = translate(&source);
        // An error removes the subsets' Services, so it must be known before routes refer to them.
        check_manifest(&source, &policy_manifest(service, settings.iter().cloned()));
        Some(Section { kind, source, settings, is_used: Cell::new(false) })
    }
}

pub(super) struct TrafficSettings<'a> {
    pub(super) source: &'a InputObject,
    /// The sections of each listed port, and under `None` those of all other ports.
    by_port: BTreeMap<Option<u16>, Vec<Section<'a>>>,
}

impl<'a> TrafficSettings<'a> {
    pub(super) fn read(policy: &Field<'a>, service: &ServiceRef) -> Self {
        let sections = |policy: &Field<'a>| -> Vec<_> {
            policy.get("tls").get("mode").accept_if(&["ISTIO_MUTUAL"]);
            SectionKind::ALL.into_iter().filter_map(|kind| Section::read(policy, kind, service)).collect()
        };
        let mut by_port = BTreeMap::from([(None, sections(policy))]);
        for item in policy.get("portLevelSettings").items() {
            by_port.entry(item.get("port").get("number").integer()).or_insert_with(|| sections(&item));
        }
        TrafficSettings { source: policy.object, by_port }
    }

    pub(super) fn has_port(&self, port: Option<u16>) -> bool {
        port.is_some() && self.by_port.contains_key(&port)
    }

    /// A listed port inherits no section.
    pub(super) fn section(&self, port: Option<u16>, kind: SectionKind) -> Option<&Section<'a>> {
        self.by_port.get(&port).or(self.by_port.get(&None))?.iter().find(|section| section.kind == kind)
    }

    pub(super) fn sections(&self) -> impl Iterator<Item = &Section<'a>> {
        self.by_port.values().flatten()
    }
}

fn affinity(balancer: &Field<'_>) -> Settings {
    balancer.get("simple").accept_if(&["LEAST_REQUEST", "LEAST_CONN", "UNSPECIFIED"]);
    let hash = balancer.get("consistentHash");
    let cookie = hash.get("httpCookie");
    let (name, value) = if let Some(name) = hash.get("httpHeaderName").text() {
        ("header", json!(name))
    } else if let Some(name) = cookie.get("name").text() {
        session_cookie(&cookie, name).map_or(("cookie", json!(name)), |settings| ("sessionCookie", settings))
    } else if hash.get("useSourceIp").flag() {
        ("clientAddress", json!(true))
    } else {
        return Vec::new();
    };
    vec![(["affinity", name], value)]
}

/// The `sessionCookie` for an `httpCookie`; `None` without a `ttl`, because Istio then sets no cookie.
fn session_cookie(cookie: &Field<'_>, name: &str) -> Option<Value> {
    let ttl = cookie.get("ttl");
    let seconds = ttl.millis()?.div_ceil(1000).min(u32::MAX.into());
    ttl.warn(format!(
        "becomes sessionCookie, which overwrites other values of {name}: if the application sets that cookie, use affinity.cookie"
    ));
    let mut settings = json!({"name": name});
    if seconds > 0 {
        settings["maxAgeSeconds"] = json!(seconds);
    }
    cookie.get("path").accept_if(&["/"]);
    for attribute in cookie.get("attributes").items() {
        let is_named =
            |name| attribute.peek()["name"].as_str().is_some_and(|it| it.eq_ignore_ascii_case(name));
        if is_named("Secure") {
            settings["secure"] = json!(true);
        }
        if is_named("Secure") || is_named("HttpOnly") {
            attribute.accept();
        }
    }
    Some(settings)
}

/// Envoy refuses a request above `http2MaxRequests` at once. It queues only those that wait for a connection.
fn request_limits(pool: &Field<'_>) -> Settings {
    let limit = |field: &Field<'_>| {
        let number = field.integer::<u32>().filter(|number| *number > 0)?;
        let limit = u16::try_from(number).inspect_err(|_| field.warn(format!("is lowered to {}", u16::MAX)));
        Some(limit.unwrap_or(u16::MAX))
    };
    let (http, connections) = (pool.get("http"), pool.get("tcp").get("maxConnections"));
    let (most, pending) = match (limit(&connections), limit(&http.get("http2MaxRequests"))) {
        (Some(most), requests) if requests.is_none_or(|requests| most < requests) => {
            connections.warn("becomes maxRequests, which limits concurrent requests, not connections");
            (most, limit(&http.get("http1MaxPendingRequests")).unwrap_or(u16::MAX))
        }
        (_, Some(most)) => (most, 0),
        (_, None) => return Vec::new(),
    };
    vec![(["circuitBreaker", "maxRequests"], json!(most)), (["circuitBreaker", "maxPending"], json!(pending))]
}

/// `consecutiveGatewayErrors` stays unread, because `consecutiveErrors` would count the status 500 too.
fn ejection(detection: &Field<'_>) -> Settings {
    let errors = match detection.get("consecutive5xxErrors").integer().unwrap_or(DEFAULT_CONSECUTIVE_5XX) {
        0 => {
            detection
                .warn("ejects no pod for its responses, but the load balancer still avoids a pod that fails");
            u32::MAX
        }
        errors => {
            detection.warn("also counts 429, may eject any share of the pods, and does not turn on locality load balancing");
            errors
        }
    };
    vec![(["circuitBreaker", "consecutiveErrors"], json!(errors))]
}

fn retry_budget(budget: &Field<'_>) -> Settings {
    budget.warn("becomes a share of the requests of ten seconds, not of the concurrent ones");
    let percent = budget.get("percent").number().unwrap_or(DEFAULT_BUDGET_PERCENT);
    vec![(["retries", "budgetPercent"], json!(percent.round() as u64))]
}
