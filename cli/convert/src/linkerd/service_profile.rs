//! A ServiceProfile becomes HTTPRoutes, and its retry budget a TrafficPolicy.

use crate::field::{Field, InputObject};
use crate::matches::{Overlap, RequestMatch, TextMatch};
use crate::output::Output;
use crate::routes::{RouteParent, Rule, SERVER_ERRORS, set_weights};
use sealane_route::limits::MAX_RETRIES;
use serde_json::{Value, json};

/// The most alternatives of one condition. `all` multiplies them.
const MAX_ALTERNATIVES: usize = 64;

pub(super) fn convert<'a>(output: &mut Output<'a>, object: &'a InputObject) {
    let spec = object.traffic_spec();
    let Some(service) = output.inventory.resolve_host(&object.name, &object.namespace) else {
        spec.accept();
        return spec.warn("is not converted: its name is not that of a Service of the cluster");
    };
    let budget = spec.get("retryBudget");
    if let Some(ratio) = budget.get("retryRatio").number() {
        output.set_policy(
            &budget,
            &service,
            ["retries", "budgetPercent"],
            json!((ratio * 100.0).round() as u64),
        );
    }
    if let Some(least) = budget.get("minRetriesPerSecond").integer::<u32>() {
        output.set_policy(&budget, &service, ["retries", "minPerSecond"], json!(least));
    }
    budget.get("ttl").accept_if(&["10s"]);
    let routes = spec.get("routes").items();
    if routes.is_empty() && spec.get("dstOverrides").items().is_empty() {
        return;
    }
    for parent in output.http_parents(&spec, &service, &object.namespace) {
        let backends = backends(output, &spec, &parent);
        let mut rules: Vec<_> = routes.iter().map(|route| rule(route, backends.clone())).collect();
        rules.push(Rule::for_all_requests(&spec.get("routes"), backends));
        output.add_http_routes(&parent, rules);
    }
}

fn backends<'a>(output: &mut Output<'a>, spec: &Field<'a>, parent: &RouteParent) -> Vec<Value> {
    let overrides = spec.get("dstOverrides").items();
    if overrides.is_empty() {
        return vec![output.backend(spec, parent, &parent.service, parent.port)];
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
    rule.fields["timeouts"] = json!({"request": route.get("timeout").duration()});
    if route.get("isRetryable").flag() {
        // Linkerd retries until the budget is spent.
        rule.fields["retry"] = json!({"attempts": MAX_RETRIES, "codes": SERVER_ERRORS});
    }
    rule
}

/// The matches of a condition, of which a request must meet one; `None` if matches cannot express it.
fn alternatives(condition: &Field<'_>) -> Option<Vec<RequestMatch>> {
    let (regex, any) = (condition.get("pathRegex"), condition.get("any").items());
    let path = regex.text().and_then(|text| TextMatch::regex(&regex, text));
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
