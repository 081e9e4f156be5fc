//! One pod on this machine: an application and its sidecar.

use super::cluster::LabCluster;
use super::federation::os_args;
use super::http;
use super::lab::LocalLab;
use super::manifests;
use super::process::{ChildProcess, READY_TIMEOUT};
use super::relay::RecordingRelay;
use super::wait;
use anyhow::{Context, Result};
use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

/// The configuration of a local pod.
#[derive(Debug, Clone)]
pub struct LocalPodSpec {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub name: String,
    /// The pod's ServiceAccount.
    pub account: String,
    /// The pod's address, which a pod of another cluster may have too.
    pub address: Ipv4Addr,
    /// The port of the pod's application, if it has one.
    pub app: Option<u16>,
    /// The port of the sidecar's inbound listener.
    pub inbound: u16,
    /// The port of a recording relay in front of the sidecar, which the pod advertises as its inbound port.
    pub tap: Option<u16>,
    /// The services that the pod is an endpoint of.
    pub serves: Vec<String>,
    /// The imports that the pod calls (`NAMESPACE/NAME:PORT`), each with its sidecar's listen address.
    pub calls: Vec<(String, SocketAddr)>,
    /// Extra options of `sealane proxy` for the pod's sidecar.
    pub options: Vec<String>,
    /// The binary of the pod's sidecar, if it differs from the one that all other processes run.
    pub binary: Option<PathBuf>,
    /// Whether the pod has the label `sealane.dev/mesh: sidecar`, so that its sidecar handles HTTP.
    pub meshed: bool,
}

impl LocalPodSpec {
    /// A pod with an application.
    #[must_use]
    pub fn server(name: &str, account: &str, address: Ipv4Addr, app: u16, inbound: u16) -> Self {
        LocalPodSpec { app: Some(app), ..LocalPodSpec::client(name, account, address, inbound) }
    }

    /// The spec of a client pod, which has no application.
    #[must_use]
    pub fn client(name: &str, account: &str, address: Ipv4Addr, inbound: u16) -> Self {
        LocalPodSpec {
            namespace: "shop".into(),
            name: name.into(),
            account: account.into(),
            address,
            app: None,
            inbound,
            tap: None,
            serves: Vec::new(),
            calls: Vec::new(),
            options: Vec::new(),
            binary: None,
            meshed: false,
        }
    }

    /// Labels the pod with `sealane.dev/mesh: sidecar`, and runs its sidecar with `--mesh`.
    #[must_use]
    pub fn meshed(mut self) -> Self {
        self.meshed = true;
        self
    }

    /// Makes the pod an endpoint of a service.
    #[must_use]
    pub fn of(mut self, service: &str) -> Self {
        self.serves.push(service.into());
        self
    }

    /// Adds a recording relay in front of the pod's sidecar.
    #[must_use]
    pub fn tapped(mut self, port: u16) -> Self {
        self.tap = Some(port);
        self
    }

    /// Adds an outbound listener for an import at a port of the pod's address.
    #[must_use]
    pub fn calling(mut self, service: &str, port: u16, listen: u16) -> Self {
        let listen = SocketAddr::new(IpAddr::V4(self.address), listen);
        self.calls.push((format!("{}/{service}:{port}", self.namespace), listen));
        self
    }

    fn socket(&self, port: u16) -> SocketAddr {
        SocketAddr::new(IpAddr::V4(self.address), port)
    }
}

/// A running pod.
#[derive(Debug)]
pub struct LocalPod {
    lab: LocalLab,
    cluster: String,
    /// The pod's configuration.
    pub spec: LocalPodSpec,
    /// The address of the sidecar's admin listener.
    pub admin: SocketAddr,
    /// The state directory of the pod's sidecar.
    pub state: PathBuf,
    /// The application's process, while it runs.
    pub app: Option<ChildProcess>,
    /// The sidecar's process, while it runs.
    pub sidecar: Option<ChildProcess>,
    /// The recording relay in front of the pod's sidecar.
    pub tap: Option<RecordingRelay>,
}

impl LocalPod {
    pub(crate) async fn start(site: &LabCluster, lab: &LocalLab, spec: LocalPodSpec) -> Result<Self> {
        write_manifests(site, &spec)?;
        let mut pod = Self::stopped(site, lab, spec);
        pod.start_app().await?;
        pod.start_tap().await?;
        pod.start_sidecar(site).await?;
        Ok(pod)
    }

    pub(crate) async fn resume(site: &LabCluster, lab: &LocalLab, spec: LocalPodSpec) -> Result<Self> {
        let mut pod = Self::stopped(site, lab, spec);
        pod.start_app().await?;
        pod.start_tap().await?;
        pod.run_sidecar(site, &[]).await?;
        Ok(pod)
    }

    fn stopped(site: &LabCluster, lab: &LocalLab, spec: LocalPodSpec) -> Self {
        let state = site.root().join(format!("sidecar-{}", spec.name));
        // The admin listener gets its own address, since two pods may have the same pod address.
        let host = u8::try_from(site.pods.len()).unwrap_or(u8::MAX).saturating_add(20);
        let resumed = site.pods.get(&spec.name).map(|pod| pod.admin);
        let admin = resumed.unwrap_or_else(|| lab.socket(site.spec().block, host, 15_100));
        let cluster = site.name().to_owned();
        LocalPod { lab: lab.clone(), cluster, spec, admin, state, app: None, sidecar: None, tap: None }
    }

