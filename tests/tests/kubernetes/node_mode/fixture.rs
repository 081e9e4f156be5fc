//! The namespace `shop`: `server` and `client` follow its label, `sided` has a sidecar, and `plain` stays outside the mesh.

use super::load::Connection;
use crate::clusters::POD_START_TIMEOUT;
use crate::upgrade::{IMAGE, load_application_image};
use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use sealane_core::labels::MESH_LABEL;
use sealane_core::net::ports::SIDECAR_INBOUND_PORT;
use sealane_demo::harness::wait::until_true;
use sealane_tests::clusters::{Environment, NamespaceClient, PodNetwork, note};
use serde_json::{Value, json};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::Command;

pub(super) const CLUSTER: &str = "east";
pub(super) const SECOND_NODE: &str = "east-2";
/// The start of the line with which `server` answers at [`GREETING_PORT`]. No manifest contains it.
pub(super) const GREETING: &str = "greeting of server";
const GREETING_PORT: u16 = 8093;
pub(super) const HTTP_PORT: u16 = 8080;

pub(super) async fn eventually(what: &str, condition: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
    let waited = until_true(what, POD_START_TIMEOUT, condition).await?;
    note(format!("{what}: after {waited:.1?}"));
    Ok(())
}

pub(super) fn signal(process: u32, signal: Signal) -> Result<()> {
    Ok(kill_process(Pid::from_raw(process.cast_signed()).context("no PID")?, signal)?)
}

pub(crate) struct Shop<'a>(pub(crate) &'a Environment);

