//! How other clusters reach this cluster's servers and gateways. Servers advertise their addresses to each other, so their
//! addresses are determined before the installation. The agent discovers the gateways' addresses.

use super::charts::GATEWAY_SERVICE;
use super::options::Expose;
use super::platform::Platform;
use super::release::{ChartRelease, load_balancer_services};
use crate::k8s::tools::KubectlCluster;
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a load balancer may take to get an address.
const LOAD_BALANCER_TIMEOUT: Duration = Duration::from_secs(300);
/// The interval between checks for a load balancer's address.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of node addresses to advertise.
const MAX_NODE_ADDRESSES: usize = 3;
/// The Kubernetes node providers, such as kind and k3s, that are assumed to offer no cloud load balancers.
const PROVIDERS_WITHOUT_LOAD_BALANCER: [&str; 3] = ["", "kind", "k3s"];

/// The first server's node ports, for gRPC and status. Each further server's are ten higher.
const SERVER_NODE_PORTS: (u16, u16) = (30_443, 30_444);
/// The gRPC and status ports of a server behind its own load balancer.
const SERVER_PORTS: (u16, u16) = (7443, 7444);

/// The node port of the gateways.
const GATEWAY_NODE_PORT: u16 = 31_443;

/// The addresses at which a cluster's nodes are dialled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NodeAddresses {
    hosts: Vec<String>,
    has_load_balancers: bool,
}

impl NodeAddresses {
    pub(super) async fn of(cluster: &KubectlCluster) -> Result<Self> {
        let nodes = Self::read(&cluster.get(&["nodes"]).await?);
        ensure!(
            !nodes.hosts.is_empty(),
            "no node of the cluster is ready and has an address. If the cluster starts nodes on demand, give --expose \
             load-balancer"
        );
        Ok(nodes)
    }

    fn read(list: &Value) -> Self {
        let nodes: &[Value] = list["items"].as_array().map_or(&[], Vec::as_slice);
        let provider = |node: &Value| {
            node["spec"]["providerID"].as_str().and_then(|id| id.split("://").next()).unwrap_or("").to_owned()
        };
        let is_ready = |node: &&Value| {
            let conditions = node["status"]["conditions"].as_array();
            conditions.into_iter().flatten().any(|c| c["type"] == "Ready" && c["status"] == "True")
        };
        NodeAddresses {
            hosts: nodes.iter().filter(is_ready).filter_map(address).collect(),
            has_load_balancers: nodes
                .iter()
                .any(|node| !PROVIDERS_WITHOUT_LOAD_BALANCER.contains(&provider(node).as_str())),
        }
    }

    /// The default way to expose services on these nodes.
    fn default_expose(&self) -> Expose {
        if self.has_load_balancers { Expose::LoadBalancer } else { Expose::NodePort }
    }

    /// The node hosts to advertise for a node port.
    pub(super) fn hosts(&self) -> &[String] {
        &self.hosts[..self.hosts.len().min(MAX_NODE_ADDRESSES)]
    }
}

/// The default for `--expose`. A managed cluster may have no nodes yet.
pub(super) async fn default_expose(cluster: &KubectlCluster, platform: &Platform) -> Result<Expose> {
    if platform.is_managed || platform.aws.is_some() {
        return Ok(Expose::LoadBalancer);
    }
    Ok(NodeAddresses::of(cluster).await?.default_expose())
}

/// A node's address: the external one if it has one.
fn address(node: &Value) -> Option<String> {
    let addresses = node["status"]["addresses"].as_array()?;
    let of = |kind: &str| addresses.iter().find(|a| a["type"] == kind).and_then(|a| a["address"].as_str());
    of("ExternalIP").or_else(|| of("InternalIP")).map(host)
}

/// Formats a host for `HOST:PORT`, with brackets around IPv6.
fn host(address: &str) -> String {
    if address.contains(':') { format!("[{address}]") } else { address.to_owned() }
}

/// The chart values that expose the servers in the given mode. `hosts` are node addresses, or one load balancer for each
/// server.
pub(super) fn servers(expose: Expose, hosts: &[String], count: u8) -> Value {
    let indexed_hosts = || (0..u16::from(count)).zip(hosts.iter().cycle());
    let address = |host: &String, (grpc, status): (u16, u16)| {
        let [grpc, status] = [grpc, status].map(|port| format!("{host}:{port}"));
        json!({"grpc": grpc, "status": status})
    };
    let at_node = |n: u16| (SERVER_NODE_PORTS.0 + 10 * n, SERVER_NODE_PORTS.1 + 10 * n);
    match expose {
        Expose::None => json!({"servers": {"replicas": count}}),
        Expose::LoadBalancer => json!({
            "servers": {
                "replicas": count,
                "addresses": indexed_hosts().map(|(_, host)| address(host, SERVER_PORTS)).collect::<Vec<_>>(),
            },
            "external": {"enabled": true, "type": "LoadBalancer"},
        }),
        Expose::NodePort => {
            let ports = (0..u16::from(count)).map(at_node);
            let ports = ports.map(|(grpc, status)| json!({"grpc": grpc, "status": status}));
            json!({
                "servers": {
                    "replicas": count,
                    "addresses": indexed_hosts().map(|(n, host)| address(host, at_node(n))).collect::<Vec<_>>(),
                },
                "external": {"enabled": true, "type": "NodePort", "nodePorts": ports.collect::<Vec<_>>()},
            })
        }
    }
}

