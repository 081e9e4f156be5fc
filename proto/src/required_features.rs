//! The features that a proxy needs to enforce the access policies of a configuration.
//!
//! Protobuf ignores unknown fields, so an older proxy would read a rule with a new condition as a wider rule. Each policy therefore
//! lists the features that it requires, in the stream and in the proxy's saved configuration.
//!
//! Invariant: a proxy that lacks a feature of an enforced policy admits no caller to the policy's pods.

use crate::agent::v1::proxy_item::Kind;
use crate::agent::v1::{AccessMode, AccessPolicy, AccessRule, Mtls, ProxyDelta};
use crate::federation::v1::Hello;
use crate::hello::{
    FEATURE_ACCESS_POLICIES, FEATURE_AUTHORIZERS, FEATURE_DENY_RULES, FEATURE_REQUEST_POLICIES,
    FEATURE_TOKEN_RULES, has_feature,
};
use std::collections::BTreeSet;

/// The features of access policies that this build enforces.
pub const SUPPORTED: [&str; 5] = [
    FEATURE_ACCESS_POLICIES,
    FEATURE_REQUEST_POLICIES,
    FEATURE_DENY_RULES,
    FEATURE_TOKEN_RULES,
    FEATURE_AUTHORIZERS,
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
        token,
        authorizer,
        deny,
    } in rules
    {
        if !methods.is_empty() || !paths.is_empty() {
            features.insert(FEATURE_REQUEST_POLICIES);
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

/// Rewrites a delta for the proxy with this hello. Where it lacks a required feature, it gets policies that deny every caller.
pub fn downgrade(delta: &mut ProxyDelta, proxy: &Hello) {
    let own = delta.own_access.as_ref().map(|own| of_enforced(&own.policies)).unwrap_or_default();
    if WITH_CAPTURE.into_iter().any(|feature| own.contains(feature) && !has_feature(proxy, feature)) {
        // A policy without rules does not apply to plaintext callers.
        delta.set_mtls(Mtls::Strict);
    }
    if !has_feature(proxy, FEATURE_DENY_RULES) {
        remove_audited_denies(delta);
    }
    for item in &mut delta.upserts {
        if let Some(Kind::Inbound(inbound)) = &mut item.kind
            && deny_all_if_unsupported(&mut inbound.access, proxy)
        {
            // This also stops a proxy that knows no policies. Only the denial ends open connections at once.
            inbound.importers.clear();
        }
    }
    let of_pods = [
        delta.mesh.as_mut().map(|mesh| &mut mesh.access),
        delta.own_access.as_mut().map(|own| &mut own.policies),
        delta.unlisted_access.as_mut().map(|unlisted| &mut unlisted.policies),
    ];
    for policies in of_pods.into_iter().flatten() {
        deny_all_if_unsupported(policies, proxy);
    }
}

/// A proxy without deny rules would read an audited deny as an allow rule, and report all other callers.
fn remove_audited_denies(delta: &mut ProxyDelta) {
    for item in &mut delta.upserts {
        if let Some(Kind::Inbound(inbound)) = &mut item.kind {
            let targets = inbound.ports.iter_mut().flat_map(|port| &mut port.targets);
            remove_audited_denies_from(&mut inbound.access, targets.map(|target| &mut target.access));
        }
    }
    if let Some(unlisted) = &mut delta.unlisted_access {
        remove_audited_denies_from(
            &mut unlisted.policies,
            unlisted.pods.iter_mut().map(|pod| &mut pod.access),
        );
    }
    let own = delta.own_access.iter_mut().map(|own| &mut own.policies);
    for policies in own.chain(delta.mesh.iter_mut().map(|mesh| &mut mesh.access)) {
        remove_audited_denies_from(policies, std::iter::empty());
    }
}

/// Also removes the policies that have no other rule, and renumbers `references`, which are indexes into `policies`.
fn remove_audited_denies_from<'a>(
    policies: &mut Vec<AccessPolicy>,
    references: impl Iterator<Item = &'a mut Vec<u32>>,
) {
    let (mut new_indexes, mut kept) = (Vec::new(), 0);
    policies.retain_mut(|policy| {
        let is_unchanged = is_enforced(policy) || policy.rules.is_empty();
        policy.rules.retain(|rule| is_unchanged || rule.deny.is_none());
        let is_kept = is_unchanged || !policy.rules.is_empty();
        new_indexes.push(is_kept.then_some(kept));
        kept += u32::from(is_kept);
        is_kept
    });
    for indexes in references {
        *indexes =
            indexes.iter().filter_map(|index| *new_indexes.get(usize::try_from(*index).ok()?)?).collect();
    }
}

fn is_enforced(policy: &AccessPolicy) -> bool {
    policy.mode() != AccessMode::Audit
}

fn of_enforced(policies: &[AccessPolicy]) -> BTreeSet<&str> {
    let mut features = BTreeSet::new();
    for policy in policies.iter().filter(|policy| is_enforced(policy)) {
        features.extend(policy.required_features.iter().map(String::as_str));
        // Older agents send no list.
        features.extend(of_rules(&policy.rules));
    }
    features
}

/// Removes the rules of all enforced policies if the proxy cannot enforce one of them. Returns whether it did.
fn deny_all_if_unsupported(policies: &mut [AccessPolicy], proxy: &Hello) -> bool {
    let is_unsupported = of_enforced(policies).into_iter().any(|feature| !has_feature(proxy, feature));
    for policy in policies.iter_mut().filter(|policy| is_unsupported && is_enforced(policy)) {
        policy.rules.clear();
        policy.required_features.clear();
    }
    is_unsupported
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::v1::{
        Inbound, InboundPort, InboundTarget, MeshConfig, OwnAccess, ProxyItem, UnlistedAccess,
    };
    use AccessMode::{Audit, Enforce};

    fn texts(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|text| (*text).to_owned()).collect()
    }

    fn policy(mode: AccessMode, paths: &[&str], features: &[&str]) -> AccessPolicy {
        let rules = vec![AccessRule { paths: texts(paths), ..AccessRule::default() }];
        AccessPolicy { name: String::new(), mode: mode.into(), rules, required_features: texts(features) }
    }

    fn delta(policies: &[AccessPolicy], importers: &[&str]) -> ProxyDelta {
        let inbound =
            Inbound { access: policies.to_vec(), importers: texts(importers), ..Inbound::default() };
        ProxyDelta {
            upserts: vec![ProxyItem { kind: Some(Kind::Inbound(inbound)) }],
            mesh: Some(MeshConfig { access: policies.to_vec(), ..MeshConfig::default() }),
            own_access: Some(OwnAccess { policies: policies.to_vec() }),
            unlisted_access: Some(UnlistedAccess { policies: policies.to_vec(), pods: Vec::new() }),
            ..ProxyDelta::default()
        }
    }

    fn deny() -> AccessRule {
        AccessRule { deny: Some(Default::default()), ..AccessRule::default() }
    }

    fn downgraded(mut delta: ProxyDelta, supported: usize) -> ProxyDelta {
        downgrade(&mut delta, &Hello { features: texts(&SUPPORTED[..supported]), ..Hello::default() });
        delta
    }

    #[test]
    fn released_proxies_also_refuse_plaintext_under_a_deny_a_token_or_an_authorizer() {
        let token = AccessRule { token: Some(Default::default()), ..AccessRule::default() };
        let authorizer = AccessRule { authorizer: Some(Default::default()), ..AccessRule::default() };
        let with = |rules| AccessPolicy { rules, ..policy(Enforce, &[], &[]) };
        let closed = ProxyDelta { mtls: Mtls::Strict.into(), ..delta(&[with(vec![]), with(vec![])], &[]) };
        for rule in [deny(), token, authorizer] {
            let sent = delta(&[with(vec![rule]), with(vec![AccessRule::default()])], &["east"]);
            for supported in 0..=2 {
                assert_eq!(downgraded(sent.clone(), supported), closed);
            }
            assert_eq!(downgraded(sent.clone(), SUPPORTED.len()), sent);
        }
    }

    #[test]
    fn released_proxies_get_no_audited_deny() {
        let audit = |rules| AccessPolicy { rules, ..policy(Audit, &[], &[]) };
        let with_target = |policies: &[AccessPolicy], access: Vec<u32>| {
            let mut delta = delta(policies, &["east"]);
            let Some(Kind::Inbound(inbound)) = &mut delta.upserts[0].kind else { panic!("no export") };
            let targets = vec![InboundTarget { access, ..InboundTarget::default() }];
            inbound.ports.push(InboundPort { targets, ..InboundPort::default() });
            delta
        };
        let (allow, enforced) = (AccessRule::default, || policy(Enforce, &[], &[]));
        let sent = with_target(&[audit(vec![deny()]), audit(vec![deny(), allow()]), enforced()], vec![0, 2]);
        assert_eq!(downgraded(sent.clone(), 2), with_target(&[audit(vec![allow()]), enforced()], vec![1]));
        assert_eq!(downgraded(sent.clone(), SUPPORTED.len()), sent);
    }

    #[test]
    fn proxy_denies_every_caller_if_it_lacks_a_feature_of_an_enforced_policy() {
        let tcp = || policy(Enforce, &[], &[]);
        for (supported, policies, denies) in [
            (0, vec![policy(Audit, &[], &[])], false),
            (0, vec![tcp()], true),
            (1, vec![tcp(), policy(Audit, &["/a"], &[])], false),
            (1, vec![tcp(), policy(Enforce, &["/a"], &[])], true),
            (2, vec![policy(Enforce, &["/a"], &SUPPORTED[..2])], false),
            (2, vec![tcp(), policy(Enforce, &[], &["later"])], true),
        ] {
            let mut sent = delta(&policies, &["east"]);
            let closed = vec![AccessPolicy { rules: Vec::new(), ..tcp() }; policies.len()];
            let expected = if denies { delta(&closed, &[]) } else { sent.clone() };
            downgrade(&mut sent, &Hello { features: texts(&SUPPORTED[..supported]), ..Hello::default() });
            assert_eq!(sent, expected, "{supported} {policies:?}");
        }
    }
}
