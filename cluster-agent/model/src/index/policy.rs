//! AccessPolicies (`sealane.dev/v1alpha1`): who may call which pods and Gateways, and whether callers have to encrypt.
//!
//! Invariant: an invalid policy admits no caller and rejects plaintext. If it may hold a deny, it denies every caller.

mod authorizer;
mod authorizer_cycles;
mod egress;
mod header;
mod invalid;
mod key_source;
mod raw;
mod route_access;
mod rule;
mod scope;
mod selector;
mod service_ports;
mod subject;
mod target;
mod token;

pub(super) use authorizer_cycles::AuthorizerPolicies;
pub use egress::{IndexedEgressPolicy, udp_fingerprint};
pub use header::header_errors;
pub use invalid::resembles_deny_key;
pub use key_source::KeySource;
pub use raw::AccessPolicyObject;
pub use sealane_route::spec::PodMtlsMode;
pub use selector::{PodLabels, PodSelector};
pub use service_ports::DeniedServicePort;
pub use subject::PolicySubject;
pub use target::PolicyTarget;

use super::{AffectedKeys, ClusterIndex, FieldError, PodInfo};
use sealane_core::name::{Namespace, ServiceKey};
use sealane_route::access::{AccessPolicy, AccessRule, AccessTable, PolicyMode};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The agent's namespace, whose policies apply to the whole cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SystemNamespace(pub(crate) Namespace);

/// The default system namespace, for an agent outside Kubernetes.
impl Default for SystemNamespace {
    fn default() -> Self {
        SystemNamespace(Namespace::parse("sealane-system").expect("a valid namespace name"))
    }
}

/// A policy's namespace and name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PolicyKey {
    /// The policy's namespace.
    pub namespace: Namespace,
    /// The policy's name.
    pub name: String,
}

impl fmt::Display for PolicyKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// The fields of an AccessPolicy that the agent uses.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct IndexedPolicy {
    /// Whether the policy applies to pods or to a Gateway.
    pub target: PolicyTarget,
    /// Selects the pods that the policy applies to, in its namespace or in the whole cluster.
    pub selector: PodSelector,
    /// The rules that allow or deny callers of the selected pods; `None` if the policy restricts no caller.
    pub access: Option<Arc<AccessPolicy>>,
    /// The sources of the keys that the rules need, by `TokenRule::key_set`.
    pub key_sources: BTreeMap<String, KeySource>,
    /// The mTLS mode, if the policy sets one.
    pub mtls: Option<PodMtlsMode>,
    /// Whether the policy is marked as federation-wide, which has no effect.
    pub has_federation_scope: bool,
    /// Validation errors, for the policy's author.
    pub errors: Vec<String>,
    /// The policy's generation, if it has one.
    pub generation: Option<i64>,
    /// The `spec` as JSON, for the history; empty if the document could not be parsed.
    pub spec: Arc<str>,
}

impl IndexedPolicy {
    /// Whether the AccessPolicy has neither rules nor `mtls`, and so has no effect. That is valid, but a truncated manifest
    /// looks the same.
    #[must_use]
    pub fn is_noop(&self) -> bool {
        self.access.is_none() && self.mtls.is_none()
    }

    /// The mode of the policy's rules; `None` if it restricts no caller.
    #[must_use]
    pub fn mode(&self) -> Option<PolicyMode> {
        self.access.as_ref().map(|access| access.mode)
    }

    fn rules(&self) -> &[AccessRule] {
        self.access.as_ref().map_or(&[], |access| &access.rules)
    }

    /// Whether a rule depends on requests.
    #[must_use]
    pub fn has_http_rules(&self) -> bool {
        self.access.as_deref().is_some_and(AccessPolicy::has_http_rules)
    }

    /// The error for a policy field that had a value in `previous` and is now empty. An empty value is valid in a new
    /// policy. In an update it is more likely an unset template variable, and can widen access.
    #[must_use]
    pub fn emptied_field(&self, previous: &IndexedPolicy) -> Option<FieldError> {
        if self.is_noop() && !previous.is_noop() {
            return Some(FieldError::new(
                "spec",
                "has neither rules nor mtls; to admit every caller, delete the policy",
            ));
        }
        if self.target == PolicyTarget::Pods && previous.errors.is_empty() && !previous.target.has_pods() {
            return Some(FieldError::new(
                "spec.targetRef",
                "was removed; to protect pods, create a policy with another name",
            ));
        }
        self.selector.emptied_field(&previous.selector)
    }

