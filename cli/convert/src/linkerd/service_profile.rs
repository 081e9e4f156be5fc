//! A ServiceProfile becomes routes, and its retry budget a TrafficPolicy.

use crate::field::{Field, InputObject};
use crate::inventory::ServiceRef;
use crate::matches::{Overlap, RequestMatch, TextMatch};
use crate::output::Output;
use crate::protocol::PortProtocol;
use crate::retries::SERVER_ERRORS;
use crate::routes::{RouteParent, Rule, set_weights, widened_timeout};
use sealane_route::limits::{MAX_REGEX_LENGTH, MAX_RETRIES};
use sealane_route::matches::Pattern;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The most alternatives of one condition. `all` multiplies them.
const MAX_ALTERNATIVES: usize = 64;

/// The profiles with routes or `dstOverrides`, by their Service and their own namespace. Where one applies, Linkerd ignores the
/// Service's routes and annotations.
pub(super) struct ActiveProfiles<'a>(BTreeMap<(ServiceRef, String), &'a InputObject>);

impl ActiveProfiles<'_> {
    /// The profile for the callers in `namespace`.
    pub(super) fn find(&self, service: &ServiceRef, namespace: &str) -> Option<&InputObject> {
        [namespace, &service.namespace]
            .into_iter()
            .find_map(|it| self.0.get(&(service.clone(), it.to_owned())).copied())
    }
}

pub(super) fn convert<'a>(output: &mut Output<'a>) -> ActiveProfiles<'a> {
    let mut active = BTreeMap::new();
    for object in output.inventory.all("linkerd.io", "ServiceProfile") {
        let spec = object.traffic_spec();
        let service = output.inventory.resolve_host(&object.name, &object.namespace);
        let Some(service) = service.filter(|_| object.name.contains(".svc.")) else {
            spec.accept();
            spec.warn("is not converted: its name is not the fully qualified name of a Service");
            continue;
        };
        convert_budget(output, &spec.get("retryBudget"), &service);
        if !spec.get("routes").items().is_empty() || !spec.get("dstOverrides").items().is_empty() {
            convert_routes(output, &spec, &service);
            active.insert((service, object.namespace.clone()), object);
        }
    }
    ActiveProfiles(active)
}

fn convert_budget<'a>(output: &mut Output<'a>, budget: &Field<'a>, service: &ServiceRef) {
    if budget.is_set() && budget.object.namespace != service.namespace {
        budget.warn(format!(
            "applies to the callers of all namespaces, because a TrafficPolicy is in that of {service}"
        ));
    }
    if let Some(ratio) = budget.get("retryRatio").number() {
        output.set_policy(
            budget,
            service,
            ["retries", "budgetPercent"],
            json!((ratio * 100.0).round() as u64),
        );
    }
    if let Some(least) = budget.get("minRetriesPerSecond").integer::<u32>() {
        output.set_policy(budget, service, ["retries", "minPerSecond"], json!(least));
    }
    budget.get("ttl").accept_if(&["10s"]);
}

fn convert_routes<'a>(output: &mut Output<'a>, spec: &Field<'a>, service: &ServiceRef) {
    let (routes, namespace) = (spec.get("routes").items(), &spec.object.namespace);
    if !spec.get("dstOverrides").items().is_empty() {
        output.add_tcp_routes(spec, service, namespace, |output, parent| backends(output, spec, parent));
    }
    let parents = match routes.is_empty() {
        true => output.parents(spec, service, namespace, PortProtocol::is_http),
        false => output.http_parents(spec, service, namespace),
    };
    for parent in parents {
        let backends = backends(output, spec, &parent);
        let mut rules: Vec<_> = routes.iter().map(|route| rule(route, backends.clone())).collect();
        rules.push(Rule::for_all_requests(&spec.get("routes"), backends));
        output.add_http_routes(&parent, rules);
    }
}

fn backends<'a>(output: &mut Output<'a>, spec: &Field<'a>, parent: &RouteParent) -> Vec<Value> {
    let overrides = spec.get("dstOverrides").items();
    if overrides.is_empty() {
        return Vec::from_iter(
            parent.service().map(|service| output.backend(spec, parent, service, parent.port)),
        );
    }
    let mut backends = Vec::new();
    for item in overrides {
        let authority = item.get("authority").required_text().unwrap_or_default();
        let (host, port) = authority
            .split_once(':')
            .map_or((authority, parent.port), |(host, port)| (host, port.parse().ok()));
        let weight = item.get("weight").number().unwrap_or(0.0);
        match output.inventory.resolve_host(host, &spec.object.namespace) {
            Some(service) => backends.push((output.backend(&item, parent, &service, port), weight)),
            None => item.fail("is not a Service of the cluster"),
        }
    }
    set_weights(backends)
}

fn rule<'a>(route: &Field<'a>, backends: Vec<Value>) -> Rule<'a> {
    route.allow_only(&["name", "condition", "responseClasses", "isRetryable", "timeout"]);
    route.get("name").accept();
    let condition = route.get("condition");
    let matches = alternatives(&condition).filter(|_| condition.unread().is_empty()).unwrap_or_else(|| {
        condition.warn("is no match of an HTTPRoute, so its route is left out");
        Vec::new()
    });
    let mut rule = Rule::new(route, matches, backends);
    rule.fields["timeouts"] = json!({"request": widened_timeout(&route.get("timeout"))});
    if route.get("isRetryable").flag() {
        // Linkerd retries until the budget is spent.
        rule.fields["retry"] = json!({"attempts": MAX_RETRIES, "codes": SERVER_ERRORS});
    }
    rule
}

/// The matches of a condition, of which a request must meet one; `None` if matches cannot express it.
fn alternatives(condition: &Field<'_>) -> Option<Vec<RequestMatch>> {
    let (regex, any) = (condition.get("pathRegex"), condition.get("any").items());
    let path = regex.text().and_then(|text| TextMatch::regex(&regex, &whole_path(text.trim())));
    let mut found = RequestMatch::of_path(path).for_methods(condition.get("method").text().as_slice());
    let mut required: Vec<Vec<RequestMatch>> =
        condition.get("all").items().iter().map(alternatives).collect::<Option<_>>()?;
    if !any.is_empty() {
        required.push(any.iter().map(alternatives).collect::<Option<Vec<_>>>()?.concat());
    }
    for others in required {
        let mut both = Vec::new();
        for overlap in found.iter().flat_map(|own| others.iter().map(|other| own.overlap(other))) {
            match overlap {
                Overlap::Disjoint => {}
                Overlap::Exactly(matched) if both.len() < MAX_ALTERNATIVES => both.push(matched),
                _ => return None,
            }
        }
        found = both;
    }
    Some(found)
}

/// Linkerd adds anchors without a group, so they bind only the first and the last branch of `/a|/b`.
fn whole_path(regex: &str) -> String {
    // A bar is outside all groups and classes if the text before it is a complete expression.
    let mut bars = regex.match_indices('|').take_while(|(at, _)| *at < MAX_REGEX_LENGTH);
    match bars.any(|(at, _)| Pattern::try_from(regex[..at].to_owned()).is_ok()) {
        true => format!(".*(?:^{regex}$).*"),
        false => regex.to_owned(),
    }
}
