//! Parses the rules of an AccessPolicy.
//!
//! A rule with `http` or `deny` has all its fields inside that one. A CRD that does not know the field may prune it, and leaves an
//! empty rule, which every agent rejects. If the callers stood beside it, pruning would admit them for all requests.

use super::KeySource;
use super::authorizer::parse_authorizer;
use super::fields::{Fields, ValueError, port};
use super::token::parse_token;
use crate::index::FieldError;
use sealane_core::name::{ClusterName, Namespace};
use sealane_core::net::cidr::Cidr;
use sealane_core::time::Millis;
use sealane_route::access::{AccessRule, PathPattern, RuleAction, TokenRule, is_method};
use sealane_route::hostname::HostPattern;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most entries of `exceptAny`.
const MAX_EXCEPTIONS: usize = 16;
/// The most key sources of one policy. The agent fetches each, and sends it to every proxy that the policy applies to.
const MAX_KEY_SOURCES: usize = 16;
const MAX_IDENTITY_BYTES: usize = 2048;

pub(super) const CONNECTION_FIELDS: &[&str] =
    &["identities", "clusters", "namespaces", "ports", "hosts", "addresses"];
const IDENTITY_FIELDS: &[&str] = &["identities", "clusters", "namespaces"];
pub(super) const GATEWAY_CLIENT_FIELDS: &[&str] = &["hosts", "addresses"];
pub(super) const REQUEST_FIELDS: &[&str] = &["methods", "paths"];
pub(super) const CREDENTIAL_FIELDS: &[&str] = &["token", "authorizer"];
const EXCEPTION_FIELDS: &[&str] = &["except", "exceptAny"];

