//! The retry, timeout and failure accrual annotations of Services and routes become fields of routes and TrafficPolicies.

use super::{POLICY, ROUTE_KINDS};
use crate::field::{Field, InputObject};
use crate::inventory::{ServiceRef, list};
use crate::manifest::{check_manifest, manifest};
use crate::output::Output;
use crate::routes::{GATEWAY_ERRORS, Rule, SERVER_ERRORS, retry_attempts, retryable_grpc_code};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const PREFIXES: [&str; 3] = ["retry.linkerd.io/", "timeout.linkerd.io/", "balancer.linkerd.io/"];
const RETRY_HTTP: &str = "retry.linkerd.io/http";
const RETRY_GRPC: &str = "retry.linkerd.io/grpc";
const RETRY_LIMIT: &str = "retry.linkerd.io/limit";
const RETRY_TIMEOUT: &str = "retry.linkerd.io/timeout";
const REQUEST_TIMEOUT: &str = "timeout.linkerd.io/request";
const RESPONSE_TIMEOUT: &str = "timeout.linkerd.io/response";
const FAILURE_ACCRUAL: &str = "balancer.linkerd.io/failure-accrual";
const MAX_FAILURES: &str = "balancer.linkerd.io/failure-accrual-consecutive-max-failures";
const DEFAULT_MAX_FAILURES: u32 = 7;

pub(super) fn convert(output: &mut Output<'_>) {
    let inventory = output.inventory;
    let routes: Vec<_> = ROUTE_KINDS.iter().flat_map(|(group, kind)| inventory.all(group, kind)).collect();
    let routed: BTreeSet<ServiceRef> = routes.iter().flat_map(|route| convert_route(output, route)).collect();
    let services = inventory.all("", "Service");
    for object in services.iter().filter(|service| has_annotations(service)) {
        let service = ServiceRef::new(&object.namespace, &object.name);
        convert_service(output, object, &service, routed.contains(&service));
    }
    for (_, annotation) in services.iter().chain(&routes).flat_map(|object| own_annotations(object)) {
        annotation.unread().iter().for_each(|field| field.warn("has no counterpart here, and is left out"));
    }
}

fn own_annotations(object: &InputObject) -> impl Iterator<Item = (&str, Field<'_>)> {
    object
        .annotations()
        .entries()
        .into_iter()
        .filter(|(name, _)| PREFIXES.iter().any(|prefix| name.starts_with(prefix)))
}

fn has_annotations(object: &InputObject) -> bool {
    own_annotations(object).next().is_some()
}

fn convert_service<'a>(
    output: &mut Output<'a>,
    object: &'a InputObject,
    service: &ServiceRef,
    has_routes: bool,
) {
    let annotations = object.annotations();
    if annotations.get(FAILURE_ACCRUAL).accept_if(&["consecutive"]) {
        let errors = annotations.get(MAX_FAILURES).integer().unwrap_or(DEFAULT_MAX_FAILURES);
        output.set_policy(
            &annotations.get(FAILURE_ACCRUAL),
            service,
            ["circuitBreaker", "consecutiveErrors"],
            json!(errors),
        );
    }
    set_grpc_retries(output, &annotations, service);
    let fields = rule_fields(&[object]);
    if !has_routes && !fields.is_empty() {
        for parent in output.http_parents(&annotations, service, &object.namespace) {
            let backend = output.backend(&annotations, &parent, service, parent.port);
            let mut rule = Rule::for_all_requests(&annotations, vec![backend]);
            fields.iter().for_each(|(name, value)| rule.fields[name] = value.clone());
            output.add_http_routes(&parent, vec![rule]);
        }
    }
}

fn set_grpc_retries<'a>(output: &mut Output<'a>, annotations: &Field<'a>, service: &ServiceRef) {
    let field = annotations.get(RETRY_GRPC);
    let Some(names) = field.text() else { return };
    let codes: Option<Vec<String>> =
        names.split(',').map(|name| retryable_grpc_code(&name.trim().to_ascii_lowercase())).collect();
    let Some(codes) = codes else { return field.fail("has an unknown gRPC status") };
    if field.object.kind != "Service" {
        field.warn(format!("applies to all calls to {service}, not only to this route"));
    }
    output.retry_grpc(&field, service, &codes, retry_attempts(&annotations.get(RETRY_LIMIT)));
}

/// The fields `timeouts` and `retry` of a rule. Each comes from the first of the objects that has annotations for it.
fn rule_fields(objects: &[&InputObject]) -> Vec<(&'static str, Value)> {
    let first_with = |names: &[&str]| {
        objects
            .iter()
            .map(|object| object.annotations())
            .find(|all| names.iter().any(|name| all.get(name).is_set()))
    };
    let (retries, timeouts) = (first_with(&[RETRY_HTTP]), first_with(&[REQUEST_TIMEOUT, RESPONSE_TIMEOUT]));
    let request = timeouts.as_ref().map(|all| all.get(REQUEST_TIMEOUT));
    let limit = request.as_ref().and_then(Field::millis).filter(|millis| *millis > 0).unwrap_or(u64::MAX);
    let attempts =
        [retries.as_ref().map(|all| all.get(RETRY_TIMEOUT)), timeouts.map(|all| all.get(RESPONSE_TIMEOUT))];
    let attempt = attempts
        .iter()
        .flatten()
        .filter(|it| it.millis().is_some_and(|millis| (1..limit).contains(&millis)))
        .min_by_key(|it| it.millis());
    let (request, attempt) = (request.and_then(|it| it.duration()), attempt.and_then(Field::duration));
    let timeouts = (request.is_some() || attempt.is_some())
        .then(|| ("timeouts", json!({"request": request, "backendRequest": attempt})));
    let retry = |all: Field<'_>| json!({"codes": http_codes(&all.get(RETRY_HTTP)), "attempts": retry_attempts(&all.get(RETRY_LIMIT)).unwrap_or(1)});
    timeouts.into_iter().chain(retries.map(|all| ("retry", retry(all)))).collect()
}

