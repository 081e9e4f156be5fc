//! A DestinationRule becomes a Service for each subset, and a TrafficPolicy.

use crate::field::{Field, InputObject};
use crate::inventory::ServiceRef;
use crate::output::Output;
use serde_json::{Value, json};

pub(super) fn convert<'a>(output: &mut Output<'a>, object: &'a InputObject) {
    let spec = object.traffic_spec();
    let host = spec.get("host");
    let Some(service) =
        host.required_text().and_then(|host| output.inventory.resolve_host(host, &object.namespace))
    else {
        spec.accept();
        return host.warn("is not a Service of the cluster, so the object is not converted");
    };
    spec.get("exportTo").items().iter().for_each(|scope| _ = scope.accept_if(&["*"]));
    for subset in spec.get("subsets").items() {
        subset.allow_only(&["name", "labels", "trafficPolicy"]);
        if let Some(name) = subset.get("name").required_text() {
            output.add_subset(&subset, &service, name, subset.get("labels").labels());
        }
    }
    let policy = spec.get("trafficPolicy");
    if policy.is_set() && service.namespace != object.namespace {
        policy.warn(format!(
            "applies to the callers of all namespaces, because a TrafficPolicy is in that of {service}"
        ));
    }
    policy.get("tls").get("mode").accept_if(&["ISTIO_MUTUAL"]);
    convert_load_balancer(output, &policy.get("loadBalancer"), &service);
    convert_limits(output, &policy, &service);
}

fn convert_load_balancer<'a>(output: &mut Output<'a>, balancer: &Field<'a>, service: &ServiceRef) {
    balancer.get("simple").accept_if(&["LEAST_REQUEST", "LEAST_CONN", "UNSPECIFIED"]);
    let hash = balancer.get("consistentHash");
    let (header, cookie) = (hash.get("httpHeaderName"), hash.get("httpCookie").get("name"));
    if let Some(name) = header.text() {
        output.set_policy(&header, service, ["affinity", "header"], json!(name));
    } else if let Some(name) = cookie.text() {
        match session_cookie(&hash.get("httpCookie"), name) {
            Some(settings) => output.set_policy(&cookie, service, ["affinity", "sessionCookie"], settings),
            None => output.set_policy(&cookie, service, ["affinity", "cookie"], json!(name)),
        };
    } else if hash.get("useSourceIp").flag() {
        output.set_policy(&hash, service, ["affinity", "clientAddress"], json!(true));
    }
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

fn convert_limits<'a>(output: &mut Output<'a>, policy: &Field<'a>, service: &ServiceRef) {
    let positive = |field: &Field<'_>| field.integer::<u32>().filter(|number| *number > 0);
    let pool = policy.get("connectionPool");
    let (connections, requests) =
        (pool.get("tcp").get("maxConnections"), pool.get("http").get("http2MaxRequests"));
    let limits = [&requests, &connections].into_iter().filter_map(|field| Some((positive(field)?, field)));
    if positive(&connections).is_some() {
        connections.warn("becomes maxRequests, which limits concurrent requests, not connections");
    }
    if let Some((most, field)) = limits.min_by_key(|(most, _)| *most) {
        // Istio's queue has no limit by default.
        let pending = positive(&pool.get("http").get("http1MaxPendingRequests")).unwrap_or(u32::MAX);
        for (name, limit) in [("maxRequests", most), ("maxPending", pending)] {
            output.set_policy(field, service, ["circuitBreaker", name], json!(limit.min(u16::MAX.into())));
        }
    }
    let outliers = policy.get("outlierDetection");
    let mut thresholds = ["consecutive5xxErrors", "consecutiveGatewayErrors", "consecutiveErrors"]
        .into_iter()
        .map(|name| outliers.get(name));
    if let Some((errors, field)) = thresholds.find_map(|field| Some((positive(&field)?, field))) {
        output.set_policy(&field, service, ["circuitBreaker", "consecutiveErrors"], json!(errors));
    }
    let budget = policy.get("retryBudget").get("percent");
    if let Some(percent) = budget.number() {
        output.set_policy(&budget, service, ["retries", "budgetPercent"], json!(percent.round() as u64));
    }
}
