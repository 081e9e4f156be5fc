//! Parses access policies.

use sealane_core::net::cidr::Cidr;
use sealane_core::time::Millis;
use sealane_proto::InvalidMessage;
use sealane_proto::agent::v1 as wire;
use sealane_proto::convert::field;
use sealane_route::access::{
    AccessPolicy, AccessRule, AccessTable, Authorizer, AuthorizerProtocol, PathPattern, PolicyMode,
    RuleAction, TokenRule, is_authorizer_header,
};
use sealane_route::hostname::HostPattern;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Parses a list of policies. One invalid policy fails the list, since dropping only the policy could allow every caller.
pub(super) fn table(messages: Vec<wire::AccessPolicy>) -> Result<AccessTable, InvalidMessage> {
    messages.into_iter().map(policy).collect()
}

/// Selects one pod's policies from a list that several pods share.
pub(super) fn select(all: &AccessTable, indexes: &[u32]) -> Result<AccessTable, InvalidMessage> {
    let policy = |at: &u32| {
        let policy = usize::try_from(*at).ok().and_then(|at| all.policies().get(at));
        policy.cloned().ok_or_else(|| InvalidMessage::new("targets.access", format!("names no policy: {at}")))
    };
    indexes.iter().map(policy).collect()
}

/// Parses the policies of a sidecar's own pod.
pub(super) fn own(message: wire::OwnAccess) -> AccessTable {
    table(message.policies).unwrap_or_else(deny_all)
}

/// Parses the policies of the pods that a gateway has asked for.
pub(super) fn unlisted(message: wire::UnlistedAccess) -> BTreeMap<String, AccessTable> {
    let all = table(message.policies);
    let of = |indexes: &[u32]| all.clone().and_then(|all| select(&all, indexes)).unwrap_or_else(deny_all);
    message.pods.into_iter().map(|pod| (pod.name, of(&pod.access))).collect()
}

fn deny_all(error: InvalidMessage) -> AccessTable {
    tracing::error!(%error, "denying all callers of a pod, because the agent sent an invalid policy");
    AccessTable::from_iter([AccessPolicy {
        name: "(invalid)".to_owned(),
        mode: PolicyMode::Enforce,
        rules: vec![AccessRule::deny_all()],
    }])
}

fn policy(message: wire::AccessPolicy) -> Result<Arc<AccessPolicy>, InvalidMessage> {
    let mode = match wire::AccessMode::try_from(message.mode) {
        Ok(wire::AccessMode::Enforce) => PolicyMode::Enforce,
        Ok(wire::AccessMode::Audit) => PolicyMode::Audit,
        Ok(wire::AccessMode::Unspecified) | Err(_) => {
            let rule = format!("is not known to this proxy: upgrade the proxy (policy {})", message.name);
            return Err(InvalidMessage::new("access.mode", rule));
        }
    };
    Ok(Arc::new(AccessPolicy { name: message.name, mode, rules: rules(message.rules)? }))
}

fn rules(messages: Vec<wire::AccessRule>) -> Result<Vec<AccessRule>, InvalidMessage> {
    messages.into_iter().map(rule).collect()
}

fn rule(message: wire::AccessRule) -> Result<AccessRule, InvalidMessage> {
    let wire::AccessRule {
        identities,
        clusters,
        namespaces,
        hosts,
        addresses,
        ports,
        methods,
        paths,
        token,
        authorizer,
        deny,
    } = message;
    let paths = paths.iter().map(|path| PathPattern::parse(path)).collect::<Result<_, _>>();
    Ok(AccessRule {
        identities,
        clusters,
        namespaces,
        hosts: host_patterns(&hosts, "access.rules.hosts")?,
        addresses: address_ranges(&addresses, "access.rules.addresses")?,
        ports: port_numbers(&ports, "access.rules.ports")?,
        methods,
        paths: paths.map_err(|error| InvalidMessage::new("access.rules.paths", error.to_string()))?,
        token: token.map(token_rule),
        authorizer: authorizer.map(self::authorizer).transpose()?,
        action: match deny {
            Some(deny) => RuleAction::Deny { exceptions: rules(deny.exceptions)? },
            None => RuleAction::Allow,
        },
    })
}

pub(super) fn host_patterns(texts: &[String], name: &str) -> Result<Vec<HostPattern>, InvalidMessage> {
    let parsed: Result<_, _> = texts.iter().map(|host| HostPattern::parse(host)).collect();
    parsed.map_err(|error| InvalidMessage::new(name, error.to_string()))
}

pub(super) fn address_ranges(texts: &[String], name: &str) -> Result<Vec<Cidr>, InvalidMessage> {
    texts
        .iter()
        .map(|range| range.parse::<Cidr>().map_err(|error| InvalidMessage::new(name, error)))
        .collect()
}

pub(super) fn port_numbers(numbers: &[u32], name: &str) -> Result<Vec<u16>, InvalidMessage> {
    numbers.iter().map(|port| field::port(*port, name)).collect()
}

fn token_rule(message: wire::TokenRule) -> Arc<TokenRule> {
    let wire::TokenRule { issuer, audiences, claims, key_set } = message;
    let claims = claims.into_iter().map(|(name, claim)| (name, claim.values)).collect();
    Arc::new(TokenRule { issuer, audiences, claims, key_set })
}

fn authorizer(message: wire::Authorizer) -> Result<Arc<Authorizer>, InvalidMessage> {
    let protocol = match message.protocol() {
        wire::AuthorizerProtocol::Grpc => AuthorizerProtocol::Grpc,
        wire::AuthorizerProtocol::Http => AuthorizerProtocol::Http,
        wire::AuthorizerProtocol::Unspecified => {
            return Err(InvalidMessage::new(
                "authorizer.protocol",
                "is not known to this proxy: upgrade the proxy",
            ));
        }
    };
    if !message.request_headers.iter().chain(&message.response_headers).all(|name| is_authorizer_header(name))
    {
        return Err(InvalidMessage::new("authorizer", "lists a header that may not be copied"));
    }
    Ok(Arc::new(Authorizer {
        service: field::required(message.service, "authorizer.service")?,
        is_import: message.is_import,
        port: field::port(message.port, "authorizer.port")?,
        protocol,
        timeout: Duration::from_millis(message.timeout_ms.into()).min(Authorizer::MAX_TIMEOUT),
        path_prefix: message.path_prefix,
        request_headers: message.request_headers,
        response_headers: message.response_headers,
        policy_created: Millis(message.policy_created_ms),
    }))
}
