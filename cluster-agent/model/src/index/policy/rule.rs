//! Checks the values of an AccessPolicy's rules, and makes the rules that a proxy gets.

use super::KeySource;
use super::authorizer::{header_name, parse_authorizer};
use super::token::parse_token;
use sealane_core::name::{ClusterName, Namespace};
use sealane_core::net::cidr::Cidr;
use sealane_core::time::Millis;
use sealane_route::access::AuthorizerKind;
use sealane_route::access::{AccessRule, HeaderMatch, PathPattern, RuleAction, TokenRule, is_method};
use sealane_route::hostname::HostPattern;
use sealane_route::spec::{
    AccessRuleSpec, FieldPath, HeaderMatchSpec, MAX_LIST_ITEMS, TokenSpec, ValueError,
};
use sealane_route::validation::SpecError;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most key sources of one policy. The agent fetches each, and sends it to every proxy that the policy applies to.
const MAX_KEY_SOURCES: usize = 16;
const MAX_IDENTITY_BYTES: usize = 2048;
const MAX_HEADER_VALUE_BYTES: usize = 512;

/// Parses the rules of one policy, and collects the key sources of their tokens.
pub(super) struct RuleParser<'a> {
    namespace: &'a Namespace,
    policy_created: Millis,
    pub(super) is_for_gateway: bool,
    pub(super) is_for_exit: bool,
    pub(super) key_sources: BTreeMap<String, KeySource>,
}

impl<'a> RuleParser<'a> {
    pub(super) fn new(namespace: &'a Namespace, policy_created: Millis) -> Self {
        RuleParser {
            namespace,
            policy_created,
            is_for_gateway: false,
            is_for_exit: false,
            key_sources: BTreeMap::new(),
        }
    }

    /// Parses `spec.rules`, and records its errors in `errors`.
    pub(super) fn parse_all(&mut self, written: &[Value], errors: &mut Vec<SpecError>) -> Vec<AccessRule> {
        let path = FieldPath::spec().field("rules");
        if written.is_empty() || written.len() > MAX_LIST_ITEMS {
            errors
                .push(path.error(format!("has {} rules; it must have 1 to {MAX_LIST_ITEMS}", written.len())));
            return Vec::new();
        }
        let rules = written.iter().enumerate().map(|(at, rule)| self.parse(&path.item(at), rule));
        rules.filter_map(|rule| rule.map_err(|error| errors.push(error)).ok()).collect()
    }

    fn parse(&mut self, path: &FieldPath, written: &Value) -> Result<AccessRule, SpecError> {
        let spec = AccessRuleSpec::read(path, written)?;
        if let Some(deny) = &spec.deny {
            return self.deny(&path.field("deny"), deny);
        }
        if let Some(http) = &spec.http {
            let path = path.field("http");
            let rule = self.conditions(&path, http)?;
            return self.check_http(
                &path,
                rule,
                "needs methods or paths, or headers, a token or an authorizer",
            );
        }
        self.nonempty_conditions(
            path,
            &spec,
            "is empty; a rule for every caller is `identities: [\"*\"]`. If it had `http` or `deny`, an older CRD \
             has dropped that: upgrade the CRDs, and apply the policy again",
        )
    }

    fn deny(&mut self, path: &FieldPath, deny: &AccessRuleSpec) -> Result<AccessRule, SpecError> {
        let action = RuleAction::Deny { exceptions: self.exceptions(path, deny)? };
        let Some(http) = &deny.http else {
            let reason = match self.is_for_gateway {
                true => "must name the hosts, addresses or ports that it denies",
                false => "must say what it denies; a deny for every caller has `identities: [\"*\"]`",
            };
            return Ok(AccessRule { action, ..self.nonempty_conditions(path, deny, reason)? });
        };
        let reason = "needs methods or paths, unless an exception has methods, paths or a token; \
                      to deny connections, write its fields directly under deny";
        let path = path.field("http");
        let rule = AccessRule { action, ..self.conditions(&path, http)? };
        self.check_http(&path, rule, reason)
    }

    fn exceptions(&mut self, path: &FieldPath, deny: &AccessRuleSpec) -> Result<Vec<AccessRule>, SpecError> {
        let single = deny.except.as_deref().map(|spec| (path.field("except"), spec));
        let listed =
            deny.except_any.iter().enumerate().map(|(at, spec)| (path.field("exceptAny").item(at), spec));
        let if_empty = "is empty, and would exempt every caller; fill it in, or remove it";
        single
            .into_iter()
            .chain(listed)
            .map(|(path, spec)| self.nonempty_conditions(&path, spec, if_empty))
            .collect()
    }

    fn nonempty_conditions(
        &mut self,
        path: &FieldPath,
        spec: &AccessRuleSpec,
        if_empty: &str,
    ) -> Result<AccessRule, SpecError> {
        let rule = self.conditions(path, spec)?;
        if rule == AccessRule::default() { Err(path.error(if_empty)) } else { Ok(rule) }
    }

