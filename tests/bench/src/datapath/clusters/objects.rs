//! The objects of a run in Kubernetes: pods that call, pods that are called, and Envoy where Sealane's proxies are. Pure.
//!
//! Applications and clients are threads of the benchmark, in the networks of pods whose own program only waits.

use crate::datapath::envoy::config::{self, Passage, Speaks};
use sealane_core::labels::{LABEL, PROXY};
use sealane_tests::clusters::{PAUSE, export};
use serde_json::{Value, json};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

/// The namespace of all of them, in both clusters.
pub(super) const NAMESPACE: &str = "sealane-bench";
/// A pod without a proxy, in each cluster. Its Service has the same name.
pub(super) const BARE: &str = "bare";
/// A pod with a sidecar of Sealane, in each cluster. Its Service has the same name.
pub(super) const SIDED: &str = "sided";
/// A pod with Envoy as its sidecar, in each cluster; also the name of each container of Envoy.
pub(super) const ENVOY: &str = "envoy";
/// The pods with Envoy as a gateway, in each cluster. Their Service has the same name.
pub(super) const GATEWAY: &str = "gateway";
/// The image of Envoy in the nodes.
pub(super) const IMAGE: &str = "docker.io/library/sealane-bench-envoy:1";
/// The Secret with the certificates of Envoy.
pub(super) const IDENTITIES: &str = "envoy";
/// Where applications listen, in the pods that are called.
pub(super) const APPLICATION: u16 = 8080;
/// The port of each Service.
pub(super) const PORT: u16 = 80;
/// Where the node of the called cluster leads to the pod without a proxy.
pub(super) const DIRECT: u16 = 31_600;
/// Where it leads to Envoy's gateways.
const PASSING: u16 = 31_601;

/// Where Envoy takes connections of clients: as a sidecar those that the kernel redirects, as Sealane's does.
const OUTBOUND: u16 = 15_001;
/// Where it takes sessions as a sidecar, and as a gateway.
const INBOUND: u16 = 15_008;
const ENTRANCE: u16 = 15_443;
/// Where it finds its certificates.
const FILES: &str = "/etc/envoy";
/// The server names that Envoy is asked for, of the kind that Sealane's proxies ask for.
const TO_SIDED: &str = "p80.sided.sealane-bench.west.sealane.internal";
const TO_BARE: &str = "p80.bare.sealane-bench.west.sealane.internal";

pub(super) fn namespace() -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}})
}

/// The pods that call, but for those with Envoy.
pub(super) fn callers() -> Vec<Value> {
    vec![pod(BARE), sided()]
}

/// The pods that are called, but for those with Envoy, and the ways to them.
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

/// What pods with Envoy are given as those of Sealane are.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Injected {
    /// The container that tells the kernel to redirect a pod's connections.
    rules: Value,
    /// What a sidecar requests of its node.
    requests: Value,
}

impl Injected {
    /// Of a pod to which Sealane added its sidecar; none of another one.
    pub(super) fn of(pod: &Value) -> Option<Self> {
        let containers = pod["spec"]["initContainers"].as_array()?;
        let proxy = containers.iter().find(|container| container["name"] == PROXY)?;
        let mut rules = containers.iter().find(|container| container["args"][0] == "capture")?.clone();
        // The API server adds those of each pod by itself.
        rules.as_object_mut()?.remove("volumeMounts");
        Some(Injected { rules, requests: proxy["resources"]["requests"].clone() })
    }
}

/// Envoy in pods.
#[derive(Debug)]
pub(super) struct Envoy {
    /// What its sidecars are given.
    pub(super) injected: Injected,
    /// What each of its gateways requests of its node: as Sealane's do.
    pub(super) gateway_requests: Value,
    /// How many worker threads each one has.
    pub(super) workers: usize,
}

impl Envoy {
    /// The pod that calls the called cluster, whose node has this address.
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

    /// The pod that is called.
    pub(super) fn called(&self) -> Value {
        let application = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), APPLICATION);
        let way = config::last(every(INBOUND), application, Path::new(FILES), Speaks::Tcp);
        self.beside(pod(ENVOY), &way, &self.injected.requests)
    }

    /// The gateways of the calling cluster, for its pods without a proxy.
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

    /// The gateways of the called cluster, which lead to the pods with these addresses.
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

    /// A pod with one more container, which is Envoy.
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

/// Every address of a pod.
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

/// A Service of the pods with this label, which other clusters reach too where a port of the node leads to it.
fn service(name: &str, app: &str, target: u16, node: Option<u16>) -> Value {
    let mut spec = json!({"selector": {"app": app}, "ports": [{"port": PORT, "targetPort": target}]});
    if let Some(node) = node {
        spec["type"] = json!("NodePort");
        // As for Sealane's gateways.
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

    /// What the Envoy of a pod is told.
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
