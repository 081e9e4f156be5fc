//! What the capture rules of a pod need for its EgressPolicies, with a sidecar or in node mode. Pure.

use sealane_agent_model::index::ClusterIndex;
use sealane_agent_model::index::policy::PodLabels;
use sealane_core::name::Namespace;
use sealane_core::net::cidr::{self, Cidr};
use sealane_route::access::PolicyMode;

/// The flag of both `sealane capture` and the sidecar.
pub(super) const CAPTURE_DNS_FLAG: &str = "--capture-dns";

/// The capture of a pod that an EgressPolicy selects. Its DNS queries pass through its proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EgressCapturePlan {
    /// If a policy is enforced: the cluster's ranges, outside of which UDP is rejected.
    pub reject_udp_outside: Option<Vec<Cidr>>,
}

impl EgressCapturePlan {
    /// `None` if no policy selects the pod. `service_ranges` are for rules that cannot follow the cluster's changes.
    pub fn of(
        index: &ClusterIndex,
        namespace: &Namespace,
        labels: &PodLabels,
        service_ranges: &[Cidr],
    ) -> Option<Self> {
        let is_enforced = index.egress_mode_of(namespace, labels)? == PolicyMode::Enforce;
        let ranges = || cidr::merge([&index.lookup_ranges()[..], service_ranges].concat());
        Some(EgressCapturePlan { reject_udp_outside: is_enforced.then(ranges) })
    }

    /// The arguments of `sealane capture`.
    pub(super) fn rules_args(&self) -> Vec<String> {
        let mut args = vec![CAPTURE_DNS_FLAG.to_owned()];
        if let Some(ranges) = &self.reject_udp_outside {
            args.push("--reject-udp".to_owned());
            args.extend(ranges.iter().map(|range| format!("--cluster-range={range}")));
        }
        args
    }
}
