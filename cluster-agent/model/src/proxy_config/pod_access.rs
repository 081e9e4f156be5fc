//! The policies that a proxy needs besides those in its exports, because connections outlive exports. Pure.

use super::ProxyConfigRole;
use super::authz::{self, PolicyList};
use crate::index::ClusterIndex;
use crate::index::policy::{PodMtlsMode, PolicySubject};
use sealane_core::name::PodUid;
use sealane_proto::agent::v1 as wire;
use sealane_route::access::AccessTable;

/// What one proxy is told about the policies of pods, in every delta.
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
    pub fn update(&mut self, index: &ClusterIndex, role: &ProxyConfigRole, unlisted_pods: &[String]) -> bool {
        let mut now = SentPodAccess::new(self.uid.clone());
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
                now.own = Some(index.access_to(&key.namespace, Some(pod)));
            }
        }
        std::mem::replace(self, now) != *self
    }

    /// Like [`Self::update`] for an ingress, with the policies that were read together with its routes.
    pub fn set_own(&mut self, access: &AccessTable) -> bool {
        self.own.replace(access.clone()).as_ref() != Some(access)
    }

    /// Adds the policies to a delta.
    pub fn extend(&self, delta: &mut wire::ProxyDelta) {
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
