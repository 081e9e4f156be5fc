//! AccessPolicies (`sealane.dev/v1alpha1`): who may call which pods, and whether callers have to encrypt.
//!
//! Law: an invalid policy admits nobody, and rejects plaintext callers. `raw` parses the spec, and `header` checks the rest.

mod header;
mod raw;
mod selector;

pub use header::header_flaws;
pub use raw::AccessPolicyObject;
pub use selector::{PodLabels, PodSelector};

use super::{FieldError, Index, Pod, Touched};
use sealane_core::name::{Namespace, ServiceKey};
use std::fmt;
use std::sync::Arc;

/// The namespace whose policies apply to the whole cluster: that of the agent.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct System(pub(super) Namespace);

/// For an agent outside Kubernetes.
impl Default for System {
    fn default() -> Self {
        System(Namespace::parse("sealane-system").expect("it is a name as namespaces have it"))
    }
}

/// Which policy.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PolicyKey {
    /// Its namespace.
    pub namespace: Namespace,
    /// Its name.
    pub name: String,
}

impl fmt::Display for PolicyKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// What becomes of a caller that no rule names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    /// It is refused.
    Enforce,
    /// It is let through and reported.
    Audit,
}

/// What becomes of a caller that does not encrypt; the stricter comes later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mtls {
    /// It is let through.
    Permissive,
    /// It is let through and reported.
    Audit,
    /// It is refused.
    Strict,
}

/// Callers that are admitted. Of each list one has to fit; an empty one fits all.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Rule {
    /// SPIFFE IDs, in which `*` stands for any run of characters.
    pub identities: Vec<String>,
    /// The callers' clusters.
    pub clusters: Vec<String>,
    /// The callers' namespaces.
    pub namespaces: Vec<String>,
    /// Ports of the called pod.
    pub ports: Vec<u16>,
}

/// What proxies are told of a policy.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Access {
    /// The policy, as `namespace/name`.
    pub name: String,
    /// What becomes of others.
    pub mode: Mode,
    /// Whom it admits; without any it keeps nobody out.
    pub rules: Vec<Rule>,
}

/// The parts of a policy that matter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// The pods that it selects in its namespace, or in the cluster.
    pub selector: PodSelector,
    /// Who may call them.
    pub access: Arc<Access>,
    /// Whether callers have to encrypt, where it says something of that.
    pub mtls: Option<Mtls>,
    /// What of it was not understood, as sentences for its author.
    pub flaws: Vec<String>,
    /// Its generation, where it states one.
    pub generation: Option<i64>,
}

impl Policy {
    /// Whether it has neither rules nor `mtls`. That is valid, but a truncated policy looks the same.
    #[must_use]
    pub fn is_noop(&self) -> bool {
        self.access.rules.is_empty() && self.mtls.is_none()
    }

    /// The field that is empty here and was not in the previous version. Such a value is valid in a new policy. In an update it
    /// is more likely an unset variable of a template, and can widen access.
    #[must_use]
    pub fn emptied_field(&self, previous: &Policy) -> Option<FieldError> {
        if self.is_noop() && !previous.is_noop() {
            return Some(FieldError::new(
                "spec",
                "has neither rules nor mtls; to admit every caller, delete the policy",
            ));
        }
        let reason = "has an empty value where the previous version had one; fill it in, or remove the field";
        self.selector.is_emptied(&previous.selector).then(|| FieldError::new("spec.podSelector", reason))
    }

    /// Whether it selects a pod. An endpoint without a pod has no labels: only a policy for all of a namespace applies to it.
    fn selects(&self, labels: Option<&PodLabels>) -> bool {
        self.selector.is_empty() || labels.is_some_and(|labels| self.selector.selects(labels))
    }
}

impl Index {
    /// Whether the policies of a namespace apply to pods of every namespace.
    #[must_use]
    pub fn is_system(&self, namespace: &str) -> bool {
        self.system.0.as_str() == namespace
    }

