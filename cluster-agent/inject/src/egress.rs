//! What the capture rules of a pod need for its EgressPolicies, with a sidecar or in node mode. Pure.

use sealane_agent_model::index::policy::PodLabels;
use sealane_agent_model::index::{ClusterIndex, udp_fingerprint};
use sealane_core::labels::{INJECTED_UDP_REJECT, INJECTED_UDP_RULES};
use sealane_core::name::Namespace;
use sealane_core::net::cidr::{self, Cidr};
use sealane_core::net::udp::UdpAllowlist;
use sealane_route::access::PolicyMode;
use serde_json::{Value, json};

/// The flag of both `sealane capture` and the sidecar.
pub(super) const CAPTURE_DNS_FLAG: &str = "--capture-dns";

/// The capture of a pod that an EgressPolicy selects. Its DNS queries pass through its proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EgressCapturePlan {
    /// Set if a policy is enforced.
    pub udp_reject: Option<UdpRejectPlan>,
}

/// The exceptions from the reject of UDP.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UdpRejectPlan {
    /// The ranges of the cluster's Services and pods. If private addresses are rejected, also those of its nodes.
    pub cluster_ranges: Vec<Cidr>,
    /// What the policies allow.
    pub allowlist: UdpAllowlist,
}

impl EgressCapturePlan {
    /// `None` if no policy selects the pod. `service_ranges` are for rules that cannot follow the cluster's changes. A pod has no
    /// `node` yet when it is admitted.
    pub fn of(
        index: &ClusterIndex,
        (namespace, labels): (&Namespace, &PodLabels),
        node: Option<&str>,
        service_ranges: &[Cidr],
    ) -> Option<Self> {
        let is_enforced = index.egress_mode_of(namespace, labels)? == PolicyMode::Enforce;
        let udp_reject = is_enforced.then(|| {
            let (allowlist, _) = index.udp_allowlist_of(namespace, labels);
            let mut ranges = [&index.lookup_ranges()[..], service_ranges].concat();
            if allowlist.rejects_private {
                let own = node
                    .and_then(|name| index.nodes.get(name))
                    .into_iter()
                    .flat_map(|node| &node.all_addresses);
                ranges.extend(own.copied().map(Cidr::from).chain(index.node_ranges()));
            }
            UdpRejectPlan { cluster_ranges: cidr::merge(ranges), allowlist }
        });
        Some(EgressCapturePlan { udp_reject })
    }

    /// The arguments of `sealane capture`. Only a policy with `strict` or UDP rules adds one that an image of 0.4 lacks.
    pub(super) fn rules_args(&self) -> Vec<String> {
        let mut args = vec![CAPTURE_DNS_FLAG.to_owned()];
        if let Some(UdpRejectPlan { cluster_ranges, allowlist }) = &self.udp_reject {
            args.push("--reject-udp".to_owned());
            args.extend(cluster_ranges.iter().map(|range| format!("--cluster-range={range}")));
            args.extend(
                allowlist.destinations.iter().map(|destination| format!("--allow-udp={destination}")),
            );
            if allowlist.rejects_private {
                args.extend(["--reject-private-udp", "--node-address=$(NODE_ADDRESS)"].map(str::to_owned));
            }
        }
        args
    }

    /// The environment variables that these arguments name. The pod's node may be newer than the pod.
    pub(super) fn rules_env(&self) -> Option<Value> {
        let variable =
            || json!([{"name": "NODE_ADDRESS", "valueFrom": {"fieldRef": {"fieldPath": "status.hostIP"}}}]);
        self.udp_reject.as_ref()?.allowlist.rejects_private.then(variable)
    }

    /// The annotations from which a policy's status learns what the pod's rules enforce.
    pub(super) fn annotations(&self) -> impl Iterator<Item = (&'static str, String)> {
        self.udp_reject.iter().flat_map(|plan| {
            let fingerprint = udp_fingerprint(&plan.allowlist).map(|it| (INJECTED_UDP_RULES, it.to_string()));
            [(INJECTED_UDP_REJECT, true.to_string())].into_iter().chain(fingerprint)
        })
    }
}
