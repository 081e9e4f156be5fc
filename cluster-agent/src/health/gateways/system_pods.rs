//! The names that the Helm chart gives Sealane's own Kubernetes workloads, and the pod information that other components
//! need from the cluster index.

use sealane_agent_model::index::{ClusterIndex, WorkloadIdentity};
use sealane_agent_model::proxy_config::WorkloadOrigins;
use sealane_core::name::{Namespace, ServiceAccount, ServiceKey, ServiceName};
use sealane_runtime::watch_ext;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use tokio::sync::watch;

/// The name of the gateways' Service and ServiceAccount.
const GATEWAY_NAME: &str = "sealane-gateway";
/// The pod label with a gateway's drain period in seconds.
const DRAIN_SECONDS_LABEL: &str = "sealane.dev/drain-seconds";
/// The name of the agents' ServiceAccount.
const AGENT_SERVICE_ACCOUNT: &str = "sealane-agent";

/// Sealane's own Service and ServiceAccounts in a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SystemWorkloads {
    /// The Service of the gateways.
    pub service: ServiceKey,
    /// The gateways' workload identity.
    pub gateway: WorkloadIdentity,
    /// The agents' workload identity.
    pub agent: WorkloadIdentity,
}

/// The ready gateways of this cluster by address, each with its pod UID.
pub type ReadyGateways = BTreeMap<IpAddr, Option<String>>;

/// Publishes information about the cluster's pods to other components.
#[derive(Debug, Clone, Default)]
pub struct PodInfoPublisher {
    /// Sealane's own Service and ServiceAccounts; `None` outside Kubernetes.
    pub system_workloads: Option<SystemWorkloads>,
    /// Publishes the map from source addresses to workloads.
    pub origins: watch::Sender<WorkloadOrigins>,
    /// The gateways that are ready.
    pub ready: watch::Sender<ReadyGateways>,
    /// The gateways' drain period in seconds; `None` while any gateway does not state one.
    pub drain: watch::Sender<Option<u32>>,
    /// The addresses of the gateways' nodes; `None` until the initial sync.
    pub nodes: watch::Sender<Option<BTreeSet<IpAddr>>>,
}

impl SystemWorkloads {
    /// The workloads in the agent's namespace.
    #[must_use]
    pub fn of(namespace: &Namespace) -> Self {
        let workload = |account: &str| WorkloadIdentity {
            namespace: namespace.clone(),
            account: ServiceAccount::parse(account).expect("a valid ServiceAccount name"),
        };
        let name = ServiceName::parse(GATEWAY_NAME).expect("a valid Service name");
        let service = ServiceKey { namespace: namespace.clone(), name };
        SystemWorkloads { service, gateway: workload(GATEWAY_NAME), agent: workload(AGENT_SERVICE_ACCOUNT) }
    }

    /// The ready endpoints of the gateways' Service, and the addresses of their nodes.
    fn ready(&self, index: &ClusterIndex) -> (ReadyGateways, BTreeSet<IpAddr>) {
        let (mut ready, mut nodes) = (ReadyGateways::new(), BTreeSet::new());
        for endpoint in index.slices_of(&self.service).flat_map(|(_, slice)| &slice.endpoints) {
            let pod = index.pod_of(&self.service.namespace, endpoint);
            if !index.is_ready(endpoint, pod) {
                continue;
            }
            let uid = endpoint.pod.as_ref().and_then(|pod| pod.uid.as_ref());
            let uid = uid.or_else(|| pod.and_then(|(_, pod)| pod.uid.as_ref()));
            ready.insert(endpoint.address, uid.cloned());
            let node = endpoint.node.as_ref().or_else(|| pod.and_then(|(_, pod)| pod.node.as_ref()));
            let node = node.and_then(|name| index.nodes.get(name.as_str()));
            nodes.extend(node.into_iter().flat_map(|node| &node.addresses));
        }
        (ready, nodes)
    }

    /// The shortest drain period of all gateways, including unready ones.
    fn drain(&self, index: &ClusterIndex) -> Option<u32> {
        let endpoints = index.slices_of(&self.service).flat_map(|(_, slice)| &slice.endpoints);
        let drains = endpoints.map(|endpoint| {
            let (_, pod) = index.pod_of(&self.service.namespace, endpoint)?;
            pod.labels.get(DRAIN_SECONDS_LABEL)?.parse::<u32>().ok()
        });
        drains.collect::<Option<Vec<u32>>>()?.into_iter().min()
    }
}

