//! One cluster on this machine: its manifests, its agent, its gateway and its pods.

use super::federation::{LocalFederation, os_args};
use super::lab::LocalLab;
use super::manifests;
use super::pod::{LocalPod, LocalPodSpec};
use super::process::{ChildProcess, ProcessLauncher};
use super::relay::RecordingRelay;
use super::wait;
use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The last address bytes (host numbers) of a cluster's processes in its /24 subnet.
const AGENT_HOST: u8 = 1;
const GATEWAY_HOST: u8 = 2;
const GATEWAY_TAP_HOST: u8 = 3;
const TOKEN_REUSE_HOST: u8 = 4;

/// How long to wait for the servers to refuse an agent that presents an already used join token.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(60);

/// The configuration of a local cluster.
#[derive(Debug, Clone)]
pub struct LabClusterSpec {
    /// The cluster's name.
    pub name: String,
    /// The network of the cluster's endpoints; `None` gives the cluster its own network.
    pub network: Option<String>,
    /// The index of the /24 subnet, within the run's loopback address block, for the cluster's agent and gateway. The
    /// addresses of its imported services come from the next subnet.
    pub block: u8,
    /// The range of virtual addresses for the cluster's imported services, if a /24 subnet is too small. No sidecar can
    /// listen in this range.
    pub addresses: Option<String>,
    /// Whether other clusters dial a recording relay in front of the gateway.
    pub tap_gateway: bool,
    /// Whether the cluster has no gateway.
    pub no_gateway: bool,
    /// Extra options of `sealane token create`.
    pub grants: Vec<String>,
    /// Extra options of `sealane agent run`.
    pub agent: Vec<String>,
    /// Options of `sealane proxy` for the cluster's gateway and sidecars.
    pub proxies: Vec<String>,
    /// The `sealane-proxy` binary that the gateway and the sidecars run, in place of `sealane proxy`.
    pub proxy_binary: Option<PathBuf>,
    /// Environment variables for all of the cluster's processes.
    pub environment: Vec<(String, String)>,
}

impl LabClusterSpec {
    /// The spec of a cluster that has its own network.
    #[must_use]
    pub fn new(name: &str, block: u8) -> Self {
        LabClusterSpec {
            name: name.into(),
            network: None,
            block,
            addresses: None,
            tap_gateway: false,
            no_gateway: false,
            grants: Vec::new(),
            agent: Vec::new(),
            proxies: Vec::new(),
            proxy_binary: None,
            environment: Vec::new(),
        }
    }

    /// Sets the name of the network that the cluster's endpoints are in.
    #[must_use]
    pub fn in_network(mut self, network: &str) -> Self {
        self.network = Some(network.into());
        self
    }

    /// Sets a larger range of virtual addresses, for a cluster with very many imported services. No sidecar can listen in
    /// that range.
    #[must_use]
    pub fn with_addresses(mut self, range: &str) -> Self {
        self.addresses = Some(range.into());
        self
    }

    /// Configures the cluster without a gateway.
    #[must_use]
    pub fn without_gateway(mut self) -> Self {
        self.no_gateway = true;
        self
    }

    /// Adds a recording relay in front of the gateway.
    #[must_use]
    pub fn tapped(mut self) -> Self {
        self.tap_gateway = true;
        self
    }
}

/// A cluster of local processes.
#[derive(Debug)]
pub struct LabCluster {
    lab: LocalLab,
    spec: LabClusterSpec,
    root: PathBuf,
    /// The agent's process, while it runs.
    pub agent: Option<ChildProcess>,
    /// The gateway's process, while it runs.
    pub gateway: Option<ChildProcess>,
    /// The relay in front of the gateway, if it has one.
    pub gateway_tap: Option<RecordingRelay>,
    /// The cluster's pods, by name.
    pub pods: BTreeMap<String, LocalPod>,
}

impl LabCluster {
    /// Enrols a cluster and starts its agent and its gateway.
    ///
    /// # Errors
    /// Fails if a command fails.
    pub async fn enrol(federation: &LocalFederation, lab: &LocalLab, spec: LabClusterSpec) -> Result<Self> {
        let root = lab.directory(&spec.name)?;
        for directory in ["manifests", "out", "tokens"] {
            lab.directory(&format!("{}/{directory}", spec.name))?;
        }
        let token = root.join("join.token");
        let mut arguments: Vec<&str> = vec!["token", "create", "--cluster", &spec.name];
        arguments.extend(spec.grants.iter().map(String::as_str));
        let out = token.to_string_lossy().into_owned();
        arguments.extend(["--out", &out]);
        federation.sealane(&arguments).await?;
        let mut site = Self::stopped(lab, spec);
        site.apply("shop.namespace", &manifests::namespace("shop"))?;
        site.start_agent().await?;
        site.start_gateway().await?;
        Ok(site)
    }

