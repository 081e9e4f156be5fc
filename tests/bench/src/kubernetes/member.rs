//! A benchmark cluster: a real Kubernetes API server and one agent.

use crate::simulated_proxy;
use anyhow::{Context, Result};
use kube::Client;
use sealane_demo::harness::process::READY_TIMEOUT;
use sealane_demo::harness::{ChildProcess, LocalFederation, LocalLab, inspect};
use sealane_tests::charts;
use sealane_tests::control_plane::{ControlPlane, Shape};
use serde_json::Value;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The number of the test lab's subnet in which the agents listen.
const NETWORK: u8 = 14;

/// A cluster, stopped on drop.
pub(super) struct BenchCluster {
    // The fields are dropped in this order, so that the agent stops before its API server.
    pub(super) agent: Option<ChildProcess>,
    pub(super) plane: ControlPlane,
    pub(super) client: Client,
    lab: LocalLab,
    host: u8,
    token: PathBuf,
}

impl BenchCluster {
    /// Starts a cluster, admits it to the federation, and starts its agent.
    pub(super) async fn enrol(
        federation: &LocalFederation,
        lab: &LocalLab,
        name: &str,
        host: u8,
    ) -> Result<Self> {
        let plane = ControlPlane::start(lab, Shape::new(name, host)).await?;
        let crds = charts::path("sealane-crds").join("files").to_string_lossy().into_owned();
        plane.kubectl(&["apply", "--server-side", "--filename", &crds]).await?;
        plane.wait_for_crds().await?;
        for namespace in ["sealane-system", simulated_proxy::NAMESPACE] {
            plane.kubectl(&["create", "namespace", namespace]).await?;
        }
        let token = lab.directory(name)?.join("join.token");
        federation.sealane(&["token", "create", "--cluster", name, "--out", &text(&token)]).await?;
        let access = sealane_agent_k8s::Kubernetes {
            kubeconfig: Some(plane.kubeconfig().to_owned()),
            context: None,
            namespace: "sealane-system".parse()?,
            replica: "bench".to_owned(),
        };
        let client = sealane_agent_k8s::client(&access).await?;
        let mut member = BenchCluster { agent: None, plane, client, lab: lab.clone(), host, token };
        member.start().await?;
        Ok(member)
    }

    /// Starts the agent, which must not be running.
    pub(super) async fn start(&mut self) -> Result<()> {
        self.start_within(READY_TIMEOUT).await
    }

    /// Starts the agent with a custom timeout for its initial sync.
    pub(super) async fn start_within(&mut self, limit: Duration) -> Result<()> {
        let directory = text(&self.directory()?);
        let (listen, admin) = (self.address(7450).to_string(), self.admin().to_string());
        let (kubeconfig, token) = (text(self.plane.kubeconfig()), text(&self.token));
        let mut args = vec!["agent", "run", "--source", "kubernetes", "--namespace", "sealane-system"];
        args.extend(["--network", "flat", "--replica", "a", "--dir", &directory]);
        args.extend(["--kubeconfig", &kubeconfig, "--listen", &listen, "--admin-listen", &admin]);
        args.extend(["--join-token-file", &token]);
        let name = format!("{}-agent", self.plane.name());
        self.agent.insert(self.lab.launcher().start(&name, &args)?).ready_within(limit).await
    }

    /// Disables imports. Otherwise the agent also writes imported EndpointSlices for the cluster's own Services.
    pub(super) async fn import_nothing(&self) -> Result<()> {
        let args = ["label", "namespace", simulated_proxy::NAMESPACE, "sealane.dev/import=disabled"];
        self.plane.kubectl(&args).await.map(drop)
    }

    /// Creates a workload token for the simulated proxy.
    pub(super) async fn listener_token(&self) -> Result<PathBuf> {
        let (directory, file) = (text(&self.directory()?), self.directory()?.join("listener.token"));
        // Remove the previous token: it is used up, and the command does not overwrite files.
        if file.exists() {
            std::fs::remove_file(&file)?;
        }
        let out = text(&file);
        let mut args = vec!["agent", "workload-token", "--dir", &directory];
        args.extend(simulated_proxy::IDENTITY_ARGS);
        args.extend(["--out", &out]);
        self.lab.launcher().run(&args).await?;
        Ok(file)
    }

    /// The agent's status.
    pub(super) async fn status(&self) -> Result<Value> {
        inspect::agent(self.admin()).await
    }

    /// The running agent process.
    pub(super) fn agent(&self) -> Result<&ChildProcess> {
        self.agent.as_ref().context("the agent does not run")
    }

    fn directory(&self) -> Result<PathBuf> {
        Ok(self.lab.directory(self.plane.name())?.join("agent"))
    }

    fn address(&self, port: u16) -> SocketAddr {
        self.lab.socket(NETWORK, self.host, port)
    }

    fn admin(&self) -> SocketAddr {
        self.address(7451)
    }
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}