impl PodInfoPublisher {
    /// Publishes the pod information from the cluster index, such as the ready gateways and their drain period. `watched`
    /// says whether the pod watch is working.
    pub fn publish(&self, index: &ClusterIndex, watched: bool) {
        let agent = self.system_workloads.as_ref().map(|system| system.agent.clone());
        watch_ext::send_if_changed(
            &self.origins,
            WorkloadOrigins { watched, owners: index.owners.clone(), agent },
        );
        let (ready, nodes) =
            self.system_workloads.as_ref().map(|system| system.ready(index)).unwrap_or_default();
        watch_ext::send_if_changed(&self.ready, ready);
        watch_ext::send_if_changed(
            &self.drain,
            self.system_workloads.as_ref().and_then(|system| system.drain(index)),
        );
        self.nodes.send_if_modified(|published| {
            // While no gateway is ready, keep publishing the last gateway node addresses. Restarting gateways mostly return
            // to the same nodes, and peer clusters should see them as down, not as absent.
            let changed = published.as_ref().is_none_or(|published| !nodes.is_empty() && *published != nodes);
            if changed {
                *published = Some(nodes);
            }
            changed
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_model::catalog::testing::{endpoint, key, pod, slice};
    use sealane_agent_model::index::{IndexChange, IndexedObject, NodeInfo, SliceEndpoint};

    #[test]
    fn shortest_drain_period_wins_and_all_gateways_must_state_one() {
        let lookout = PodInfoPublisher {
            system_workloads: Some(SystemWorkloads {
                service: key(),
                ..SystemWorkloads::of(&key().namespace)
            }),
            ..PodInfoPublisher::default()
        };
        let mut index = ClusterIndex::default();
        let addresses = ["10.1.0.1", "10.1.0.2"];
        index.apply(IndexChange::Put(slice(addresses.map(|address| endpoint(address, None)).into())));
        let mut drain = |pods: [Option<&str>; 2]| {
            for (address, said) in addresses.into_iter().zip(pods) {
                let IndexedObject::Pod(mut pod_key, mut gateway) = pod(None) else { unreachable!() };
                pod_key.name = format!("gateway-{address}").into();
                gateway.ips = vec![address.parse().unwrap()];
                let labels = said.map(|said| (DRAIN_SECONDS_LABEL.to_owned(), said.to_owned()));
                gateway.labels = labels.into_iter().collect::<BTreeMap<String, String>>().into();
                index.apply(IndexChange::Put(IndexedObject::Pod(pod_key, gateway)));
            }
            lookout.publish(&index, true);
            *lookout.drain.borrow()
        };
        assert_eq!(drain([Some("300"), None]), None);
        assert_eq!(drain([Some("300"), Some("60")]), Some(60));
        assert_eq!(drain([Some("300"), Some("long")]), None);
    }

    #[test]
    fn ready_gateways_and_pod_workloads_are_published() {
        let system = SystemWorkloads { service: key(), ..SystemWorkloads::of(&key().namespace) };
        let lookout =
            PodInfoPublisher { system_workloads: Some(system.clone()), ..PodInfoPublisher::default() };
        let mut index = ClusterIndex::default();
        let gateway = endpoint("10.1.0.1", None);
        let IndexedObject::Pod(pod_key, mut of_gateway) = pod(None) else { unreachable!() };
        of_gateway.ips = vec![gateway.address];
        of_gateway.uid = Some("u-1".to_owned());
        index.apply(IndexChange::Put(IndexedObject::Pod(pod_key.clone(), of_gateway.clone())));
        index.apply(IndexChange::Put(slice(vec![gateway.clone()])));
        let node_address: IpAddr = "192.0.2.1".parse().unwrap();
        let node = NodeInfo { addresses: vec![node_address], ..NodeInfo::default() };
        index.apply(IndexChange::Put(IndexedObject::Node("n1".to_owned(), node)));
        lookout.publish(&index, true);
        assert_eq!(*lookout.ready.borrow(), ReadyGateways::from([(gateway.address, Some("u-1".to_owned()))]));
        assert_eq!(*lookout.nodes.borrow(), Some(BTreeSet::from([node_address])));
        let owner = WorkloadIdentity::of(&pod_key, &of_gateway).unwrap();
        let owners = [(gateway.address, owner)].into_iter().collect();
        assert_eq!(
            *lookout.origins.borrow(),
            WorkloadOrigins { watched: true, owners, agent: Some(system.agent) }
        );

        index.apply(IndexChange::Put(slice(vec![SliceEndpoint { ready: false, ..gateway }])));
        lookout.publish(&index, false);
        assert_eq!(*lookout.ready.borrow(), ReadyGateways::new());
        assert_eq!(*lookout.nodes.borrow(), Some(BTreeSet::from([node_address])), "they come back");
        assert!(!lookout.origins.borrow().watched);
    }
}
