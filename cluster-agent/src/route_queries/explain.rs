//! Matches a described request against the routes of a Service or an import, and gives each rule's verdict.

use super::shares::{TrafficModel, rule_name};
use super::why_not_applied;
use sealane_api::routes::{ExplainedRequest, MatchedPort, MatchedRoutes, RuleVerdict};
use sealane_core::name::{Namespace, ServiceKey};
use sealane_route::kind::ObjectKind;
use sealane_route::matcher::RouteMatcher;
use sealane_route::matches::{DescribedRequest, RouteRequest};
use sealane_route::object::{Target, TargetKind};
use sealane_route::table::{Backend, PortRoutes, Rule};

pub(super) fn explain(
    model: TrafficModel<'_>,
    service: &str,
    request: ExplainedRequest,
) -> Result<MatchedRoutes, String> {
    let ExplainedRequest { method, path, headers, port, caller_namespace, local } = request;
    let service = ServiceKey::parse(service).map_err(|error| error.to_string())?;
    let caller = caller_namespace.as_deref().map(Namespace::parse).transpose().map_err(|e| e.to_string())?;
    let parent = Target { kind: if local { TargetKind::Service } else { TargetKind::Import }, service };
    let Some(mut ports) = model.ports(&parent) else {
        let hint = if local { "" } else { "; for the cluster's own Service, add --local" };
        return Err(format!("there is no {parent}{hint}"));
    };
    if let Some(port) = port.filter(|port| !ports.any(|other| other.port == *port)) {
        return Err(format!("{parent} has no TCP port {port}"));
    }
    let request = DescribedRequest { method, target: path, headers };
    let routing = model.tables.routing_for(&parent, caller.as_ref());
    let routed = routing.into_iter().flat_map(|routing| &routing.ports);
    let routed = routed.filter(|(number, _)| port.is_none_or(|port| port == **number));
    let received = if local { Vec::new() } else { model.tables.received_for(&parent.service) };
    let notes = received.iter().map(|status| match why_not_applied(status) {
        None => format!("{} comes from {}", status.key, status.sender),
        Some(why) => format!("{} from {} does not apply: {why}", status.key, status.sender),
    });
    Ok(MatchedRoutes {
        parent: parent.to_string(),
        policy: routing.and_then(|routing| routing.policy.as_ref()).map(|policy| policy.name.clone()),
        notes: notes.collect(),
        ports: routed.map(|(port, routes)| match_port(model, *port, routes, &request)).collect(),
    })
}

fn match_port(
    model: TrafficModel<'_>,
    port: u16,
    routes: &PortRoutes,
    request: &DescribedRequest,
) -> MatchedPort {
    let (matcher, kind) = (RouteMatcher::new(routes.clone()), routes.kind);
    let (selected, rules) =
        if kind.is_http() { match_request(&matcher, request) } else { match_connection(&matcher, request) };
    let outcome = match selected {
        None if kind == ObjectKind::GrpcRoute => "no rule matches, so the call fails".to_owned(),
        None if kind.is_http() => "no rule matches, so the response is 404".to_owned(),
        None => "no rule matches, so the connection is closed".to_owned(),
        Some(rule) if rule.filters.redirect.is_some() => format!("{} redirects it", rule_name(kind, rule)),
        Some(rule) if rule.pick_backend(0).is_none() => {
            format!("{} matches, but has no backend with a weight, so it fails", rule_name(kind, rule))
        }
        Some(rule) => format!("{} matches", rule_name(kind, rule)),
    };
    MatchedPort {
        port,
        rules,
        outcome,
        backends: selected.map(|rule| model.of_rule(rule)).unwrap_or_default(),
    }
}

type Verdicts<'a> = (Option<&'a Rule<Backend>>, Vec<RuleVerdict>);

fn match_request<'a>(matcher: &'a RouteMatcher, request: &DescribedRequest) -> Verdicts<'a> {
    let (mut selected, mut verdicts) = (None, Vec::new());
    for candidate in matcher.by_precedence() {
        let (is_selected, reason) = match candidate.matched.check(request) {
            Err(mismatch) => (false, mismatch.to_string()),
            Ok(()) if selected.is_some() => (false, "it matches, but has a lower precedence".to_owned()),
            Ok(()) => (true, "it matches".to_owned()),
        };
        selected = selected.or(is_selected.then_some(candidate.rule));
        let rule = rule_name(matcher.routes().kind, candidate.rule);
        verdicts.push(RuleVerdict { rule, selected: is_selected, reason });
    }
    (selected, verdicts)
}

/// For a TLSRoute, the header `host` stands for the server name.
fn match_connection<'a>(matcher: &'a RouteMatcher, request: &DescribedRequest) -> Verdicts<'a> {
    let host = request.header("host").map(|host| String::from_utf8_lossy(&host).into_owned());
    let selected = matcher.find_for_connection(host.as_deref());
    let verdict = |rule: &Rule<Backend>| {
        let is_selected = selected.is_some_and(|selected| std::ptr::eq(selected, rule));
        let reason = match (is_selected, rule.server_names.as_slice()) {
            (true, _) => "it takes the whole connection".to_owned(),
            (false, []) => "it has a lower precedence".to_owned(),
            (false, names) => format!("it is not the best match for the server name: {}", names.join(", ")),
        };
        RuleVerdict { rule: rule_name(matcher.routes().kind, rule), selected: is_selected, reason }
    };
    (selected, matcher.routes().rules.iter().map(verdict).collect())
}
