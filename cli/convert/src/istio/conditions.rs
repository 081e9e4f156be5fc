//! Reads a rule of an AuthorizationPolicy as sets of calls.
//!
//! Invariant: a condition that admits calls may be read more narrowly, with a warning. One that refuses calls never is.

use super::call_set::{CallSet, for_ports, intersect_unions};
use super::request_authentication::{RequestAuthentication, claim_tokens, principal_tokens, trusted_issuers};
use super::targets::TargetService;
use crate::access::identity;
use crate::field::Field;
use crate::scope::PodScope;
use crate::scope_index::ScopeIndex;
use sealane_core::net::cidr::Cidr;
use sealane_route::access::{AccessRule, HeaderMatch, PathPattern, is_authorizer_header, is_method};
use sealane_route::hostname::HostPattern;
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Allow,
    Deny,
    Custom,
}

enum Attribute {
    Principal,
    ServiceAccount,
    Namespace,
    Port,
    Method,
    Path,
    RequestPrincipal,
    Claim(String),
    Header(String),
    Host,
    Address,
}

/// An attribute, its field, and its negated field.
type AttributeFields = (Attribute, &'static str, &'static str);

const SOURCE_FIELDS: &[AttributeFields] = &[
    (Attribute::Principal, "principals", "notPrincipals"),
    (Attribute::ServiceAccount, "serviceAccounts", "notServiceAccounts"),
    (Attribute::Namespace, "namespaces", "notNamespaces"),
    (Attribute::RequestPrincipal, "requestPrincipals", "notRequestPrincipals"),
    (Attribute::Address, "ipBlocks", "notIpBlocks"),
    (Attribute::Address, "remoteIpBlocks", "notRemoteIpBlocks"),
];
const OPERATION_FIELDS: &[AttributeFields] = &[
    (Attribute::Port, "ports", "notPorts"),
    (Attribute::Method, "methods", "notMethods"),
    (Attribute::Path, "paths", "notPaths"),
    (Attribute::Host, "hosts", "notHosts"),
];

impl Attribute {
    fn of_key(key: &str) -> Option<Self> {
        Some(match key {
            "source.principal" => Self::Principal,
            "source.serviceAccount" => Self::ServiceAccount,
            "source.namespace" => Self::Namespace,
            "destination.port" => Self::Port,
            "request.auth.principal" => Self::RequestPrincipal,
            "request.auth.audiences" => Self::Claim("aud".to_owned()),
            "request.auth.presenter" => Self::Claim("azp".to_owned()),
            "source.ip" | "remote.ip" => Self::Address,
            _ if let Some(name) = key.strip_prefix("request.headers[") => {
                match name.strip_suffix(']')?.to_ascii_lowercase() {
                    name if name == "host" || name == ":authority" => Self::Host,
                    name => Self::Header(Some(name).filter(|name| is_authorizer_header(name))?),
                }
            }
            _ => Self::Claim(key.strip_prefix("request.auth.claims[")?.strip_suffix(']')?.replace("][", ".")),
        })
    }
}

/// Reads one rule.
pub(super) struct RuleReader<'a> {
    pub(super) action: Action,
    pub(super) trust_domain: &'a str,
    pub(super) scope: &'a PodScope,
    pub(super) service: Option<&'a TargetService>,
    pub(super) authentications: &'a ScopeIndex<RequestAuthentication<'a>>,
    /// Whether a condition on requests was read.
    pub(super) has_http_condition: bool,
}

