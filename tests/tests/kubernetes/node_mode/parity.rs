//! What Kubernetes promises, checked in three equal namespaces: without the mesh, with sidecars and in node mode.

use super::fixture::{CLUSTER, SECOND_NODE, eventually};
use super::load::Connection;
use super::pod_server::PodServer;
use anyhow::{Context, Result, ensure};
use futures::future::{join_all, try_join_all};
use sealane_core::labels::MESH_LABEL;
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::clusters::{Environment, ObjectKind, PAUSE_IMAGE, Pod};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::{ErrorKind, Read};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::time::Duration;

const UNMESHED: &str = "disabled";
const APP_PORT: u16 = 8080;
/// Every Service has these two ports.
const PORTS: [(&str, u16); 2] = [("http", 80), ("opaque", 81)];
/// With two endpoints and a random choice, this many calls on each port miss one of them once in 2^23 times.
const CALLS: usize = 12;
/// The timeout of a connect to an address that kube-proxy may not know yet.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) async fn the_label_changes_nothing_that_kubernetes_promises(
    environment: &Environment,
) -> Result<()> {
    let modes = [(UNMESHED, 17_000), ("sidecar", 17_001), ("node", 17_002)];
    let namespaces = modes.map(|(mode, host_port)| TestNamespace { environment, mode, host_port });
    let _servers = try_join_all(namespaces.iter().map(TestNamespace::deploy)).await?;
    let outsider = &namespaces[0].pod("client").await?;
    let check = async |namespace: &TestNamespace<'_>| {
        let results = [
            namespace.affinity_outlasts_a_scale_up().await.context("session affinity"),
            namespace.topology_hints_keep_calls_in_the_zone().await.context("topology hints"),
            namespace.connections_outlast_their_service().await.context("a deleted Service"),
            namespace.host_port_and_node_port_pass_strict_mode().await.context("the node's address"),
            namespace.http_hook_leaves_strict_mode_on(outsider).await.context("an HTTP hook"),
            namespace.server_sees_the_callers_address().await.context("the caller's address"),
            namespace.service_without_endpoints_refuses().await.context("a Service without endpoints"),
            namespace.drain_needs_no_flag().await.context("a drain"),
            namespace.meshed_pod_has_the_workload_api().await.context("the Workload API"),
        ];
        let errors = results.into_iter().filter_map(Result::err);
        errors.map(|error| format!("{}: {error:#}", namespace.mode)).collect::<Vec<_>>()
    };
    let differences = join_all(namespaces.iter().map(check)).await.concat();
    let delete = ["delete", "pods,accesspolicies", "--all"];
    try_join_all(namespaces.iter().map(|namespace| namespace.kubectl(&delete))).await?;
    ensure!(differences.is_empty(), "{differences:#?}");
    Ok(())
}

/// The namespace that is named after its value of the mesh label. `client` and `near` share a node, and `far` is on the other.
struct TestNamespace<'a> {
    environment: &'a Environment,
    mode: &'static str,
    /// The `hostPort` of `far`.
    host_port: u16,
}

