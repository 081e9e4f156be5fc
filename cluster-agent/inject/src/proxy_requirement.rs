//! Decides whether a failed injection may leave a pod without its proxy. Pure.
//!
//! While no agent answers, the API server applies the same rule: see the chart's `require-proxy.yaml`.

use super::options::{NamespaceMetadata, requested_mode};
use sealane_agent_model::index::policy::{PodLabels, PodMtlsMode};
use sealane_agent_model::index::{ClusterIndex, KindKnowledge};
use sealane_core::labels::{MIRROR_ANNOTATION, MeshMode};
use sealane_core::name::Namespace;
use sealane_route::access::PolicyMode;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt;

/// Why a pod must get its proxy or be denied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ProxyRequirement {
    /// This AccessPolicy enforces rules or strict mTLS on the pod.
    AccessPolicy(String),
    /// This enforced EgressPolicy selects the pod.
    EgressPolicy(String),
    /// The agent has not read all policies, so one may select the pod.
    UnknownPolicies,
}

impl ProxyRequirement {
    /// `None` if the pod may start without a proxy. `index` is `None` before the initial sync.
    pub(super) fn of(
        index: Option<&ClusterIndex>,
        pod: &Value,
        (namespace, metadata): (&Namespace, &NamespaceMetadata),
    ) -> Option<Self> {
        // A static pod runs whether or not its mirror pod is admitted.
        if !pod["metadata"]["annotations"][MIRROR_ANNOTATION].is_null() {
            return None;
        }
        let Some(index) = index else { return Some(Self::UnknownPolicies) };
        let labels = pod_labels(pod);
        let access = index.access_for_labels(namespace, Some(&labels));
        if let Some(policy) = access.policies().iter().find(|policy| policy.mode == PolicyMode::Enforce) {
            return Some(Self::AccessPolicy(policy.name.clone()));
        }
        if let Some((policy, PodMtlsMode::Strict)) = index.mtls_for_labels(namespace, &labels) {
            return Some(Self::AccessPolicy(policy.to_string()));
        }
        // A sidecar for imports only enforces no EgressPolicy.
        if requested_mode(pod, &metadata.labels) == Ok(MeshMode::ImportsOnly) {
            return None;
        }
        let mut egress = index.egress_policies_of(namespace, &labels).into_iter();
        match egress.find(|(_, policy)| policy.mode == PolicyMode::Enforce) {
            Some((policy, _)) => Some(Self::EgressPolicy(policy.to_string())),
            None => (index.egress_knowledge == KindKnowledge::Unknown).then_some(Self::UnknownPolicies),
        }
    }

    /// The message that denies the pod, because `cause` kept it from getting a proxy.
    pub(super) fn denial(&self, cause: &impl fmt::Display) -> String {
        format!("the pod would get no proxy: {cause}. It needs one, because {self}")
    }
}

impl fmt::Display for ProxyRequirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AccessPolicy(name) => write!(f, "the enforced AccessPolicy {name} selects it"),
            Self::EgressPolicy(name) => write!(f, "the enforced EgressPolicy {name} selects it"),
            Self::UnknownPolicies => {
                f.write_str("the agent has not read all policies, and one may select it")
            }
        }
    }
}

/// The labels that policies select a pod by.
pub(super) fn pod_labels(pod: &Value) -> PodLabels {
    let labels = serde_json::from_value::<BTreeMap<String, String>>(pod["metadata"]["labels"].clone());
    labels.unwrap_or_default().into()
}