impl RuleReader<'_> {
    pub(super) fn read(mut self, rule: &Field<'_>) -> Vec<CallSet> {
        let mut sets = vec![CallSet::default()];
        for (list, name, fields) in [("from", "source", SOURCE_FIELDS), ("to", "operation", OPERATION_FIELDS)]
        {
            let items = rule.alternatives(list).items();
            if !items.is_empty() {
                let union: Vec<_> =
                    items.iter().flat_map(|item| self.conditions(&item.get(name), fields)).collect();
                sets = intersect_or_fail(rule, &sets, &union);
            }
        }
        for condition in rule.get("when").items() {
            sets = intersect_or_fail(rule, &sets, &self.when(&condition));
        }
        if self.scope.gateway.is_some() {
            let is_denied = |set: &CallSet| match self.action {
                Action::Allow => set.exceptions.iter().any(AccessRule::names_callers),
                _ => set.rule.names_callers(),
            };
            if sets.iter().any(is_denied) {
                rule.widens("cannot exclude a client of a Gateway by its certificate: if a server has the mode MUTUAL, trust fewer CAs");
            }
            sets = sets.into_iter().filter_map(CallSet::of_outside_clients).collect();
        }
        // On a TCP port, Istio skips the whole ALLOW rule if any part of it needs HTTP.
        if self.action == Action::Allow && self.has_http_condition {
            sets.iter_mut()
                .filter(|set| !set.rule.is_http())
                .for_each(|set| set.rule.paths.push(PathPattern::all()));
        }
        sets
    }

    fn when(&mut self, condition: &Field<'_>) -> Vec<CallSet> {
        let key = condition.get("key");
        let Some(attribute) = key.text().and_then(Attribute::of_key) else {
            condition.accept();
            key.fail(
                "has no counterpart: a condition can name only the caller's identity, the port, a header and the token",
            );
            return Vec::new();
        };
        if ["values", "notValues"].iter().all(|name| condition.get(name).items().is_empty()) {
            condition.fail("needs values or notValues");
        }
        self.conditions(condition, &[(attribute, "values", "notValues")])
    }

    /// The calls that meet all conditions of a source, an operation or an item of `when`.
    fn conditions(&mut self, parent: &Field<'_>, fields: &[AttributeFields]) -> Vec<CallSet> {
        reject_empty_conditions(parent);
        let (mut sets, is_allow) = (vec![CallSet::default()], self.action == Action::Allow);
        for (attribute, name, negated_name) in fields {
            let (values, negated) = (parent.get(name), parent.get(negated_name));
            if !values.items().is_empty() {
                let union: Vec<_> =
                    self.values(attribute, &values, is_allow).into_iter().map(CallSet::of).collect();
                sets = intersect_or_fail(parent, &sets, &union);
            }
            if !negated.items().is_empty() {
                let exceptions = self.values(attribute, &negated, !is_allow);
                sets.iter_mut().for_each(|set| set.exceptions.extend_from_slice(&exceptions));
            }
        }
        sets
    }

    /// The rules for the calls whose attribute has one of these values. `admits` is whether a match helps a call to pass.
    fn values(&mut self, attribute: &Attribute, list: &Field<'_>, admits: bool) -> Vec<AccessRule> {
        let items = list.items();
        let rule = match attribute {
            Attribute::Principal => AccessRule::for_identities(
                items.iter().filter_map(|item| principal(item, self.trust_domain)).collect(),
            ),
            Attribute::ServiceAccount => {
                AccessRule::for_identities(items.iter().filter_map(service_account).collect())
            }
            Attribute::Namespace => namespaces(list),
            Attribute::Port => for_ports(items.iter().filter_map(|port| self.pod_port(port)).collect()),
            Attribute::Method => methods(list),
            Attribute::Path => {
                AccessRule { paths: items.iter().filter_map(path).collect(), ..AccessRule::default() }
            }
            Attribute::Header(name) => header(name, list),
            Attribute::Host | Attribute::Address if self.scope.gateway.is_none() => {
                list.reject(
                    "has a counterpart only at a Gateway: for Istio's ingress gateway, add its Gateway to the input and pass --gateways; \
                     for other pods, remove it, or name the callers' identities",
                );
                return Vec::new();
            }
            Attribute::Host => hosts(list),
            Attribute::Address => {
                list.widens("sees a load balancer's address unless the Gateway's parameters trust it: set proxy.forwardedHeaderSources or proxy.proxyProtocolSources");
                AccessRule { addresses: items.iter().filter_map(address).collect(), ..AccessRule::default() }
            }
            Attribute::RequestPrincipal | Attribute::Claim(_) => return self.tokens(attribute, list, admits),
        };
        self.has_http_condition |= rule.is_http();
        vec![rule]
    }

    fn pod_port(&self, field: &Field<'_>) -> Option<u16> {
        let port: u16 = field.require(field.integer())?;
        if let Some(gateway) = &self.scope.gateway {
            let is_listener =
                |port: &u16| gateway.http_ports.contains(port) || gateway.tcp_ports.contains(port);
            let of_service = gateway.service_ports.iter().filter(|(target, _)| *target == port);
            match Vec::from_iter(of_service.map(|(_, own)| *own).filter(is_listener))[..] {
                [listener] => return Some(listener),
                [first, second, ..] => {
                    field.fail(format!(
                        "is the targetPort of both {first} and {second}: remove the gateway's Service from the input, and list these ports"
                    ));
                    return None;
                }
                [] if is_listener(&port) && !gateway.service_ports.is_empty() => {
                    field.widens("is no targetPort of the gateway's Service, so it never matches in Istio; here it means the listener");
                }
                [] => {}
            }
            // By default, Istio's gateway pods listen on 8080 and 8443 for their Service's ports 80 and 443.
            let by_default = port.checked_sub(8000).filter(|_| gateway.service_ports.is_empty());
            let listener = [Some(port), by_default].into_iter().flatten().find(is_listener);
            match listener {
                Some(listener) if listener != port => {
                    field.warn(format!("is taken for the listener on port {listener}"))
                }
                Some(_) => {}
                None => field.fail(format!(
                    "is no port of the Gateway {}: write the port of its server",
                    gateway.name
                )),
            }
            return listener;
        }
        self.service.map_or(Some(port), |service| service.target_port(field, port))
    }

    fn tokens(&mut self, attribute: &Attribute, list: &Field<'_>, admits: bool) -> Vec<AccessRule> {
        self.has_http_condition = true;
        if self.action == Action::Custom {
            list.reject("a CUSTOM policy cannot depend on a token");
            return Vec::new();
        }
        if !admits {
            list.reject(
                "a rule can require a token, but cannot refuse one: name the tokens that may pass instead",
            );
            return Vec::new();
        }
        let is_scp = matches!(attribute, Attribute::Claim(name) if name == "scp");
        let issuers = trusted_issuers(self.authentications, self.scope, list, is_scp);
        let tokens = match attribute {
            Attribute::Claim(name) => claim_tokens(&issuers, name, list),
            _ => principal_tokens(&issuers, list),
        };
        if tokens.is_empty() && !list.object.has_errors() {
            list.warn("matches no token: no RequestAuthentication of these pods has this issuer or audience");
        }
        tokens
            .into_iter()
            .map(|token| AccessRule { token: Some(Arc::new(token)), ..AccessRule::default() })
            .collect()
    }
}

