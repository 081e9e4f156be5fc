//! The policies that a proxy needs besides those in its exports, because connections outlive exports. Pure.

use super::authz::{self, PolicyList};
use super::{PodEgress, ProxyConfigRole};
use crate::index::ClusterIndex;
use crate::index::policy::{PodMtlsMode, PolicySubject};
use sealane_core::name::PodUid;
use sealane_proto::agent::v1 as wire;
use sealane_route::access::{AccessTable, PolicyMode};

/// What one proxy is told about the policies of pods.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SentPodAccess {
    /// The UID of the proxy's pod, if its certificate has one.
    uid: Option<PodUid>,
    /// The mTLS mode of a sidecar's pod.
    mtls: Option<PodMtlsMode>,
    /// The policies of a sidecar's pod, or of an ingress proxy's Gateway.
    own: Option<AccessTable>,
    /// The policies of the pods that a gateway has asked for.
    unlisted: Vec<(String, AccessTable)>,
    /// The EgressPolicies of a sidecar's pod.
    egress: Option<PodEgress>,
    /// Their last sent version. They can be large, so only a change sends them again.
    sent_egress: Option<PodEgress>,
}

impl SentPodAccess {
    /// The state of a proxy that has received nothing.
    #[must_use]
    pub fn new(uid: Option<PodUid>) -> Self {
        SentPodAccess { uid, ..SentPodAccess::default() }
    }

    /// Whether the policies of a sidecar's pod have been read.
    #[must_use]
    pub fn has_own(&self) -> bool {
        self.own.is_some()
    }

    /// Reads the current policies. Returns whether they changed.
    ///
    /// The application of a deleted pod may still run, so its proxy keeps the last policies. Only a gateway gets `unlisted_pods`.
    ///
    /// `required` are the pod's policies in an export that requires one. The index can be ahead of the exports, so a sidecar keeps
    /// these until its exports reflect the loss of one. It would otherwise serve the import without the policy for a moment.
    pub fn update(
        &mut self,
        index: &ClusterIndex,
        role: &ProxyConfigRole,
        unlisted_pods: &[String],
        required: Option<&AccessTable>,
    ) -> bool {
        let mut now =
            SentPodAccess { sent_egress: self.sent_egress.clone(), ..SentPodAccess::new(self.uid.clone()) };
        match role {
            ProxyConfigRole::Gateway => {
                let answer =
                    |name: &String| Some((name.clone(), PolicySubject::access_by_text(index, name)?));
                now.unlisted = unlisted_pods.iter().filter_map(answer).collect();
            }
            ProxyConfigRole::Ingress { gateway, .. } => {
                let namespace = gateway.namespace.parse().ok();
                now.own = namespace.map(|namespace| index.access_to_gateway(&namespace, &gateway.name));
            }
            ProxyConfigRole::Sidecar(None) => {}
            ProxyConfigRole::Sidecar(Some(key)) => {
                let Some(pod) = index.pod_with_uid(key, self.uid.as_ref().map(PodUid::as_str)) else {
                    return false;
                };
                now.mtls = index.mtls_of(&key.namespace, pod).map(|(_, mtls)| mtls);
                let latest = index.access_to(&key.namespace, Some(pod));
                let loses_policy = |required: &&AccessTable| {
                    enforced_names(required).any(|name| !enforced_names(&latest).any(|kept| kept == name))
                };
                now.own = Some(required.filter(loses_policy).cloned().unwrap_or(latest));
                now.egress = PodEgress::of(index, &key.namespace, &pod.labels);
            }
        }
        std::mem::replace(self, now) != *self
    }

    /// Like [`Self::update`] for an ingress, with the policies that were read together with its routes.
    pub fn set_own(&mut self, access: &AccessTable) -> bool {
        self.own.replace(access.clone()).as_ref() != Some(access)
    }

    /// The EgressPolicies of a sidecar's pod.
    #[must_use]
    pub fn egress(&self) -> Option<&PodEgress> {
        self.egress.as_ref()
    }

    /// Adds the policies to a delta.
    pub fn extend(&mut self, delta: &mut wire::ProxyDelta) {
        if std::mem::replace(&mut self.sent_egress, self.egress.clone()) != self.egress {
            delta.own_egress = self.egress.as_ref().map(PodEgress::to_wire);
        }
        delta.set_mtls(authz::mtls(self.mtls));
        delta.own_access = self.own.as_ref().map(|own| wire::OwnAccess { policies: authz::policies(own) });
        if !self.unlisted.is_empty() {
            let list = PolicyList::of(self.unlisted.iter().map(|(_, access)| access));
            let pods = self
                .unlisted
                .iter()
                .map(|(name, access)| wire::UnlistedPod { name: name.clone(), access: list.indices(access) });
            delta.unlisted_access =
                Some(wire::UnlistedAccess { pods: pods.collect(), policies: list.to_wire() });
        }
    }
}

fn enforced_names(table: &AccessTable) -> impl Iterator<Item = &String> {
    table.policies().iter().filter(|policy| policy.mode == PolicyMode::Enforce).map(|policy| &policy.name)
}
