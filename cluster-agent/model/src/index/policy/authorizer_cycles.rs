//! Invalidates the policies that would make an authorizer ask itself, directly or through other authorizers.
//!
//! That depends on Services, exports, endpoints and pod labels, so the index keeps these policies as written and checks them again.
//! Only this cluster's objects are known: a cycle through another cluster, or through a route to another service, is not found.

use super::{IndexedPolicy, PodMtlsMode, PolicyKey};
use crate::index::{AffectedKeys, ClusterIndex};
use sealane_core::model::service::Protocol;
use sealane_core::name::ServiceKey;
use sealane_route::access::AuthorizerKind;
use sealane_route::access::{Authorizer, PolicyMode};
use std::collections::{BTreeMap, BTreeSet};

/// The valid policies that have an authorizer, as written.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct AuthorizerPolicies {
    written: BTreeMap<PolicyKey, IndexedPolicy>,
    /// The authorizers' services at the last check.
    services: BTreeSet<ServiceKey>,
}

impl AuthorizerPolicies {
    pub(super) fn get(&self, key: &PolicyKey) -> Option<&IndexedPolicy> {
        self.written.get(key)
    }

    pub(super) fn set(&mut self, key: &PolicyKey, policy: Option<&IndexedPolicy>) {
        match policy.filter(|policy| authorizers(policy).next().is_some()) {
            Some(policy) => self.written.insert(key.clone(), policy.clone()),
            None => self.written.remove(key),
        };
    }
}

/// Where an authorizer is called.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Target<'a> {
    service: &'a ServiceKey,
    is_import: bool,
    port: u16,
}

/// A rule that applies to the calls of one authorizer, and asks the authorizer `next` about them.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Edge<'a> {
    policy: &'a PolicyKey,
    rule: usize,
    next: Target<'a>,
    /// Whether the policy is enforced, and whether it is cluster-wide. Only a cycle's policies of the lowest rank become invalid. So
    /// an audit policy never invalidates an enforced one, and a tenant's policy never invalidates an enforced cluster-wide one. A
    /// tenant's enforced policy can invalidate a cluster-wide audit policy, and a tenant's Services and pods can close any cycle.
    rank: (bool, bool),
}

type CallGraph<'a> = BTreeMap<Target<'a>, BTreeSet<Edge<'a>>>;

/// A policy's authorizers, with the positions of their rules.
fn authorizers(policy: &IndexedPolicy) -> impl Iterator<Item = (usize, Target<'_>)> {
    policy.rules().iter().enumerate().filter_map(|(at, rule)| {
        let Authorizer { service, kind, port, .. } = rule.authorizer.as_deref()?;
        let target = Target { service, is_import: *kind == AuthorizerKind::ServiceImport, port: *port };
        (*kind != AuthorizerKind::Pod).then_some((at, target))
    })
}

impl ClusterIndex {
    /// Checks the policies again if a change concerns them. Returns those that became valid or invalid, and adds to `affected`.
    pub(crate) fn check_authorizer_cycles(&mut self, affected: &mut AffectedKeys) -> Vec<PolicyKey> {
        if !affected.policies && affected.services.is_disjoint(&self.authorizer_policies.services) {
            return Vec::new();
        }
        let written = &self.authorizer_policies.written;
        let targets: BTreeSet<_> = written.values().flat_map(authorizers).map(|(_, target)| target).collect();
        let graph: CallGraph<'_> = targets.iter().map(|target| (*target, self.edges_of(*target))).collect();
        let mut errors = cycle_errors(&graph);
        let mut updates = Vec::new();
        for (key, policy) in written {
            let errors = Vec::from_iter(errors.remove(key));
            if self.policies.get(key).is_some_and(|current| current.errors != errors) {
                updates.push((key.clone(), IndexedPolicy { errors, ..policy.clone() }));
            }
        }
        self.authorizer_policies.services = targets.iter().map(|target| target.service.clone()).collect();
        let update = |(key, mut policy): (PolicyKey, IndexedPolicy)| {
            if let Some((error, mode)) = policy.errors.first().zip(policy.mode()) {
                tracing::warn!(policy = %key, error, "invalid AccessPolicy: it admits nobody");
                let written_mtls = policy.mtls;
                policy.invalidate(&key, mode, policy.may_deny());
                if mode == PolicyMode::Audit {
                    // An invalid policy's mTLS mode overrides all others, so a weaker mode must not remain.
                    policy.mtls = written_mtls.filter(|mtls| *mtls == PodMtlsMode::Strict);
                }
            }
            affected.merge(self.affected_by_policy(&key));
            self.policies.insert(key.clone(), policy);
            key
        };
        updates.into_iter().map(update).collect()
    }

    /// The rules with an authorizer that apply to the target's endpoints in this cluster, whatever callers and paths they name.
    fn edges_of(&self, target: Target<'_>) -> BTreeSet<Edge<'_>> {
        let mut edges = BTreeSet::new();
        let is_local = !target.is_import || self.exports.contains_key(target.service);
        let service = self.services.get(target.service).filter(|_| is_local);
        let mut ports = service.into_iter().flat_map(|service| &service.facts.ports);
        let Some(port) = ports.find(|port| port.port == target.port && port.protocol == Protocol::Tcp) else {
            return edges;
        };
        for (key, slice) in self.slices_of(target.service) {
            let Some(pod_port) = slice.target_port(port) else { continue };
            let policies =
                slice.endpoints.iter().flat_map(|endpoint| match self.pod_of(&key.namespace, endpoint) {
                    Some((key, pod)) => self.policies_of(&key.namespace, Some(pod)),
                    None => self.policies_of(&key.namespace, None),
                });
            for (policy, _) in policies {
                let Some(written) = self.authorizer_policies.get(policy) else { continue };
                let asked = authorizers(written).filter(|(at, _)| written.rules()[*at].has_port(pod_port));
                let rank =
                    (written.mode() == Some(PolicyMode::Enforce), self.is_system(policy.namespace.as_str()));
                edges.extend(asked.map(|(rule, next)| Edge { policy, rule, next, rank }));
            }
        }
        edges
    }
}

/// One error for each policy that has a rule on a cycle.
fn cycle_errors<'a>(graph: &CallGraph<'a>) -> BTreeMap<&'a PolicyKey, String> {
    let mut errors = BTreeMap::new();
    for (target, edges) in graph {
        for edge in edges {
            if !errors.contains_key(edge.policy) && reaches(graph, edge, *target) {
                let error = format!(
                    "spec.rules[{}].http.authorizer: {} would have to ask itself, because this rule applies to calls of the \
                     authorizer {}:{}; leave its pods out of podSelector, or its target port out of ports",
                    edge.rule, edge.next.service, target.service, target.port
                );
                errors.insert(edge.policy, error);
            }
        }
    }
    errors
}

fn reaches<'a>(graph: &CallGraph<'a>, from: &Edge<'a>, to: Target<'a>) -> bool {
    let (mut pending, mut seen) = (vec![from.next], BTreeSet::from([from.next]));
    while let Some(target) = pending.pop().filter(|_| !seen.contains(&to)) {
        let next = graph
            .get(&target)
            .into_iter()
            .flatten()
            .filter(|edge| edge.rank >= from.rank)
            .map(|edge| edge.next);
        pending.extend(next.filter(|next| seen.insert(*next)));
    }
    seen.contains(&to)
}

#[cfg(test)]
mod tests;