    /// Parses the fields that a call must match. The pattern names every field, so that a new one cannot be ignored.
    fn conditions(&mut self, path: &FieldPath, spec: &AccessRuleSpec) -> Result<AccessRule, SpecError> {
        let AccessRuleSpec {
            identities,
            clusters,
            namespaces,
            hosts,
            addresses,
            ports,
            methods,
            paths,
            headers,
            token,
            authorizer,
            http: _,
            deny: _,
            except: _,
            except_any: _,
        } = spec;
        let of_callers = [("identities", identities), ("clusters", clusters), ("namespaces", namespaces)];
        let of_clients = [("hosts", hosts), ("addresses", addresses)];
        let (forbidden, reason) = match self.is_for_gateway {
            true => (&of_callers[..], "a Gateway's client has no identity; use addresses or a token"),
            false => (&of_clients[..], "needs spec.targetRef with a Gateway"),
        };
        if let Some((name, _)) = forbidden.iter().find(|(_, list)| !list.is_empty()) {
            return Err(path.field(name).error(reason));
        }
        Ok(AccessRule {
            identities: path.parse_each("identities", identities, identity_pattern)?,
            clusters: path
                .parse_each("clusters", clusters, |name| ClusterName::parse(name).map(|_| name.to_owned()))?,
            namespaces: path.parse_each("namespaces", namespaces, |name| {
                Namespace::parse(name).map(|_| name.to_owned())
            })?,
            hosts: path.parse_each("hosts", hosts, HostPattern::parse)?,
            addresses: path.parse_each("addresses", addresses, address_range)?,
            ports: ports.iter().map(|port| port.0).collect(),
            methods: path.parse_each("methods", methods, method)?,
            paths: path.parse_each("paths", paths, PathPattern::parse)?,
            headers: headers
                .iter()
                .enumerate()
                .map(|(at, spec)| header_match(&path.field("headers").item(at), spec))
                .collect::<Result<_, _>>()?,
            token: token.as_ref().map(|token| self.token(&path.field("token"), token)).transpose()?,
            authorizer: authorizer
                .as_ref()
                .map(|spec| {
                    let is_in_gateway = self.is_for_gateway && spec.kind == Some(AuthorizerKind::Pod);
                    let path = path.field("authorizer");
                    path.forbid(
                        &[("kind", is_in_gateway)],
                        "cannot be Pod at a Gateway, whose pods run only the proxy",
                    )?;
                    parse_authorizer(&path, spec, self.namespace, self.policy_created)
                })
                .transpose()?
                .map(Arc::new),
            action: RuleAction::Allow,
        })
    }

    fn check_http(
        &self,
        path: &FieldPath,
        rule: AccessRule,
        if_not_http: &str,
    ) -> Result<AccessRule, SpecError> {
        if !rule.is_http() {
            return Err(path.error(if_not_http));
        }
        if self.is_for_exit {
            return Err(path.error("an exit does not check requests; name only callers and ports"));
        }
        if rule.ports.is_empty() && !self.is_for_gateway {
            return Err(path.missing("ports", "name the pod's ports that speak HTTP"));
        }
        Ok(rule)
    }

    fn token(&mut self, path: &FieldPath, token: &TokenSpec) -> Result<Arc<TokenRule>, SpecError> {
        let (rule, source) = parse_token(path, token, self.namespace)?;
        if self.key_sources.len() == MAX_KEY_SOURCES && !self.key_sources.contains_key(&rule.key_set) {
            return Err(
                path.error(format!("exceeds the limit of {MAX_KEY_SOURCES} key sources; split the policy"))
            );
        }
        self.key_sources.insert(rule.key_set.clone(), source);
        Ok(Arc::new(rule))
    }
}

pub(super) fn address_range(text: &str) -> Result<Cidr, ValueError> {
    let range: Cidr = text
        .parse()
        .map_err(|_| ValueError::Expected("a CIDR range such as 192.0.2.0/24 or 192.0.2.7/32"))?;
    // Clients are compared in their IPv4 form, so a deny of `::ffff:192.0.2.0/120` would match nobody.
    (range.network() == range.network().to_canonical())
        .then_some(range)
        .ok_or(ValueError::Expected("written as an IPv4 range"))
}

fn header_match(path: &FieldPath, spec: &HeaderMatchSpec) -> Result<HeaderMatch, SpecError> {
    let HeaderMatchSpec { name, values, not_values } = spec;
    let name = path.parse("name", name.as_deref(), header_name)?;
    if values.is_empty() && not_values.is_empty() {
        return Err(path.error("needs values or notValues; write [\"*\"] for any value"));
    }
    let value = |text: &str| {
        let fits = (1..=MAX_HEADER_VALUE_BYTES).contains(&text.len());
        fits.then(|| text.to_owned()).ok_or(ValueError::Length(MAX_HEADER_VALUE_BYTES))
    };
    Ok(HeaderMatch {
        name: name.ok_or_else(|| path.missing("name", "name a header"))?,
        values: path.parse_each("values", values, value)?,
        not_values: path.parse_each("notValues", not_values, value)?,
    })
}

fn method(text: &str) -> Result<String, ValueError> {
    is_method(text)
        .then(|| text.to_owned())
        .ok_or(ValueError::Expected("a method in upper case, such as GET"))
}

fn identity_pattern(text: &str) -> Result<String, ValueError> {
    let rest = text.strip_prefix("spiffe://").or_else(|| text.starts_with('*').then_some(text));
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '/' | '*');
    match rest.is_some_and(|rest| !rest.is_empty() && rest.chars().all(fits))
        && text.len() <= MAX_IDENTITY_BYTES
    {
        true => Ok(text.to_owned()),
        false => Err(ValueError::Identity(text.chars().take(80).collect())),
    }
}

#[cfg(test)]
mod tests;
