//! Sealane's own workloads in a Kubernetes cluster, under the chart's names, and the pod information derived from the index.

use sealane_agent_model::index::{Index, Workload};
use sealane_agent_model::proxy_config::Origins;
use sealane_core::name::{Namespace, ServiceAccount, ServiceKey, ServiceName};
use sealane_runtime::watch_ext;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use tokio::sync::watch;

/// The name of the gateways' Service and ServiceAccount.
const GATEWAY: &str = "sealane-gateway";
/// The pod label with a gateway's drain period in seconds.
const DRAIN: &str = "sealane.dev/drain-seconds";
/// The name of the agents' ServiceAccount.
const AGENT: &str = "sealane-agent";

/// Sealane's own Service and ServiceAccounts in a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Home {
    /// The Service of the gateways.
    pub service: ServiceKey,
    /// The gateways' workload identity.
    pub gateway: Workload,
    /// The agents' workload identity.
    pub agent: Workload,
}

/// The ready gateways of this cluster by address, each with its pod UID.
pub type Ready = BTreeMap<IpAddr, Option<String>>;

/// Publishes information about the cluster's pods to other components.
#[derive(Debug, Clone, Default)]
pub struct Lookout {
    /// `None` outside Kubernetes.
    pub home: Option<Home>,
    /// Publishes the map from source addresses to workloads.
    pub origins: watch::Sender<Origins>,
    /// The gateways that are ready.
    pub ready: watch::Sender<Ready>,
    /// The gateways' drain period in seconds; `None` while any gateway does not state one.
    pub drain: watch::Sender<Option<u32>>,
    /// The addresses of the gateways' nodes; `None` until the initial sync.
    pub nodes: watch::Sender<Option<BTreeSet<IpAddr>>>,
}

impl Home {
    /// The workloads in the agent's namespace.
    #[must_use]
    pub fn of(namespace: &Namespace) -> Self {
        let workload = |account: &str| Workload {
            namespace: namespace.clone(),
            account: ServiceAccount::parse(account).expect("a valid ServiceAccount name"),
        };
        let name = ServiceName::parse(GATEWAY).expect("a valid Service name");
        let service = ServiceKey { namespace: namespace.clone(), name };
        Home { service, gateway: workload(GATEWAY), agent: workload(AGENT) }
    }

    /// The ready endpoints of the gateways' Service, and the addresses of their nodes.
    fn ready(&self, index: &Index) -> (Ready, BTreeSet<IpAddr>) {
        let (mut ready, mut nodes) = (Ready::new(), BTreeSet::new());
        for endpoint in index.slices_of(&self.service).flat_map(|(_, slice)| &slice.endpoints) {
            let pod = index.pod_of(&self.service.namespace, endpoint);
            if !index.is_ready(endpoint, pod) {
                continue;
            }
            let uid = endpoint.pod.as_ref().and_then(|pod| pod.uid.as_ref());
            let uid = uid.or_else(|| pod.and_then(|(_, pod)| pod.uid.as_ref()));
            ready.insert(endpoint.address, uid.cloned());
            let node = endpoint.node.as_ref().or_else(|| pod.and_then(|(_, pod)| pod.node.as_ref()));
            let node = node.and_then(|name| index.nodes.get(name));
            nodes.extend(node.into_iter().flat_map(|node| &node.addresses));
        }
        (ready, nodes)
    }

    /// The shortest drain period of all gateways, including unready ones.
    fn drain(&self, index: &Index) -> Option<u32> {
        let endpoints = index.slices_of(&self.service).flat_map(|(_, slice)| &slice.endpoints);
        let drains = endpoints.map(|endpoint| {
            let (_, pod) = index.pod_of(&self.service.namespace, endpoint)?;
            pod.labels.get(DRAIN)?.parse::<u32>().ok()
        });
        drains.collect::<Option<Vec<u32>>>()?.into_iter().min()
    }
}

