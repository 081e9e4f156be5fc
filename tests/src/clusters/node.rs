//! Starts a cluster's nodes: their certificates, files and daemons. The daemons outlive this process.

pub(super) mod daemon;

use super::cgroup::EnvironmentCgroups;
use super::command::{COMMAND_TIMEOUT, command_with_args, run, without_proxy};
use super::layout::{NodePlan, Plan};
use super::state::{EnvironmentDir, ProcessIdentity};
use super::{ApiClient, config};
use crate::kubernetes::arguments::{self, ApiServerOptions};
use crate::kubernetes::kubeconfig::{self, KubeconfigEntry};
use crate::kubernetes::pki::{CertificateSubject, ClusterPki, MASTERS, NODES};
use crate::tools;
use anyhow::{Context, Result};
use daemon::NodeDaemon;
use http::Method;
use sealane_demo::harness::wait::until;
use serde_json::{Value, json};
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The timeout for a daemon to become ready on a busy machine.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// etcd, the controller manager and the scheduler listen on loopback. Only the node's own API server connects to etcd.
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// The client identities of a cluster's own components: file, name, group.
const USERS: [(&str, &str, &str); 5] = [
    ("admin", "admin", MASTERS),
    ("front-proxy", "front-proxy-client", ""),
    ("controllers", "system:kube-controller-manager", ""),
    ("scheduler", "system:kube-scheduler", ""),
    ("kube-proxy", "system:kube-proxy", ""),
];

/// A node that is being started.
pub(super) struct StartingNode<'a> {
    pub(super) plan: NodePlan<'a>,
    state: PathBuf,
    /// The directory with the cluster's certificates.
    pki: PathBuf,
    group: String,
    enter: Vec<PathBuf>,
    init: Option<ProcessIdentity>,
    daemons: Vec<NodeDaemon>,
}

impl<'a> StartingNode<'a> {
    /// Creates the cluster's certificates, and each node's folder and cgroups. Returns the nodes in order. Their network
    /// namespaces must exist.
    pub(super) fn prepare(
        env_dir: &EnvironmentDir,
        groups: &EnvironmentCgroups,
        plan: &'a Plan,
    ) -> Result<Vec<Self>> {
        let pki = env_dir.cluster(&plan.name).join("pki");
        certificates(&pki, plan)?;
        plan.nodes().map(|node| Self::make(env_dir, groups, node, &pki)).collect()
    }

    pub(super) fn make(
        env_dir: &EnvironmentDir,
        groups: &EnvironmentCgroups,
        plan: NodePlan<'a>,
        pki: &Path,
    ) -> Result<Self> {
        let state = env_dir.node(plan);
        for name in ["logs", "daemons", "cni", "etcd", "plugins", "volumes"] {
            std::fs::create_dir_all(state.join(name)).with_context(|| format!("can not make {name}"))?;
        }
        let (group, enter) = (groups.root(plan), groups.make(plan)?);
        let node =
            StartingNode { plan, state, pki: pki.to_owned(), group, enter, init: None, daemons: Vec::new() };
        node.write_files()?;
        Ok(node)
    }

    fn write_files(&self) -> Result<()> {
        let write = |name: &str, text: String| {
            std::fs::write(self.state.join(name), text).with_context(|| format!("can not write {name}"))
        };
        let snapshotter = snapshotter(&self.state)?;
        write("containerd.toml", config::containerd(&self.state, snapshotter, super::images::PAUSE_IMAGE))?;
        write("node.sh", include_str!("../../clusters/node.sh").to_owned())?;
        write("cni/10-pods.conflist", config::network(self.plan).to_string())?;
        write("kubelet.json", config::kubelet(&self.state, &self.pki, self.plan, &self.group).to_string())?;
        write("kube-proxy.json", config::proxy(&self.state, self.plan).to_string())?;
        let kubelet = config::certificate(self.plan);
        let clients = [("kubelet", kubelet.as_str()), ("kube-proxy", "kube-proxy")];
        let control = ["admin", "controllers", "scheduler"].map(|client| (client, client));
        let control = if self.plan.number == 0 { &control[..] } else { &[] };
        let cluster = self.plan.cluster;
        for (file, client) in clients.iter().chain(control) {
            let access =
                KubeconfigEntry { name: &cluster.name, server: cluster.server(), pki: &self.pki, client };
            kubeconfig::write(&self.kubeconfig(file), &[access])?;
        }
        Ok(())
    }

    fn kubeconfig(&self, client: &str) -> PathBuf {
        self.state.join(format!("{client}.kubeconfig"))
    }

