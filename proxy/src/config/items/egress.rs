//! Parses EgressPolicies. An invalid policy allows nothing, and one with an unknown mode is enforced.

use super::access::{address_ranges, host_patterns, port_numbers};
use sealane_proto::InvalidMessage;
use sealane_proto::agent::v1 as wire;
use sealane_proto::convert::field;
use sealane_route::access::PolicyMode;
use sealane_route::egress::{EgressPolicy, EgressRule, EgressTable, Via};
use std::sync::Arc;

pub(super) fn table(message: wire::OwnEgress) -> Arc<EgressTable> {
    Arc::new(EgressTable::new(message.policies.into_iter().map(policy).collect()))
}

fn policy(message: wire::EgressPolicy) -> EgressPolicy {
    let mode =
        if message.mode() == wire::AccessMode::Audit { PolicyMode::Audit } else { PolicyMode::Enforce };
    let wire::EgressPolicy { name, mode: _, ceiling, rules } = message;
    let rules = rules.into_iter().map(rule).collect::<Result<_, _>>().unwrap_or_else(|error| {
        tracing::error!(%error, policy = name, "the agent sent an invalid EgressPolicy, which allows nothing");
        Vec::new()
    });
    EgressPolicy { name, mode, is_ceiling: ceiling, rules }
}

fn rule(message: wire::EgressRule) -> Result<EgressRule, InvalidMessage> {
    let wire::EgressRule { hosts, addresses, ports, tcp, via } = message;
    Ok(EgressRule {
        hosts: host_patterns(&hosts, "rules.hosts")?,
        addresses: address_ranges(&addresses, "rules.addresses")?,
        ports: port_numbers(&ports, "rules.ports")?,
        is_tcp: tcp,
        via: via.map(self::via).transpose()?,
    })
}

fn via(message: wire::EgressVia) -> Result<Via, InvalidMessage> {
    let clusters = message.clusters.iter().map(|name| field::name(name, "rules.via.clusters"));
    Ok(Via {
        clusters: clusters.collect::<Result<_, _>>()?,
        service: field::required(message.service, "rules.via.service")?,
    })
}
