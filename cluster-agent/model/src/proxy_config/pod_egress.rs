//! The EgressPolicies of one pod, and their wire form. Pure.

use crate::index::policy::PodLabels;
use crate::index::{ClusterIndex, IndexedEgressPolicy, KindKnowledge, PolicyKey};
use sealane_core::name::{Namespace, ServiceKey};
use sealane_proto::agent::v1 as wire;
use sealane_proto_policy::{encode_egress_rule, encode_mode, encode_strict};
use std::sync::Arc;

/// The EgressPolicies that select a pod. It shares them with the index, so cloning and comparing do not visit their hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodEgress(Vec<SelectingPolicy>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct SelectingPolicy {
    key: PolicyKey,
    is_ceiling: bool,
    policy: Arc<IndexedEgressPolicy>,
}

impl PodEgress {
    /// `None` if the agent does not know the cluster's policies.
    pub(super) fn of(index: &ClusterIndex, namespace: &Namespace, labels: &PodLabels) -> Option<Self> {
        let policies = index.egress_policies_of(namespace, labels).into_iter().map(|(key, policy)| {
            let is_ceiling = index.is_system(key.namespace.as_str());
            SelectingPolicy { key: key.clone(), is_ceiling, policy: policy.clone() }
        });
        (index.egress_knowledge == KindKnowledge::Complete).then(|| PodEgress(policies.collect()))
    }

    /// The pod's version of a policy.
    #[must_use]
    pub fn get(&self, key: &PolicyKey) -> Option<&Arc<IndexedEgressPolicy>> {
        self.0.iter().find(|it| it.key == *key).map(|it| &it.policy)
    }

    /// The imports that the rules name in `via`.
    pub fn exits(&self) -> impl Iterator<Item = &ServiceKey> {
        let rules = self.0.iter().flat_map(|it| it.policy.rules.iter());
        rules.filter_map(|rule| Some(&rule.via.as_ref()?.service))
    }

    pub(super) fn to_wire(&self) -> wire::OwnEgress {
        let policies = self.0.iter().map(|it| wire::EgressPolicy {
            name: it.key.to_string(),
            mode: encode_mode(it.policy.mode).into(),
            ceiling: it.is_ceiling,
            strict: encode_strict(&it.policy.strict),
            rules: it.policy.rules.iter().map(encode_egress_rule).collect(),
        });
        wire::OwnEgress { policies: policies.collect() }
    }
}