fn http_codes(field: &Field<'_>) -> BTreeSet<u16> {
    let range = |text: &str| {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        Some(first.parse::<u16>().ok()?..=last.parse().ok()?)
            .filter(|range| *range.start() >= 400 && *range.end() < 600)
    };
    let mut codes = BTreeSet::new();
    for condition in field.text().unwrap_or_default().to_ascii_lowercase().split(',').map(str::trim) {
        match (condition, range(condition)) {
            ("5xx", _) => codes.extend(SERVER_ERRORS),
            ("gateway-error", _) => codes.extend(GATEWAY_ERRORS),
            (_, Some(range)) => codes.extend(range),
            _ => field.fail(format!(
                "{condition:?} is not 5xx, gateway-error, or a status or a range from 400 to 599"
            )),
        }
    }
    codes
}

/// Prints a route again if Linkerd reads it differently than Sealane. Returns the Services that it steers for all callers.
fn convert_route<'a>(output: &mut Output<'a>, route: &'a InputObject) -> Vec<ServiceRef> {
    let (mut spec, inventory) = (route.value["spec"].clone(), output.inventory);
    let service_of = |parent: &Value| {
        Some(ServiceRef::new(
            parent["namespace"].as_str().unwrap_or(&route.namespace),
            parent["name"].as_str()?,
        ))
    };
    let parents = list(&route.value["spec"]["parentRefs"]).filter(|parent| parent["kind"] == "Service");
    let Some(first) = parents.clone().next() else { return Vec::new() };
    let services: Vec<ServiceRef> = parents.clone().filter_map(service_of).collect();
    let annotated: Vec<_> = services
        .iter()
        .filter_map(|it| inventory.service(it))
        .map(|it| it.object)
        .filter(|it| has_annotations(it))
        .collect();
    let names_core = spec.to_string().contains(r#""group":"core""#);
    if route.group == POLICY || names_core || has_annotations(route) || !annotated.is_empty() {
        let field = route.traffic_spec();
        if list(&spec["parentRefs"]).any(|parent| parent["kind"] == "Server") {
            field.fail("has a Server and a Service as parents: write a route for each");
        }
        field.accept();
        services.iter().for_each(|service| set_grpc_retries(output, &route.annotations(), service));
        if route.kind == "GRPCRoute" {
            let timeouts = annotated.iter().map(|service| service.annotations().get(REQUEST_TIMEOUT));
            timeouts.filter(Field::is_set).for_each(|timeout| {
                timeout.warn(format!("does not apply to {route}, which has no timeouts"))
            });
        }
        let fields = if route.kind == "HTTPRoute" {
            rule_fields(&[&[route], &annotated[..]].concat())
        } else {
            Vec::new()
        };
        // Linkerd sends the requests of a rule without backends to the parent.
        let own_port = || {
            inventory
                .service(services.first()?)
                .filter(|it| it.ports.len() == 1)
                .map(|it| json!(it.ports[0].number))
        };
        let own = json!([{"name": first["name"], "namespace": first["namespace"], "port": first.get("port").cloned().or_else(own_port)}]);
        spec["rules"] = if spec["rules"].is_null() { json!([{}]) } else { spec["rules"].take() };
        for rule in spec["rules"].as_array_mut().into_iter().flatten().filter(|rule| rule.is_object()) {
            if list(&rule["backendRefs"]).next().is_none()
                && !list(&rule["filters"]).any(|it| it["type"] == "RequestRedirect")
            {
                if services.len() > 1 {
                    field.fail("a rule without backends needs a route for each parent");
                }
                rule["backendRefs"] = own.clone();
            }
            for (name, value) in &fields {
                if rule[name].is_null() {
                    rule[name] = value.clone();
                }
            }
        }
        rename_core_group(&mut spec);
        let converted =
            manifest("gateway.networking.k8s.io/v1", &route.kind, (&route.namespace, &route.name), spec);
        check_manifest(&field, &converted);
        output.add(vec![route], converted);
    }
    services.into_iter().filter(|service| service.namespace == route.namespace).collect()
}

/// Linkerd calls the group of a Service `core`, or leaves it out.
fn rename_core_group(value: &mut Value) {
    if value["group"] == "core" || value["kind"] == "Service" && value["group"].is_null() {
        value["group"] = json!("");
    }
    match value {
        Value::Array(items) => items.iter_mut().for_each(rename_core_group),
        Value::Object(fields) => fields.values_mut().for_each(rename_core_group),
        _ => {}
    }
}