impl Lookout {
    /// Publishes the current state of the index. `watched` says whether the pod watch is working.
    pub fn tell(&self, index: &Index, watched: bool) {
        let agent = self.home.as_ref().map(|home| home.agent.clone());
        watch_ext::tell(&self.origins, Origins { watched, owners: index.owners.clone(), agent });
        let (ready, nodes) = self.home.as_ref().map(|home| home.ready(index)).unwrap_or_default();
        watch_ext::tell(&self.ready, ready);
        watch_ext::tell(&self.drain, self.home.as_ref().and_then(|home| home.drain(index)));
        self.nodes.send_if_modified(|told| {
            // Keep the last nodes while no gateway is ready. Restarting gateways mostly return to the same nodes, and peers
            // should see them as down, not as absent.
            let news = told.as_ref().is_none_or(|told| !nodes.is_empty() && *told != nodes);
            if news {
                *told = Some(nodes);
            }
            news
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_model::catalog::testing::{endpoint, key, pod, slice};
    use sealane_agent_model::index::{Change, Node, Part, SliceEndpoint};

    #[test]
    fn the_shortest_drain_counts_and_none_while_a_gateway_does_not_say_its_own() {
        let lookout = Lookout {
            home: Some(Home { service: key(), ..Home::of(&key().namespace) }),
            ..Lookout::default()
        };
        let mut index = Index::default();
        let addresses = ["10.1.0.1", "10.1.0.2"];
        index.apply(Change::Put(slice(addresses.map(|address| endpoint(address, None)).into())));
        let mut drain = |pods: [Option<&str>; 2]| {
            for (address, said) in addresses.into_iter().zip(pods) {
                let Part::Pod(mut pod_key, mut gateway) = pod(None) else { unreachable!() };
                pod_key.name = format!("gateway-{address}");
                gateway.ips = vec![address.parse().unwrap()];
                let labels = said.map(|said| (DRAIN.to_owned(), said.to_owned()));
                gateway.labels = labels.into_iter().collect::<BTreeMap<String, String>>().into();
                index.apply(Change::Put(Part::Pod(pod_key, gateway)));
            }
            lookout.tell(&index, true);
            *lookout.drain.borrow()
        };
        assert_eq!(drain([Some("300"), None]), None);
        assert_eq!(drain([Some("300"), Some("60")]), Some(60));
        assert_eq!(drain([Some("300"), Some("long")]), None);
    }

    #[test]
    fn gateways_are_told_while_they_are_ready_and_pods_with_their_workloads() {
        let home = Home { service: key(), ..Home::of(&key().namespace) };
        let lookout = Lookout { home: Some(home.clone()), ..Lookout::default() };
        let mut index = Index::default();
        let gateway = endpoint("10.1.0.1", None);
        let Part::Pod(pod_key, mut of_gateway) = pod(None) else { unreachable!() };
        of_gateway.ips = vec![gateway.address];
        of_gateway.uid = Some("u-1".to_owned());
        index.apply(Change::Put(Part::Pod(pod_key.clone(), of_gateway.clone())));
        index.apply(Change::Put(slice(vec![gateway.clone()])));
        let node_address: IpAddr = "192.0.2.1".parse().unwrap();
        let node = Node { addresses: vec![node_address], ..Node::default() };
        index.apply(Change::Put(Part::Node("n1".to_owned(), node)));
        lookout.tell(&index, true);
        assert_eq!(*lookout.ready.borrow(), Ready::from([(gateway.address, Some("u-1".to_owned()))]));
        assert_eq!(*lookout.nodes.borrow(), Some(BTreeSet::from([node_address])));
        let owner = Workload::of(&pod_key, &of_gateway).unwrap();
        let owners = [(gateway.address, owner)].into_iter().collect();
        assert_eq!(*lookout.origins.borrow(), Origins { watched: true, owners, agent: Some(home.agent) });

        index.apply(Change::Put(slice(vec![SliceEndpoint { ready: false, ..gateway }])));
        lookout.tell(&index, false);
        assert_eq!(*lookout.ready.borrow(), Ready::new());
        assert_eq!(*lookout.nodes.borrow(), Some(BTreeSet::from([node_address])), "they come back");
        assert!(!lookout.origins.borrow().watched);
    }
}
