//! Builds HTTPRoutes from rules of which the first that matches wins.
//!
//! In an HTTPRoute the most specific match wins. Where a later match would beat an earlier one, the earlier rule also gets the
//! intersection of both: it is at least as specific, and a tie goes to the earlier rule.

use crate::field::Field;
use crate::inventory::ServiceRef;
use crate::manifest::{check_manifest, manifest, reference};
use crate::matches::{Overlap, RequestMatch, TextMatch};
use crate::output::Output;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The limits of Gateway API's CRDs.
const MAX_RULES_PER_ROUTE: usize = 16;
const MAX_MATCHES_PER_RULE: usize = 64;
const MAX_MATCHES_PER_ROUTE: usize = 128;
/// Keeping the order compares all pairs of matches.
const MAX_MATCHES: usize = sealane_route::limits::MAX_REGEXES_PER_PORT;
/// What other meshes call `5xx`, and `gateway-error`.
pub(crate) const SERVER_ERRORS: [u16; 5] = [500, 501, 502, 503, 504];
pub(crate) const GATEWAY_ERRORS: [u16; 3] = [502, 503, 504];

/// A rule of an HTTPRoute, with the field that it comes from.
#[derive(Debug, Clone)]
pub(crate) struct Rule<'a> {
    pub(crate) source: Field<'a>,
    pub(crate) matches: Vec<RequestMatch>,
    pub(crate) filters: Vec<Value>,
    /// The rule's other fields, such as `backendRefs`.
    pub(crate) fields: Value,
}

impl<'a> Rule<'a> {
    pub(crate) fn new(source: &Field<'a>, matches: Vec<RequestMatch>, backends: Vec<Value>) -> Self {
        Rule {
            source: source.clone(),
            matches,
            filters: Vec::new(),
            fields: json!({"backendRefs": backends}),
        }
    }

    pub(crate) fn for_all_requests(source: &Field<'a>, backends: Vec<Value>) -> Self {
        Rule::new(source, vec![RequestMatch::default()], backends)
    }

    /// Replaces the matched prefix, or the whole path of other matches. A rule that replaces a prefix may have only one match.
    pub(crate) fn rewrite(mut self, path: &Field<'a>, hostname: Option<&str>) -> Vec<Self> {
        let filter =
            |path: Value| json!({"type": "URLRewrite", "urlRewrite": {"hostname": hostname, "path": path}});
        let Some(replacement) = path.text() else {
            self.filters.extend(hostname.map(|_| filter(Value::Null)));
            return vec![self];
        };
        let rule_of = |mut matched: RequestMatch| {
            let modifier = match &matched.path {
                TextMatch::Prefix(prefix) | TextMatch::Segments(prefix) => {
                    if !prefix.is_empty() || !replacement.ends_with('/') {
                        let base = prefix.trim_end_matches('/');
                        path.warn(format!("matches and replaces whole segments: {base}/ and the paths below it, also without that slash"));
                    }
                    matched.path = TextMatch::segments(prefix);
                    json!({"type": "ReplacePrefixMatch", "replacePrefixMatch": replacement})
                }
                TextMatch::Regex(pattern)
                    if pattern.as_str().starts_with("(?i)") && pattern.as_str().ends_with(".*") =>
                {
                    path.fail("cannot replace a prefix whose letter case is ignored");
                    Value::Null
                }
                _ => json!({"type": "ReplaceFullPath", "replaceFullPath": replacement}),
            };
            let filters = self.filters.iter().cloned().chain([filter(modifier)]).collect();
            Rule { source: self.source.clone(), matches: vec![matched], filters, fields: self.fields.clone() }
        };
        self.matches.iter().cloned().map(rule_of).collect()
    }

    fn replaces_prefix(&self) -> bool {
        self.filters.iter().any(|filter| filter["urlRewrite"]["path"]["type"] == "ReplacePrefixMatch")
    }

    fn to_json(&self) -> Value {
        let mut rule = self.fields.clone();
        if self.matches != [RequestMatch::default()] || self.replaces_prefix() {
            rule["matches"] = self.matches.iter().map(RequestMatch::to_json).collect();
        }
        rule["filters"] = json!(self.filters);
        rule
    }
}

