//! The policies that a proxy needs besides those in its exports, because connections outlive exports. Pure.

use super::ProxyConfigRole;
use super::authz::{self, PolicyList};
use crate::index::ClusterIndex;
use crate::index::policy::PodMtlsMode;
use sealane_core::name::{Namespace, PodKey};
use sealane_proto::agent::v1 as wire;
use sealane_route::access::AccessTable;

/// What one proxy is told about the policies of pods, in every delta.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SentPodAccess {
    /// The mTLS mode of a sidecar's pod.
    mtls: Option<PodMtlsMode>,
    /// The policies of a sidecar's pod.
    own: Option<AccessTable>,
    /// The policies of the pods that a gateway has asked for.
    unlisted: Vec<(String, AccessTable)>,
}

impl SentPodAccess {
    /// Reads the current policies. Returns whether they changed.
    ///
    /// The application of a deleted pod may still run, so its proxy keeps the last policies. Only a gateway gets `unlisted_pods`.
    pub fn update(&mut self, index: &ClusterIndex, role: &ProxyConfigRole, unlisted_pods: &[String]) -> bool {
        let mut now = SentPodAccess::default();
        match role {
            ProxyConfigRole::Gateway => {
                let answer = |name: &String| Some((name.clone(), access_by_name(index, name)?));
                now.unlisted = unlisted_pods.iter().filter_map(answer).collect();
            }
            ProxyConfigRole::Sidecar(key) => {
                let Some((key, pod)) = key.as_ref().and_then(|key| index.pods.get_key_value(key)) else {
                    return false;
                };
                now.mtls = index.mtls_of(&key.namespace, pod).map(|(_, mtls)| mtls);
                now.own = Some(index.access_to(&key.namespace, Some(pod)));
            }
        }
        std::mem::replace(self, now) != *self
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

/// The name by which a gateway asks for an endpoint's policies: that of its pod, or else its service's namespace.
pub(super) fn name_of(pod: Option<&PodKey>, namespace: &Namespace) -> String {
    pod.map_or_else(|| namespace.to_string(), ToString::to_string)
}

/// The policies for a result of [`name_of`]; `None` if the pod is gone.
fn access_by_name(index: &ClusterIndex, name: &str) -> Option<AccessTable> {
    let Some((namespace, name)) = name.split_once('/') else {
        return Some(index.access_to(&name.parse().ok()?, None));
    };
    let key = PodKey { namespace: namespace.parse().ok()?, name: name.into() };
    Some(index.access_to(&key.namespace, Some(index.pods.get(&key)?)))
}
