//! The workloads whose calls may be missing from the list.

use super::ObservedCalls;
use crate::index::{ClusterIndex, PodInfo, SidecarBypass, WorkloadIdentity};
use crate::proxy_config::ProxyStatus;
use sealane_core::identity::SpiffeId;
use sealane_core::name::PodKey;
use sealane_proto::hello::FEATURE_EGRESS;
use sealane_route::access::PortSet;
use std::collections::BTreeSet;
use std::fmt;

/// Why calls may be missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum BlindSpotKind {
    /// A proxy or the agent has dropped calls at a limit, in the last 30 days.
    Overflow,
    /// A connected proxy is too old to report calls.
    OutdatedProxy,
    /// A pod has no proxy, or a sidecar only for imports.
    Unmeshed,
    /// Plaintext callers reach a pod without passing its proxy.
    PlaintextNotCaptured,
}

impl BlindSpotKind {
    fn of_pod(key: &PodKey, pod: &PodInfo, index: &ClusterIndex, on_kubernetes: bool) -> Option<Self> {
        if !index.is_meshed(key, pod, on_kubernetes) {
            return Some(BlindSpotKind::Unmeshed);
        }
        let captures_all = pod.bypass == SidecarBypass::Nothing && pod.captures_inbound(&PortSet::All);
        (!captures_all).then_some(BlindSpotKind::PlaintextNotCaptured)
    }
}

impl fmt::Display for BlindSpotKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            BlindSpotKind::Overflow => {
                "there were too many different callers or destinations to keep them all"
            }
            BlindSpotKind::OutdatedProxy => "the proxy is too old to report its connections",
            BlindSpotKind::Unmeshed => {
                "the pods are not meshed, so only connections through imports are seen"
            }
            BlindSpotKind::PlaintextNotCaptured => {
                "callers without a proxy are not seen, because inbound ports are not captured"
            }
        })
    }
}

/// A workload whose calls may be missing.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct BlindSpot {
    /// The cause.
    pub kind: BlindSpotKind,
    /// `None` if it may concern any workload, as a gateway does.
    pub workload: Option<WorkloadIdentity>,
}

impl ObservedCalls {
    /// The blind spots of the whole cluster. `proxies` are those of this replica.
    #[must_use]
    pub fn blind_spots<'a>(
        &self,
        index: &ClusterIndex,
        proxies: impl Iterator<Item = &'a ProxyStatus>,
        on_kubernetes: bool,
    ) -> BTreeSet<BlindSpot> {
        let overflows = self.overflows.keys().map(|workload| (BlindSpotKind::Overflow, workload.clone()));
        let outdated = proxies.filter(|proxy| proxy.lacks(FEATURE_EGRESS)).map(|proxy| {
            let caller = SpiffeId::parse(&proxy.spiffe_id).ok().and_then(|identity| identity.caller());
            (
                BlindSpotKind::OutdatedProxy,
                caller.map(|(namespace, account)| WorkloadIdentity { namespace, account }),
            )
        });
        let pods = index.pods.iter().filter_map(|(key, pod)| {
            Some((
                BlindSpotKind::of_pod(key, pod, index, on_kubernetes)?,
                Some(WorkloadIdentity::of(key, pod)?),
            ))
        });
        overflows.chain(outdated).chain(pods).map(|(kind, workload)| BlindSpot { kind, workload }).collect()
    }
}