fn intersect_or_fail(field: &Field<'_>, left: &[CallSet], right: &[CallSet]) -> Vec<CallSet> {
    intersect_unions(left, right).inspect_err(|error| field.fail(error.to_string())).unwrap_or_default()
}

/// Reports the empty lists of a source or an operation. An empty list of exceptions, such as `notPorts`, widens nothing.
fn reject_empty_conditions(field: &Field<'_>) {
    field.require_condition();
    for (name, _) in field.entries().iter().filter(|(name, _)| !name.starts_with("not")) {
        field.alternatives(name);
    }
}

/// Whether a wildcard is only at one end. Elsewhere Istio takes it literally.
fn has_valid_wildcard(text: &str) -> bool {
    !text.strip_prefix('*').or(text.strip_suffix('*')).unwrap_or(text).contains('*')
}

fn principal(field: &Field<'_>, trust_domain: &str) -> Option<String> {
    let text = field.required_text()?;
    // Istio reads cluster.local as the mesh's own trust domain.
    let path = [trust_domain, "cluster.local"]
        .iter()
        .find_map(|domain| text.strip_prefix(domain)?.strip_prefix('/'));
    let names_domain = text.split('/').next().is_some_and(|domain| domain.contains('.'))
        || text.split_once("/ns/").is_some_and(|(domain, _)| domain != "*");
    match path {
        _ if !has_valid_wildcard(text) => field.fail("may have * only at its start or its end"),
        Some("*") => return Some("*".to_owned()),
        Some(path) if path.starts_with("ns/") => return Some(format!("*/{path}")),
        None if text.starts_with('*') && !names_domain => return Some(text.to_owned()),
        _ => field
            .fail(format!("is not a ServiceAccount of the trust domain {trust_domain}: see --trust-domain")),
    }
    None
}

