//! Explains what this cluster's Gateways do with an outside client's request. The proxies' own router decides. Pure.

#[cfg(test)]
mod tests;

use super::access::describe;
use super::explain::{fault_notes, match_port};
use super::shares::TrafficModel;
use crate::ingress_findings::{certificate_finding, certificates, object_findings, workload_of};
use sealane_agent_ingress::inputs::ObjectName;
use sealane_agent_ingress::output::{TranslatedGateway, Translation};
use sealane_api::access::AccessVerdict;
use sealane_api::ingress::{
    ClientAccess, ClusterGateways, GatewayExplanation, ListenerCertificate, UrlRequest,
};
use sealane_api::routes::{MatchedPort, RuleVerdict};
use sealane_core::diagnostics::findings::FindingKind;
use sealane_core::text::name_list;
use sealane_core::time::Millis;
use sealane_ingress::config::{BackendRoots, Listener, ListenerProtocol};
use sealane_ingress::request::{NormalizedRequest, host_name};
use sealane_ingress::route_policies::{GatewayAccess, ProtectedRules};
use sealane_ingress::router::Handshake;
use sealane_ingress::router::{Decision, ListenerRoutes, RequestAddress, Router, index_tables};
use sealane_route::access::{AccessRestriction, AccessTable, OutsideClient};
use sealane_route::matcher::MatchedRule;
use sealane_route::matcher::RouteMatcher;
use sealane_route::matches::{DescribedRequest, RouteRequest};
use sealane_route::object::{Target, TargetKind};
use sealane_route::redact::ConfigSharing;
use sealane_route::table::{Backend, Rule};
use sealane_trust::clock::rfc3339;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The maximum number of Gateways, and of notes, in one answer.
const MAX_ENTRIES: usize = 16;
/// The maximum number of listed rules that do not take the request.
const MAX_OTHER_RULES: usize = 50;

pub(super) fn explain(
    model: TrafficModel<'_>,
    translation: &Translation,
    url: &UrlRequest,
    now: Millis,
) -> ClusterGateways {
    let host = host_name(url.host.as_bytes()).unwrap_or_default();
    let mut notes =
        Vec::from_iter(object_findings(translation).map(|finding| model.shared(&finding).to_string()));
    let mut gateways = Vec::new();
    for (name, gateway) in &translation.gateways {
        let hosts = gateway.virtual_hosts.iter().filter(|(key, _)| key.hostname.matches(&host));
        let tables = Vec::from_iter(hosts.map(|(key, routes)| (key, index_tables((**routes).clone()))));
        let router =
            Router::new(&gateway.config.listeners, tables.iter().map(|(key, tables)| (*key, tables)));
        match router.listener(url.port, &host).filter(|routes| accepts_scheme(&routes.listener, url)) {
            Some(routes) => gateways.push(
                ListenerExplainer {
                    model,
                    name,
                    gateway,
                    translation,
                    router: &router,
                    routes,
                    url,
                    host: &host,
                }
                .explain(now),
            ),
            None if model.sharing == ConfigSharing::NamesOnly || gateway.config.listeners.is_empty() => {}
            None => {
                let listeners = Vec::from_iter(gateway.config.listeners.iter().map(listener_url));
                notes.push(format!(
                    "Gateway {name} listens for {}",
                    name_list(listeners.iter().map(String::as_str))
                ));
            }
        }
    }
    gateways.sort_by_key(|gateway| gateway.route.rules.is_empty());
    gateways.truncate(MAX_ENTRIES);
    notes.truncate(MAX_ENTRIES);
    ClusterGateways { gateways, notes }
}

fn accepts_scheme(listener: &Listener, url: &UrlRequest) -> bool {
    listener.protocol == ListenerProtocol::Tcp || url.tls != (listener.protocol == ListenerProtocol::Http)
}

fn listener_url(listener: &Listener) -> String {
    let scheme = match listener.protocol {
        ListenerProtocol::Http => "http",
        ListenerProtocol::Https => "https",
        ListenerProtocol::TlsPassthrough | ListenerProtocol::TlsTerminate => "tls",
        ListenerProtocol::Tcp => "tcp",
    };
    format!("{scheme}://{}:{}", listener.hostname, listener.port)
}

/// One request, and the listener that owns its host name.
struct ListenerExplainer<'a> {
    model: TrafficModel<'a>,
    name: &'a ObjectName,
    gateway: &'a TranslatedGateway,
    translation: &'a Translation,
    router: &'a Router,
    routes: &'a ListenerRoutes,
    url: &'a UrlRequest,
    host: &'a str,
}

