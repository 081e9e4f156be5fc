//! Runs Sealane's proxy chain for the data path benchmark, in a real federation of two clusters.

use super::backend::BenchBackend;
use super::hop::HopProcesses;
use super::{grpc, load};
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{
    ChildProcess, LabCluster, LabClusterSpec, LocalFederation, LocalLab, LocalPodSpec, inspect, manifests,
    wait,
};
use sealane_trust::post_quantum::POST_QUANTUM_ENV_VAR;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

/// The timeout for the exported service to become reachable.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(20);
/// The numbers of the subnets that the two clusters and their pods use, within the test lab's address block.
const EAST: u8 = 1;
const WEST: u8 = 3;
const EAST_PODS: u8 = 8;
const WEST_PODS: u8 = 9;

/// The listen address of every chain's backend.
pub(crate) fn backend(lab: &LocalLab) -> SocketAddr {
    lab.socket(WEST_PODS, 10, 8080)
}

/// The listen address of every chain's gRPC backend.
pub(crate) fn grpc_backend(lab: &LocalLab) -> SocketAddr {
    lab.socket(WEST_PODS, 10, 8081)
}

/// The listen address of every chain's external authorizer.
pub(crate) fn authorizer(lab: &LocalLab) -> SocketAddr {
    lab.socket(WEST_PODS, 100, 9191)
}

/// How the caller's sidecar reaches the called one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum ChainTopology {
    /// Through the called cluster's gateway, because the clusters are in different networks.
    Gateway,
    /// Directly: both clusters are in one network.
    Direct,
}

/// Whether the export allows multiplexed sessions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SessionMode {
    /// Proxies multiplex connections over sessions.
    Kept,
    /// Each client connection gets its own TLS connection.
    Off,
}

/// The configuration of a chain.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ChainOptions<'a> {
    pub(crate) topology: ChainTopology,
    pub(crate) sessions: SessionMode,
    /// Whether the pods are meshed, so that the caller's sidecar handles HTTP.
    pub(crate) meshed: bool,
    /// Whether the called pod has a sidecar. Without one, the gateway terminates TLS.
    pub(crate) called_sidecar: bool,
    /// The `sealane-proxy` binary. Without it, the proxies run `sealane proxy`.
    pub(crate) proxy: Option<&'a Path>,
    /// The number of worker threads of each proxy.
    pub(crate) workers: u16,
}

impl<'a> ChainOptions<'a> {
    /// A chain through a gateway, with sessions.
    pub(crate) fn through_gateway(proxy: Option<&'a Path>, meshed: bool, workers: u16) -> Self {
        ChainOptions {
            topology: ChainTopology::Gateway,
            sessions: SessionMode::Kept,
            meshed,
            called_sidecar: true,
            proxy,
            workers,
        }
    }
}

/// The running federation and its two clusters.
#[derive(Debug)]
pub(crate) struct SealaneChain {
    _federation: LocalFederation,
    east: LabCluster,
    west: LabCluster,
    /// The admin addresses of the called sidecars.
    called_admins: Vec<SocketAddr>,
}

impl SealaneChain {
    /// Starts the federation and both clusters with their proxies, but not the benchmark's backend.
    pub(crate) async fn start(lab: &LocalLab, options: &ChainOptions<'_>) -> Result<Self> {
        Self::start_with(lab, options, &[]).await
    }

    /// The same, with more options for both agents.
    pub(crate) async fn start_with(
        lab: &LocalLab,
        options: &ChainOptions<'_>,
        agent: &[String],
    ) -> Result<Self> {
        let ChainOptions { topology, sessions, meshed, called_sidecar, proxy, workers } = *options;
        let federation = LocalFederation::of(lab, 1).await?;
        let site = |name, block| {
            let mut spec = LabClusterSpec::new(name, block);
            if topology == ChainTopology::Direct {
                spec = spec.in_network("lan");
            }
            spec.proxies = vec!["--workers".into(), workers.to_string()];
            // The other products use X25519.
            spec.environment.push((POST_QUANTUM_ENV_VAR.to_owned(), "off".to_owned()));
            spec.agent = agent.to_vec();
            spec.proxy_binary = proxy.map(Path::to_owned);
            LabCluster::enrol(&federation, lab, spec)
        };
        let (mut east, mut west) = tokio::try_join!(site("east", EAST), site("west", WEST))?;
        west.serve("shop", "echo", 80)?;
        let (address, mut called_admins) = (lab.address(WEST_PODS, 10), Vec::new());
        if called_sidecar {
            let echo = LocalPodSpec::client("echo-1", "echo", address, 15_008);
            west.start_pod(LocalPodSpec { meshed, ..echo }).await?;
            called_admins.push(west.pod("echo-1")?.admin);
        } else {
            west.apply("shop.echo-1.pod", &manifests::pod("west", "shop", "echo-1", "echo", address, None))?;
        }
        add_endpoint(&west, lab, "echo", backend(lab).port())?;
        match sessions {
            SessionMode::Kept => west.export("shop", "echo")?,
            SessionMode::Off => west.export_without_sessions("shop", "echo")?,
        }
        let client = LocalPodSpec::client("client", "client", lab.address(EAST_PODS, 10), 15_008);
        let client = client.calling("echo", 80, 18_001).calling("grpc", 80, 18_002);
        east.start_pod(LocalPodSpec { meshed, ..client }).await?;
        Ok(SealaneChain { _federation: federation, east, west, called_admins })
    }