/// The filters for the fields that change the headers of the request and of the response.
pub(crate) fn header_filters(request: &Field<'_>, response: &Field<'_>) -> Vec<Value> {
    let headers = |field: Field<'_>| -> Vec<Value> {
        let header = |(name, value): (&str, Field<'_>)| {
            let text = value.text().unwrap_or_default();
            if text.matches('%').count() >= 2 {
                value.warn("is sent as it is written: Envoy's variables are not expanded");
            }
            json!({"name": name, "value": text})
        };
        field.entries().into_iter().map(header).collect()
    };
    let kinds = [
        (request, "RequestHeaderModifier", "requestHeaderModifier"),
        (response, "ResponseHeaderModifier", "responseHeaderModifier"),
    ];
    let filters = kinds.into_iter().filter_map(|(field, kind, name)| {
        let (set, add, remove) =
            (headers(field.get("set")), headers(field.get("add")), field.get("remove").texts());
        (set.len() + add.len() + remove.len() > 0)
            .then(|| json!({"type": kind, name: {"set": set, "add": add, "remove": remove}}))
    });
    filters.collect()
}

/// A gRPC status that Envoy and Linkerd can retry, by its name in a TrafficPolicy.
pub(crate) fn retryable_grpc_code(name: &str) -> Option<String> {
    let is_known =
        ["cancelled", "deadline-exceeded", "internal", "resource-exhausted", "unavailable"].contains(&name);
    is_known.then(|| name.to_ascii_uppercase().replace('-', "_"))
}

/// Reads Envoy's retry conditions as HTTP statuses and gRPC statuses.
pub(crate) fn retry_conditions<'t>(
    field: &Field<'_>,
    conditions: impl Iterator<Item = &'t str>,
) -> (BTreeSet<u16>, Vec<String>) {
    let (mut codes, mut grpc_codes) = (BTreeSet::new(), Vec::new());
    for condition in conditions.map(str::trim) {
        match (condition, condition.parse::<u16>(), retryable_grpc_code(condition)) {
            ("5xx", ..) => codes.extend(SERVER_ERRORS),
            ("gateway-error", ..) => codes.extend(GATEWAY_ERRORS),
            ("retriable-4xx", ..) => codes.extend([409]),
            // The proxy retries these by default.
            (
                "connect-failure" | "refused-stream" | "reset-before-request" | "retriable-status-codes",
                ..,
            ) => {}
            ("reset", ..) => field.warn("after a reset, only idempotent requests are retried"),
            (_, Ok(code), _) => codes.extend([code]),
            (.., Some(code)) => grpc_codes.push(code),
            _ => field.warn(format!("the condition {condition:?} has no counterpart, and is left out")),
        }
    }
    (codes, grpc_codes)
}

/// The number of retries, within the proxy's limit.
pub(crate) fn retry_attempts(field: &Field<'_>) -> Option<u32> {
    let (attempts, most) = (field.integer::<u32>()?, sealane_route::limits::MAX_RETRIES);
    if attempts > most {
        field.warn(format!("is lowered to the limit of {most}"));
    }
    Some(attempts.min(most))
}

/// Whole weights in the same proportions. Fractions are kept to a thousandth.
pub(crate) fn set_weights(backends: Vec<(Value, f64)>) -> Vec<Value> {
    let scale = if backends.iter().all(|(_, weight)| weight.fract() == 0.0) { 1.0 } else { 1000.0 };
    let with_weight = |(mut backend, weight): (Value, f64)| {
        backend["weight"] = json!((weight * scale).round() as u64);
        backend
    };
    backends.into_iter().map(with_weight).collect()
}

/// Like [`set_weights`], but the only backend gets everything, whatever its weight.
pub(crate) fn set_weights_if_several(mut backends: Vec<(Value, f64)>) -> Vec<Value> {
    if backends.len() == 1 { vec![backends.remove(0).0] } else { set_weights(backends) }
}