impl<'a> ListenerExplainer<'a> {
    fn is_http(&self) -> bool {
        matches!(self.routes.listener.protocol, ListenerProtocol::Http | ListenerProtocol::Https)
    }

    fn explain(&self, now: Millis) -> GatewayExplanation {
        let (url, listener) = (self.url, &self.routes.listener);
        let effect = if self.is_http() { "the response is 404" } else { "the connection is closed" };
        let outcome = format!("no rule matches, so {effect}");
        let mut found = GatewayExplanation {
            gateway: self.name.to_string(),
            workload: workload_of(self.name),
            listener: listener.name.clone(),
            path: url.path.clone(),
            route: MatchedPort { port: url.port, outcome, ..MatchedPort::default() },
            ..GatewayExplanation::default()
        };
        if matches!(listener.protocol, ListenerProtocol::Https | ListenerProtocol::TlsTerminate) {
            self.add_handshake(&mut found, now);
        }
        let headers = url.headers.iter().cloned().chain([("host".to_owned(), url.authority())]).collect();
        let mut request = DescribedRequest { method: url.method.clone(), target: url.path.clone(), headers };
        match NormalizedRequest::new(&request, self.gateway.config.settings.merge_slashes) {
            _ if !self.is_http() => {}
            Ok(normalized) => found.path = String::from_utf8_lossy(normalized.target()).into_owned(),
            Err(error) => {
                found.route.outcome = format!("the response is 400: {error}");
                return found;
            }
        }
        if found.path != url.path {
            found.notes.push(format!("the path is normalized to {}", found.path));
            request.target.clone_from(&found.path);
        }
        found.client_access.extend(self.client_access(&request));
        self.add_route(&mut found, &request);
        found
    }

    fn add_handshake(&self, found: &mut GatewayExplanation, now: Millis) {
        let listener = &self.routes.listener;
        let own = Vec::from_iter(
            certificates(self.gateway).filter(|(secret, _)| listener.certificates.contains(secret)),
        );
        let host = self.host.trim_matches(['[', ']']);
        for (secret, key) in own.iter().filter(|(_, key)| key.missing_names(vec![host]).is_empty()) {
            match certificate_finding(self.name, secret, key, now) {
                Some(finding) if finding.kind == FindingKind::CertificateExpired => {
                    found.faults.push(finding.to_string())
                }
                finding => found.certificates.push(ListenerCertificate {
                    secret: String::clone(secret),
                    not_after: rfc3339(key.not_after),
                    expiring: finding.is_some(),
                }),
            }
        }
        if own.is_empty() {
            found.faults.push("the listener has no usable certificate; `sealane status` says why".to_owned());
        } else if found.certificates.is_empty() && found.faults.is_empty() {
            let secrets = name_list(own.iter().map(|(secret, _)| secret.as_str()));
            found.faults.push(format!("the certificate in Secret {secrets} is not valid for {}", self.host));
        }
        if listener.client_validation.as_ref().is_some_and(|validation| !validation.is_optional) {
            let message = "the listener admits only clients with a certificate of its CA".to_owned();
            found.client_access.push(ClientAccess { verdict: AccessVerdict::Conditional, message });
        }
    }

    fn client_access(&self, request: &DescribedRequest) -> Vec<ClientAccess> {
        let table = self.model.index.access_to_gateway_and_routes(self.name, self.translation);
        let access = GatewayAccess::new(&table);
        let host = if self.routes.listener.protocol == ListenerProtocol::Tcp { "" } else { self.host };
        let client = OutsideClient { address: self.url.client, host: host.to_owned() };
        let restrictions = match self.is_http() {
            true => {
                let protected = ProtectedRules::new(&access, self.routes, self.host);
                let found = self
                    .matched_rule(request)
                    .map(|(routes, rule)| protected.applying(routes, rule, request));
                let of_routes = found.iter().flatten().flat_map(|applying| {
                    let rule = applying.matched().rule;
                    access.rule_tables(applying.table.routes().kind, &rule.route, rule.index)
                });
                of_routes
                    .chain([&access.own])
                    .flat_map(|table| table.predict_outside(&client, self.url.port, request))
                    .collect()
            }
            false => connection_restrictions(&access.own, &client, self.url.port),
        };
        let who = client.address.map_or_else(|| "outside clients".to_owned(), |address| address.to_string());
        let verdict = |restriction: Option<&AccessRestriction>| {
            let (verdict, mut message) =
                describe(restriction, &table, self.is_http().then_some(request), &who);
            if restriction == Some(&AccessRestriction::DependsOnRequest) {
                message += ", depending on their address; `sealane explain --client` checks one";
            }
            ClientAccess { verdict, message }
        };
        restrictions.iter().map(Some).chain(restrictions.is_empty().then_some(None)).map(verdict).collect()
    }