const MISPLACED_EXCEPTION_ERROR: &str = "is a field of deny; indent it one level deeper than deny";
const CREDENTIALS_IN_DENY_ERROR: &str =
    "cannot be denied; write a token in except, and an authorizer in an http rule without deny";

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

    /// Parses the rule at the field `path`.
    pub(super) fn parse(&mut self, path: String, value: &Value) -> Result<AccessRule, FieldError> {
        let rule = Fields::new(path, value)?;
        rule.forbid(EXCEPTION_FIELDS, MISPLACED_EXCEPTION_ERROR)?;
        if let Some(deny) = sole_object(&rule, "deny")? {
            return self.deny(&deny);
        }
        if let Some(http) = sole_object(&rule, "http")? {
            return self.http_allow(&http);
        }
        rule.forbid(
            &[REQUEST_FIELDS, CREDENTIAL_FIELDS].concat(),
            "is a field of http; write the whole rule as `http: {ports, methods, paths, ...}`",
        )?;
        rule.allow_only(&[CONNECTION_FIELDS, &["http", "deny"]])?;
        self.nonempty_conditions(
            &rule,
            "is empty; a rule for every caller is `identities: [\"*\"]`. If it had `http` or `deny`, an older CRD \
             has dropped that: upgrade the CRDs, and apply the policy again",
        )
    }

    fn http_allow(&mut self, http: &Fields<'_>) -> Result<AccessRule, FieldError> {
        http.forbid(&["deny"], "is inside http; write the rule as `deny: {http: ...}`")?;
        http.allow_only(&[CONNECTION_FIELDS, REQUEST_FIELDS, CREDENTIAL_FIELDS])?;
        let mut rule = self.conditions(http)?;
        if let Some(authorizer) = http.object("authorizer")? {
            rule.authorizer =
                Some(Arc::new(parse_authorizer(&authorizer, self.namespace, self.policy_created)?));
        }
        self.check_http(http, rule, "needs methods or paths, or a token or an authorizer")
    }

    fn deny(&mut self, deny: &Fields<'_>) -> Result<AccessRule, FieldError> {
        deny.forbid(CREDENTIAL_FIELDS, CREDENTIALS_IN_DENY_ERROR)?;
        deny.forbid(
            REQUEST_FIELDS,
            "is a field of http; write `deny: {http: {ports, methods, paths, ...}}`",
        )?;
        deny.allow_only(&[CONNECTION_FIELDS, &["http"], EXCEPTION_FIELDS])?;
        let action = RuleAction::Deny { exceptions: self.exceptions(deny)? };
        let Some(http) = deny.object("http")? else {
            let reason = "must say what it denies; a deny for every caller has `identities: [\"*\"]`";
            let reason = if self.is_for_gateway {
                "must name the hosts, addresses or ports that it denies"
            } else {
                reason
            };
            return Ok(AccessRule { action, ..self.nonempty_conditions(deny, reason)? });
        };
        deny.forbid(CONNECTION_FIELDS, "is beside http; move it into http, or into except")?;
        http.forbid(EXCEPTION_FIELDS, MISPLACED_EXCEPTION_ERROR)?;
        http.forbid(CREDENTIAL_FIELDS, CREDENTIALS_IN_DENY_ERROR)?;
        http.allow_only(&[CONNECTION_FIELDS, REQUEST_FIELDS])?;
        let reason = "needs methods or paths, unless an exception has methods, paths or a token; \
                      to deny connections, write its fields directly under deny";
        let rule = AccessRule { action, ..self.conditions(&http)? };
        self.check_http(&http, rule, reason)
    }

    fn exceptions(&mut self, deny: &Fields<'_>) -> Result<Vec<AccessRule>, FieldError> {
        if deny.has("exceptAny") {
            deny.forbid(&["except"], "is beside exceptAny; make it an item of exceptAny")?;
        }
        if deny.is_list("except") {
            return Err(deny.error_in("except", "must be an object with fields; for a list, use exceptAny"));
        }
        let written = deny.object("except")?.into_iter().chain(deny.objects("exceptAny", MAX_EXCEPTIONS)?);
        let parse = |exception: Fields<'_>| {
            exception.forbid(&["http"], "is not a field of an exception; write its fields without http")?;
            exception.allow_only(&[CONNECTION_FIELDS, REQUEST_FIELDS, &["token"]])?;
            if !deny.has("http") {
                let reason = "needs a deny for requests; write `deny: {http: {ports: [...]}, except: ...}`";
                exception.forbid(&["methods", "paths", "token"], reason)?;
            }
            self.nonempty_conditions(
                &exception,
                "is empty, and would exempt every caller; fill it in, or remove it",
            )
        };
        written.map(parse).collect()
    }

    fn nonempty_conditions(&mut self, fields: &Fields<'_>, if_empty: &str) -> Result<AccessRule, FieldError> {
        let rule = self.conditions(fields)?;
        if rule == AccessRule::default() { Err(fields.error(if_empty)) } else { Ok(rule) }
    }

    /// Reads the fields that a call must match. The caller has checked which of them are allowed here.
    fn conditions(&mut self, fields: &Fields<'_>) -> Result<AccessRule, FieldError> {
        match self.is_for_gateway {
            true => fields
                .forbid(IDENTITY_FIELDS, "a Gateway's client has no identity; use addresses or a token")?,
            false => fields.forbid(GATEWAY_CLIENT_FIELDS, "needs spec.targetRef with a Gateway")?,
        }
        Ok(AccessRule {
            identities: fields.list("identities", identity_pattern)?,
            clusters: fields
                .list("clusters", |name: &str| ClusterName::parse(name).map(|_| name.to_owned()))?,
            namespaces: fields
                .list("namespaces", |name: &str| Namespace::parse(name).map(|_| name.to_owned()))?,
            hosts: fields.list("hosts", HostPattern::parse)?,
            addresses: fields.list("addresses", address_range)?,
            ports: fields.list("ports", port)?,
            methods: fields.list("methods", method)?,
            paths: fields.list("paths", PathPattern::parse)?,
            token: fields.object("token")?.map(|token| self.token(&token)).transpose()?,
            ..AccessRule::default()
        })
    }

    fn check_http(
        &self,
        http: &Fields<'_>,
        rule: AccessRule,
        if_not_http: &str,
    ) -> Result<AccessRule, FieldError> {
        if !rule.is_http() {
            return Err(http.error(if_not_http));
        }
        if self.is_for_exit {
            return Err(http.error("an exit does not check requests; name only callers and ports"));
        }
        if rule.ports.is_empty() && !self.is_for_gateway {
            return Err(http.missing("ports", "name the pod's ports that speak HTTP"));
        }
        Ok(rule)
    }

    fn token(&mut self, token: &Fields<'_>) -> Result<Arc<TokenRule>, FieldError> {
        let (rule, source) = parse_token(token, self.namespace)?;
        if self.key_sources.len() == MAX_KEY_SOURCES && !self.key_sources.contains_key(&rule.key_set) {
            return Err(
                token.error(format!("exceeds the limit of {MAX_KEY_SOURCES} key sources; split the policy"))
            );
        }
        self.key_sources.insert(rule.key_set.clone(), source);
        Ok(Arc::new(rule))
    }
}

/// Reads an object that must be the only field of its rule.
fn sole_object<'a>(rule: &Fields<'a>, name: &str) -> Result<Option<Fields<'a>>, FieldError> {
    match rule.names().find(|other| *other != name && rule.has(name)) {
        Some(other) => Err(rule.error_in(other, format!("is beside {name}; move it into {name}"))),
        None => rule.object(name),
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

fn method(text: String) -> Result<String, ValueError> {
    is_method(&text).then_some(text).ok_or(ValueError::Expected("a method in upper case, such as GET"))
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