    /// Starts the node's init process, the container runtime, and waits until it responds.
    pub(super) async fn boot(&mut self) -> Result<ProcessIdentity> {
        let ipv6 = if self.plan.cluster.dual_stack { "1" } else { "0" };
        let command: Vec<String> = [
            "nsenter",
            &format!("--net={}", self.state.join("net").display()),
            "--",
            "unshare",
            "--mount",
            "--propagation=private",
            "--pid",
            "--fork",
            "--kill-child",
            "--mount-proc",
            "--",
            "sh",
            &self.state.join("node.sh").display().to_string(),
            &self.state.display().to_string(),
            ipv6,
        ]
        .map(str::to_owned)
        .into();
        let daemon = NodeDaemon::start(&self.state, "containerd", &self.enter, &command)?;
        let parent = daemon.pid();
        self.daemons.push(daemon);
        let what = format!("the node {} has a first process", self.plan.name());
        let init = self.wait_until(&what, async || first_child(parent)).await?;
        self.init = Some(init);
        let what = format!("containerd of {} answers", self.plan.name());
        self.wait_until(&what, async || {
            let mut ask = enter(init, &["ctr", "--address", config::CONTAINERD_SOCKET, "version"]);
            run(&mut ask, COMMAND_TIMEOUT).await.map(Some)
        })
        .await?;
        Ok(init)
    }

    /// Starts etcd and the API server, and waits until the API server is ready.
    pub(super) async fn start_api_server(&mut self, api: &ApiClient) -> Result<()> {
        self.daemon(&tools::ETCD, arguments::etcd(&self.state.join("etcd"), LOOPBACK)).await?;
        let server = ApiServerOptions {
            issuer: arguments::ISSUER,
            bind: Ipv4Addr::UNSPECIFIED.into(),
            advertise: self.plan.address().into(),
            etcd: LOOPBACK,
            pki: &self.pki,
            services: &self.plan.cluster.services().join(","),
            // Queueing costs processor time, and only tests with their own API server check it.
            more: &["--enable-priority-and-fairness=false".to_owned()],
        };
        self.daemon(&tools::API_SERVER, server.to_arguments()).await?;
        let what = format!("the API server of {} is ready", self.plan.cluster.name);
        self.wait_until(&what, async || api.poll("/readyz").await).await?;
        Ok(())
    }

    /// Starts the controller manager and the scheduler.
    pub(super) async fn start_controllers(&mut self) -> Result<()> {
        let config = self.kubeconfig("controllers");
        let args = arguments::controllers(&self.pki, &config, LOOPBACK, &cidr_arguments(self.plan.cluster));
        self.daemon(&tools::CONTROLLERS, args).await?;
        let scheduler = self.kubeconfig("scheduler").display().to_string();
        let args = vec![
            format!("--kubeconfig={scheduler}"),
            format!("--bind-address={LOOPBACK}"),
            "--leader-elect=false".to_owned(),
            // By default, a pod whose requeue event was missed waits for five minutes, longer than the tests do.
            "--pod-max-in-unschedulable-pods-duration=10s".to_owned(),
        ];
        self.daemon(&tools::SCHEDULER, args).await
    }

    /// Starts the kubelet and kube-proxy.
    pub(super) async fn start_kubelet_and_proxy(&mut self) -> Result<()> {
        let args = vec![
            format!("--config={}", self.state.join("kubelet.json").display()),
            format!("--kubeconfig={}", self.kubeconfig("kubelet").display()),
            format!("--hostname-override={}", self.plan.name()),
            format!("--node-ip={}", self.plan.addresses().join(",")),
        ];
        self.daemon(&tools::KUBELET, args).await?;
        let args = vec![format!("--config={}", self.state.join("kube-proxy.json").display())];
        self.daemon(&tools::KUBE_PROXY, args).await
    }

    /// Labels the Node with its region and zone, once kube-proxy has started.
    ///
    /// A starting kube-proxy can miss a zone label that the Node has already: its informer may deliver the Node before the handler
    /// is registered. It then ignores all zone hints until the label changes. Its event `Starting` follows that registration.
    pub(super) async fn label_with_locality(&mut self, api: &ApiClient) -> Result<()> {
        let name = self.plan.name();
        let selector = format!("reportingComponent=kube-proxy,reason=Starting,involvedObject.name={name}");
        self.wait_until(&format!("kube-proxy of {name} has started"), async || {
            let events = api.poll(&format!("/api/v1/events?fieldSelector={selector}")).await?;
            let events: Value = serde_json::from_str(&events.context("no list of events")?)?;
            Ok(events["items"].get(0).map(drop))
        })
        .await?;
        let patch = json!({"metadata": {"labels": {
            "topology.kubernetes.io/region": self.plan.region(),
            "topology.kubernetes.io/zone": self.plan.zone(),
        }}});
        api.request(Method::PATCH, &format!("/api/v1/nodes/{name}"), Some(&patch)).await.map(drop)
    }

