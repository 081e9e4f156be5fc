//! Builds HTTPRoutes from rules of which the first that matches wins.
//!
//! In an HTTPRoute the most specific match wins. Where a later match would beat an earlier one, the earlier rule also gets the
//! intersection of both: it is at least as specific, and a tie goes to the earlier rule.

mod parent;

pub(crate) use parent::{GatewayParent, ParentTarget, RouteParent};

use crate::field::{Field, InputObject};
use crate::inventory::{ServiceRef, list};
use crate::manifest::{check_manifest, reference};
use crate::matches::{Overlap, RequestMatch, TextMatch};
use crate::output::Output;
use crate::protocol::PortProtocol;
use crate::retries::GrpcRetries;
use sealane_route::limits::MAX_REGEXES_PER_PORT;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const LATER_RULE_WINS: &str =
    "a request that also matches a later rule may go to that one, because it is more specific";

/// The limits of Gateway API's CRDs.
const MAX_RULES_PER_ROUTE: usize = 16;
const MAX_MATCHES_PER_RULE: usize = 64;
const MAX_MATCHES_PER_ROUTE: usize = 128;
const MAX_WEIGHT: f64 = 1e6;
/// Keeping the order compares all pairs of matches.
pub(crate) const MAX_MATCHES: usize = MAX_REGEXES_PER_PORT;

/// A rule of an HTTPRoute, with the field that it comes from.
#[derive(Debug, Clone)]
pub(crate) struct Rule<'a> {
    pub(crate) source: Field<'a>,
    pub(crate) matches: Vec<RequestMatch>,
    pub(crate) filters: Vec<Value>,
    /// The rule's other fields, such as `backendRefs`.
    pub(crate) fields: Value,
    pub(crate) grpc_retries: Option<GrpcRetries<'a>>,
    /// The object that delegates to the rule's.
    pub(crate) root: Option<&'a InputObject>,
    /// Whether the rule refuses its requests.
    pub(crate) restricts_access: bool,
}

impl<'a> Rule<'a> {
    pub(crate) fn new(source: &Field<'a>, matches: Vec<RequestMatch>, backends: Vec<Value>) -> Self {
        Rule {
            source: source.clone(),
            matches,
            filters: Vec::new(),
            fields: json!({"backendRefs": backends}),
            grpc_retries: None,
            root: None,
            restricts_access: false,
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
        let matches = std::mem::take(&mut self.matches);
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
            Rule { matches: vec![matched], filters, ..self.clone() }
        };
        matches.into_iter().map(rule_of).collect()
    }

    fn replaces_prefix(&self) -> bool {
        self.filters.iter().any(|filter| filter["urlRewrite"]["path"]["type"] == "ReplacePrefixMatch")
    }

    fn can_retry(&self) -> bool {
        self.fields["retry"]["attempts"] != 0 && list(&self.fields["backendRefs"]).next().is_some()
    }

    fn report_differences(&self, parent: &RouteParent) {
        self.matches.iter().for_each(|matched| matched.report_differences(&self.source));
        let adds_unavailable = self.can_retry()
            && self.fields["retry"].is_object()
            && !self.grpc_retries.as_ref().is_some_and(GrpcRetries::includes_unavailable);
        if adds_unavailable && parent.protocol == Some(PortProtocol::Http2) {
            self.source.warn("also retries gRPC calls that fail with UNAVAILABLE");
        }
        for backend in list(&self.fields["backendRefs"]) {
            for kind in ["requestHeaderModifier", "responseHeaderModifier"] {
                let filters = self.filters.iter().chain(list(&backend["filters"]));
                let changes = filters
                    .flat_map(|it| ["set", "add", "remove"].map(|action| &it[kind][action]))
                    .flat_map(list);
                let mut seen = BTreeSet::new();
                for name in changes.filter_map(|it| it.as_str().or(it["name"].as_str())) {
                    if !seen.insert(name.to_ascii_lowercase()) {
                        self.source.warn(format!(
                            "changes the header {name} more than once, perhaps in another order"
                        ));
                    }
                }
            }
        }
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
        let (set, add, remove) = (
            headers(field.get("set")),
            headers(field.get("add")),
            BTreeSet::from_iter(field.get("remove").texts()),
        );
        (set.len() + add.len() + remove.len() > 0)
            .then(|| json!({"type": kind, name: {"set": set, "add": add, "remove": remove}}))
    });
    filters.collect()
}

