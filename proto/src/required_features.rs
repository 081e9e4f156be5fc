//! The features that a proxy needs to enforce the access policies of a configuration.
//!
//! Protobuf ignores unknown fields, so an older proxy would read a rule with a new condition as a wider rule. Each policy therefore
//! lists the features that it requires, in the stream and in the proxy's saved configuration.
//!
//! Invariant: a proxy that lacks a feature of an enforced policy admits no caller to the policy's pods. The agent's
//! `proxy_config::downgrade` keeps it for a stream, and the version of the file keeps it for a saved configuration.

use crate::agent::v1::proxy_item::Kind;
use crate::agent::v1::{AccessMode, AccessPolicy, AccessRule, Authorizer, ProxyDelta, TokenRule};
use crate::hello::{
    FEATURE_ACCESS_POLICIES, FEATURE_ACCESS_RULES_V2, FEATURE_AUTHORIZERS, FEATURE_DENY_RULES,
    FEATURE_REQUEST_POLICIES, FEATURE_TOKEN_RULES,
};
use std::collections::BTreeSet;

/// The features of access policies that this build enforces.
pub const SUPPORTED: [&str; 6] = [
    FEATURE_ACCESS_POLICIES,
    FEATURE_REQUEST_POLICIES,
    FEATURE_DENY_RULES,
    FEATURE_TOKEN_RULES,
    FEATURE_AUTHORIZERS,
    FEATURE_ACCESS_RULES_V2,
];

/// The features of the rules that turn on inbound capture, so that they apply to plaintext callers too.
pub const WITH_CAPTURE: [&str; 3] = [FEATURE_DENY_RULES, FEATURE_TOKEN_RULES, FEATURE_AUTHORIZERS];

/// The features that these rules require.
#[must_use]
pub fn of_rules(rules: &[AccessRule]) -> BTreeSet<&'static str> {
    let mut features = BTreeSet::from([FEATURE_ACCESS_POLICIES]);
    // The pattern names every field, so a new field does not compile until it is handled here.
    for AccessRule {
        identities: _,
        clusters: _,
        namespaces: _,
        ports: _,
        // Only an ingress gets these two, and every ingress knows them.
        hosts: _,
        addresses: _,
        methods,
        paths,
        headers,
        token,
        authorizer,
        deny,
    } in rules
    {
        if !methods.is_empty() || !paths.is_empty() {
            features.insert(FEATURE_REQUEST_POLICIES);
        }
        if !headers.is_empty()
            || !paths.iter().all(|path| is_v1_path(path))
            || !token.iter().all(is_v1_token)
            || !authorizer.iter().all(is_v1_authorizer)
        {
            features.insert(FEATURE_ACCESS_RULES_V2);
        }
        features.extend(token.as_ref().map(|_| FEATURE_TOKEN_RULES));
        features.extend(authorizer.as_ref().map(|_| FEATURE_AUTHORIZERS));
        if let Some(deny) = deny {
            features.insert(FEATURE_DENY_RULES);
            features.extend(of_rules(&deny.exceptions));
        }
    }
    features
}

fn is_v1_path(path: &str) -> bool {
    !path.strip_suffix("/*").unwrap_or(path).contains(['*', '%'])
}

fn is_v1_token(token: &TokenRule) -> bool {
    let TokenRule {
        any_audience,
        is_optional,
        locations,
        from_authorizer,
        claim_headers,
        payload_header,
        issuer: _,
        audiences: _,
        claims: _,
        key_set: _,
    } = token;
    !any_audience
        && !is_optional
        && locations.is_empty()
        && !from_authorizer
        && claim_headers.is_empty()
        && payload_header.is_none()
}

fn is_v1_authorizer(authorizer: &Authorizer) -> bool {
    let Authorizer {
        is_in_pod,
        path,
        admit_statuses,
        client_headers,
        response_headers,
        service: _,
        is_import: _,
        port: _,
        protocol: _,
        timeout_ms: _,
        path_prefix: _,
        request_headers: _,
        policy_created_ms: _,
    } = authorizer;
    !is_in_pod
        && path.is_empty()
        && admit_statuses.is_empty()
        && client_headers.is_empty()
        && response_headers.iter().all(|name| name != "*")
}

/// The features that a policy requires.
#[must_use]
pub fn of_policy(policy: &AccessPolicy) -> BTreeSet<&'static str> {
    let mut features = of_rules(&policy.rules);
    features.extend(policy.route.as_ref().map(|_| FEATURE_ACCESS_RULES_V2));
    features
}

/// The features that the enforced policies of a delta require.
#[must_use]
pub fn of_delta(delta: &ProxyDelta) -> BTreeSet<&str> {
    policy_lists(delta).flat_map(|policies| of_enforced(policies)).collect()
}

/// Whether a policy of a delta has a deny rule, in either mode.
#[must_use]
pub fn has_deny_rules(delta: &ProxyDelta) -> bool {
    policy_lists(delta).flatten().flat_map(|policy| &policy.rules).any(|rule| rule.deny.is_some())
}

fn policy_lists(delta: &ProxyDelta) -> impl Iterator<Item = &Vec<AccessPolicy>> {
    let of_services = delta.upserts.iter().filter_map(|item| match &item.kind {
        Some(Kind::Inbound(inbound)) => Some(&inbound.access),
        _ => None,
    });
    let of_pods = [
        delta.mesh.as_ref().map(|mesh| &mesh.access),
        delta.own_access.as_ref().map(|own| &own.policies),
        delta.unlisted_access.as_ref().map(|unlisted| &unlisted.policies),
    ];
    of_services.chain(of_pods.into_iter().flatten())
}

/// Whether a policy is enforced. One with an unknown mode is.
#[must_use]
pub fn is_enforced(policy: &AccessPolicy) -> bool {
    policy.mode() != AccessMode::Audit
}

/// The features that the enforced ones of these policies require.
#[must_use]
pub fn of_enforced(policies: &[AccessPolicy]) -> BTreeSet<&str> {
    let mut features = BTreeSet::new();
    for policy in policies.iter().filter(|policy| is_enforced(policy)) {
        features.extend(policy.required_features.iter().map(String::as_str));
        // Older agents send no list.
        features.extend(of_policy(policy));
    }
    features
}