    fn deciding_table(&self, request: &DescribedRequest) -> Option<&'a Arc<RouteMatcher>> {
        if !self.is_http() {
            return self.routes.tables(self.host).next();
        }
        self.matched_rule(request).map(|(table, _)| table)
    }

    fn matched_rule(&self, request: &DescribedRequest) -> Option<(&'a Arc<RouteMatcher>, MatchedRule<'a>)> {
        let handshake =
            if self.url.tls { Handshake::Listener(&self.routes.listener.name) } else { Handshake::Plaintext };
        match self.router.decide(RequestAddress { port: self.url.port, handshake, host: self.host }, request)
        {
            Decision::Rule { table, matched, .. } => Some((table, matched)),
            Decision::NoListener | Decision::Misdirected(_) | Decision::NoRule(_) => None,
        }
    }

    fn add_route(&self, found: &mut GatewayExplanation, request: &DescribedRequest) {
        let (deciding, mut verdicts) = (self.deciding_table(request), Vec::<RuleVerdict>::new());
        for table in self.routes.tables(self.host) {
            let (mut port, rule) = match_port(self.model, self.url.port, table.routes(), request);
            verdicts.append(&mut port.rules);
            // The proxy does not read the tables of less specific host names either.
            if deciding.is_some_and(|deciding| Arc::ptr_eq(deciding, table)) {
                found.route = port;
                rule.into_iter().for_each(|rule| self.add_backend_policies(found, rule));
                break;
            }
        }
        if deciding.is_none() && verdicts.iter().any(|verdict| verdict.selected) {
            found.route.outcome = "the response is 404: the rewritten path would begin with //".to_owned();
        }
        let total = verdicts.len();
        let listed = verdicts
            .into_iter()
            .enumerate()
            .filter(|(at, verdict)| *at < MAX_OTHER_RULES || verdict.selected);
        found.route.rules = listed.map(|(_, verdict)| verdict).collect();
        let more = total - found.route.rules.len();
        found.notes.extend((more > 0).then(|| format!("{more} more rules do not take the request")));
    }

    fn add_backend_policies(&self, found: &mut GatewayExplanation, rule: &Rule<Backend>) {
        for weighted in rule.backends.iter().filter(|weighted| weighted.weight > 0) {
            let (kind, service, port) = match &weighted.backend {
                Backend::Import { service, port, .. } => (TargetKind::Import, service, *port),
                Backend::Local { service, address } => (TargetKind::Service, service, address.port()),
                Backend::Invalid(_) => continue,
            };
            let target = Target { kind, service: service.clone() };
            let routing = self.model.routing(&target, None);
            let policy = routing.as_ref().and_then(|routing| routing.policy.as_ref());
            found.notes.extend(self.model.local_name_note(service).filter(|_| kind == TargetKind::Service));
            found
                .notes
                .extend(policy.map(|policy| format!("TrafficPolicy {} applies to {target}", policy.name)));
            found.notes.extend(fault_notes(policy, port, rule.name.as_deref()));
            let ports = self.gateway.backend_tls.get(service).filter(|_| kind == TargetKind::Service);
            match ports.and_then(|ports| ports.get(&port)) {
                Some(tls) if tls.roots == BackendRoots::Invalid => {
                    found.faults.push(format!(
                        "BackendTLSPolicy {} is invalid, so requests to {target} fail",
                        tls.policy
                    ));
                }
                Some(tls) => found.notes.push(format!("BackendTLSPolicy {} applies to {target}", tls.policy)),
                None => {}
            }
        }
    }
}

/// The restrictions on a connection to a TLS or TCP listener.
fn connection_restrictions(
    table: &AccessTable,
    client: &OutsideClient,
    port: u16,
) -> BTreeSet<AccessRestriction> {
    let rules = table.policies().iter().flat_map(|policy| &policy.rules);
    let mut rules = rules.flat_map(|rule| rule.exceptions().iter().chain([rule]));
    if client.address.is_none() && rules.any(|rule| !rule.addresses.is_empty()) {
        return [AccessRestriction::DependsOnRequest].into();
    }
    let decision = table.decide_outside_connection(client, port);
    let audited = decision.audited.into_iter().map(AccessRestriction::Audited);
    decision.denied.into_iter().map(AccessRestriction::Denied).chain(audited).collect()
}