/// The duration of a timeout that the other mesh applies to only a part of an exchange, such as the wait for the response's head.
pub(crate) fn widened_timeout(field: &Field<'_>) -> Option<String> {
    field.duration().inspect(|_| field.warn("now runs from the request's start to the response's end, so it cuts longer streams and downloads"))
}

/// Whole weights in the same proportions, within the CRD's limit. Fractions are kept to a thousandth.
pub(crate) fn set_weights(backends: Vec<(Value, f64)>) -> Vec<Value> {
    let scale = if backends.iter().all(|(_, weight)| weight.fract() == 0.0) { 1.0 } else { 1000.0 };
    let scale = backends.iter().map(|(_, weight)| MAX_WEIGHT / weight).fold(scale, f64::min);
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
                Overlap::Exactly(both)
                    if rule.matches.iter().any(|known| wins(known) && known.covers(&both)) => {}
                Overlap::Exactly(both) if has_room && wins(&both) => rule.matches.push(both),
                _ if rule.restricts_access => rule.source.widens(LATER_RULE_WINS),
                _ => rule.source.warn(LATER_RULE_WINS),
            }
        }
        later.extend(rule.matches.iter().cloned());
    }
}

impl<'a> Output<'a> {
    /// One parent for each port of a Service that has a wanted protocol. Reports a Service that another object steers.
    pub(crate) fn parents(
        &mut self,
        field: &Field<'a>,
        service: &ServiceRef,
        namespace: &str,
        is_wanted: fn(PortProtocol) -> bool,
    ) -> Vec<RouteParent> {
        let owner = *self.route_owners.entry((service.clone(), namespace.to_owned())).or_insert(field.object);
        if !std::ptr::eq(owner, field.object) {
            field.warn(format!("gets no route: {owner} already steers {service}"));
            return Vec::new();
        }
        let any_port = RouteParent {
            target: ParentTarget::Service(service.clone()),
            port: None,
            protocol: None,
            namespace: namespace.to_owned(),
            name: service.name.clone(),
        };
        let Some(found) = self.inventory.service(service) else { return vec![any_port] };
        if !found.has_cluster_ip() {
            field.warn(format!("its routes have no effect: {service} has no cluster IP"));
        }
        let mut ports = found.protocols();
        ports.retain(|(_, protocol)| is_wanted(*protocol));
        let parents = ports.iter().map(|&(port, protocol)| {
            let name =
                if ports.len() > 1 { format!("{}-{port}", service.name) } else { service.name.clone() };
            RouteParent { port: Some(port), protocol: Some(protocol), name, ..any_port.clone() }
        });
        parents.collect()
    }