    /// Whether the policy selects a pod. An endpoint without a pod has no labels, so only a namespace-wide policy applies to
    /// it.
    fn selects(&self, labels: Option<&PodLabels>) -> bool {
        self.target.has_pods()
            && (self.selector.is_empty() || labels.is_some_and(|labels| self.selector.selects(labels)))
    }
}

impl ClusterIndex {
    /// Whether the policies of a namespace apply to pods of every namespace.
    #[must_use]
    pub fn is_system(&self, namespace: &str) -> bool {
        self.system.0.as_str() == namespace
    }

    /// The policies that apply to a pod in `namespace`, or to an endpoint without a pod whose service is in `namespace`.
    #[must_use]
    pub fn policies_of(
        &self,
        namespace: &Namespace,
        pod: Option<&PodInfo>,
    ) -> Vec<(&PolicyKey, &IndexedPolicy)> {
        self.selecting(namespace, pod.map(|pod| &pod.labels))
    }

    pub(super) fn selecting(
        &self,
        namespace: &Namespace,
        labels: Option<&PodLabels>,
    ) -> Vec<(&PolicyKey, &IndexedPolicy)> {
        self.in_scope_of(&self.policies, namespace, |policy| policy.selects(labels))
    }

    /// The policies of `namespace` and of the system namespace that satisfy `selects`.
    fn in_scope_of<'a, P>(
        &self,
        all: &'a BTreeMap<PolicyKey, P>,
        namespace: &Namespace,
        selects: impl Fn(&P) -> bool,
    ) -> Vec<(&'a PolicyKey, &'a P)> {
        // Fast path: most clusters have no policies, and this runs for every endpoint.
        if all.is_empty() {
            return Vec::new();
        }
        let system = Some(&self.system.0).filter(|system| *system != namespace);
        let namespaces = [Some(namespace), system].into_iter().flatten();
        let policies = namespaces.flat_map(|scope| in_namespace(all, scope));
        policies.filter(|(_, policy)| selects(policy)).collect()
    }

    pub(crate) fn policies_in<'a>(
        &'a self,
        namespace: &Namespace,
    ) -> impl Iterator<Item = (&'a PolicyKey, &'a IndexedPolicy)> {
        in_namespace(&self.policies, namespace)
    }

    /// The policies that restrict a pod's callers.
    #[must_use]
    pub fn access_to(&self, namespace: &Namespace, pod: Option<&PodInfo>) -> AccessTable {
        self.access_for_labels(namespace, pod.map(|pod| &pod.labels))
    }

    /// Like [`Self::access_to`], for a pod that need not exist.
    #[must_use]
    pub fn access_for_labels(&self, namespace: &Namespace, labels: Option<&PodLabels>) -> AccessTable {
        let policies = self.selecting(namespace, labels).into_iter();
        policies.filter_map(|(_, policy)| policy.access.clone()).collect()
    }

    /// The policies for a pod whose labels are unknown. An enforced policy with a selector may apply, so its deny rules count,
    /// and its allow rules match no caller.
    pub(crate) fn access_to_unknown_pod(&self, namespace: &Namespace) -> AccessTable {
        let possible = |(_, policy): (_, &IndexedPolicy)| {
            let access = policy.access.clone()?;
            if policy.selector.is_empty() {
                return Some(access);
            }
            // No caller has an empty identity. Replacing the allow rules keeps the policy an allowlist, and the rules' positions.
            let restricted = |rule: &AccessRule| match rule.is_deny() {
                true => rule.clone(),
                false => AccessRule::for_identities(vec![String::new()]),
            };
            let rules =
                if policy.may_deny() { access.rules.iter().map(restricted).collect() } else { Vec::new() };
            let restricted = AccessPolicy::new(&access.name, access.mode, rules);
            (access.mode == PolicyMode::Enforce).then(|| Arc::new(restricted))
        };
        self.selecting(namespace, Some(&PodLabels::unknown())).into_iter().filter_map(possible).collect()
    }

    /// A pod's mTLS mode and the AccessPolicy that sets it. An invalid policy wins first, because its error may hide its
    /// selector. Then a policy in the pod's namespace wins over a cluster-wide one, a policy with a selector over one
    /// without, and a stricter mode over a weaker one.
    #[must_use]
    pub fn mtls_of(&self, namespace: &Namespace, pod: &PodInfo) -> Option<(&PolicyKey, PodMtlsMode)> {
        self.mtls_for_labels(namespace, &pod.labels)
    }

    /// The mTLS mode of a pod that is about to be created with these labels.
    #[must_use]
    pub fn mtls_for_labels(
        &self,
        namespace: &Namespace,
        labels: &PodLabels,
    ) -> Option<(&PolicyKey, PodMtlsMode)> {
        let policies = self.selecting(namespace, Some(labels)).into_iter();
        let with_mtls = policies.filter_map(|(key, policy)| Some((key, policy, policy.mtls?)));
        let winner = with_mtls.max_by_key(|(key, policy, mtls)| {
            (
                !policy.errors.is_empty(),
                !self.is_system(key.namespace.as_str()),
                !policy.selector.is_empty(),
                *mtls,
            )
        });
        winner.map(|(key, _, mtls)| (key, mtls))
    }

    /// An index that has only this one's policies, and the `assumed` ones. [`Self::access_to`] then simulates them.
    #[must_use]
    pub fn only_policies_with(&self, assumed: Vec<(PolicyKey, IndexedPolicy)>) -> ClusterIndex {
        let mut index = ClusterIndex {
            system: self.system.clone(),
            policies: self.policies.clone(),
            egress_policies: self.egress_policies.clone(),
            egress_knowledge: self.egress_knowledge,
            ..ClusterIndex::default()
        };
        for (key, policy) in assumed {
            index.put_policy(key, policy);
        }
        index
    }

    pub(super) fn put_policy(&mut self, key: PolicyKey, mut policy: IndexedPolicy) -> AffectedKeys {
        let previous = self.authorizer_policies.get(&key).or_else(|| self.policies.get(&key));
        // The mistake may be what changed the target, or removed the deny.
        if let Some(previous) = previous.filter(|_| !policy.errors.is_empty()) {
            policy.target = policy.target.union(&previous.target);
        }
        if let Some(mode) = policy.mode().filter(|_| !policy.errors.is_empty())
            && previous.is_some_and(IndexedPolicy::may_deny)
        {
            policy.deny_all(&key, mode);
        }
        if previous == Some(&policy) {
            return AffectedKeys::default();
        }
        self.authorizer_policies.set(&key, Some(&policy));
        let touched = self.affected_by_policy(&key);
        self.policies.insert(key, policy);
        touched
    }

    pub(super) fn remove_policy(&mut self, key: &PolicyKey) -> AffectedKeys {
        self.authorizer_policies.set(key, None);
        if self.policies.remove(key).is_none() {
            return AffectedKeys::default();
        }
        self.affected_by_policy(key)
    }

    /// The services whose endpoints a policy may affect. A full scan is fine, because policies rarely change.
    fn affected_by_policy(&self, policy: &PolicyKey) -> AffectedKeys {
        let is_of_cluster = self.is_system(policy.namespace.as_str());
        let reaches = |namespace: &Namespace| is_of_cluster || policy.namespace == *namespace;
        let pods = self.pods.iter().filter(|(pod, _)| reaches(&pod.namespace));
        let of_pods = pods.flat_map(|(pod, facts)| self.backing.of_pod(pod, &facts.ips));
        let is_there = |service: &&ServiceKey| reaches(&service.namespace);
        // An export without slices names its policies too.
        let services = self
            .slices_of
            .keys()
            .chain(self.exports.keys())
            .filter(is_there)
            .chain(of_pods)
            .cloned()
            .collect();
        AffectedKeys { services, policies: true, ..AffectedKeys::default() }
    }
}

fn in_namespace<'a, P>(
    all: &'a BTreeMap<PolicyKey, P>,
    namespace: &Namespace,
) -> impl Iterator<Item = (&'a PolicyKey, &'a P)> {
    let first = PolicyKey { namespace: namespace.clone(), name: String::new() };
    all.range(first..).take_while(move |(key, _)| key.namespace == *namespace)
}

#[cfg(test)]
mod findings_tests;
#[cfg(test)]
mod tests;