    /// Waits for a condition. Fails early if a daemon exits.
    pub(super) async fn wait_until<T>(
        &mut self,
        what: &str,
        mut condition: impl AsyncFnMut() -> Result<Option<T>>,
    ) -> Result<T> {
        let daemons = &mut self.daemons;
        let waited = until(what, READY_TIMEOUT, async || {
            if let Some(end) = daemons.iter_mut().find_map(NodeDaemon::exit_report) {
                return Ok(Some(Err(anyhow::Error::msg(end))));
            }
            Ok(condition().await?.map(Ok))
        });
        waited.await?.0
    }

    /// Starts a shell script that runs as long as the node.
    pub(super) fn script(&mut self, name: &str, args: &[String]) -> Result<()> {
        let init = self.init.context("the node has not booted")?;
        let mut command: Vec<String> = nsenter_prefix(init).into();
        command.push("sh".to_owned());
        command.extend_from_slice(args);
        self.daemons.push(NodeDaemon::start(&self.state, name, &self.enter, &command)?);
        Ok(())
    }

    async fn daemon(&mut self, tool: &'static tools::GoTool, args: Vec<String>) -> Result<()> {
        let init = self.init.context("the node has not booted")?;
        let binary = tool.ready().await?.display().to_string();
        let mut command: Vec<String> = nsenter_prefix(init).into();
        // Starting pods run dozens of processes beside these two, whose clients time out after a few seconds.
        if [tools::ETCD.name(), tools::API_SERVER.name()].contains(&tool.name()) {
            command.extend(["nice", "-n", "-10"].map(str::to_owned));
        }
        command.push(binary);
        command.extend(args);
        self.daemons.push(NodeDaemon::start(&self.state, tool.name(), &self.enter, &command)?);
        Ok(())
    }
}

/// The `nsenter` prefix that runs a command in a node.
fn nsenter_prefix(init: ProcessIdentity) -> [String; 6] {
    let pid = init.pid.to_string();
    ["nsenter", "--target", &pid, "--mount", "--pid", "--net"].map(str::to_owned)
}

/// Builds a command that runs in a node's process, mount and network namespaces.
pub(super) fn enter<S: AsRef<std::ffi::OsStr>>(
    init: ProcessIdentity,
    command: &[S],
) -> tokio::process::Command {
    let [program, arguments @ ..] = nsenter_prefix(init);
    let mut entered = command_with_args(program, &arguments);
    entered.arg("--").args(command);
    without_proxy(entered.as_std_mut());
    entered
}

/// The first child of a process, if any.
fn first_child(parent: u32) -> Result<Option<ProcessIdentity>> {
    let children = std::fs::read_to_string(format!("/proc/{parent}/task/{parent}/children"));
    let children =
        children.context("this kernel does not say whose child a process is, or the parent is gone")?;
    children.split_whitespace().next().map(|pid| ProcessIdentity::of(pid.parse()?)).transpose()
}

fn certificates(folder: &Path, plan: &Plan) -> Result<()> {
    let pki = ClusterPki::create(folder)?;
    for (file, name, group) in USERS {
        pki.issue(file, CertificateSubject { name, group, sans: &[] })?;
    }
    let names = ["kubernetes", "kubernetes.default", "kubernetes.default.svc", "localhost"];
    let mut sans: Vec<String> = names.map(str::to_owned).into();
    sans.push("kubernetes.default.svc.cluster.local".to_owned());
    sans.extend(
        [plan.first().address().into(), LOOPBACK, plan.api_service()].map(|address| address.to_string()),
    );
    pki.issue("apiserver", CertificateSubject { name: "kube-apiserver", group: "", sans: &sans })?;
    for node in plan.nodes() {
        let sans = [vec![node.name()], node.addresses()].concat();
        let name = format!("system:node:{}", node.name());
        pki.issue(&config::certificate(node), CertificateSubject { name: &name, group: NODES, sans: &sans })?;
    }
    Ok(())
}

/// The controller manager's address arguments. The nodes' pod CIDRs come from the plan, so it allocates none.
fn cidr_arguments(plan: &Plan) -> Vec<String> {
    vec![
        format!("--cluster-name={}", plan.name),
        format!("--service-cluster-ip-range={}", plan.services().join(",")),
        "--allocate-node-cidrs=false".to_owned(),
    ]
}

/// Picks containerd's snapshotter: `native` if the folder is on overlayfs, as a container's root is, because overlayfs
/// cannot be stacked on itself.
fn snapshotter(folder: &Path) -> Result<&'static str> {
    const OVERLAY: rustix::fs::FsWord = 0x794c_7630;
    let kind =
        rustix::fs::statfs(folder).with_context(|| format!("what is {} on?", folder.display()))?.f_type;
    Ok(if kind == OVERLAY { "native" } else { "overlayfs" })
}
