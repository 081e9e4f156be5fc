//! Nodes: the locality of endpoints, and node reachability.

use super::pod::network;
use super::{FieldError, Flaws, NodeObject, millis, name_of};
use k8s_openapi::api::core::v1 as core_v1;
use sealane_core::name::{NetworkName, TopologyName};
use sealane_core::net::cidr::Cidr;
use sealane_core::time::Millis;
use std::net::IpAddr;

/// A node's locality, addresses and reachability.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Node {
    /// The node's region.
    pub region: Option<TopologyName>,
    /// The node's zone.
    pub zone: Option<TopologyName>,
    /// The network of the node's pods, if the node is annotated with one.
    pub network: Option<NetworkName>,
    /// Since when the node controller has had no heartbeat from it; `None` while it is reachable.
    pub silent: Option<Millis>,
    /// The addresses that other clusters dial: its external IPs if any, else its internal IPs.
    pub addresses: Vec<IpAddr>,
    /// Its pod CIDRs.
    pub pods: Vec<Cidr>,
}

impl Node {
    /// Reduces a node. An invalid or empty region, zone, network or CIDR counts as unset.
    ///
    /// # Errors
    /// Fails if the node has no name.
    pub fn reduce(object: NodeObject, flaws: &mut Flaws) -> Result<(String, Self), FieldError> {
        let name = name_of(&object.metadata)?.to_owned();
        let network = network(&object.metadata, flaws);
        let labels = object.metadata.labels.unwrap_or_default();
        let mut place = |label: &str| {
            let told = |e| flaws.push(FieldError::new(format!("metadata.labels[{label}]"), e));
            let value = labels.get(label).filter(|value| !value.is_empty())?;
            TopologyName::parse(value).map_err(told).ok()
        };
        let region = place("topology.kubernetes.io/region");
        let zone = place("topology.kubernetes.io/zone");
        let pods = ranges(&object.spec.and_then(|spec| spec.pod_cidrs).unwrap_or_default(), flaws);
        let status = object.status.unwrap_or_default();
        let addresses = outside(&status.addresses.unwrap_or_default());
        let conditions = status.conditions.unwrap_or_default();
        let unheard = conditions.into_iter().find(|c| c.type_ == "Ready" && c.status == "Unknown");
        let silent = unheard.map(|c| millis(c.last_transition_time));
        Ok((name, Node { region, zone, network, silent, addresses, pods }))
    }
}

/// Parses a node's pod CIDRs.
fn ranges(said: &[String], flaws: &mut Flaws) -> Vec<Cidr> {
    let mut ranges = Vec::new();
    for (at, text) in said.iter().enumerate().filter(|(_, text)| !text.is_empty()) {
        match text.parse::<Cidr>() {
            Ok(range) => ranges.push(range),
            Err(error) => flaws.push(FieldError::new(format!("spec.podCIDRs[{at}]"), error)),
        }
    }
    ranges
}

/// A node's external IPs, or its internal IPs if it has none.
fn outside(said: &[core_v1::NodeAddress]) -> Vec<IpAddr> {
    let of = |kind: &str| -> Vec<IpAddr> {
        said.iter().filter(|a| a.type_ == kind).filter_map(|a| a.address.parse().ok()).collect()
    };
    let external = of("ExternalIP");
    if external.is_empty() { of("InternalIP") } else { external }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_node_is_dialled_from_outside_where_it_says_so() {
        let address = |kind: &str, address: &str| core_v1::NodeAddress {
            address: address.to_owned(),
            type_: kind.to_owned(),
        };
        let (name, own) = (address("Hostname", "n1"), address("InternalIP", "10.0.0.1"));
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        assert_eq!(outside(&[name.clone(), own.clone()]), [ip("10.0.0.1")]);
        assert_eq!(outside(&[name, own, address("ExternalIP", "203.0.113.1")]), [ip("203.0.113.1")]);
    }

    #[test]
    fn a_zone_that_is_none_takes_the_region_not_with_it() {
        let reduced = |region: &str, zone: &str| {
            let labels =
                json!({ "topology.kubernetes.io/region": region, "topology.kubernetes.io/zone": zone });
            let node = json!({ "metadata": { "name": "n1", "labels": labels } });
            let mut flaws = Flaws::new();
            let (_, node) = Node::reduce(serde_json::from_value(node).unwrap(), &mut flaws).unwrap();
            let said = |place: Option<TopologyName>| place.map(|place| place.to_string());
            (said(node.region), said(node.zone), flaws.len())
        };
        assert_eq!(reduced("north", "north-1"), (Some("north".to_owned()), Some("north-1".to_owned()), 0));
        assert_eq!(reduced("north", ""), (Some("north".to_owned()), None, 0));
        assert_eq!(reduced("", ""), (None, None, 0));
        assert_eq!(reduced("north", "a b"), (Some("north".to_owned()), None, 1));
        let annotations = json!({ "sealane.dev/network": "a b" });
        let labels = json!({ "topology.kubernetes.io/zone": "north-1" });
        let node = json!({ "metadata": { "name": "n1", "labels": labels, "annotations": annotations } });
        let mut flaws = Flaws::new();
        let (_, node) = Node::reduce(serde_json::from_value(node).unwrap(), &mut flaws).unwrap();
        assert_eq!((node.network, node.zone.is_some(), flaws.len()), (None, true, 1));
    }
}
