//! Explains where this cluster's sidecars send the traffic for a service: all of it, or one described request.

use super::error::TrafficQueryError;
use super::shares::{TrafficModel, reachable_rules, rule_name};
use super::why_not_applied;
use sealane_api::agent_routes::RouteAnswer;
use sealane_api::routes::{
    ExplainedRequest, MatchedPort, MatchedRoutes, PortShares, RuleVerdict, ServiceShares,
};
use sealane_core::model::service::TrafficPolicy;
use sealane_core::name::{Namespace, ServiceKey};
use sealane_route::filter::Filters;
use sealane_route::kind::ObjectKind;
use sealane_route::matcher::RouteMatcher;
use sealane_route::matches::{DescribedRequest, RouteRequest};
use sealane_route::object::{Target, TargetKind};
use sealane_route::redact::ConfigSharing;
use sealane_route::table::{ActivePolicy, Backend, PortRoutes, Rule};
use std::collections::BTreeSet;

/// The shares of every port and rule of an import.
pub(super) fn shares(model: TrafficModel<'_>, service: &str) -> Result<RouteAnswer, TrafficQueryError> {
    let parent = Target { kind: TargetKind::Import, service: ServiceKey::parse(service)? };
    let (numbers, mut ports, mut routes) = (port_numbers(model, &parent)?, Vec::new(), BTreeSet::new());
    for caller in std::iter::once(None).chain(model.tables.consumer_namespaces(&parent).map(Some)) {
        ports.extend(numbers.iter().map(|&port| PortShares {
            port,
            caller_namespace: caller.map(ToString::to_string),
            rules: model.of_port(&parent, caller, port),
        }));
        for port in
            model.tables.routing_for(&parent, caller).into_iter().flat_map(|routing| routing.ports.values())
        {
            routes.extend(reachable_rules(port).map(|rule| format!("{} {}", port.kind.as_str(), rule.route)));
        }
    }
    let policy = model
        .tables
        .routing_for(&parent, None)
        .and_then(|routing| Some(routing.policy.as_ref()?.name.clone()));
    Ok(RouteAnswer::Shares {
        shares: ServiceShares {
            routes: routes.into_iter().collect(),
            policy,
            notes: notes(model, &parent),
            ports,
        },
        findings: model
            .tables
            .findings_for(&parent)
            .iter()
            .map(|finding| (&model.shared(finding)).into())
            .collect(),
    })
}

/// The rule that takes a request on each port, and its shares.
pub(super) fn explain(
    model: TrafficModel<'_>,
    service: &str,
    request: ExplainedRequest,
) -> Result<MatchedRoutes, TrafficQueryError> {
    let ExplainedRequest { method, path, headers, port, caller_namespace, local, .. } = request;
    let caller = caller_namespace.as_deref().map(Namespace::parse).transpose()?;
    let kind = if local { TargetKind::Service } else { TargetKind::Import };
    let parent = Target { kind, service: ServiceKey::parse(service)? };
    let numbers = port_numbers(model, &parent)?;
    if let Some(port) = port.filter(|port| !numbers.contains(port)) {
        return Err(TrafficQueryError::NoPort(parent, port));
    }
    let request = DescribedRequest { method, target: path, headers };
    let routing = model.routing(&parent, caller.as_ref());
    let routing = routing.as_deref();
    let policy = routing.and_then(|routing| routing.policy.as_ref());
    let mut matched = MatchedRoutes {
        parent: parent.to_string(),
        policy: policy.map(|policy| policy.name.clone()),
        notes: notes(model, &parent),
        ports: Vec::new(),
        unrouted_ports: Vec::new(),
        consumer_namespaces: model.tables.consumer_namespaces(&parent).map(ToString::to_string).collect(),
    };
    for port in numbers.into_iter().filter(|number| port.is_none_or(|port| port == *number)) {
        if let Some(routes) = routing.and_then(|routing| routing.ports.get(&port)) {
            let (explained, rule) = match_port(model, port, routes, &request);
            matched.ports.push(explained);
            matched
                .notes
                .extend(rule.into_iter().flat_map(|rule| fault_notes(policy, port, rule.name.as_deref())));
        } else {
            let (outcome, backends) = ("no route applies".to_owned(), vec![model.of_parent(&parent, port)]);
            matched.unrouted_ports.push(MatchedPort { port, rules: Vec::new(), outcome, backends });
            matched.notes.extend(fault_notes(policy, port, None));
        }
    }
    Ok(matched)
}