    /// Waits until the running backend responds through the chain. Returns the address for clients.
    pub(crate) async fn wait_until_reachable(&self) -> Result<SocketAddr> {
        let entry = self.east.pod("client")?.calls("shop/echo:80")?;
        let answered = async || load::request_once(entry).await.map(Some);
        wait::until("Sealane's chain answers", EXPORT_TIMEOUT, answered).await?;
        Ok(entry)
    }

    /// The number of sessions that the caller's sidecar has opened.
    pub(crate) async fn sessions(&self) -> Result<u64> {
        let admin = self.east.pod("client")?.admin;
        inspect::metric(admin, "sealane_proxy_sessions_total", &[("direction", "outbound")]).await
    }

    /// Exports the running gRPC backend, and waits until it responds through the chain. Returns the address for clients.
    pub(crate) async fn export_grpc(&self, lab: &LocalLab) -> Result<SocketAddr> {
        self.west.serve("shop", "grpc", 80)?;
        add_endpoint(&self.west, lab, "grpc", grpc_backend(lab).port())?;
        self.west.export("shop", "grpc")?;
        let entry = self.east.pod("client")?.calls("shop/grpc:80")?;
        let answered = async || grpc::call_once(entry).await.map(Some);
        wait::until("Sealane's chain answers a gRPC call", EXPORT_TIMEOUT, answered).await?;
        Ok(entry)
    }

    /// Adds the pod `echo-NUMBER` with a running backend to the called service.
    pub(crate) async fn add_pod(&mut self, lab: &LocalLab, number: u8) -> Result<BenchBackend> {
        let (name, address) = (format!("echo-{number}"), lab.address(WEST_PODS, 10 + number));
        let backend = BenchBackend::start((address, 8080).into())?;
        let meshed = self.west.pod("echo-1")?.spec.meshed;
        self.west
            .start_pod(LocalPodSpec { meshed, ..LocalPodSpec::client(&name, "echo", address, 15_008) })
            .await?;
        self.west.add_endpoint("echo", &name, 8080)?;
        self.called_admins.push(self.west.pod(&name)?.admin);
        Ok(backend)
    }

    /// Waits until the caller's sidecar knows that the called service has this many endpoints.
    pub(crate) async fn wait_for_endpoints(&self, count: u32) -> Result<()> {
        let admin = self.east.pod("client")?.admin;
        wait::until_true("the caller has all endpoints", EXPORT_TIMEOUT, async || {
            let config = inspect::config(admin).await?;
            Ok(config.candidates("shop/echo").map(|candidate| candidate.weight).sum::<u32>() >= count)
        })
        .await?;
        Ok(())
    }

    /// Writes a manifest in the caller's cluster.
    pub(crate) fn apply_at_caller(&self, name: &str, manifest: &str) -> Result<()> {
        self.east.apply(name, manifest)
    }

    /// Writes a manifest in the called cluster.
    pub(crate) fn apply_at_called(&self, name: &str, manifest: &str) -> Result<()> {
        self.west.apply(name, manifest)
    }

    /// Fails unless both sides have counted at least this many requests to `service`. That proves that the measured CPU time
    /// includes HTTP handling and request metrics.
    pub(crate) async fn check_requests_counted(&self, service: &str, sent: u64) -> Result<()> {
        const METRIC: &str = "sealane_proxy_requests_total";
        let calling_admins = vec![self.east.pod("client")?.admin];
        for (direction, admins) in [("outbound", &calling_admins), ("inbound", &self.called_admins)] {
            let mut counted = 0;
            for admin in admins {
                counted += inspect::metric(*admin, METRIC, &[("direction", direction), ("service", service)])
                    .await?;
            }
            ensure!(
                counted >= sent.max(1),
                "the {direction} {METRIC} of {service} is {counted} after {sent} requests"
            );
        }
        Ok(())
    }

    /// The three proxies: client sidecar, server-side gateway and server sidecar.
    pub(crate) fn hops(&self) -> Result<HopProcesses> {
        self.proxies().map(HopProcesses::new)
    }

    /// The process IDs of [`Self::hops`].
    pub(crate) fn proxies(&self) -> Result<[u32; 3]> {
        let running =
            |process: &Option<ChildProcess>| process.as_ref().map(ChildProcess::id).context("a proxy ended");
        Ok([
            running(&self.east.pod("client")?.sidecar)?,
            running(&self.west.gateway)?,
            running(&self.west.pod("echo-1")?.sidecar)?,
        ])
    }

    /// Freezes the processes that probe the chain's gateway: both agents, and the gateway of the calling cluster.
    pub(crate) fn freeze_probers(&self) -> Result<()> {
        let probers = [&self.east.agent, &self.west.agent, &self.east.gateway];
        probers.into_iter().flatten().try_for_each(|process| process.signal(rustix::process::Signal::STOP))
    }
}

/// Makes a port of the pod `echo-1` an endpoint of a service, whether the pod has a sidecar or not.
fn add_endpoint(west: &LabCluster, lab: &LocalLab, service: &str, port: u16) -> Result<()> {
    let slice = manifests::slice(west.name(), "shop", service, "echo-1", lab.address(WEST_PODS, 10), port);
    west.apply(&format!("shop.{service}.echo-1.slice"), &slice)
}