impl<'a> Shop<'a> {
    pub(crate) async fn deploy(environment: &'a Environment) -> Result<()> {
        load_application_image(environment).await?;
        let shop = Shop(environment);
        shop.wait_for_node_proxy().await?;
        let labels = json!({"pod-security.kubernetes.io/enforce": "restricted"});
        let namespace =
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop", "labels": labels}});
        let mut items = vec![
            namespace,
            object("v1", "ServiceAccount", "client", Value::Null),
            object("v1", "ServiceAccount", "other", Value::Null),
        ];
        let (mut server, mut sided, mut plain) =
            (http_pod("server", CLUSTER), http_pod("sided", CLUSTER), http_pod("plain", SECOND_NODE));
        let mut greeter = container(
            "greeter",
            IMAGE,
            &["serve", &format!("--listen=[::]:{GREETING_PORT}"), "--text=greeting of $(POD)"],
        );
        greeter["env"] = json!([{"name": "POD", "value": "server"}]);
        server["spec"]["containers"][0]["livenessProbe"] = json!({"httpGet": {"port": HTTP_PORT}, "periodSeconds": 1, "timeoutSeconds": 5, "failureThreshold": 5});
        server["spec"]["containers"].as_array_mut().context("a list")?.push(greeter);
        // A sidecar's capture needs NET_ADMIN, which `restricted` forbids.
        sided["metadata"] = json!({"name": "sided", "namespace": "sided", "labels": {MESH_LABEL: "sidecar"}});
        sided["spec"]["serviceAccountName"] = json!("default");
        plain["metadata"]["labels"][MESH_LABEL] = json!("disabled");
        let ports = json!([{"name": "http", "port": 80, "targetPort": HTTP_PORT}, {"name": "opaque", "port": 81, "targetPort": HTTP_PORT}]);
        let service =
            json!({"ipFamilyPolicy": "RequireDualStack", "selector": {"app": "server"}, "ports": ports});
        items.push(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "sided"}}));
        items.extend([
            object("v1", "Service", "server", service),
            server,
            http_pod("client", SECOND_NODE),
            plain,
        ]);
        shop.apply(&items).await?;
        eventually("the default ServiceAccount exists", async || {
            shop.apply(std::slice::from_ref(&sided)).await.map(|()| true)
        })
        .await?;
        for namespace in ["--namespace=shop", "--namespace=sided"] {
            let wait = ["wait", namespace, "--for=condition=Ready", "pods", "--all", "--timeout=50s"];
            eventually("the pods are ready", async || {
                environment.kubectl(CLUSTER, &wait).await.map(|_| true)
            })
            .await?;
        }
        Ok(())
    }

    pub(super) fn api(&self) -> NamespaceClient<'a> {
        self.0.namespace(CLUSTER, "shop")
    }

    async fn apply(&self, items: &[Value]) -> Result<()> {
        self.0.apply(CLUSTER, &json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string()).await
    }

    pub(super) async fn kubectl(&self, args: &[&str]) -> Result<String> {
        self.0.kubectl(CLUSTER, &[&["--namespace=shop"], args].concat()).await
    }

    pub(super) async fn get(&self, object: &str, path: &str) -> Result<String> {
        self.kubectl(&["get", object, &format!("--output=jsonpath={path}")]).await
    }

    pub(super) async fn pod(&self, name: &str) -> Result<sealane_tests::clusters::Pod> {
        let namespace = if name == "sided" { name } else { "shop" };
        self.0.namespace(CLUSTER, namespace).pod(name).await
    }

    pub(super) async fn network(&self, pod: &str) -> Result<PodNetwork> {
        self.pod(pod).await?.network()
    }

    /// Labels the namespace, and waits until its running pods are enrolled.
    pub(crate) async fn label(&self, mode: &str) -> Result<()> {
        self.kubectl(&["label", "--overwrite", "namespace/shop", &format!("{MESH_LABEL}={mode}")]).await?;
        let wait =
            ["wait", "--for=condition=sealane.dev/NodeProxy", "pod/server", "pod/client", "--timeout=50s"];
        eventually("the pods are enrolled", async || self.kubectl(&wait).await.map(|_| true)).await
    }

    pub(super) async fn wait_for_node_proxy(&self) -> Result<()> {
        let status =
            ["--namespace=sealane-node", "rollout", "status", "daemonset/sealane-node", "--timeout=50s"];
        eventually("the node proxy is rolled out", async || {
            self.0.kubectl(CLUSTER, &status).await.map(|_| true)
        })
        .await
    }

    pub(super) async fn wait_for_status(&self, expected: &[&str]) -> Result<()> {
        eventually("status reports it", async || {
            let status = self.0.sealane(CLUSTER, &["status"]).await?;
            ensure!(
                expected.iter().all(|part| status.contains(part)) && !status.contains("worker-missing"),
                "{status}"
            );
            Ok(true)
        })
        .await
    }

    /// The Service's HTTP and opaque port, in both address families.
    pub(super) async fn server_addresses(&self) -> Result<Vec<SocketAddr>> {
        let mut addresses = Vec::new();
        for address in self.get("service/server", "{.spec.clusterIPs[*]}").await?.split_whitespace() {
            addresses.extend([SocketAddr::new(address.parse()?, 80), SocketAddr::new(address.parse()?, 81)]);
        }
        ensure!(addresses.len() == 4, "the Service is not dual-stack");
        let client = self.network("client").await?;
        let call_all = || addresses.iter().try_for_each(|address| Connection::open(*address)?.get("/"));
        eventually("the Service answers", async || client.within(call_all).map(|()| true)).await?;
        Ok(addresses)
    }

    /// Sends one request from a pod to another's address.
    pub(super) async fn call(&self, from: &str, to: &str) -> Result<()> {
        let address = SocketAddr::new(self.pod(to).await?.address()?, HTTP_PORT);
        let called = self.network(from).await?.within(|| Connection::open(address)?.get("/"));
        called.with_context(|| format!("{from} calls {to}"))
    }

    pub(super) async fn has_worker(&self, pod: &str) -> Result<bool> {
        self.network(pod)
            .await?
            .within(|| Ok(TcpStream::connect((Ipv4Addr::LOCALHOST, SIDECAR_INBOUND_PORT)).is_ok()))
    }

    /// The PID of a pod's worker.
    pub(super) async fn worker(&self, pod: &str) -> Result<u32> {
        let (supervisors, argument) = (self.supervisors().await?, format!("--pod=shop/{pod}"));
        supervisors.iter().find_map(|it| it.process_with_argument(&argument)).context("the pod has no worker")
    }

    async fn supervisors(&self) -> Result<Vec<sealane_tests::clusters::Pod>> {
        self.0.pods(CLUSTER, "sealane-node", "app.kubernetes.io/component=node-proxy").await
    }

    /// Runs nft in a pod's network, and returns its output.
    pub(super) async fn nft(&self, pod: &str, args: &[&str]) -> Result<Vec<u8>> {
        let ran = self.network(pod).await?.within(|| Ok(Command::new("nft").args(args).output()?))?;
        ensure!(ran.status.success(), "nft failed");
        Ok(ran.stdout)
    }

    pub(super) async fn has_rules(&self, pod: &str) -> Result<bool> {
        Ok(!self.nft(pod, &["list", "tables"]).await?.is_empty())
    }

    pub(super) async fn apply_policy(&self, identity: &str) -> Result<()> {
        let spec = json!({"podSelector": {"matchLabels": {"app": "server"}}, "mtls": "Strict", "rules": [{"identities": [identity]}]});
        self.apply(&[object("sealane.dev/v1alpha1", "AccessPolicy", "server", spec)]).await
    }

    /// Waits until `server`'s worker has forwarded more probes than the kubelet lets fail.
    pub(super) async fn wait_for_probes(&self) -> Result<()> {
        let server = self.network("server").await?;
        eventually("probes pass", async || {
            let log = server
                .within(|| Connection::open((Ipv4Addr::LOCALHOST, 15_020).into())?.body("/connections"))?;
            Ok(log.matches("passthrough").count() > 6)
        })
        .await
    }

    pub(super) async fn assert_no_restarts(&self) -> Result<()> {
        let restarts = self.get("pods", "{.items[*].status.containerStatuses[*].restartCount}").await?;
        ensure!(restarts.split_whitespace().all(|count| count == "0"), "containers restarted: {restarts}");
        Ok(())
    }

    /// Kills the supervisor of a node. Its workers end with its container.
    pub(super) async fn kill_supervisor(&self, node: &str) -> Result<()> {
        let pods = self.supervisors().await?;
        let pod = pods
            .iter()
            .find(|pod| pod.object()["spec"]["nodeName"] == node)
            .context("the node has no supervisor")?;
        signal(
            pod.process_with_argument("node-proxy").context("the supervisor does not run")?,
            Signal::KILL,
        )?;
        eventually("its workers have ended", async || {
            Ok(pod.process_with_argument("--node-worker").is_none())
        })
        .await
    }

    /// Creates the pod `late` on the second node. It calls `server` from its first moment.
    pub(super) async fn create_late_caller(&self) -> Result<()> {
        let target = format!("--target={}:{GREETING_PORT}", self.pod("server").await?.address()?);
        let caller = container("app", IMAGE, &["call", &target, "--expected=greeting", "--every-ms=100"]);
        self.apply(&[pod("late", SECOND_NODE, caller)]).await
    }
}

fn object(api_version: &str, kind: &str, name: &str, spec: Value) -> Value {
    let mut object =
        json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name, "namespace": "shop"}});
    if !spec.is_null() {
        object["spec"] = spec;
    }
    object
}

fn container(name: &str, image: &str, args: &[&str]) -> Value {
    let security = json!({"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}});
    json!({"name": name, "image": image, "imagePullPolicy": "IfNotPresent", "args": args, "securityContext": security})
}

fn pod(name: &str, node: &str, container: Value) -> Value {
    let spec = json!({
        "nodeName": node,
        "serviceAccountName": if name == "client" { name } else { "other" },
        "terminationGracePeriodSeconds": 0,
        "securityContext": {"runAsNonRoot": true, "runAsUser": 1000, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [container],
    });
    let mut pod = object("v1", "Pod", name, spec);
    pod["metadata"]["labels"] = json!({"app": name});
    pod
}

fn http_pod(name: &str, node: &str) -> Value {
    let args = ["app", &format!("--listen=[::]:{HTTP_PORT}"), &format!("--name={CLUSTER}/{name}")];
    pod(name, node, container("app", concat!("sealane:", env!("CARGO_PKG_VERSION")), &args))
}