fn port_numbers(model: TrafficModel<'_>, parent: &Target) -> Result<Vec<u16>, TrafficQueryError> {
    let ports = model.ports(parent).ok_or_else(|| TrafficQueryError::NoParent(parent.clone()))?;
    Ok(ports.map(|port| port.port).collect())
}

/// Where an import's objects come from, and what its shares leave out.
fn notes(model: TrafficModel<'_>, parent: &Target) -> Vec<String> {
    let Some(import) =
        model.config.outbound.get(&parent.service).filter(|_| parent.kind == TargetKind::Import)
    else {
        return Vec::from_iter(model.local_name_note(&parent.service));
    };
    let origins =
        model.tables.received_for(&parent.service).into_iter().map(|status| match why_not_applied(&status) {
            None => format!("{} comes from {}", status.key, status.sender),
            Some(why) => format!("{} from {} does not apply: {why}", status.key, status.sender),
        });
    let zones = "each caller prefers the endpoints in its own zone, which these shares do not show";
    let drains = super::drain::notes(model, &parent.service);
    origins
        .chain(drains)
        .chain((import.traffic == TrafficPolicy::Zone).then(|| zones.to_owned()))
        .chain(model.local_name_note(&parent.service))
        .collect()
}

/// The faults that the policy injects into the requests of the rule with this name.
pub(super) fn fault_notes(policy: Option<&ActivePolicy>, port: u16, rule: Option<&str>) -> Vec<String> {
    let Some(policy) = policy.filter(|policy| policy.http_ports.contains(&port)) else { return Vec::new() };
    let Some(faults) = policy.spec.faults_for(rule) else { return Vec::new() };
    let delay = faults.delay.iter().map(|delay| (delay.percent, format!("a delay of {}", delay.duration)));
    let abort = faults.abort.iter().map(|abort| (abort.percent, format!("the status {}", abort.status)));
    let active = delay.chain(abort).filter(|(percent, _)| *percent > 0);
    let name = &policy.name;
    active
        .map(|(percent, fault)| {
            format!("TrafficPolicy {name} injects {fault} into {percent}% of these requests on port {port}")
        })
        .collect()
}

/// Also returns the rule, if it takes the request as HTTP.
pub(super) fn match_port<'a>(
    model: TrafficModel<'_>,
    port: u16,
    routes: &'a PortRoutes,
    request: &DescribedRequest,
) -> (MatchedPort, Option<&'a Rule<Backend>>) {
    let (matcher, kind) = (RouteMatcher::new(routes.clone()), routes.kind);
    let found = matcher.find(request).filter(|_| kind.is_http());
    let (selected, rules) = match kind.is_http() {
        true => (found.as_ref().map(|found| found.rule), request_verdicts(&matcher, request, model.sharing)),
        false => match_connection(&matcher, request, model.sharing),
    };
    let outcome = match selected {
        None if kind == ObjectKind::GrpcRoute => "no rule matches, so the request fails".to_owned(),
        None if kind.is_http() => "no rule matches, so the response is 404".to_owned(),
        None => "no rule matches, so the connection is closed".to_owned(),
        Some(rule) if rule.filters.redirect.is_some() => format!("{} redirects it", rule_name(kind, rule)),
        Some(rule) if rule.pick_backend(0).is_none() => {
            format!("{} matches, but has no backend with a weight, so it fails", rule_name(kind, rule))
        }
        Some(rule) => format!("{} matches", rule_name(kind, rule)),
    };
    let mut backends = selected.map(|rule| model.of_rule(rule)).unwrap_or_default();
    if let Some(found) = &found {
        let rewrite = |filters: &Filters<Backend>| {
            Some(filters.rewrite.as_ref()?.path.as_ref()?.apply(&found.matched.path, request))
        };
        for (share, backend) in backends.iter_mut().zip(&found.rule.backends) {
            let Some(target) = &mut share.target else { continue };
            let path = rewrite(&backend.filters).or_else(|| rewrite(&found.rule.filters));
            target.path = path.map(|path| String::from_utf8_lossy(&path).into_owned());
        }
    }
    (MatchedPort { port, rules, outcome, backends }, found.map(|found| &routes.rules[found.position]))
}

