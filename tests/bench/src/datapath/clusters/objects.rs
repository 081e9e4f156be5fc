//! Builds the Kubernetes objects of a run, without I/O: client pods, server pods, and Envoy in the positions of Sealane's
//! proxies.
//!
//! Clients and servers are threads of the benchmark inside the pods' network namespaces. The pods' own containers only
//! sleep.

use crate::datapath::envoy::config::{self, Passage, Speaks};
use sealane_core::labels::{LABEL, PROXY};
use sealane_tests::clusters::{PAUSE, export};
use serde_json::{Value, json};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

/// The namespace of all benchmark objects, in both clusters.
pub(super) const NAMESPACE: &str = "sealane-bench";
/// The name of the pod without a sidecar in each cluster, and of its Service.
pub(super) const BARE: &str = "bare";
/// The name of the pod with a Sealane sidecar in each cluster, and of its Service.
pub(super) const SIDED: &str = "sided";
/// The name of the pod with an Envoy sidecar in each cluster, and of every Envoy container.
pub(super) const ENVOY: &str = "envoy";
/// The name of the Envoy gateway pods in each cluster, and of their Service.
pub(super) const GATEWAY: &str = "gateway";
/// The name of the Envoy image on the nodes.
pub(super) const IMAGE: &str = "docker.io/library/sealane-bench-envoy:1";
/// The name of the Secret with Envoy's certificates.
pub(super) const IDENTITIES: &str = "envoy";
/// The application port of the server pods.
pub(super) const APPLICATION: u16 = 8080;
/// The port of each Service.
pub(super) const PORT: u16 = 80;
/// The NodePort of the server pod without a proxy.
pub(super) const DIRECT: u16 = 31_600;
/// The NodePort of Envoy's gateways.
const PASSING: u16 = 31_601;

/// Envoy's outbound port. As a sidecar it receives redirected connections there, like Sealane's.
const OUTBOUND: u16 = 15_001;
/// Envoy's inbound ports as a sidecar and as a gateway.
const INBOUND: u16 = 15_008;
const ENTRANCE: u16 = 15_443;
/// The directory of Envoy's certificates.
const FILES: &str = "/etc/envoy";
/// The SNI names for Envoy, in the same form as Sealane's.
const TO_SIDED: &str = "p80.sided.sealane-bench.west.sealane.internal";
const TO_BARE: &str = "p80.bare.sealane-bench.west.sealane.internal";

pub(super) fn namespace() -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}})
}

/// The client pods, except those with Envoy.
pub(super) fn callers() -> Vec<Value> {
    vec![pod(BARE), sided()]
}

/// The server pods, except those with Envoy, and their Services and exports.
pub(super) fn called() -> Vec<Value> {
    let exported = |name: &str| {
        let mut export = export(name);
        export["metadata"]["namespace"] = json!(NAMESPACE);
        export
    };
    vec![
        pod(BARE),
        sided(),
        service(BARE, BARE, APPLICATION, None),
        service(SIDED, SIDED, APPLICATION, None),
        exported(BARE),
        exported(SIDED),
        service("direct", BARE, APPLICATION, Some(DIRECT)),
    ]
}

/// The settings that Envoy pods copy from a pod with Sealane's sidecar.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Injected {
    /// The init container that sets up traffic capture.
    rules: Value,
    /// The sidecar's resource requests.
    requests: Value,
}

impl Injected {
    /// Reads the settings from an injected pod. Returns `None` if it has no sidecar.
    pub(super) fn of(pod: &Value) -> Option<Self> {
        let containers = pod["spec"]["initContainers"].as_array()?;
        let proxy = containers.iter().find(|container| container["name"] == PROXY)?;
        let mut rules = containers.iter().find(|container| container["args"][0] == "capture")?.clone();
        // The API server adds each pod's own volume mounts.
        rules.as_object_mut()?.remove("volumeMounts");
        Some(Injected { rules, requests: proxy["resources"]["requests"].clone() })
    }
}

