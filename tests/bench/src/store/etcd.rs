//! Runs a local etcd cluster with real processes and data directories, either in plaintext or with TLS on all connections.

mod certificates;
mod wire;

use anyhow::{Context, Result};
use certificates::EtcdCertificates;
use hyper_util::rt::TokioIo;
use sealane_demo::harness::{ChildProcess, LocalLab, ProcessLauncher, wait};
use sealane_tests::tools;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};
pub(crate) use wire::EtcdPutClient;

/// The timeout for etcd to elect a leader, or for a member to come back.
const LEADER_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout of a status request.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
const MEMBERS: u8 = 3;
/// The number of log lines to show when a member does not start.
const LOG_TAIL_LINES: usize = 5;

/// The configuration of an etcd cluster.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EtcdSetup {
    /// A one-word name for files and processes.
    pub(crate) name: &'static str,
    /// The setup's name in result tables.
    pub(crate) title: &'static str,
    /// The number of the etcd cluster's subnet, within the test lab's address block.
    pub(crate) network: u8,
    /// Whether etcd's members and clients use mutual TLS.
    pub(crate) tls: bool,
    /// The heartbeat interval and the minimum election timeout, in milliseconds. etcd's defaults are 100 and 1,000.
    pub(crate) timers: Option<(u32, u32)>,
}

#[derive(Debug)]
struct EtcdMember {
    address: Ipv4Addr,
    process: Option<ChildProcess>,
    status: Channel,
}

/// A three-member etcd cluster.
#[derive(Debug)]
pub(crate) struct EtcdCluster {
    setup: EtcdSetup,
    launcher: ProcessLauncher,
    directory: PathBuf,
    certificates: Option<EtcdCertificates>,
    members: Vec<EtcdMember>,
}

impl EtcdCluster {
    /// Starts an etcd cluster. Builds etcd first if it is missing.
    ///
    /// # Errors
    /// Fails if the cluster does not start.
    pub(crate) async fn start(lab: &LocalLab, setup: EtcdSetup) -> Result<Self> {
        let binary = tools::ETCD.ready().await?;
        let directory = lab.directory(setup.name)?;
        let launcher = ProcessLauncher::new(binary, lab.launcher().logs().to_owned(), "warn");
        let addresses: Vec<Ipv4Addr> = (1..=MEMBERS).map(|host| lab.address(setup.network, host)).collect();
        let certificates =
            if setup.tls { Some(EtcdCertificates::make(&directory, &addresses)?) } else { None };
        let mut etcd = EtcdCluster { setup, launcher, directory, certificates, members: Vec::new() };
        for address in addresses {
            let status = etcd.dial(address)?;
            etcd.members.push(EtcdMember { address, process: None, status });
        }
        for at in 0..etcd.members.len() {
            etcd.run(at)?;
        }
        etcd.wait_for_leader().await?;
        Ok(etcd)
    }

    /// Starts a stopped etcd member.
    ///
    /// # Errors
    /// Fails if the process cannot be started.
    pub(crate) fn run(&mut self, at: usize) -> Result<()> {
        let arguments = self.arguments(at);
        let name = format!("{}-{at}", self.setup.name);
        self.members[at].process = Some(self.launcher.start(&name, &arguments)?);
        Ok(())
    }

    fn arguments(&self, at: usize) -> Vec<String> {
        let scheme = if self.setup.tls { "https" } else { "http" };
        let url = |at: usize, port: u16| format!("{scheme}://{}:{port}", self.members[at].address);
        let all: Vec<String> = (0..self.members.len()).map(|n| format!("m{n}={}", url(n, 2380))).collect();
        let mut arguments = vec![
            format!("--name=m{at}"),
            format!("--data-dir={}", self.directory.join(format!("m{at}")).display()),
            format!("--listen-client-urls={}", url(at, 2379)),
            format!("--advertise-client-urls={}", url(at, 2379)),
            format!("--listen-peer-urls={}", url(at, 2380)),
            format!("--initial-advertise-peer-urls={}", url(at, 2380)),
            format!("--initial-cluster={}", all.join(",")),
            format!("--initial-cluster-token={}", self.setup.name),
            "--log-level=warn".to_owned(),
        ];
        if let Some((heartbeat, election)) = self.setup.timers {
            arguments.push(format!("--heartbeat-interval={heartbeat}"));
            arguments.push(format!("--election-timeout={election}"));
        }
        arguments.extend(self.certificates.iter().flat_map(EtcdCertificates::options));
        arguments
    }