impl TestNamespace<'_> {
    async fn deploy(&self) -> Result<[PodServer; 2]> {
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.mode, "labels": {MESH_LABEL: self.mode}}});
        self.environment.apply(CLUSTER, &namespace.to_string()).await?;
        if self.mode != UNMESHED {
            self.apply(json!({"apiVersion": "sealane.dev/v1alpha1", "kind": "AccessPolicy", "spec": {"mtls": "Strict"}}), "strict").await?;
            self.kubectl(&["wait", "--for=condition=Accepted", "accesspolicy/strict", "--timeout=50s"])
                .await?;
        }
        for (name, pod) in self.pods() {
            eventually("the pod is admitted", async || self.apply(pod.clone(), name).await.map(|()| true))
                .await?;
        }
        let wait = ["wait", "--for=condition=Ready", "pods", "--all", "--timeout=50s"];
        eventually("the pods are ready", async || self.kubectl(&wait).await.map(|_| true)).await?;
        let start =
            async |name: &'static str| PodServer::start(&self.pod(name).await?.network()?, APP_PORT, name);
        Ok([start("near").await?, start("far").await?])
    }

    fn pods(&self) -> [(&'static str, Value); 3] {
        let pod = |name: &str, node: &str, mut container: Value| {
            (container["name"], container["image"]) = (json!("app"), json!(PAUSE_IMAGE));
            let labels = json!({"app": name, "server": (name != "client").to_string(), "mode": self.mode});
            let spec =
                json!({"nodeName": node, "terminationGracePeriodSeconds": 0, "containers": [container]});
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"labels": labels}, "spec": spec})
        };
        let mut near = pod(
            "near",
            CLUSTER,
            json!({"lifecycle": {"preStop": {"httpGet": {"path": "/drain", "port": 8081}}}}),
        );
        near["metadata"]["annotations"] = json!({"sealane.dev/proxy-state": "none"});
        let container = json!({"command": ["/pause", "far-app"], "volumeMounts": [{"name": "spiffe", "mountPath": "/spiffe"}],
            "ports": [{"containerPort": APP_PORT, "hostPort": self.host_port}]});
        let mut far = pod("far", SECOND_NODE, container);
        far["metadata"]["annotations"] = json!({"sealane.dev/workload-api-volume": "spiffe"});
        far["spec"]["volumes"] = json!([{"name": "spiffe", "emptyDir": {}}]);
        [("client", pod("client", CLUSTER, json!({}))), ("near", near), ("far", far)]
    }

    async fn kubectl(&self, args: &[&str]) -> Result<String> {
        self.environment.kubectl(CLUSTER, &[&["--namespace", self.mode], args].concat()).await
    }

    async fn field(&self, kind: ObjectKind, name: &str, pointer: &str) -> Result<String> {
        self.environment.namespace(CLUSTER, self.mode).field(kind, name, pointer).await
    }

    async fn apply(&self, mut object: Value, name: &str) -> Result<()> {
        object["metadata"]["name"] = json!(name);
        object["metadata"]["namespace"] = json!(self.mode);
        self.environment.apply(CLUSTER, &object.to_string()).await
    }

    async fn pod(&self, name: &str) -> Result<Pod> {
        self.environment.pods(CLUSTER, self.mode, &format!("app={name}")).await?.pop().context("no pod")
    }

    /// Creates or changes a Service, and returns the addresses of its ports.
    async fn service(&self, name: &str, mut spec: Value) -> Result<[SocketAddr; 2]> {
        spec["ports"] =
            json!(PORTS.map(|(name, port)| json!({"name": name, "port": port, "targetPort": APP_PORT})));
        self.apply(json!({"apiVersion": "v1", "kind": "Service", "spec": spec}), name).await?;
        let address: IpAddr = self.field(ObjectKind::Service, name, "/spec/clusterIP").await?.parse()?;
        Ok(PORTS.map(|(_, port)| SocketAddr::new(address, port)))
    }

    /// Waits until `client`'s requests on new connections get exactly these responses.
    async fn expect(&self, addresses: &[SocketAddr], path: &str, expected: &[&str]) -> Result<()> {
        let client = self.pod("client").await?.network()?;
        let call_all = || {
            TcpStream::connect_timeout(&addresses[0], CONNECT_TIMEOUT)?;
            let calls =
                addresses.repeat(CALLS).into_iter().map(|address| Connection::open(address)?.body(path));
            let responses = calls.collect::<Result<BTreeSet<_>>>()?;
            ensure!(responses.iter().eq(expected), "the responses are {responses:?}");
            Ok(true)
        };
        eventually(&format!("{} gets {expected:?}", self.mode), async || client.within(call_all)).await
    }

    /// Waits until earlier changes have reached the client's proxy, by calling a new Service.
    async fn sync(&self, name: &str) -> Result<()> {
        self.expect(
            &self.service(name, json!({"selector": {"server": "true"}})).await?,
            "/",
            &["far", "near"],
        )
        .await
    }

    /// A hash of the client would move it to the other pod in one of the two rounds.
    async fn affinity_outlasts_a_scale_up(&self) -> Result<()> {
        let sticky = async |selector: Value| {
            self.service("sticky", json!({"selector": selector, "sessionAffinity": "ClientIP"})).await
        };
        for first in ["near", "far"] {
            self.expect(&sticky(json!({"app": first})).await?, "/", &[first]).await?;
            let addresses = sticky(json!({"server": "true"})).await?;
            self.sync(&format!("after-{first}")).await?;
            self.expect(&addresses, "/", &[first]).await?;
        }
        Ok(())
    }

    async fn topology_hints_keep_calls_in_the_zone(&self) -> Result<()> {
        let mut endpoints = Vec::new();
        // The hints are crossed, so that the endpoints' own zones give the wrong result.
        for (name, zone, hint) in [("near", "east-a", "east-b"), ("far", "east-b", "east-a")] {
            let address = self.pod(name).await?.address()?;
            endpoints
                .push(json!({"addresses": [address], "zone": zone, "hints": {"forZones": [{"name": hint}]}}));
        }
        let ports = PORTS.map(|(name, _)| json!({"name": name, "port": APP_PORT}));
        let slice = json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
            "metadata": {"labels": {"kubernetes.io/service-name": "zonal"}}, "ports": ports, "endpoints": endpoints});
        self.apply(slice, "zonal").await?;
        self.expect(&self.service("zonal", json!({})).await?, "/", &["far"]).await
    }

    async fn connections_outlast_their_service(&self) -> Result<()> {
        let addresses = self.service("deleted", json!({"selector": {"app": "near"}})).await?;
        self.expect(&addresses, "/", &["near"]).await?;
        let open = || addresses.into_iter().map(Connection::open).collect::<Result<Vec<_>>>();
        let mut connections = self.pod("client").await?.network()?.within(open)?;
        let mut call_all = || connections.iter_mut().try_for_each(|connection| connection.get("/"));
        call_all()?;
        self.kubectl(&["delete", "service/deleted"]).await?;
        self.sync("deleted").await?;
        call_all()
    }

    async fn host_port_and_node_port_pass_strict_mode(&self) -> Result<()> {
        let node: IpAddr = self.field(ObjectKind::Pod, "far", "/status/hostIP").await?.parse()?;
        self.service("exposed", json!({"type": "NodePort", "selector": {"app": "far"}})).await?;
        let node_port =
            self.field(ObjectKind::Service, "exposed", "/spec/ports/0/nodePort").await?.parse()?;
        self.expect(&[self.host_port, node_port].map(|port| SocketAddr::new(node, port)), "/", &["far"]).await
    }

    async fn http_hook_leaves_strict_mode_on(&self, outsider: &Pod) -> Result<()> {
        let address = SocketAddr::new(self.pod("near").await?.address()?, APP_PORT);
        let plaintext = outsider.network()?.within(|| Connection::open(address)?.get("/"));
        ensure!(plaintext.is_ok() == (self.mode == UNMESHED), "a plaintext call gives {plaintext:?}");
        Ok(())
    }

    /// `--force` is only for pods without a controller.
    async fn drain_needs_no_flag(&self) -> Result<()> {
        let selector = format!("--pod-selector=app=near,mode={}", self.mode);
        let output = self.kubectl(&["drain", CLUSTER, "--dry-run=client", "--force", &selector]).await?;
        ensure!(output.contains("/near"), "{output}");
        Ok(())
    }

    async fn meshed_pod_has_the_workload_api(&self) -> Result<()> {
        const SETTINGS_FRAME: u8 = 4;
        let process = self.pod("far").await?.process_with_argument("far-app").context("no process")?;
        let first_frame =
            UnixStream::connect(format!("/proc/{process}/root/spiffe/socket")).and_then(|mut stream| {
                let mut header = [0; 9];
                stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
                stream.read_exact(&mut header).map(|()| header[3])
            });
        ensure!(matches!(first_frame, Ok(SETTINGS_FRAME)) == (self.mode != UNMESHED), "{first_frame:?}");
        Ok(())
    }

    /// A sidecar lacks the privileges for this.
    async fn server_sees_the_callers_address(&self) -> Result<()> {
        let seen =
            self.pod(if self.mode == "sidecar" { "far" } else { "client" }).await?.address()?.to_string();
        self.expect(&self.service("peer", json!({"selector": {"app": "far"}})).await?, "/peer", &[&seen])
            .await
    }

    /// A sidecar lacks the privileges for this, and accepts the connection.
    async fn service_without_endpoints_refuses(&self) -> Result<()> {
        let addresses = self.service("empty", json!({"selector": {"app": "none"}})).await?;
        let (client, expected) = (
            self.pod("client").await?.network()?,
            (self.mode != "sidecar").then_some(ErrorKind::ConnectionRefused),
        );
        for address in addresses {
            let connect = || {
                let error =
                    TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).err().map(|error| error.kind());
                ensure!(error == expected, "the error is {error:?}");
                Ok(true)
            };
            eventually("the connect has its result", async || client.within(connect)).await?;
        }
        self.sync("empty").await
    }
}
