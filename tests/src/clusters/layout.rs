//! Plans the names and addresses of an environment before anything is started.

use serde::{Deserialize, Serialize};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

/// The maximum number of clusters in an environment.
pub const MAX_CLUSTERS: usize = 8;
const NAMES: [&str; MAX_CLUSTERS] = ["east", "west", "north", "south", "up", "down", "left", "right"];
/// The zones of a cluster's region. Each node has its own zone, so this also limits the number of nodes.
const ZONES: [char; 4] = ['a', 'b', 'c', 'd'];

/// The network topology between clusters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Topology {
    /// Pods of different clusters have different addresses and reach each other.
    Flat,
    /// Every cluster has the same pod addresses, and can reach only the [node ports](NODE_PORTS) of other clusters.
    Networks,
}

/// The name, addresses and nodes of one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The name of the cluster, of its first node and of its kubeconfig context.
    pub name: String,
    /// The cluster's number, starting at 1. It is the last part of the cluster's addresses.
    pub number: u8,
    /// The number of nodes in addition to the first one.
    pub workers: u8,
    /// Whether the cluster has IPv6 as well as IPv4.
    pub dual_stack: bool,
    /// The network topology between the clusters.
    pub topology: Topology,
}

/// The plan for one node of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodePlan<'a> {
    /// The node's cluster.
    pub cluster: &'a Plan,
    /// The node's number. Node 0 runs the control plane; the others are workers.
    pub number: u8,
}

/// Plans `count` clusters with one node each.
///
/// # Errors
/// Fails if there are too many clusters, or a dual-stack name is unknown.
pub fn plan(count: usize, topology: Topology, dual_stack: &[String]) -> Result<Vec<Plan>, String> {
    if !(1..=MAX_CLUSTERS).contains(&count) {
        return Err(format!("from 1 to {MAX_CLUSTERS} clusters, not {count}"));
    }
    let plan = |(name, number): (&&str, u8)| Plan {
        name: (*name).to_owned(),
        number,
        workers: 0,
        dual_stack: false,
        topology,
    };
    let mut plans: Vec<Plan> = NAMES[..count].iter().zip(1..).map(plan).collect();
    for name in dual_stack {
        named(&mut plans, name)?.dual_stack = true;
    }
    Ok(plans)
}

/// The default clusters: with several on a flat network, the second one is dual-stack.
///
/// # Errors
/// Fails if there are too many clusters.
pub fn default_plans(count: usize, topology: Topology) -> Result<Vec<Plan>, String> {
    let second = (topology == Topology::Flat && count > 1).then(|| NAMES[1].to_owned());
    plan(count, topology, second.as_slice())
}

/// Adds one worker node for each mention of a cluster's name.
///
/// # Errors
/// Fails if a cluster is unknown, has too many nodes, or is not on a flat network.
pub fn with_workers(mut plans: Vec<Plan>, workers: &[String]) -> Result<Vec<Plan>, String> {
    for name in workers {
        let plan = named(&mut plans, name)?;
        if plan.topology == Topology::Networks {
            // A multi-node cluster needs a flat network. With separate networks, pod traffic that leaves a node is
            // masqueraded as that node, which must not happen between nodes of one cluster.
            return Err("a cluster of more than one node needs a flat network".to_owned());
        }
        plan.workers += 1;
        if usize::from(plan.workers) >= ZONES.len() {
            return Err(format!("a cluster has {} nodes at most", ZONES.len()));
        }
    }
    Ok(plans)
}

fn named<'a>(plans: &'a mut [Plan], name: &str) -> Result<&'a mut Plan, String> {
    let names = plans.iter().map(|plan| plan.name.as_str()).collect::<Vec<_>>().join(", ");
    let found = plans.iter_mut().find(|plan| plan.name == name);
    found.ok_or_else(|| format!("there is no cluster {name}; there are {names}"))
}

/// The API server's default NodePort range.
pub const NODE_PORTS: RangeInclusive<u16> = 30_000..=32_767;

/// The address of the bridge between the clusters. Tools such as kubectl run in its network namespace.
pub const HUB: Ipv4Addr = Ipv4Addr::new(10, 87, 0, 1);
/// The bridge's IPv6 address.
pub const HUB_6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0x87, 0, 0, 0, 0, 0, 1);

impl Plan {
    /// The cluster's nodes.
    pub fn nodes(&self) -> impl Iterator<Item = NodePlan<'_>> {
        (0..=self.workers).map(|number| NodePlan { cluster: self, number })
    }

    /// The cluster's control plane node.
    #[must_use]
    pub fn first(&self) -> NodePlan<'_> {
        NodePlan { cluster: self, number: 0 }
    }

    /// The pod CIDRs, one per IP family. Each node gets a part.
    #[must_use]
    pub fn pods(&self) -> Vec<String> {
        let part = self.part();
        self.families(format!("10.{}.0.0/16", 100 + part), format!("fd00:{}::/64", 100 + part))
    }

    /// The Service CIDRs, one per IP family.
    #[must_use]
    pub fn services(&self) -> Vec<String> {
        let part = self.part();
        self.families(format!("10.{}.0.0/16", 120 + part), format!("fd00:{}::/112", 120 + part))
    }

    /// The address of the Service `kubernetes`: the first in the cluster's Service range.
    #[must_use]
    pub fn api_service(&self) -> IpAddr {
        Ipv4Addr::new(10, 120 + self.part(), 0, 1).into()
    }

    /// The address of the DNS Service.
    #[must_use]
    pub fn dns(&self) -> IpAddr {
        Ipv4Addr::new(10, 120 + self.part(), 0, 10).into()
    }

    /// The URL of the cluster's API server.
    #[must_use]
    pub fn server(&self) -> String {
        format!("https://{}:{}", self.first().address(), crate::kubernetes::arguments::PORT)
    }

    fn families(&self, v4: String, v6: String) -> Vec<String> {
        if self.dual_stack { vec![v4, v6] } else { vec![v4] }
    }

    fn part(&self) -> u8 {
        match self.topology {
            Topology::Flat => self.number,
            Topology::Networks => 0,
        }
    }
}