/// Builds the pods that run Envoy.
#[derive(Debug)]
pub(super) struct Envoy {
    /// The settings for Envoy sidecars.
    pub(super) injected: Injected,
    /// The resource requests of each Envoy gateway, the same as Sealane's.
    pub(super) gateway_requests: Value,
    /// Envoy's number of worker threads.
    pub(super) workers: usize,
}

impl Envoy {
    /// The client pod. `node` is the address of the server cluster's node.
    pub(super) fn caller(&self, node: IpAddr) -> Value {
        let way = config::first(
            every(OUTBOUND),
            SocketAddr::new(node, PASSING),
            TO_SIDED,
            Path::new(FILES),
            Speaks::Tcp,
        );
        let mut pod = self.beside(pod(ENVOY), &way, &self.injected.requests);
        pod["spec"]["initContainers"] = json!([self.injected.rules]);
        pod
    }

    /// The server pod.
    pub(super) fn called(&self) -> Value {
        let application = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), APPLICATION);
        let way = config::last(every(INBOUND), application, Path::new(FILES), Speaks::Tcp);
        self.beside(pod(ENVOY), &way, &self.injected.requests)
    }

    /// The calling cluster's Envoy gateways, for its pods without a sidecar.
    pub(super) fn ways_out(&self, count: usize, node: IpAddr) -> Vec<Value> {
        let way = config::first(
            every(OUTBOUND),
            SocketAddr::new(node, PASSING),
            TO_BARE,
            Path::new(FILES),
            Speaks::Tcp,
        );
        self.gateways(count, &way, service(GATEWAY, GATEWAY, OUTBOUND, None))
    }

    /// The called cluster's Envoy gateways, which route to the pods with these addresses.
    pub(super) fn ways_in(&self, count: usize, sided: IpAddr, bare: IpAddr) -> Vec<Value> {
        let passages = [
            Passage { name: TO_SIDED, to: SocketAddr::new(sided, INBOUND), ends: None },
            Passage { name: TO_BARE, to: SocketAddr::new(bare, APPLICATION), ends: Some(Path::new(FILES)) },
        ];
        let way = config::gateway(every(ENTRANCE), &passages);
        self.gateways(count, &way, service(GATEWAY, GATEWAY, ENTRANCE, Some(PASSING)))
    }

    fn gateways(&self, count: usize, config: &Value, service: Value) -> Vec<Value> {
        let gateway = |number| {
            let mut pod = self.beside(pod(GATEWAY), config, &self.gateway_requests);
            pod["metadata"]["name"] = json!(format!("{GATEWAY}-{number}"));
            pod
        };
        (0..count).map(gateway).chain([service]).collect()
    }

    /// Adds an Envoy container to a pod.
    fn beside(&self, mut pod: Value, config: &Value, requests: &Value) -> Value {
        let (config, workers) = (config.to_string(), self.workers.to_string());
        let args =
            ["--config-yaml", &config, "--concurrency", &workers, "--disable-hot-restart", "-l", "warning"];
        let envoy = json!({
            "name": ENVOY, "image": IMAGE, "imagePullPolicy": "IfNotPresent", "args": args,
            "resources": {"requests": requests},
            "volumeMounts": [{"name": "identities", "mountPath": FILES, "readOnly": true}],
        });
        let waiting = pod["spec"]["containers"][0].take();
        pod["spec"]["containers"] = json!([waiting, envoy]);
        pod["spec"]["volumes"] = json!([{"name": "identities", "secret": {"secretName": IDENTITIES}}]);
        pod
    }
}

/// The wildcard address with this port.
fn every(port: u16) -> SocketAddr {
    SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), port)
}

fn pod(name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name, "namespace": NAMESPACE, "labels": {"app": name}},
        "spec": {
            "terminationGracePeriodSeconds": 0,
            "containers": [{"name": "app", "image": PAUSE, "imagePullPolicy": "IfNotPresent"}],
        },
    })
}

fn sided() -> Value {
    let mut pod = pod(SIDED);
    pod["metadata"]["labels"][LABEL] = json!("enabled");
    pod
}