type Verdicts<'a> = (Option<&'a Rule<Backend>>, Vec<RuleVerdict>);

fn request_verdicts(
    matcher: &RouteMatcher,
    request: &DescribedRequest,
    sharing: ConfigSharing,
) -> Vec<RuleVerdict> {
    let found = matcher.find(request);
    let verdicts = matcher.by_precedence().map(|candidate| {
        let selected = found.as_ref().is_some_and(|found| std::ptr::eq(found.matched, candidate.matched));
        let reason = match candidate.matched.check(request) {
            Err(_) if sharing == ConfigSharing::NamesOnly => {
                "it does not match; this cluster does not share its rules".to_owned()
            }
            Err(mismatch) => mismatch.to_string(),
            Ok(()) if selected => "it matches".to_owned(),
            Ok(()) => "it matches, but has a lower precedence".to_owned(),
        };
        RuleVerdict { rule: rule_name(matcher.routes().kind, candidate.rule), selected, reason }
    });
    verdicts.collect()
}

/// For a TLSRoute, the header `host` stands for the server name.
fn match_connection<'a>(
    matcher: &'a RouteMatcher,
    request: &DescribedRequest,
    sharing: ConfigSharing,
) -> Verdicts<'a> {
    let host = request.header("host").map(|host| String::from_utf8_lossy(&host).into_owned());
    let selected = matcher.find_for_connection(host.as_deref());
    let verdict = |rule: &Rule<Backend>| {
        let is_selected = selected.is_some_and(|selected| std::ptr::eq(selected, rule));
        let reason = match (is_selected, rule.server_names.as_slice()) {
            (true, _) => "it takes the whole connection".to_owned(),
            (false, []) => "it has a lower precedence".to_owned(),
            (false, _) if sharing == ConfigSharing::NamesOnly => {
                "it is not the best match for the server name".to_owned()
            }
            (false, names) => format!("it is not the best match for the server name: {}", names.join(", ")),
        };
        RuleVerdict { rule: rule_name(matcher.routes().kind, rule), selected: is_selected, reason }
    };
    (selected, matcher.routes().rules.iter().map(verdict).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_route::matches::{RequestMatch, ValueMatch};

    #[test]
    fn verdicts_hide_values_and_after_the_opt_out_all_conditions() {
        let secret = vec![("key".to_owned(), ValueMatch::Exact("s3cret".to_owned()))];
        let rule = Rule {
            route: "shop/cart".to_owned(),
            index: 0,
            name: None,
            matches: vec![
                RequestMatch { headers: secret.clone(), ..RequestMatch::default() },
                RequestMatch { query: secret, ..RequestMatch::default() },
            ],
            server_names: Vec::new(),
            filters: Filters::default(),
            backends: Vec::new(),
            timeouts: Default::default(),
            retry: None,
            policies: Vec::new(),
            session_persistence: None,
        };
        let matcher = RouteMatcher::new(PortRoutes { kind: ObjectKind::HttpRoute, rules: vec![rule] });
        let request =
            DescribedRequest { method: "GET".to_owned(), target: "/".to_owned(), headers: Vec::new() };
        let reasons = |sharing| -> Vec<String> {
            request_verdicts(&matcher, &request, sharing).into_iter().map(|verdict| verdict.reason).collect()
        };
        assert_eq!(
            reasons(ConfigSharing::Details),
            [
                "the header key is missing or does not match",
                "the query parameter key is missing or does not match"
            ]
        );
        assert_eq!(
            reasons(ConfigSharing::NamesOnly),
            ["it does not match; this cluster does not share its rules"; 2]
        );
    }
}