impl NodePlan<'_> {
    /// The node's name. The first node is named after its cluster.
    #[must_use]
    pub fn name(&self) -> String {
        match self.number {
            0 => self.cluster.name.clone(),
            number => format!("{}-{}", self.cluster.name, number + 1),
        }
    }

    /// The node's region. Each cluster has its own region.
    #[must_use]
    pub fn region(&self) -> &str {
        &self.cluster.name
    }

    /// The node's zone.
    #[must_use]
    pub fn zone(&self) -> String {
        format!("{}-{}", self.cluster.name, ZONES[usize::from(self.number)])
    }

    /// The node's address on the network between the clusters.
    #[must_use]
    pub fn address(&self) -> Ipv4Addr {
        Ipv4Addr::new(10, 87, 0, 10 * (self.number + 1) + self.cluster.number)
    }

    /// The node's IPv6 address on the network between the clusters.
    #[must_use]
    pub fn address_6(&self) -> Ipv6Addr {
        let last = 0x10 * (u16::from(self.number) + 1) + u16::from(self.cluster.number);
        Ipv6Addr::new(0xfd00, 0x87, 0, 0, 0, 0, 0, last)
    }

    /// The node's addresses, one per IP family.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        self.cluster.families(self.address().to_string(), self.address_6().to_string())
    }

    /// The node's pod CIDRs, one per IP family.
    #[must_use]
    pub fn pods(&self) -> Vec<String> {
        let (part, number) = (100 + self.cluster.part(), self.number);
        let v6 = match number {
            0 => format!("fd00:{part}::/80"),
            number => format!("fd00:{part}:0:0:{number}::/80"),
        };
        self.cluster.families(format!("10.{part}.{}.0/20", 16 * number), v6)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn on_a_flat_network_no_address_is_used_twice() {
        let plans = plan(2, Topology::Flat, &["east".to_owned()]).unwrap();
        let [east, west] = &plans[..] else { panic!("{plans:?}") };
        assert_eq!(east.first().addresses(), ["10.87.0.11", "fd00:87::11"]);
        assert_eq!(west.first().addresses(), ["10.87.0.12"]);
        assert_eq!(east.pods(), ["10.101.0.0/16", "fd00:101::/64"]);
        assert_eq!(west.pods(), ["10.102.0.0/16"]);
        assert_eq!(east.services(), ["10.121.0.0/16", "fd00:121::/112"]);
        assert_eq!(
            (west.api_service().to_string(), west.dns().to_string()),
            ("10.122.0.1".into(), "10.122.0.10".into())
        );
        let names = NAMES.map(str::to_owned);
        let max_workers = [&names[..], &names, &names].concat();
        let plans = with_workers(plan(MAX_CLUSTERS, Topology::Flat, &names).unwrap(), &max_workers).unwrap();
        let nodes: Vec<NodePlan<'_>> = plans.iter().flat_map(Plan::nodes).collect();
        let addresses: BTreeSet<String> =
            nodes.iter().flat_map(|n| [n.addresses(), n.pods()].concat()).collect();
        assert_eq!(
            (nodes.len(), addresses.len()),
            (MAX_CLUSTERS * ZONES.len(), MAX_CLUSTERS * ZONES.len() * 4)
        );
    }

    #[test]
    fn a_worker_is_in_another_zone_of_the_region_and_has_its_part_of_the_pods() {
        let plans = plan(2, Topology::Flat, &["east".to_owned()]).unwrap();
        let plans = with_workers(plans, &["east".to_owned()]).unwrap();
        let nodes: Vec<_> =
            plans.iter().flat_map(Plan::nodes).map(|n| (n.name(), n.zone(), n.pods())).collect();
        let node = |name: &str, zone: &str, pods: &[&str]| {
            (name.to_owned(), zone.to_owned(), pods.iter().map(|p| (*p).to_owned()).collect())
        };
        assert_eq!(
            nodes,
            [
                node("east", "east-a", &["10.101.0.0/20", "fd00:101::/80"]),
                node("east-2", "east-b", &["10.101.16.0/20", "fd00:101:0:0:1::/80"]),
                node("west", "west-a", &["10.102.0.0/20"]),
            ]
        );
        let refused = |topology, workers: &[&str]| {
            let workers: Vec<String> = workers.iter().map(|name| (*name).to_owned()).collect();
            with_workers(plan(1, topology, &[]).unwrap(), &workers).unwrap_err()
        };
        assert_eq!(refused(Topology::Flat, &["west"]), "there is no cluster west; there are east");
        assert_eq!(refused(Topology::Flat, &["east"; 4]), "a cluster has 4 nodes at most");
        assert!(refused(Topology::Networks, &["east"]).ends_with("needs a flat network"));
    }

    #[test]
    fn different_networks_have_the_same_addresses() {
        let plans = plan(2, Topology::Networks, &[]).unwrap();
        assert_eq!(plans[0].pods(), plans[1].pods());
        assert_eq!(plans[0].services(), plans[1].services());
        assert_ne!(plans[0].first().address(), plans[1].first().address());
    }

    #[test]
    fn unknown_cluster_cannot_be_dual_stack() {
        let error = plan(2, Topology::Flat, &["north".to_owned()]).unwrap_err();
        assert_eq!(error, "there is no cluster north; there are east, west");
        assert_eq!(plan(9, Topology::Flat, &[]).unwrap_err(), "from 1 to 8 clusters, not 9");
    }
}
