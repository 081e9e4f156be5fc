//! Decides which inbound ports of a pod its policies need captured, and reads which ones are.
//!
//! On a captured port the application does not see the client's address, so rules capture only the ports that they name.

use super::policy::{PodLabels, PodMtlsMode};
use super::{ClusterIndex, PodInfo, PolicyKey, SidecarBypass, annotation_list};
use sealane_core::name::Namespace;
use sealane_route::access::PortSet;

/// The annotation that lists the inbound ports that an injected sidecar captures, unless it captures all or none.
pub const INBOUND_CAPTURE_PORTS: &str = "sealane.dev/inbound-capture-ports";

/// If rules name more ports, all are captured. Each port is a kernel rule, and all rules must fit one netlink batch.
const MAX_LISTED_PORTS: usize = 32;

/// The inbound capture that the policies of a pod need.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CaptureRequirement {
    /// One of the policies that need it.
    pub policy: PolicyKey,
    /// The ports of all these policies. It is never empty.
    pub ports: PortSet,
}

impl ClusterIndex {
    /// The inbound capture that a pod with these labels needs, for its mTLS mode or for deny, token and authorizer rules.
    #[must_use]
    pub fn required_capture(&self, namespace: &Namespace, labels: &PodLabels) -> Option<CaptureRequirement> {
        if let Some((policy, PodMtlsMode::Audit | PodMtlsMode::Strict)) =
            self.mtls_for_labels(namespace, labels)
        {
            return Some(CaptureRequirement { policy: policy.clone(), ports: PortSet::All });
        }
        let (policy, ports) = self
            .selecting(namespace, Some(labels))
            .into_iter()
            .filter_map(|(key, policy)| Some((key, policy.access.as_ref()?.capture_ports())))
            .filter(|(_, ports)| !ports.is_empty())
            .reduce(|(first, ports), (_, more)| (first, ports.union(more)))?;
        let ports = if ports.to_filter().len() > MAX_LISTED_PORTS { PortSet::All } else { ports };
        Some(CaptureRequirement { policy: policy.clone(), ports })
    }
}

impl PodInfo {
    /// Whether the pod's annotations or its condition say that these ports are captured. Excluded ports are not considered.
    #[must_use]
    pub fn captures_inbound(&self, ports: &PortSet) -> bool {
        let node = &self.mesh.node;
        // A worker has no such list: its condition says whether it captures all that its policies need.
        let text = node.annotations.get(INBOUND_CAPTURE_PORTS).filter(|_| node.condition.is_none());
        let listed = annotation_list::parse(
            INBOUND_CAPTURE_PORTS,
            text.map_or("", String::as_str),
            annotation_list::port,
        );
        self.bypass != SidecarBypass::Everything
            && listed.is_ok_and(|listed| {
                PortSet::from_filter(listed.into_iter().map(u16::from)).is_superset(ports)
            })
    }
}
