//! Builds deny rules: for a DENY policy, and for the negated fields of an ALLOW policy.

use super::authorization::AuthorizationPolicy;
use super::call_set::{
    CallSet, CallSetError, MAX_EXCEPTIONS, for_ports, intersect, intersect_unions, may_intersect, on_ports,
};
use crate::access::MAX_RULES;
use crate::scope_index::ScopeIndex;
use sealane_route::access::AccessRule;
use std::collections::BTreeSet;

/// Denies the set's requests on `http_ports`. On its other ports, denies connections without the conditions on requests, as Istio
/// does for TCP.
fn split_by_protocol(set: &CallSet, http_ports: &[u16]) -> [Option<AccessRule>; 2] {
    let requests = on_ports(&set.rule, http_ports).map(|rule| CallSet { rule, ..set.clone() });
    let exceptions = set.exceptions.iter().filter(|exception| !exception.is_http()).cloned();
    let connections = CallSet {
        rule: AccessRule { methods: Vec::new(), paths: Vec::new(), headers: Vec::new(), ..set.rule.clone() },
        exceptions: exceptions
            .chain((!http_ports.is_empty()).then(|| for_ports(http_ports.to_vec())))
            .collect(),
    };
    [requests, Some(connections)].map(|part| Some(part?.simplified()?.into_deny_rule()))
}

fn has_only_http_listeners(policy: &AuthorizationPolicy<'_>) -> bool {
    policy.scope.gateway.as_ref().is_some_and(|gateway| gateway.tcp_ports.is_empty())
}

pub(super) fn deny_policy_rules(policy: &AuthorizationPolicy<'_>) -> Vec<AccessRule> {
    let mut rules = Vec::new();
    for set in &policy.calls {
        let ports = if set.is_http() { policy.ports.http_ports(&set.rule, &policy.spec) } else { Vec::new() };
        let [requests, connections] = split_by_protocol(set, &ports);
        let connections = connections.filter(|_| ports.is_empty() || !has_only_http_listeners(policy));
        if !ports.is_empty() && set.rule.ports.is_empty() && connections.is_some() {
            policy.spec.warn(format!(
                "a rule without ports checks requests on the ports {ports:?}, and refuses its callers on all others. Istio refuses \
                 them only on TCP ports. To keep the other ports open, name the HTTP ports in the rule"
            ));
        }
        rules.extend([requests, connections].into_iter().flatten());
    }
    rules
}

/// Like [`deny_policy_rules`], but leaves the ports open that are not HTTP.
pub(super) fn request_deny_rules(policy: &AuthorizationPolicy<'_>) -> Vec<AccessRule> {
    let requests = |set: &CallSet| {
        let [requests, _] = split_by_protocol(set, &policy.ports.http_ports(&set.rule, &policy.spec));
        requests
    };
    policy.calls.iter().filter_map(requests).collect()
}

/// An allow rule has no exceptions, so deny rules refuse what the negated fields exclude. A deny wins over all allow rules, so the
/// other ALLOW rules of the same pods become its exceptions.
pub(super) fn negated_field_rules(
    policy: &AuthorizationPolicy<'_>,
    allows: &ScopeIndex<AuthorizationPolicy<'_>>,
) -> Result<Vec<AccessRule>, CallSetError> {
    let mut excluded = Vec::new();
    for set in &policy.calls {
        let with_any_token = AccessRule { token: None, ..set.rule.clone() };
        for exception in &set.exceptions {
            excluded.extend(intersect(&with_any_token, exception)?.map(CallSet::of));
        }
    }
    if excluded.is_empty() {
        return Ok(Vec::new());
    }
    for other in allows.overlapping(&policy.scope).filter(|it| it.is_dry_run == policy.is_dry_run) {
        for allowed in &other.calls {
            if other.scope.covers(&policy.scope) {
                excluded = subtract(excluded, allowed)?;
            } else if excluded.iter().any(|set| may_intersect(&set.rule, &allowed.rule)) {
                policy.spec.warn(format!(
                    "its negated fields become deny rules, which may also refuse calls that {} admits",
                    other.spec.object
                ));
            }
        }
    }
    let rules = excluded.iter().flat_map(|set| {
        let http_rules = set.exceptions.iter().chain([&set.rule]).filter(|rule| rule.is_http());
        let ports: BTreeSet<u16> = http_rules.flat_map(|rule| rule.ports.iter().copied()).collect();
        let has_other_ports = ports.is_empty() || !has_only_http_listeners(policy);
        let [requests, connections] = split_by_protocol(set, &Vec::from_iter(ports));
        [requests, connections.filter(|_| has_other_ports)]
    });
    Ok(rules.flatten().collect())
}

fn subtract(sets: Vec<CallSet>, allowed: &CallSet) -> Result<Vec<CallSet>, CallSetError> {
    let mut complement = vec![CallSet::all_except(vec![allowed.rule.clone()])];
    for exception in &allowed.exceptions {
        complement.extend(intersect(exception, &for_ports(allowed.rule.ports.clone()))?.map(CallSet::of));
    }
    let mut rest = Vec::new();
    for set in sets {
        let parts = match may_intersect(&set.rule, &allowed.rule) {
            true => intersect_unions(std::slice::from_ref(&set), &complement)?,
            false => vec![set.clone()],
        };
        match parts.contains(&set) {
            true => rest.push(set),
            false => rest.extend(parts.into_iter().filter_map(CallSet::simplified)),
        }
        if rest.len() > MAX_RULES {
            return Err(CallSetError::TooManyRules);
        }
    }
    match rest.iter().any(|set| set.exceptions.len() > MAX_EXCEPTIONS) {
        true => Err(CallSetError::TooManyExceptions),
        false => Ok(rest),
    }
}