    /// The parents for HTTP rules. Reports a Service without an HTTP port.
    pub(crate) fn http_parents(
        &mut self,
        field: &Field<'a>,
        service: &ServiceRef,
        namespace: &str,
    ) -> Vec<RouteParent> {
        if let Some(found) = self.inventory.service(service) {
            let ports = found.protocols();
            if !ports.iter().any(|(_, protocol)| protocol.is_http()) {
                field
                    .fail(format!("{service} declares no HTTP port: set appProtocol to http, http2 or grpc"));
            }
            for (port, _) in ports.iter().filter(|(_, protocol)| *protocol == PortProtocol::Undeclared) {
                field.warn(format!(
                    "port {port} of {service} gets no HTTP rules: if it is HTTP, set its appProtocol"
                ));
            }
        }
        self.parents(field, service, namespace, PortProtocol::is_http)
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
            let lacking = parent.service().filter(|_| ports.is_some()).unwrap_or(original);
            field.fail_for_missing_service(lacking);
        }
        if self
            .inventory
            .service(service)
            .is_some_and(|found| found.object.value["spec"]["type"] == "ExternalName")
        {
            field
                .warn(format!("{service} is an ExternalName, and has no endpoints: name its target instead"));
        }
        if service.namespace != parent.namespace && !parent.is_consumer_route() {
            self.grant(field.object, &parent.namespace, service);
        }
        reference(service, port, &parent.namespace)
    }

    /// Adds the HTTPRoutes for rules of which the first that matches wins.
    pub(crate) fn add_http_routes(&mut self, parent: &RouteParent, mut rules: Vec<Rule<'a>>) {
        if let Some(service) = parent.service().filter(|_| rules.is_empty() || parent.is_consumer_route()) {
            // Some calls get no route, and must not get the retries of one.
            self.policy(service).grpc_retries.push(None);
        }
        let Some(first) = rules.first().map(|rule| rule.source.clone()) else { return };
        if rules.iter().map(|rule| rule.matches.len()).sum::<usize>() > MAX_MATCHES {
            return first.fail(format!("the rules have more than {MAX_MATCHES} matches"));
        }
        remove_unreachable(&mut rules);
        rules.iter().for_each(|rule| rule.report_differences(parent));
        keep_order(&mut rules);
        if rules.iter().flat_map(|rule| &rule.matches).map(RequestMatch::regex_count).sum::<usize>()
            > MAX_REGEXES_PER_PORT
        {
            return first
                .fail(format!("the rules need more than {MAX_REGEXES_PER_PORT} regular expressions"));
        }
        parent.report_unknown_ports(&first);
        if parent.protocol == Some(PortProtocol::AssumedHttp) {
            first.warn(format!(
                "the port of {} declares no protocol, and is treated as HTTP: set its appProtocol",
                parent.target
            ));
        }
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
        // The rules may come from delegates of the object that steers the Service.
        let owner = parent
            .service()
            .and_then(|it| self.route_owners.get(&(it.clone(), parent.namespace.clone())))
            .copied();
        let sources: Vec<_> = rules
            .iter()
            .flat_map(|rule| rule.root.into_iter().chain([rule.source.object]))
            .chain(owner)
            .collect();
        if let Some(service) = parent.service()
            && !sources.iter().any(|source| source.has_errors())
        {
            let policy = self.policy(service);
            policy.has_http_route = true;
            policy
                .grpc_retries
                .extend(rules.into_iter().filter(Rule::can_retry).map(|rule| rule.grpc_retries));
        }
        // Of routes of the same age, the first name in the alphabet wins a tie.
        for (at, of_route) in routes.iter().enumerate() {
            let name =
                if at == 0 { parent.name.clone() } else { format!("{}-part-{:02}", parent.name, at + 1) };
            self.add(sources.clone(), parent.route("HTTPRoute", &name, of_route));
        }
    }

    /// Adds a TCPRoute for each port of a Service that is known not to get an HTTPRoute.
    pub(crate) fn add_tcp_routes(
        &mut self,
        field: &Field<'a>,
        service: &ServiceRef,
        namespace: &str,
        backends: impl Fn(&mut Self, &RouteParent) -> Vec<Value>,
    ) {
        let parents = self.parents(field, service, namespace, |protocol| !protocol.is_http());
        for parent in parents.iter().filter(|parent| parent.port.is_some()) {
            let backends = backends(self, parent);
            self.add_connection_route(field, parent, &[], &backends);
        }
    }

    /// Adds a TLSRoute for these server names, or a TCPRoute if there are none.
    pub(crate) fn add_connection_route(
        &mut self,
        field: &Field<'a>,
        parent: &RouteParent,
        server_names: &[String],
        backends: &[Value],
    ) {
        let mut route = parent.route("TCPRoute", &parent.name, &[json!({"backendRefs": backends})]);
        if !server_names.is_empty() {
            route["kind"] = json!("TLSRoute");
            route["spec"]["hostnames"] = json!(server_names);
        }
        if backends.is_empty() && !field.object.has_errors() {
            field.fail("needs at least one backend");
        }
        parent.report_unknown_ports(field);
        if let Some(port) = parent.port.filter(|_| parent.protocol.is_some_and(PortProtocol::is_detected)) {
            field.warn(format!(
                "port {port} of {} declares no protocol, so its TCPRoute also gets HTTP connections",
                parent.target
            ));
        }
        check_manifest(field, &route);
        self.add(vec![field.object], route);
    }
}