    /// A cluster whose files already exist in the lab, with no process running.
    #[must_use]
    pub fn stopped(lab: &LocalLab, spec: LabClusterSpec) -> Self {
        let root = lab.path().join(&spec.name);
        LabCluster {
            lab: lab.clone(),
            spec,
            root,
            agent: None,
            gateway: None,
            gateway_tap: None,
            pods: BTreeMap::new(),
        }
    }

    /// The launcher for the cluster's processes.
    #[must_use]
    pub fn launcher(&self) -> ProcessLauncher {
        self.lab.launcher().with(&self.spec.environment)
    }

    /// The cluster's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.spec.name
    }

    /// The cluster's configuration.
    #[must_use]
    pub fn spec(&self) -> &LabClusterSpec {
        &self.spec
    }

    /// The address of the admin listener of the cluster's agent.
    #[must_use]
    pub fn agent_admin(&self) -> SocketAddr {
        self.lab.socket(self.spec.block, AGENT_HOST, 15_100)
    }

    /// The address where the agent listens for proxies.
    #[must_use]
    pub fn agent_listen(&self) -> SocketAddr {
        self.lab.socket(self.spec.block, AGENT_HOST, 15_000)
    }

    /// The gateway's listen address.
    #[must_use]
    pub fn gateway_listen(&self) -> SocketAddr {
        self.lab.socket(self.spec.block, GATEWAY_HOST, 15_443)
    }

    /// The address of the admin listener of the cluster's gateway.
    #[must_use]
    pub fn gateway_admin(&self) -> SocketAddr {
        self.lab.socket(self.spec.block, GATEWAY_HOST, 15_100)
    }

    /// The gateway address that other clusters dial.
    #[must_use]
    pub fn gateway_address(&self) -> SocketAddr {
        if self.spec.tap_gateway {
            self.lab.socket(self.spec.block, GATEWAY_TAP_HOST, 15_443)
        } else {
            self.gateway_listen()
        }
    }

    /// The directory in which the cluster's agent writes the imports.
    #[must_use]
    pub fn out(&self) -> PathBuf {
        self.root.join("out")
    }

    /// The state directory of the cluster's agent.
    #[must_use]
    pub fn state(&self) -> PathBuf {
        self.root.join("agent")
    }

    /// Starts the agent, which joins with its token on the first start.
    ///
    /// # Errors
    /// Fails if the agent does not become ready.
    pub async fn start_agent(&mut self) -> Result<()> {
        let mut arguments = os_args(&["agent", "run", "--dir"]);
        arguments.push(self.state().into());
        let path = |name: &str| OsString::from(self.root.join(name));
        arguments.extend(["--manifests".into(), path("manifests"), "--out".into(), path("out")]);
        if !self.state().exists() {
            arguments.extend(["--join-token-file".into(), path("join.token")]);
        }
        let (listen, admin) = (self.agent_listen().to_string(), self.agent_admin().to_string());
        let own_range = || self.lab.block().range(self.spec.block + 1);
        let range = self.spec.addresses.clone().unwrap_or_else(own_range);
        let network = self.spec.network.clone().unwrap_or_else(|| self.spec.name.clone());
        arguments.extend(os_args(&["--listen", &listen, "--admin-listen", &admin]));
        if !self.spec.no_gateway {
            arguments.extend(os_args(&["--gateway", &self.gateway_address().to_string()]));
        }
        arguments.extend(os_args(&["--address-range", &range, "--network", &network]));
        arguments.extend(self.spec.agent.iter().map(OsString::from));
        let name = format!("{}-agent", self.spec.name);
        self.agent.insert(self.launcher().start(&name, &arguments)?).ready().await
    }

    /// Kills the agent if it runs, and starts it with more options.
    ///
    /// # Errors
    /// Fails if it does not become ready.
    pub async fn restart_agent_with(&mut self, options: &[&str]) -> Result<()> {
        self.kill_agent();
        self.spec.agent.extend(options.iter().map(ToString::to_string));
        self.start_agent().await
    }

    /// Starts another agent with this cluster's used join token, and returns the log line of its refusal.
    ///
    /// # Errors
    /// Fails if the second agent is admitted, or is not refused in time.
    pub async fn use_token_again(&self) -> Result<String> {
        let thief = self.root.join("thief");
        for directory in ["manifests", "out"] {
            std::fs::create_dir_all(thief.join(directory))?;
        }
        let path = |name: &str| OsString::from(thief.join(name));
        let mut arguments = os_args(&["agent", "run", "--join-token-file"]);
        arguments.push(self.root.join("join.token").into());
        arguments.extend(["--dir".into(), path("state"), "--manifests".into(), path("manifests")]);
        arguments.extend(["--out".into(), path("out")]);
        let (listen, admin) = (
            self.lab.socket(self.spec.block, TOKEN_REUSE_HOST, 0),
            self.lab.socket(self.spec.block, TOKEN_REUSE_HOST, 15_100),
        );
        arguments.extend(os_args(&["--listen", &listen.to_string(), "--admin-listen", &admin.to_string()]));
        let agent = self.launcher().start(&format!("{}-thief", self.spec.name), &arguments)?;
        let (log, _) = wait::until("a used token is refused", REFUSAL_TIMEOUT, async || {
            let log = agent.log_text();
            let ready = log.lines().any(|line| line.contains("INFO") && line.ends_with("ready"));
            ensure!(!ready, "an agent joined with a token that was already used:\n{log}");
            Ok(log.lines().find(|line| line.contains("already used with another key")).map(str::to_owned))
        })
        .await?;
        Ok(log)
    }

    /// Starts the gateway and its relay, if the cluster has them.
    ///
    /// # Errors
    /// Fails if the gateway does not become ready.
    pub async fn start_gateway(&mut self) -> Result<()> {
        if self.spec.no_gateway {
            return Ok(());
        }
        let token = self.workload_token("gateway", &["--gateway"]).await?;
        self.run_gateway(&["--token-file".into(), token.into()]).await
    }

    /// Starts the gateway with its saved identity.
    ///
    /// # Errors
    /// Fails if the gateway does not become ready.
    pub async fn resume_gateway(&mut self) -> Result<()> {
        self.run_gateway(&[]).await
    }

    /// Starts the gateway with these extra options.
    ///
    /// # Errors
    /// Fails if the gateway does not become ready.
    pub async fn run_gateway(&mut self, options: &[OsString]) -> Result<()> {
        if self.spec.tap_gateway && self.gateway_tap.is_none() {
            self.gateway_tap =
                Some(RecordingRelay::start(self.gateway_address(), self.gateway_listen()).await?);
        }
        let state = self.root.join("gateway");
        let mut arguments = os_args(&["--role", "gateway", "--dir"]);
        arguments.push(state.into());
        arguments.extend_from_slice(options);
        let (inbound, admin) = (self.gateway_listen().to_string(), self.gateway_admin().to_string());
        let advertise = self.gateway_address().to_string();
        arguments.extend(os_args(&["--inbound", &inbound, "--advertise", &advertise, "--admin", &admin]));
        arguments.extend(self.spec.proxies.iter().map(OsString::from));
        let name = format!("{}-gateway", self.spec.name);
        let gateway = self.start_proxy(&name, None, &arguments)?;
        self.gateway.insert(gateway).ready().await
    }

    /// Starts a proxy with these options. `sealane` overrides the cluster's binary, for example with a released version.
    pub(crate) fn start_proxy(
        &self,
        name: &str,
        sealane: Option<&Path>,
        options: &[OsString],
    ) -> Result<ChildProcess> {
        let (launcher, command) = match (sealane, &self.spec.proxy_binary) {
            (Some(sealane), _) => (self.launcher().of(sealane), os_args(&["proxy"])),
            (None, None) => (self.launcher(), os_args(&["proxy"])),
            // Use `setpriv`, because `sealane-proxy` does not exit when its parent dies.
            (None, Some(proxy)) => (
                self.launcher().of(Path::new("setpriv")),
                vec!["--pdeathsig".into(), "KILL".into(), proxy.into()],
            ),
        };
        launcher.start(name, &[&command[..], options].concat())
    }

    /// Creates a workload token, and returns its file.
    ///
    /// # Errors
    /// Fails if the command fails.
    pub async fn workload_token(&self, name: &str, options: &[&str]) -> Result<PathBuf> {
        let suffix = sealane_trust::random::<4>().context("cannot generate random bytes")?;
        let file = self.root.join("tokens").join(format!("{name}-{:08x}", u32::from_be_bytes(suffix)));
        let mut arguments = os_args(&["agent", "workload-token", "--dir"]);
        arguments.push(self.state().into());
        arguments.extend(os_args(options));
        arguments.extend([OsString::from("--out"), file.clone().into()]);
        self.lab.launcher().run(&arguments).await?;
        Ok(file)
    }

    /// Writes one manifest atomically.
    ///
    /// # Errors
    /// Fails on a write error.
    pub fn apply(&self, name: &str, text: &str) -> Result<()> {
        // Write elsewhere and rename, so that the agent never reads a partial file.
        let (draft, target) = (self.root.join(format!("{name}.draft")), self.manifest(name));
        std::fs::write(&draft, text).with_context(|| format!("cannot write {}", draft.display()))?;
        std::fs::rename(&draft, &target).with_context(|| format!("cannot write {}", target.display()))
    }

    /// Removes one manifest.
    ///
    /// # Errors
    /// Fails if the manifest does not exist.
    pub fn remove(&self, name: &str) -> Result<()> {
        let target = self.manifest(name);
        std::fs::remove_file(&target).with_context(|| format!("cannot remove {}", target.display()))
    }

    fn manifest(&self, name: &str) -> PathBuf {
        self.root.join("manifests").join(format!("{name}.yaml"))
    }

    /// Writes a Service with one port, without exporting it.
    ///
    /// # Errors
    /// Fails on a write error.
    pub fn serve(&self, namespace: &str, service: &str, port: u16) -> Result<()> {
        self.apply(&format!("{namespace}.{service}.service"), &manifests::service(namespace, service, port))
    }

    /// Makes a port of a running pod an endpoint of a service in the pod's namespace.
    ///
    /// # Errors
    /// Fails if there is no such pod, or on a write error.
    pub fn add_endpoint(&self, service: &str, pod: &str, port: u16) -> Result<()> {
        let LocalPodSpec { namespace, address, .. } = &self.pod(pod)?.spec;
        let slice = manifests::slice(self.name(), namespace, service, pod, *address, port);
        self.apply(&format!("{namespace}.{service}.{pod}.slice"), &slice)
    }

    /// Exports a service.
    ///
    /// # Errors
    /// Fails on a write error.
    pub fn export(&self, namespace: &str, service: &str) -> Result<()> {
        self.apply(&format!("{namespace}.{service}.export"), &manifests::export(namespace, service))
    }

    /// Exports a service with multiplexed proxy sessions disabled, so that gateways see each connection separately.
    ///
    /// # Errors
    /// Fails on a write error.
    pub fn export_without_sessions(&self, namespace: &str, service: &str) -> Result<()> {
        let text = manifests::export(namespace, service) + "  annotations: {sealane.dev/sessions: \"off\"}\n";
        self.apply(&format!("{namespace}.{service}.export"), &text)
    }

    /// Removes an export.
    ///
    /// # Errors
    /// Fails if there is no such export.
    pub fn unexport(&self, namespace: &str, service: &str) -> Result<()> {
        self.remove(&format!("{namespace}.{service}.export"))
    }

    /// Starts a pod: its application, its sidecar, and the manifests that describe it.
    ///
    /// # Errors
    /// Fails if a process does not become ready.
    pub async fn start_pod(&mut self, spec: LocalPodSpec) -> Result<()> {
        let name = spec.name.clone();
        let pod = LocalPod::start(self, &self.lab, spec).await?;
        self.pods.insert(name, pod);
        Ok(())
    }

    /// Starts a pod whose files already exist. Its sidecar uses its saved identity.
    ///
    /// # Errors
    /// Fails if a process does not become ready.
    pub async fn resume_pod(&mut self, spec: LocalPodSpec) -> Result<()> {
        let name = spec.name.clone();
        let pod = LocalPod::resume(self, &self.lab, spec).await?;
        self.pods.insert(name, pod);
        Ok(())
    }

    /// Returns the cluster's pod with this name.
    ///
    /// # Errors
    /// Fails if there is no such pod.
    pub fn pod(&self, name: &str) -> Result<&LocalPod> {
        self.pods.get(name).with_context(|| format!("{} has no pod {name}", self.spec.name))
    }

    /// Returns the cluster's pod with this name, mutably.
    ///
    /// # Errors
    /// Fails if there is no such pod.
    pub fn pod_mut(&mut self, name: &str) -> Result<&mut LocalPod> {
        self.pods.get_mut(name).with_context(|| format!("{} has no pod {name}", self.spec.name))
    }

    /// Kills only the agent, with SIGKILL.
    pub fn kill_agent(&mut self) {
        if let Some(agent) = self.agent.take() {
            agent.kill();
        }
    }

    /// Kills all of the cluster's processes with SIGKILL, as in a power failure.
    pub fn kill_all(&mut self) {
        self.kill_agent();
        self.gateway_tap = None;
        if let Some(gateway) = self.gateway.take() {
            gateway.kill();
        }
        for pod in self.pods.values_mut() {
            pod.kill_all();
        }
    }

    /// Sends a signal to all of the cluster's processes.
    ///
    /// # Errors
    /// Fails if a process is gone.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pods = self.pods.values().flat_map(|p| p.app.iter().chain(&p.sidecar));
        self.agent.iter().chain(&self.gateway).chain(pods).try_for_each(|process| process.signal(signal))
    }

    /// The names of the processes that exited unexpectedly.
    pub fn exited_processes(&mut self) -> Vec<String> {
        let own = self.agent.iter_mut().chain(self.gateway.iter_mut());
        let pods = self.pods.values_mut().flat_map(|p| p.app.iter_mut().chain(p.sidecar.iter_mut()));
        own.chain(pods).filter_map(|p| p.exit_status().map(|_| p.name().to_owned())).collect()
    }

    /// The cluster's directory.
    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }
}
