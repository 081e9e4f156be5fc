//! Parses the rules of an EgressPolicy.

use crate::index::FieldError;
use crate::index::policy::fields::{Fields, ValueError, port};
use crate::index::policy::raw::PolicySpecParser;
use crate::index::policy::rule::address_range;
use sealane_core::name::{ClusterName, Namespace, ServiceKey};
use sealane_route::egress::{EgressRule, HostName, Via};
use sealane_route::hostname::HostPattern;
use serde_json::Value;
use std::net::IpAddr;

/// The CRD has the same limit.
const MAX_RULES: usize = 1_000;
/// The limit on a policy's hosts, and that on its address ranges. Every selected pod's proxy stores them.
const MAX_DESTINATIONS: usize = 10_000;
/// A generated policy can have the same mistake in every rule.
const MAX_REPORTED_ERRORS: usize = 16;

/// Takes `rules` out of a spec, which records the errors.
pub(super) fn parse_rules(spec: &mut PolicySpecParser, namespace: &Namespace) -> Vec<EgressRule> {
    if !spec.fields.contains_key("rules") {
        spec.errors
            .push(FieldError::new("spec.rules", "is missing; to allow no destination, write rules: []"));
    }
    let (written, mut rules) = (spec.take::<Vec<Value>>("rules"), Vec::new());
    for (at, value) in written.iter().enumerate() {
        match Fields::new(format!("spec.rules[{at}]"), value).and_then(|rule| parse_rule(&rule, namespace)) {
            Ok(rule) => rules.push(rule),
            Err(error) if spec.errors.len() < MAX_REPORTED_ERRORS => spec.errors.push(error),
            Err(_) => break,
        }
    }
    for (what, count, limit) in [
        ("rules", written.len(), MAX_RULES),
        ("hosts", rules.iter().map(|rule| rule.hosts.len()).sum(), MAX_DESTINATIONS),
        ("addresses", rules.iter().map(|rule| rule.addresses.len()).sum(), MAX_DESTINATIONS),
    ] {
        if count > limit {
            let reason = format!("has {count} {what}, but the limit is {limit}; move some to another policy");
            spec.errors.push(FieldError::new("spec.rules", reason));
        }
    }
    rules
}

fn parse_rule(fields: &Fields<'_>, namespace: &Namespace) -> Result<EgressRule, FieldError> {
    fields.allow_only(&[&["hosts", "addresses", "ports", "protocol", "via"]])?;
    let is_tcp = fields.scalar("protocol", tcp_protocol)?.is_some();
    let rule = EgressRule {
        hosts: fields.list_up_to("hosts", MAX_DESTINATIONS, |text: &str| host(text, is_tcp))?,
        addresses: fields.list_up_to("addresses", MAX_DESTINATIONS, address_range)?,
        ports: fields.list("ports", port)?,
        is_tcp,
        via: fields.object("via")?.map(|via| parse_via(&via, namespace)).transpose()?,
    };
    if rule.hosts.is_empty() && rule.addresses.is_empty() {
        return Err(fields.error("needs hosts or addresses"));
    }
    if !rule.hosts.is_empty() && rule.ports.is_empty() {
        return Err(fields.missing("ports", "a rule with hosts needs them, as in ports: [443]"));
    }
    if rule.via.is_some() {
        fields.forbid(&["addresses"], "cannot be used with via, because an exit connects only to hosts")?;
    }
    Ok(rule)
}

fn tcp_protocol(text: &str) -> Result<(), ValueError> {
    (text == "TCP").then_some(()).ok_or(ValueError::Expected("TCP, or omitted for TLS and HTTP"))
}

fn host(text: &str, is_tcp: bool) -> Result<HostPattern, ValueError> {
    if text.parse::<IpAddr>().is_ok() {
        return Err(ValueError::Expected("a DNS name; list an IP address under addresses"));
    }
    let wildcard_suffix = text.strip_prefix("*.");
    if is_tcp && wildcard_suffix.is_some() {
        return Err(ValueError::Expected("an exact name, because the rule has protocol: TCP"));
    }
    let expected =
        ValueError::Expected("a DNS name without a port, such as api.example.com or *.example.com");
    HostName::parse(wildcard_suffix.unwrap_or(text)).and(HostPattern::parse(text).ok()).ok_or(expected)
}

fn parse_via(fields: &Fields<'_>, namespace: &Namespace) -> Result<Via, FieldError> {
    fields.allow_only(&[&["service", "clusters"]])?;
    let service = fields.scalar("service", |text: &str| match text.contains('/') {
        true => ServiceKey::parse(text),
        false => ServiceKey::parse(&format!("{namespace}/{text}")),
    })?;
    let service = service.ok_or_else(|| fields.missing("service", "name an exported ForeignService"))?;
    let clusters = fields.list("clusters", |name: &str| ClusterName::parse(name))?;
    if clusters.is_empty() {
        return Err(fields.missing("clusters", "name the clusters whose exits may be used"));
    }
    Ok(Via { service, clusters })
}
