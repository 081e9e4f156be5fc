//! The cluster's pod CIDRs, merged into as few ranges as possible for comparison with other clusters.
//!
//! Not every network plugin uses the CIDRs that nodes state, so a range counts only if it contains a pod.

use super::{ClusterIndex, NodeInfo};
use sealane_core::name::NetworkName;
use sealane_core::net::cidr::{self, Cidr};

impl ClusterIndex {
    /// The pod CIDRs of the nodes in the cluster's default network. Empty if the nodes state no CIDRs, or if the pods'
    /// addresses are outside them.
    #[must_use]
    pub fn pod_ranges(&self, own: &NetworkName) -> Vec<Cidr> {
        let is_own = |node: &&NodeInfo| node.network.as_ref().is_none_or(|network| network == own);
        let stated = self.nodes.values().filter(is_own).flat_map(|node| &node.pod_cidrs);
        let mut ranges = cidr::merge(stated.copied());
        ranges.retain(|range| self.has_pod_in(range));
        ranges
    }

    /// Whether any pod has an address in the CIDR range. The lookup relies on the range being normalized by merging, so that
    /// it starts at its lowest address.
    pub(super) fn has_pod_in(&self, range: &Cidr) -> bool {
        self.pods_at.range(range.network()..).next().is_some_and(|(address, _)| range.contains(*address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::tests::pod;
    use crate::index::{FieldErrors, IndexChange, IndexedObject, NodeObject};
    use serde_json::json;

    #[test]
    fn node_cidrs_count_only_if_they_contain_local_pods() {
        let own = NetworkName::parse("flat").unwrap();
        let mut index = ClusterIndex::default();
        let mut node = |name: &str, network: Option<&str>, ranges: &[&str]| {
            let annotations = network.map(|network| json!({ "sealane.dev/network": network }));
            let node = json!({ "metadata": { "name": name, "annotations": annotations }, "spec": { "podCIDRs": ranges } });
            let mut field_errors = FieldErrors::new();
            let (name, node) =
                NodeInfo::reduce(serde_json::from_value::<NodeObject>(node).unwrap(), &mut field_errors)
                    .unwrap();
            index.apply(IndexChange::Put(IndexedObject::Node(name, node)));
            field_errors.into_iter().map(|flaw| flaw.field).collect::<Vec<_>>()
        };
        assert!(node("n1", None, &["10.244.0.0/24", "fd00:1::/64"]).is_empty());
        assert!(node("n2", Some("flat"), &["10.244.1.0/24"]).is_empty());
        assert!(node("n3", Some("other"), &["10.244.2.0/24"]).is_empty());
        assert!(node("n4", None, &["10.244.9.0/24"]).is_empty());
        assert_eq!(node("n5", None, &["", "10.244.3.0"]), ["spec.podCIDRs[1]"]);
        assert!(index.pod_ranges(&own).is_empty(), "no pod has such an address");

        for (name, ip, node) in
            [("a", "10.244.1.7", "n2"), ("b", "10.244.2.7", "n3"), ("c", "192.0.2.1", "n4")]
        {
            index.apply(IndexChange::Put(pod(name, ip, node)));
        }
        assert_eq!(index.pod_ranges(&own), ["10.244.0.0/23".parse::<Cidr>().unwrap()]);
    }
}