/// Removes the matches that an earlier one hides, and the rules that are left without any.
fn remove_unreachable(rules: &mut Vec<Rule<'_>>) {
    let mut earlier: Vec<RequestMatch> = Vec::new();
    rules.retain_mut(|rule| {
        let had_matches = !rule.matches.is_empty();
        rule.matches.retain(|matched| {
            let is_reachable = !earlier.iter().any(|other| other.covers(matched));
            earlier.extend(is_reachable.then(|| matched.clone()));
            is_reachable
        });
        if had_matches && rule.matches.is_empty() && rule.source.peek().is_object() {
            rule.source.warn("is left out: earlier rules match all its requests");
        }
        !rule.matches.is_empty()
    });
}

/// Adds the matches that make each rule win over all later ones, or reports where it cannot.
fn keep_order(rules: &mut [Rule<'_>]) {
    let mut later: Vec<RequestMatch> = Vec::new();
    for rule in rules.iter_mut().rev() {
        let written = rule.matches.clone();
        let pairs = written.iter().flat_map(|own| later.iter().map(move |other| (own, other)));
        for (own, other) in pairs.filter(|(own, other)| other.precedence() > own.precedence()) {
            let has_room = rule.matches.len() < MAX_MATCHES_PER_RULE
                && later.len() < MAX_MATCHES
                && !rule.replaces_prefix();
            let wins = |matched: &RequestMatch| matched.precedence() >= other.precedence();
            match own.overlap(other) {
                Overlap::Disjoint => {}
                Overlap::Exactly(both) if rule.matches.iter().any(|known| wins(known) && known.covers(&both)) => {}
                Overlap::Exactly(both) if has_room && wins(&both) => rule.matches.push(both),
                _ => rule.source.warn("a request that also matches a later rule may go to that one, because it is more specific"),
            }
        }
        later.extend(rule.matches.iter().cloned());
    }
}

/// The Service and the port that a route steers.
#[derive(Debug, Clone)]
pub(crate) struct RouteParent {
    pub(crate) service: ServiceRef,
    /// `None` if the input lacks the Service.
    pub(crate) port: Option<u16>,
    /// The route's namespace. If it is not the Service's, the route holds only for the callers in it.
    pub(crate) namespace: String,
    /// The route's name.
    pub(crate) name: String,
}

impl RouteParent {
    fn route(&self, kind: &str, name: &str, rules: &[Value]) -> Value {
        let version = if kind == "HTTPRoute" {
            "gateway.networking.k8s.io/v1"
        } else {
            "gateway.networking.k8s.io/v1alpha2"
        };
        let parent = reference(&self.service, self.port, &self.namespace);
        manifest(version, kind, (&self.namespace, name), json!({"parentRefs": [parent], "rules": rules}))
    }
}

impl<'a> Output<'a> {
    /// One parent for each port of a Service that is HTTP, or for each other one. Reports a Service that another object steers.
    pub(crate) fn parents(
        &mut self,
        field: &Field<'a>,
        service: &ServiceRef,
        namespace: &str,
        is_http: bool,
    ) -> Vec<RouteParent> {
        let owner = *self.route_owners.entry((service.clone(), namespace.to_owned())).or_insert(field.object);
        if !std::ptr::eq(owner, field.object) {
            field.warn(format!("gets no route: {owner} already steers {service}"));
            return Vec::new();
        }
        let ports: Vec<Option<u16>> = match self.inventory.service(service) {
            Some(found) => found
                .ports
                .iter()
                .filter(|port| port.is_http == is_http)
                .map(|port| Some(port.number))
                .collect(),
            None => vec![None],
        };
        let parent = |port: &Option<u16>| {
            let suffix = port.filter(|_| ports.len() > 1).map(|port| format!("-{port}")).unwrap_or_default();
            let name = format!("{}{suffix}", service.name);
            RouteParent { service: service.clone(), port: *port, namespace: namespace.to_owned(), name }
        };
        ports.iter().map(parent).collect()
    }

    /// The parents for HTTP rules. Reports a Service without an HTTP port.
    pub(crate) fn http_parents(
        &mut self,
        field: &Field<'a>,
        service: &ServiceRef,
        namespace: &str,
    ) -> Vec<RouteParent> {
        if self.inventory.service(service).is_some_and(|found| !found.ports.iter().any(|port| port.is_http)) {
            field.fail(format!("{service} declares no HTTP port: set appProtocol to http, http2 or grpc"));
        }
        let ports = self.inventory.service(service).into_iter().flat_map(|found| &found.ports);
        for port in ports.filter(|port| port.is_undeclared && !port.is_http) {
            field.warn(format!(
                "port {} of {service} gets no HTTP rules: if it is HTTP, set its appProtocol",
                port.number
            ));
        }
        self.parents(field, service, namespace, true)
    }

    /// A reference to a backend. Its port is the stated one, or the only one of `service`, or the parent's.
    pub(crate) fn backend(
        &mut self,
        field: &Field<'a>,
        parent: &RouteParent,
        service: &ServiceRef,
        port: Option<u16>,
    ) -> Value {
        let original = self.subset_parents.get(service).unwrap_or(service);
        let ports = self.inventory.service(original).map(|found| &found.ports[..]);
        let port = port.or(match ports {
            Some([only]) => Some(only.number),
            _ => parent.port,
        });
        match (ports, port) {
            (None, Some(port)) => {
                field.warn(format!("the input lacks {original}: check that it has the port {port}"))
            }
            (Some(ports), Some(port)) if ports.iter().all(|it| it.number != port) => {
                field.fail(format!("{original} has no port {port}"))
            }
            _ => {}
        }
        if port.is_none() {
            let lacking = if ports.is_none() { original } else { &parent.service };
            field.fail(format!("needs the ports of {lacking}: add it to the input"));
        }
        if service.namespace != parent.namespace && parent.namespace == parent.service.namespace {
            self.grant(field.object, &parent.namespace, service);
        }
        reference(service, port, &parent.namespace)
    }

    /// Adds the HTTPRoutes for rules of which the first that matches wins.
    pub(crate) fn add_http_routes(&mut self, parent: &RouteParent, mut rules: Vec<Rule<'a>>) {
        let Some(first) = rules.first().map(|rule| rule.source.clone()) else { return };
        if rules.iter().map(|rule| rule.matches.len()).sum::<usize>() > MAX_MATCHES {
            return first.fail(format!("the rules have more than {MAX_MATCHES} matches"));
        }
        remove_unreachable(&mut rules);
        keep_order(&mut rules);
        let (mut routes, mut match_count) = (Vec::<Vec<Value>>::new(), 0);
        for rule in &rules {
            if rule.matches.len() > MAX_MATCHES_PER_RULE {
                rule.source.fail(format!("has more than {MAX_MATCHES_PER_RULE} matches"));
            }
            let converted = rule.to_json();
            check_manifest(
                &rule.source,
                &parent.route("HTTPRoute", &parent.name, std::slice::from_ref(&converted)),
            );
            match_count += rule.matches.len();
            match routes
                .last_mut()
                .filter(|last| last.len() < MAX_RULES_PER_ROUTE && match_count <= MAX_MATCHES_PER_ROUTE)
            {
                Some(last) => last.push(converted),
                None => {
                    routes.push(vec![converted]);
                    match_count = rule.matches.len();
                }
            }
        }
        // Of routes of the same age, the first name in the alphabet wins a tie.
        for (at, of_route) in routes.iter().enumerate() {
            let name =
                if at == 0 { parent.name.clone() } else { format!("{}-part-{:02}", parent.name, at + 1) };
            self.add(
                rules.iter().map(|rule| rule.source.object).collect(),
                parent.route("HTTPRoute", &name, of_route),
            );
        }
    }

    pub(crate) fn add_tcp_route(&mut self, field: &Field<'a>, parent: &RouteParent, backends: &[Value]) {
        let route = parent.route("TCPRoute", &parent.name, &[json!({"backendRefs": backends})]);
        check_manifest(field, &route);
        self.add(vec![field.object], route);
    }
}