    fn dial(&self, address: Ipv4Addr) -> Result<Channel> {
        let socket = SocketAddr::from((address, 2379));
        let endpoint = Endpoint::from_shared(format!("http://{socket}"))?.tcp_nodelay(true);
        let tls = self.certificates.as_ref().map(|c| TlsConnector::from(c.client()));
        let Some(tls) = tls else { return Ok(endpoint.connect_lazy()) };
        let tls = Arc::new(tls);
        let connector = tower::service_fn(move |_| {
            let tls = tls.clone();
            async move {
                let stream = TcpStream::connect(socket).await?;
                stream.set_nodelay(true)?;
                tls.connect(address.to_string().try_into().map_err(std::io::Error::other)?, stream)
                    .await
                    .map(TokioIo::new)
            }
        });
        Ok(endpoint.connect_with_connector_lazy(connector))
    }

    /// The cluster's name in result tables.
    pub(crate) fn title(&self) -> &'static str {
        self.setup.title
    }

    /// The program name and the version that the first member reports.
    ///
    /// # Errors
    /// Fails if the member does not respond.
    pub(crate) async fn program(&self) -> Result<String> {
        let member = self.members.first().context("it has no members")?;
        Ok(format!("etcd {}", wire::status(&member.status).await?.version))
    }

    /// Opens a separate connection to a member.
    ///
    /// # Errors
    /// Fails if the address is malformed.
    pub(crate) fn connect(&self, at: usize) -> Result<Channel> {
        self.dial(self.members[at].address)
    }

    /// Kills one etcd member with SIGKILL.
    pub(crate) fn kill(&mut self, at: usize) {
        if let Some(process) = self.members[at].process.take() {
            process.kill();
        }
    }

    /// The process ids of the running members.
    pub(crate) fn processes(&self) -> Vec<u32> {
        self.members.iter().filter_map(|m| m.process.as_ref().map(ChildProcess::id)).collect()
    }

    /// The indexes of the running members.
    pub(crate) fn running(&self) -> Vec<usize> {
        (0..self.members.len()).filter(|at| self.members[*at].process.is_some()).collect()
    }

    async fn statuses(&self) -> Vec<Option<wire::StatusResponse>> {
        let requests = self.members.iter().map(|m| async {
            let answer = tokio::time::timeout(STATUS_TIMEOUT, wire::status(&m.status)).await;
            answer.ok().and_then(Result::ok)
        });
        futures::future::join_all(requests).await
    }

    /// The last lines of each member's log.
    fn log_tails(&self) -> String {
        let ends = self.members.iter().filter_map(|m| {
            let output = m.process.as_ref()?.log_text();
            let lines: Vec<&str> = output.lines().collect();
            Some(lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n"))
        });
        ends.collect::<Vec<_>>().join("\n")
    }

    /// Waits until every member follows the leader and has caught up. Returns the leader's index.
    ///
    /// # Errors
    /// Fails on timeout.
    pub(crate) async fn wait_for_leader(&self) -> Result<usize> {
        let (leader, _) = wait::until("every member of etcd follows", LEADER_TIMEOUT, async || {
            let statuses: Vec<_> = self.statuses().await.into_iter().flatten().collect();
            let near = |i: u64| statuses.iter().all(|s| s.raft_index + 1 >= i);
            let Some(at) = statuses.iter().position(wire::StatusResponse::leads) else { return Ok(None) };
            let leader = statuses[at].leader;
            let all = statuses.len() == self.members.len() && statuses.iter().all(|s| s.leader == leader);
            Ok((all && near(statuses[at].raft_index)).then_some(at))
        })
        .await
        .with_context(|| format!("{} said:\n{}", self.setup.title, self.log_tails()))?;
        Ok(leader)
    }
}