fn service_account(field: &Field<'_>) -> Option<String> {
    let text = field.required_text()?;
    if text.contains('*') {
        field.fail("may have no wildcard");
    }
    let (namespace, account) = text.split_once('/').unwrap_or((&field.object.namespace, text));
    Some(identity(namespace, account))
}

fn namespaces(list: &Field<'_>) -> AccessRule {
    let names = list.texts();
    if !names.iter().copied().all(has_valid_wildcard) {
        list.fail("may have * only at the start or the end of a name");
    }
    match names.iter().any(|name| name.contains('*')) {
        true => AccessRule::for_identities(names.iter().map(|name| identity(name, "*")).collect()),
        false => {
            AccessRule { namespaces: names.into_iter().map(str::to_owned).collect(), ..AccessRule::default() }
        }
    }
}

fn methods(list: &Field<'_>) -> AccessRule {
    let methods = list.texts();
    // Any method still means HTTP.
    if methods.contains(&"*") {
        return AccessRule { paths: vec![PathPattern::all()], ..AccessRule::default() };
    }
    if !methods.iter().copied().all(is_method) {
        list.fail("must be whole methods in upper case, or *");
    }
    AccessRule { methods: methods.into_iter().map(str::to_owned).collect(), ..AccessRule::default() }
}

fn path(field: &Field<'_>) -> Option<PathPattern> {
    let text = field.required_text()?;
    if let Some(start) = text.strip_suffix("/**") {
        field.widens("is read as ending in /*, although Istio takes its first * literally");
        return PathPattern::parse(&format!("{start}/*"))
            .inspect_err(|error| field.fail(format!("a path {error}")))
            .ok();
    }
    let prefix =
        text.strip_suffix("{**}").filter(|prefix| !prefix.contains('*')).map(|prefix| format!("{prefix}*"));
    let parsed = PathPattern::parse(prefix.as_deref().unwrap_or(text));
    parsed.inspect_err(|error| field.fail(format!("a path in an AccessPolicy {error}"))).ok()
}

fn header(name: &str, list: &Field<'_>) -> AccessRule {
    let values = list.texts();
    if !values.iter().copied().all(has_valid_wildcard) {
        list.fail("may have * only at the start or the end of a value");
    }
    let values = values.into_iter().map(str::to_owned).collect();
    AccessRule {
        headers: vec![HeaderMatch { name: name.to_owned(), values, not_values: Vec::new() }],
        ..AccessRule::default()
    }
}

/// A Gateway ignores the port of a host.
fn hosts(list: &Field<'_>) -> AccessRule {
    let names = Vec::from_iter(list.texts().into_iter().map(|host| host.split(':').next().unwrap_or(host)));
    if list.texts().iter().any(|host| {
        host.split_once(':').is_some_and(|(name, port)| port != "*" && !list.texts().contains(&name))
    }) {
        list.widens("matches each host on every port: name ports to limit it");
    }
    let parse = |name: &&str| {
        let parsed = HostPattern::parse(&name.to_ascii_lowercase());
        parsed.inspect_err(|_| list.fail(format!("{name} must be a whole host name, or begin with *."))).ok()
    };
    let hosts = if names.contains(&"*") { BTreeSet::new() } else { names.iter().filter_map(parse).collect() };
    // Istio reads a host only in a request.
    AccessRule { hosts: Vec::from_iter(hosts), paths: vec![PathPattern::all()], ..AccessRule::default() }
}

fn address(field: &Field<'_>) -> Option<Cidr> {
    let text = field.required_text()?;
    let whole = if text.contains('/') {
        ""
    } else if text.contains(':') {
        "/128"
    } else {
        "/32"
    };
    format!("{text}{whole}").parse().inspect_err(|_| field.fail("must be an address or a CIDR range")).ok()
}