    /// The policies that apply to a pod of a namespace, or to an endpoint without a pod whose service is there.
    #[must_use]
    pub fn policies_of(&self, namespace: &Namespace, pod: Option<&Pod>) -> Vec<(&PolicyKey, &Policy)> {
        self.selecting(namespace, pod.map(|pod| &pod.labels))
    }

    fn selecting(&self, namespace: &Namespace, labels: Option<&PodLabels>) -> Vec<(&PolicyKey, &Policy)> {
        // Most clusters have none, and this is asked for each endpoint.
        if self.policies.is_empty() {
            return Vec::new();
        }
        let system = Some(&self.system.0).filter(|system| *system != namespace);
        let places = [Some(namespace), system].into_iter().flatten();
        let policies = places.flat_map(|place| self.policies_in(place));
        policies.filter(|(_, policy)| policy.selects(labels)).collect()
    }

    fn policies_in<'a>(&'a self, namespace: &Namespace) -> impl Iterator<Item = (&'a PolicyKey, &'a Policy)> {
        let first = PolicyKey { namespace: namespace.clone(), name: String::new() };
        self.policies.range(first..).take_while(move |(key, _)| key.namespace == *namespace)
    }

    /// Who may call a pod, by each policy that keeps somebody out.
    #[must_use]
    pub fn access_to(&self, namespace: &Namespace, pod: Option<&Pod>) -> Vec<Arc<Access>> {
        let policies = self.policies_of(namespace, pod).into_iter();
        policies.filter(|(_, p)| !p.access.rules.is_empty()).map(|(_, p)| p.access.clone()).collect()
    }

    /// Whether the callers of a pod have to encrypt, and which policy says so. The pod's own namespace goes before the cluster,
    /// a policy that selects pods before one for all of them, and then the stricter one counts. An invalid policy goes first:
    /// its mistake may hide its selector.
    #[must_use]
    pub fn mtls_of(&self, namespace: &Namespace, pod: &Pod) -> Option<(&PolicyKey, Mtls)> {
        self.mtls_by(namespace, &pod.labels)
    }

    /// The same for a pod that is about to be made with these labels.
    #[must_use]
    pub fn mtls_by(&self, namespace: &Namespace, labels: &PodLabels) -> Option<(&PolicyKey, Mtls)> {
        let policies = self.selecting(namespace, Some(labels)).into_iter();
        let said = policies.filter_map(|(key, policy)| Some((key, policy, policy.mtls?)));
        let counts = said.max_by_key(|(key, policy, mtls)| {
            (
                !policy.flaws.is_empty(),
                !self.is_system(key.namespace.as_str()),
                !policy.selector.is_empty(),
                *mtls,
            )
        });
        counts.map(|(key, _, mtls)| (key, mtls))
    }

    pub(super) fn put_policy(&mut self, key: PolicyKey, policy: Policy) -> Touched {
        if self.policies.get(&key) == Some(&policy) {
            return Touched::default();
        }
        let touched = self.on_policy(&key);
        self.policies.insert(key, policy);
        touched
    }

    pub(super) fn remove_policy(&mut self, key: &PolicyKey) -> Touched {
        if self.policies.remove(key).is_none() {
            return Touched::default();
        }
        self.on_policy(key)
    }

    /// The services with endpoints that a policy may apply to. It is a look at all of them: people write policies, and seldom.
    fn on_policy(&self, policy: &PolicyKey) -> Touched {
        let is_of_cluster = self.is_system(policy.namespace.as_str());
        let reaches = |namespace: &Namespace| is_of_cluster || policy.namespace == *namespace;
        let pods = self.pods.iter().filter(|(pod, _)| reaches(&pod.namespace));
        let of_pods = pods.flat_map(|(pod, facts)| self.backing.of_pod(pod, &facts.ips));
        let is_there = |service: &&ServiceKey| reaches(&service.namespace);
        let services = self.slices_of.keys().filter(is_there).chain(of_pods).cloned().collect();
        Touched { services, policies: true, ..Touched::default() }
    }
}

#[cfg(test)]
mod tests;