    /// Starts the pod's application, if it has one.
    ///
    /// # Errors
    /// Fails if the application does not become ready.
    pub async fn start_app(&mut self) -> Result<()> {
        let Some(port) = self.spec.app else { return Ok(()) };
        let (listen, identity) =
            (self.spec.socket(port).to_string(), format!("{}/{}", self.cluster, self.spec.name));
        let arguments = os_args(&["app", "--listen", &listen, "--name", &identity]);
        let name = format!("{}-{}-app", self.cluster, self.spec.name);
        self.app.insert(self.lab.launcher().start(&name, &arguments)?).ready().await
    }

    /// Starts the pod's sidecar with a new workload token.
    ///
    /// # Errors
    /// Fails if the sidecar does not become ready.
    pub async fn start_sidecar(&mut self, site: &LabCluster) -> Result<()> {
        let spec = &self.spec;
        let token_options = ["--namespace", &spec.namespace, "--service-account", &spec.account];
        let token = site.workload_token(&spec.name, &token_options).await?;
        self.run_sidecar(site, &["--token-file".into(), token.into()]).await
    }

    async fn run_sidecar(&mut self, site: &LabCluster, token: &[OsString]) -> Result<()> {
        let spec = &self.spec;
        let mut arguments = os_args(&["--role", "sidecar", "--dir"]);
        arguments.push(self.state.clone().into());
        arguments.extend_from_slice(token);
        let (inbound, admin) = (spec.socket(spec.inbound).to_string(), self.admin.to_string());
        let advertise = spec.socket(spec.tap.unwrap_or(spec.inbound)).to_string();
        let pod = format!("{}/{}", spec.namespace, spec.name);
        arguments.extend(os_args(&["--pod", &pod, "--inbound", &inbound, "--advertise", &advertise]));
        arguments.extend(os_args(&["--admin", &admin]));
        for (service, listen) in &spec.calls {
            arguments.extend(os_args(&["--outbound", &format!("{service}={listen}")]));
        }
        arguments.extend(site.spec().proxies.iter().chain(&spec.options).map(OsString::from));
        let name = format!("{}-{}-sidecar", self.cluster, spec.name);
        arguments.extend(spec.meshed.then(|| OsString::from("--mesh")));
        self.sidecar.insert(site.start_proxy(&name, spec.binary.as_deref(), &arguments)?).ready().await?;
        if spec.meshed {
            let admin = self.admin;
            let is_ready = async || Ok(http::get(admin, "/readyz").await?.status == 200);
            wait::until_true(&format!("{name} is meshed"), READY_TIMEOUT, is_ready).await?;
        }
        Ok(())
    }

    /// Starts the recording relay in front of the pod's sidecar, if the pod has one.
    ///
    /// # Errors
    /// Fails if the relay's address cannot be bound.
    pub async fn start_tap(&mut self) -> Result<()> {
        if let Some(port) = self.spec.tap {
            self.tap = Some(
                RecordingRelay::start(self.spec.socket(port), self.spec.socket(self.spec.inbound)).await?,
            );
        }
        Ok(())
    }

    /// Kills only the pod's application, with SIGKILL.
    ///
    /// # Errors
    /// Fails if the application is not running.
    pub fn kill_app(&mut self) -> Result<()> {
        self.app
            .take()
            .with_context(|| format!("the application of {} is not running", self.spec.name))?
            .kill();
        Ok(())
    }

    /// Kills all of the pod's processes with SIGKILL.
    pub fn kill_all(&mut self) {
        self.tap = None;
        for process in [self.app.take(), self.sidecar.take()].into_iter().flatten() {
            process.kill();
        }
    }

    /// The sidecar's listen address for an import (`NAMESPACE/NAME:PORT`).
    ///
    /// # Errors
    /// Fails if the pod has no listener for that import.
    pub fn calls(&self, service: &str) -> Result<SocketAddr> {
        let found = self.spec.calls.iter().find(|(name, _)| name == service);
        found
            .map(|(_, listen)| *listen)
            .with_context(|| format!("{} does not call {service}", self.spec.name))
    }

    /// The address at which callers dial the pod's inbound proxy.
    #[must_use]
    pub fn inbound(&self) -> SocketAddr {
        self.spec.socket(self.spec.tap.unwrap_or(self.spec.inbound))
    }
}

/// Writes the manifests of the Pod and its EndpointSlices.
fn write_manifests(site: &LabCluster, spec: &LocalPodSpec) -> Result<()> {
    let (namespace, name, cluster) = (&spec.namespace, &spec.name, site.name());
    let inbound = spec.tap.unwrap_or(spec.inbound);
    let text = manifests::pod(cluster, namespace, name, &spec.account, spec.address, Some(inbound));
    let text = if spec.meshed { manifests::with_mesh_label(&text) } else { text };
    site.apply(&format!("{namespace}.{name}.pod"), &text)?;
    for service in &spec.serves {
        let port = spec.app.context("a pod that serves a service needs an application")?;
        let text = manifests::slice(cluster, namespace, service, name, spec.address, port);
        site.apply(&format!("{namespace}.{service}.{name}.slice"), &text)?;
    }
    Ok(())
}