/// The chart values that expose the gateways in the given mode. The agent discovers and tracks their addresses, since nodes
/// and load balancers change.
pub(super) fn gateway(expose: Expose) -> Value {
    let service = match expose {
        Expose::NodePort => json!({"type": "NodePort", "nodePort": GATEWAY_NODE_PORT}),
        Expose::LoadBalancer | Expose::None => json!({"type": "LoadBalancer"}),
    };
    json!({"cluster": {"gatewayAddresses": []}, "gateway": {"enabled": true, "service": service}})
}

/// Waits until the gateways' load balancer has an address, if they have one.
pub(super) async fn wait_for_gateway_load_balancer(cluster: &KubectlCluster) -> Result<()> {
    let service = cluster.get(&["service", GATEWAY_SERVICE]).await?;
    if service["spec"]["type"] == "LoadBalancer" {
        wait_for_load_balancer(cluster, GATEWAY_SERVICE).await?;
    }
    Ok(())
}

/// Placeholder hosts for load balancers that do not exist yet.
pub(super) fn placeholder_hosts(count: u8) -> Vec<String> {
    (0..count).map(|n| format!("pending-{n}.invalid")).collect()
}

/// Creates a release's LoadBalancer Services, and returns their hosts. The release adopts the Services when it is installed.
pub(super) async fn create_load_balancers(release: &ChartRelease<'_>, values: &Value) -> Result<Vec<String>> {
    let services = load_balancer_services(&release.render(values).await?, release.chart)?;
    for service in &services {
        // Apply the Service under Helm's field manager name, so that Helm owns its fields once the release is installed.
        release.cluster.apply("helm", service).await?;
    }
    let mut hosts = Vec::new();
    for service in &services {
        let name = service["metadata"]["name"].as_str().context("a Service without a name")?;
        hosts.push(wait_for_load_balancer(release.cluster, name).await?);
    }
    Ok(hosts)
}

/// Waits for the host of a Service's load balancer.
async fn wait_for_load_balancer(cluster: &KubectlCluster, name: &str) -> Result<String> {
    let deadline = Instant::now() + LOAD_BALANCER_TIMEOUT;
    loop {
        let service = cluster.get(&["service", name]).await?;
        let ingress = &service["status"]["loadBalancer"]["ingress"][0];
        if let Some(found) = ingress["ip"].as_str().or_else(|| ingress["hostname"].as_str()) {
            return Ok(host(found));
        }
        ensure!(
            Instant::now() < deadline,
            "the Service {name} got no load balancer address within {} s. If the cluster has no load \
             balancers, use --expose node-port",
            LOAD_BALANCER_TIMEOUT.as_secs()
        );
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(provider: &str, ready: &str, addresses: &[(&str, &str)]) -> Value {
        let addresses: Vec<Value> =
            addresses.iter().map(|(kind, address)| json!({"type": kind, "address": address})).collect();
        json!({
            "spec": {"providerID": provider},
            "status": {"conditions": [{"type": "Ready", "status": ready}], "addresses": addresses},
        })
    }

    #[test]
    fn nodes_say_how_others_reach_their_cluster() {
        let internal = ("InternalIP", "10.0.0.1");
        let own = json!({"items": [
            node("kind://docker/east/east", "True", &[("Hostname", "east"), internal]),
            node("", "False", &[("InternalIP", "10.0.0.2")]),
            node("", "True", &[("InternalIP", "10.0.0.3"), ("ExternalIP", "fd00::3")]),
        ]});
        let nodes = NodeAddresses::read(&own);
        assert_eq!(
            (nodes.default_expose(), nodes.hosts()),
            (Expose::NodePort, &["10.0.0.1", "[fd00::3]"].map(str::to_owned)[..])
        );
        let cloud = json!({"items": [node("aws:///eu-west-1a/i-1", "True", &[internal])]});
        assert_eq!(NodeAddresses::read(&cloud).default_expose(), Expose::LoadBalancer);
        assert!(NodeAddresses::read(&json!({"items": []})).hosts().is_empty());
    }

    #[test]
    fn every_server_has_an_address_of_its_own() {
        let hosts = ["10.0.0.1", "10.0.0.2"].map(str::to_owned);
        let values = servers(Expose::NodePort, &hosts, 3);
        let grpc = |values: &Value| {
            let addresses = values["servers"]["addresses"].as_array().unwrap().iter();
            addresses.map(|a| a["grpc"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
        };
        assert_eq!(grpc(&values), ["10.0.0.1:30443", "10.0.0.2:30453", "10.0.0.1:30463"]);
        assert_eq!(values["external"]["nodePorts"][2], json!({"grpc": 30463, "status": 30464}));
        let values = servers(Expose::LoadBalancer, &placeholder_hosts(3), 3);
        assert_eq!(grpc(&values)[2], "pending-2.invalid:7443");
        assert_eq!(values["servers"]["addresses"][0]["status"], "pending-0.invalid:7444");
        assert_eq!(servers(Expose::None, &[], 1), json!({"servers": {"replicas": 1}}));
    }

    #[test]
    fn gateway_addresses_are_left_to_the_agent() {
        let values = |service: Value| {
            let gateway = json!({"enabled": true, "service": service});
            json!({"cluster": {"gatewayAddresses": []}, "gateway": gateway})
        };
        let at_nodes = values(json!({"type": "NodePort", "nodePort": 31443}));
        assert_eq!(gateway(Expose::NodePort), at_nodes);
        assert_eq!(gateway(Expose::LoadBalancer), values(json!({"type": "LoadBalancer"})));
    }
}
