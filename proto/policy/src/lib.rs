//! Converts AccessPolicies and EgressPolicies to and from their protobuf messages. The agent encodes, and the proxy decodes.
//!
//! - This file: both kinds of policy.
//! - `credentials`: the tokens and authorizers of access rules.
//! - `drain`: the drains of an import's ports.
//! - `health_advice`: the health reports of proxies, and the advice of their agent.
//!
//! Invariant: decoding gives back what was encoded, or an error. Each conversion names every field, so a new field does not compile
//! until both directions have it.
//!
//! This is not part of `sealane-proto`, so that the generated code and `sealane-route` build in parallel.

mod credentials;
pub mod drain;
pub mod health_advice;

use credentials::{decode_authorizer, decode_token, encode_authorizer, encode_token};
use sealane_core::net::cidr::Cidr;
use sealane_proto::agent::v1 as wire;
use sealane_proto::convert::field;
use sealane_proto::{InvalidMessage, Wire, required_features};
use sealane_route::access::{
    AccessPolicy, AccessRule, HeaderMatch, PathPattern, PolicyMode, RouteScope, RuleAction,
};
use sealane_route::egress::{EgressProtocol, EgressRule, StrictCheck, Via};
use sealane_route::hostname::HostPattern;
use sealane_route::kind::ObjectKind;
use sealane_route::port_range::PortRange;
use std::fmt::Display;
use std::sync::Arc;

/// Encodes the mode of either kind of policy.
#[must_use]
pub fn encode_mode(mode: PolicyMode) -> wire::AccessMode {
    match mode {
        PolicyMode::Enforce => wire::AccessMode::Enforce,
        PolicyMode::Audit => wire::AccessMode::Audit,
    }
}

/// Decodes the mode of either kind of policy; `None` if this build does not know it.
#[must_use]
pub fn decode_mode(mode: wire::AccessMode) -> Option<PolicyMode> {
    match mode {
        wire::AccessMode::Enforce => Some(PolicyMode::Enforce),
        wire::AccessMode::Audit => Some(PolicyMode::Audit),
        wire::AccessMode::Unspecified => None,
    }
}

/// Encodes an AccessPolicy, with the features that a proxy needs to enforce it.
#[must_use]
pub fn encode_access_policy(policy: &AccessPolicy) -> wire::AccessPolicy {
    let AccessPolicy { name, mode, rules, route } = policy;
    let message = wire::AccessPolicy {
        name: name.clone(),
        mode: encode_mode(*mode).into(),
        rules: rules.iter().map(encode_access_rule).collect(),
        route: route.clone().map(encode_route),
        required_features: Vec::new(),
    };
    wire::AccessPolicy { required_features: texts(required_features::of_policy(&message)), ..message }
}

fn encode_route(RouteScope { route, kind, rule, section }: RouteScope) -> wire::RouteScope {
    let rule = rule.and_then(|index| u32::try_from(index).ok());
    wire::RouteScope { route, is_grpc_route: kind == ObjectKind::GrpcRoute, rule, section }
}

fn decode_route(wire::RouteScope { route, is_grpc_route, rule, section }: wire::RouteScope) -> RouteScope {
    let kind = if is_grpc_route { ObjectKind::GrpcRoute } else { ObjectKind::HttpRoute };
    RouteScope { route, kind, rule: rule.map(|index| index as usize), section }
}

/// Decodes an AccessPolicy.
///
/// # Errors
/// Fails if its mode is unknown, or a rule is invalid.
pub fn decode_access_policy(message: wire::AccessPolicy) -> Result<AccessPolicy, InvalidMessage> {
    let mode = decode_mode(message.mode()).ok_or_else(|| {
        let rule = format!("is not known to this proxy: upgrade the proxy (policy {})", message.name);
        InvalidMessage::new("access.mode", rule)
    })?;
    Ok(AccessPolicy {
        name: message.name,
        mode,
        rules: decode_access_rules(message.rules)?,
        route: message.route.map(decode_route),
    })
}

fn encode_access_rule(rule: &AccessRule) -> wire::AccessRule {
    let AccessRule {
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
        action,
    } = rule;
    wire::AccessRule {
        identities: identities.clone(),
        clusters: clusters.clone(),
        namespaces: namespaces.clone(),
        hosts: texts(hosts),
        addresses: texts(addresses),
        ports: ports.iter().copied().map(u32::from).collect(),
        methods: methods.clone(),
        paths: texts(paths),
        headers: headers
            .iter()
            .cloned()
            .map(|HeaderMatch { name, values, not_values }| wire::HeaderMatch { name, values, not_values })
            .collect(),
        token: token.as_deref().map(encode_token),
        authorizer: authorizer.as_deref().map(encode_authorizer),
        deny: match action {
            RuleAction::Allow => None,
            RuleAction::Deny { exceptions } => {
                Some(wire::DenyAction { exceptions: exceptions.iter().map(encode_access_rule).collect() })
            }
        },
    }
}

fn decode_access_rules(messages: Vec<wire::AccessRule>) -> Result<Vec<AccessRule>, InvalidMessage> {
    messages.into_iter().map(decode_access_rule).collect()
}