/// A Service for the pods with this label. With a NodePort, other clusters can reach it too.
fn service(name: &str, app: &str, target: u16, node: Option<u16>) -> Value {
    let mut spec = json!({"selector": {"app": app}, "ports": [{"port": PORT, "targetPort": target}]});
    if let Some(node) = node {
        spec["type"] = json!("NodePort");
        // The same traffic policy as for Sealane's gateways.
        spec["externalTrafficPolicy"] = json!("Local");
        spec["ports"][0]["nodePort"] = json!(node);
    }
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": name, "namespace": NAMESPACE}, "spec": spec,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_tests::clusters::layout::NODE_PORTS;

    fn envoy() -> Envoy {
        let pod = json!({"spec": {"initContainers": [
            {"name": "sealane-capture", "args": ["capture", "--to-port=15001"], "volumeMounts": [{"name": "token"}]},
            {"name": PROXY, "args": ["proxy"], "resources": {"requests": {"cpu": "10m"}, "limits": {"memory": "1Gi"}}},
        ]}});
        let injected = Injected::of(&pod).unwrap();
        Envoy { injected, gateway_requests: json!({"cpu": "100m"}), workers: 2 }
    }

    /// The Envoy configuration of a pod.
    fn told(pod: &Value) -> Value {
        let envoy = &pod["spec"]["containers"][1];
        assert_eq!((&envoy["name"], &envoy["args"][3]), (&json!(ENVOY), &json!("2")));
        serde_json::from_str(envoy["args"][1].as_str().unwrap()).unwrap()
    }

    #[test]
    fn envoy_gets_the_rules_and_the_share_of_a_sidecar() {
        assert_eq!(Injected::of(&pod(BARE)), None);
        let caller = envoy().caller(IpAddr::from([10, 87, 0, 12]));
        let rules = json!([{"name": "sealane-capture", "args": ["capture", "--to-port=15001"]}]);
        assert_eq!(caller["spec"]["initContainers"], rules);
        assert_eq!(caller["spec"]["containers"][0]["image"], PAUSE);
        assert_eq!(caller["spec"]["containers"][1]["resources"], json!({"requests": {"cpu": "10m"}}));
        let listener = &told(&caller)["static_resources"]["listeners"][0];
        assert_eq!(listener["address"]["socket_address"]["port_value"], 15_001);
    }

    #[test]
    fn callers_ask_for_names_that_the_gateways_know() {
        let (envoy, address) = (envoy(), IpAddr::from([10, 100, 0, 9]));
        let gateways = envoy.ways_in(2, address, address);
        let names: Vec<&Value> = gateways.iter().map(|object| &object["metadata"]["name"]).collect();
        assert_eq!(names, ["gateway-0", "gateway-1", "gateway"]);
        let resources = &told(&gateways[0])["static_resources"];
        let chains = resources["listeners"][0]["filter_chains"].as_array().unwrap();
        let known: Vec<&Value> =
            chains.iter().map(|chain| &chain["filter_chain_match"]["server_names"][0]).collect();
        let asked = [&envoy.caller(address), &envoy.ways_out(1, address)[0]].map(|pod| {
            let next = told(pod)["static_resources"]["clusters"][0].clone();
            let to = &next["load_assignment"]["endpoints"][0]["lb_endpoints"][0]["endpoint"]["address"];
            assert_eq!(to["socket_address"]["port_value"], gateways[2]["spec"]["ports"][0]["nodePort"]);
            next["transport_socket"]["typed_config"]["sni"].clone()
        });
        assert_eq!(known, asked.iter().collect::<Vec<_>>());
    }

    #[test]
    fn other_clusters_reach_the_ports_of_the_node() {
        assert!(NODE_PORTS.contains(&DIRECT) && NODE_PORTS.contains(&PASSING));
        let objects = called();
        let ports: Vec<&Value> =
            objects.iter().map(|object| &object["spec"]["ports"][0]["nodePort"]).collect();
        assert_eq!(ports.into_iter().filter(|port| !port.is_null()).collect::<Vec<_>>(), [&json!(DIRECT)]);
    }
}
