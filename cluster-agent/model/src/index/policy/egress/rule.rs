//! Checks the values of an EgressPolicy's rules, and makes the rules that a proxy gets.

use crate::index::policy::rule::address_range;
use sealane_core::name::{ClusterName, Namespace, ServiceKey};
use sealane_route::egress::{EgressRule, HostName, MAX_UDP_DESTINATIONS, Via};
use sealane_route::hostname::HostPattern;
use sealane_route::spec::{
    EgressRuleSpec, FieldPath, MAX_EGRESS_DESTINATIONS, MAX_EGRESS_RULES, PortEntry, ValueError, ViaSpec,
};
use sealane_route::validation::SpecError;
use serde_json::Value;
use std::net::IpAddr;

/// A generated policy can have the same mistake in every rule.
const MAX_REPORTED_ERRORS: usize = 16;

/// Parses `spec.rules`, and records its errors in `errors`.
pub(super) fn parse_rules(
    written: &[Value],
    namespace: &Namespace,
    errors: &mut Vec<SpecError>,
) -> Vec<EgressRule> {
    let (path, mut rules) = (FieldPath::spec().field("rules"), Vec::new());
    for (at, value) in written.iter().enumerate() {
        match parse_rule(&path.item(at), value, namespace) {
            Ok(rule) => rules.push(rule),
            Err(error) if errors.len() < MAX_REPORTED_ERRORS => errors.push(error),
            Err(_) => break,
        }
    }
    for (what, count, limit) in [
        ("rules", written.len(), MAX_EGRESS_RULES),
        ("hosts", rules.iter().map(|rule| rule.hosts.len()).sum(), MAX_EGRESS_DESTINATIONS),
        ("addresses", rules.iter().map(|rule| rule.addresses.len()).sum(), MAX_EGRESS_DESTINATIONS),
    ] {
        if count > limit {
            let reason = format!("has {count} {what}, but the limit is {limit}; move some to another policy");
            errors.push(path.error(reason));
        }
    }
    if rules.iter().flat_map(EgressRule::udp_destinations).nth(MAX_UDP_DESTINATIONS).is_some() {
        let reason = format!(
            "has more than {MAX_UDP_DESTINATIONS} pairs of an address and a port for UDP; use wider ranges"
        );
        errors.push(path.error(reason));
    }
    rules
}

fn parse_rule(path: &FieldPath, written: &Value, namespace: &Namespace) -> Result<EgressRule, SpecError> {
    let EgressRuleSpec { hosts, addresses, ports, protocol, via } = EgressRuleSpec::read(path, written)?;
    let mut rule = EgressRule {
        hosts: path.parse_each("hosts", &hosts, host)?,
        addresses: path.parse_each("addresses", &addresses, address_range)?,
        ports: Vec::new(),
        port_ranges: Vec::new(),
        protocol,
        via: via.map(|via| parse_via(&path.field("via"), &via, namespace)).transpose()?,
    };
    for (at, entry) in ports.iter().enumerate() {
        match *entry {
            PortEntry::Single(port) => rule.ports.push(port),
            // Also, an older proxy would let another rule allow the rest of the range without the exit.
            PortEntry::Range(_) if rule.via.is_some() => {
                let reason = "a range cannot be used with via, because an exit has single ports";
                return Err(path.field("ports").item(at).error(reason));
            }
            PortEntry::Range(range) => rule.port_ranges.push(range),
        }
    }
    if hosts.is_empty() && addresses.is_empty() {
        return Err(path.error("needs hosts or addresses"));
    }
    if rule.is_udp() && !hosts.is_empty() {
        return Err(path
            .field("hosts")
            .error("cannot be used with UDP, because a datagram names no host; list addresses"));
    }
    if !hosts.is_empty() && ports.is_empty() {
        return Err(path.missing("ports", "a rule with hosts needs them, as in ports: [443]"));
    }
    if rule.via.is_some() && !addresses.is_empty() {
        return Err(path
            .field("addresses")
            .error("cannot be used with via, because an exit connects only to hosts"));
    }
    Ok(rule)
}

fn host(text: &str) -> Result<HostPattern, ValueError> {
    if text.parse::<IpAddr>().is_ok() {
        return Err(ValueError::Expected("a DNS name; list an IP address under addresses"));
    }
    let expected =
        ValueError::Expected("a DNS name without a port, such as api.example.com or *.example.com");
    HostName::parse(text.strip_prefix("*.").unwrap_or(text))
        .and(HostPattern::parse(text).ok())
        .ok_or(expected)
}

fn parse_via(path: &FieldPath, via: &ViaSpec, namespace: &Namespace) -> Result<Via, SpecError> {
    let ViaSpec { service, clusters } = via;
    let service = path.parse("service", service.as_deref(), |text| match text.contains('/') {
        true => ServiceKey::parse(text),
        false => ServiceKey::parse(&format!("{namespace}/{text}")),
    })?;
    let service = service.ok_or_else(|| path.missing("service", "name an exported ForeignService"))?;
    if clusters.is_empty() {
        return Err(path.missing("clusters", "name the clusters whose exits may be used"));
    }
    Ok(Via { service, clusters: path.parse_each("clusters", clusters, ClusterName::parse)? })
}
