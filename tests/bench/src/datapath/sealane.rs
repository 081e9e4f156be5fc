//! Runs Sealane's proxy chain for the data path benchmark, in a real federation of two clusters.

use super::hop::HopProcesses;
use super::load;
use anyhow::{Context, Result};
use sealane_demo::harness::{
    ChildProcess, LabCluster, LabClusterSpec, LocalFederation, LocalLab, LocalPodSpec, ProcessLauncher,
    inspect, wait,
};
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

/// The running federation and its two clusters.
#[derive(Debug)]
pub(crate) struct SealaneChain {
    _federation: LocalFederation,
    east: LabCluster,
    west: LabCluster,
}

impl SealaneChain {
    /// Starts the federation and both clusters with their proxies, but not the benchmark's backend.
    pub(crate) async fn start(lab: &LocalLab, reach: ChainTopology, sessions: SessionMode) -> Result<Self> {
        let federation = LocalFederation::of(lab, 1).await?;
        let site = |name, block| {
            let mut spec = LabClusterSpec::new(name, block);
            if reach == ChainTopology::Direct {
                spec = spec.in_network("lan");
            }
            spec.proxies = vec!["--workers".into(), "1".into()];
            LabCluster::enrol(&federation, lab, spec)
        };
        let (mut east, mut west) = tokio::try_join!(site("east", EAST), site("west", WEST))?;
        west.serve("shop", "echo", 80)?;
        let echo =
            LocalPodSpec::server("echo-1", "echo", lab.address(WEST_PODS, 10), 8080, 15_008).of("echo");
        west.start_pod(echo).await?;
        match sessions {
            SessionMode::Kept => west.export("shop", "echo")?,
            SessionMode::Off => west.export_without_sessions("shop", "echo")?,
        }
        let client = LocalPodSpec::client("client", "client", lab.address(EAST_PODS, 10), 15_008);
        east.start_pod(client.calling("echo", 80, 18_001)).await?;
        // Replace the demo application with the benchmark's backend.
        west.pod_mut("echo-1")?.kill_app()?;
        Ok(SealaneChain { _federation: federation, east, west })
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

    /// Starts a second client sidecar from the `sealane-proxy` binary, and returns its resident bytes after one request.
    /// Returns `None` if that binary was not built.
    pub(crate) async fn proxy_only_memory(&self, lab: &LocalLab, sealane: &Path) -> Result<Option<u64>> {
        let program = sealane.with_file_name("sealane-proxy");
        if !program.exists() {
            return Ok(None);
        }
        let identity_args = ["--namespace", "shop", "--service-account", "client"];
        let token = self.east.workload_token("small", &identity_args).await?;
        let at = |port| lab.socket(EAST_PODS, 11, port);
        let entry = at(18_001);
        let path = |path: &Path| path.to_string_lossy().into_owned();
        let options = [
            ("--token-file", path(&token)),
            ("--dir", path(&self.east.root().join("sidecar-small"))),
            ("--inbound", at(15_008).to_string()),
            ("--admin", at(15_100).to_string()),
            ("--outbound", format!("shop/echo:80={entry}")),
            ("--workers", "1".to_owned()),
        ];
        let mut arguments = vec!["--pdeathsig".to_owned(), "KILL".to_owned(), path(&program)];
        arguments.extend(["--role".to_owned(), "sidecar".to_owned()]);
        arguments.extend(options.into_iter().flat_map(|(name, value)| [name.to_owned(), value]));
        let launcher = ProcessLauncher::new("setpriv".into(), lab.launcher().logs().into(), "info");
        let mut process = launcher.start("sidecar-small", &arguments)?;
        process.ready().await?;
        let answered = async || load::request_once(entry).await.map(Some);
        wait::until("the small sidecar's way answers", EXPORT_TIMEOUT, answered).await?;
        process.resident().map(Some)
    }

    /// The three proxies: client sidecar, server-side gateway and server sidecar.
    pub(crate) fn hops(&self) -> Result<HopProcesses> {
        let running =
            |process: &Option<ChildProcess>| process.as_ref().map(ChildProcess::id).context("a proxy ended");
        Ok(HopProcesses::new([
            running(&self.east.pod("client")?.sidecar)?,
            running(&self.west.gateway)?,
            running(&self.west.pod("echo-1")?.sidecar)?,
        ]))
    }
}