fn decode_access_rule(message: wire::AccessRule) -> Result<AccessRule, InvalidMessage> {
    let wire::AccessRule {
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
        deny,
    } = message;
    Ok(AccessRule {
        identities,
        clusters,
        namespaces,
        hosts: parse_each(&hosts, "access.rules.hosts", HostPattern::parse)?,
        addresses: parse_each(&addresses, "access.rules.addresses", str::parse::<Cidr>)?,
        ports: decode_ports(&ports, "access.rules.ports")?,
        methods,
        paths: parse_each(&paths, "access.rules.paths", PathPattern::parse)?,
        headers: headers
            .into_iter()
            .map(|wire::HeaderMatch { name, values, not_values }| HeaderMatch { name, values, not_values })
            .collect(),
        token: token.map(decode_token).transpose()?.map(Arc::new),
        authorizer: authorizer.map(decode_authorizer).transpose()?.map(Arc::new),
        action: match deny {
            None => RuleAction::Allow,
            Some(wire::DenyAction { exceptions }) => {
                RuleAction::Deny { exceptions: decode_access_rules(exceptions)? }
            }
        },
    })
}

/// Encodes the `strict` of an EgressPolicy.
#[must_use]
pub fn encode_strict(checks: &[StrictCheck]) -> Vec<i32> {
    let encode = |check: &StrictCheck| match check {
        StrictCheck::ServiceEndpoints => wire::StrictCheck::ServiceEndpoints,
        StrictCheck::PrivateUdp => wire::StrictCheck::PrivateUdp,
    };
    checks.iter().map(|check| encode(check).into()).collect()
}

/// Decodes the `strict` of an EgressPolicy. It leaves out the checks of newer versions, for which the agent reports this proxy.
#[must_use]
pub fn decode_strict(numbers: &[i32]) -> Vec<StrictCheck> {
    StrictCheck::ALL.into_iter().filter(|check| numbers.contains(&encode_strict(&[*check])[0])).collect()
}

/// Encodes a rule of an EgressPolicy.
///
/// `ports` also gets the first port of each range. An older proxy would otherwise read a rule with only ranges as one for all ports,
/// in its stream or in a saved configuration.
#[must_use]
pub fn encode_egress_rule(rule: &EgressRule) -> wire::EgressRule {
    let EgressRule { hosts, addresses, ports, port_ranges, protocol: _, via } = rule;
    let (addresses, udp_addresses) =
        if rule.is_udp() { (Vec::new(), texts(addresses)) } else { (texts(addresses), Vec::new()) };
    let first_ports = port_ranges.iter().map(|range| range.first());
    wire::EgressRule {
        hosts: texts(hosts),
        addresses,
        udp_addresses,
        ports: ports.iter().copied().chain(first_ports).map(u32::from).collect(),
        port_range_ends: port_ranges.iter().map(|range| range.last().into()).collect(),
        tcp: rule.is_tcp(),
        via: via.as_ref().map(encode_via),
    }
}

/// Decodes a rule of an EgressPolicy.
///
/// # Errors
/// Fails if a field is invalid.
pub fn decode_egress_rule(message: wire::EgressRule) -> Result<EgressRule, InvalidMessage> {
    let wire::EgressRule { hosts, addresses, udp_addresses, ports, port_range_ends, tcp, via } = message;
    let (protocol, addresses) = match udp_addresses.is_empty() {
        true => (tcp.then_some(EgressProtocol::Tcp), addresses),
        false => (Some(EgressProtocol::Udp), udp_addresses),
    };
    let (ports, port_ranges) = decode_egress_ports(&ports, &port_range_ends)?;
    Ok(EgressRule {
        hosts: parse_each(&hosts, "rules.hosts", HostPattern::parse)?,
        addresses: parse_each(&addresses, "rules.addresses", str::parse::<Cidr>)?,
        ports,
        port_ranges,
        protocol,
        via: via.map(decode_via).transpose()?,
    })
}

fn decode_egress_ports(
    ports: &[u32],
    range_ends: &[u32],
) -> Result<(Vec<u16>, Vec<PortRange>), InvalidMessage> {
    let name = "rules.port_range_ends";
    let (mut ports, last_ports) = (decode_ports(ports, "rules.ports")?, decode_ports(range_ends, name)?);
    let single_count = ports.len().checked_sub(last_ports.len());
    let first_ports =
        ports.split_off(single_count.ok_or_else(|| InvalidMessage::new(name, "is longer than ports"))?);
    let ranges = first_ports.into_iter().zip(last_ports).map(|(first, last)| PortRange::new(first, last));
    let ranges = ranges
        .collect::<Option<_>>()
        .ok_or_else(|| InvalidMessage::new(name, "has a port below the first of its range"))?;
    Ok((ports, ranges))
}

fn encode_via(Via { service, clusters }: &Via) -> wire::EgressVia {
    wire::EgressVia { service: Some(service.to_wire()), clusters: texts(clusters) }
}

fn decode_via(wire::EgressVia { service, clusters }: wire::EgressVia) -> Result<Via, InvalidMessage> {
    let clusters = clusters.iter().map(|name| field::name(name, "rules.via.clusters"));
    Ok(Via {
        clusters: clusters.collect::<Result<_, _>>()?,
        service: field::required(service, "rules.via.service")?,
    })
}

fn texts(values: impl IntoIterator<Item = impl Display>) -> Vec<String> {
    values.into_iter().map(|value| value.to_string()).collect()
}

fn parse_each<T, E: Display>(
    texts: &[String],
    name: &str,
    parse: impl Fn(&str) -> Result<T, E>,
) -> Result<Vec<T>, InvalidMessage> {
    texts
        .iter()
        .map(|text| parse(text).map_err(|error| InvalidMessage::new(name, error.to_string())))
        .collect()
}

fn decode_ports(numbers: &[u32], name: &str) -> Result<Vec<u16>, InvalidMessage> {
    numbers.iter().map(|port| field::port(*port, name)).collect()
}

#[cfg(test)]
mod tests;
