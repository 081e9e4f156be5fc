//! Federation servers on this machine.

use super::lab::LocalLab;
use super::process::{ChildProcess, ProcessLauncher, READY_TIMEOUT};
use super::wait;
use anyhow::{Context, Result};
use sealane_client::credentials::Context as AdminContext;
use sealane_client::rest::StatusClient;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The index of the servers' /24 subnet within the run's loopback block.
const NETWORK: u8 = 0;

/// One server: its addresses, its directory, and its process while it runs.
#[derive(Debug)]
pub struct LocalServer {
    /// The server's position in the order of joining, from 1.
    pub number: u8,
    /// The server's name in logs.
    pub name: String,
    /// The gRPC address for peers, agents and administrators.
    pub grpc: SocketAddr,
    /// The address of the status API.
    pub status: SocketAddr,
    /// The address of the metrics.
    pub metrics: SocketAddr,
    /// The server's storage directory.
    pub directory: PathBuf,
    /// The server's process, while it runs.
    pub process: Option<ChildProcess>,
}

/// The servers of a federation, and the context of its administrator.
#[derive(Debug)]
pub struct LocalFederation {
    lab: LocalLab,
    /// The servers, in the order in which they joined.
    pub servers: Vec<LocalServer>,
    /// The administrator's context directory.
    pub context: PathBuf,
    /// Environment variables for the servers and the commands that create them.
    pub environment: Vec<(String, String)>,
    options: Vec<String>,
}

impl LocalFederation {
    /// Initializes a federation of one server without starting it. `options` are for `sealane federation run`.
    ///
    /// # Errors
    /// Fails if the command fails.
    pub async fn init(lab: &LocalLab, options: &[&str], environment: Vec<(String, String)>) -> Result<Self> {
        let context = lab.path().join("admin");
        let options = options.iter().map(|o| (*o).to_owned()).collect();
        let mut federation =
            LocalFederation { lab: lab.clone(), servers: Vec::new(), context, environment, options };
        let server = federation.next_server();
        let mut arguments = os_args(&["federation", "init"]);
        arguments.extend(server.location_args());
        arguments.extend([OsString::from("--admin-out"), federation.context.clone().into()]);
        federation.launcher().run(&arguments).await?;
        federation.servers.push(server);
        Ok(federation)
    }

    /// Creates a federation of one server, and starts it with these options of `sealane federation run`.
    ///
    /// # Errors
    /// Fails if a command fails.
    pub async fn create(lab: &LocalLab, options: &[&str]) -> Result<Self> {
        let mut federation = Self::init(lab, options, Vec::new()).await?;
        federation.start(0).await?;
        federation.leader().await?;
        Ok(federation)
    }

    /// A federation whose files already exist in the lab, with no server running.
    #[must_use]
    pub fn stopped(lab: &LocalLab, count: usize) -> Self {
        let (context, environment) = (lab.path().join("admin"), Vec::new());
        let mut federation = LocalFederation {
            lab: lab.clone(),
            servers: Vec::new(),
            context,
            environment,
            options: Vec::new(),
        };
        while federation.servers.len() < count {
            federation.servers.push(federation.next_server());
        }
        federation
    }

    fn launcher(&self) -> ProcessLauncher {
        self.lab.launcher().with(&self.environment)
    }

    /// Creates a federation of `count` servers.
    ///
    /// # Errors
    /// Fails if a command fails.
    pub async fn of(lab: &LocalLab, count: usize) -> Result<Self> {
        Self::with_options(lab, count, &[]).await
    }

    /// Creates a federation of `count` servers like `of`, and passes these options of `sealane federation run` to each
    /// server.
    ///
    /// # Errors
    /// Fails if a command fails.
    pub async fn with_options(lab: &LocalLab, count: usize, options: &[&str]) -> Result<Self> {
        let mut federation = Self::create(lab, options).await?;
        while federation.servers.len() < count {
            federation.join().await?;
        }
        federation.wait_for_voters(count).await?;
        Ok(federation)
    }

    /// Adds a server with a join token, and starts it.
    ///
    /// # Errors
    /// Fails if a command fails.
    pub async fn join(&mut self) -> Result<usize> {
        let at = self.admit().await?;
        self.start(at).await?;
        Ok(at)
    }

    /// Adds a server with a join token, without starting it.
    ///
    /// # Errors
    /// Fails if a command fails.
    pub async fn admit(&mut self) -> Result<usize> {
        let server = self.next_server();
        let token = self.lab.path().join(format!("{}.token", server.name));
        self.sealane(&["token", "create", "--server", "--out", &token.to_string_lossy()]).await?;
        let mut arguments = os_args(&["federation", "join"]);
        arguments.extend(server.location_args());
        arguments.extend([OsString::from("--token-file"), token.into()]);
        self.launcher().run(&arguments).await?;
        self.servers.push(server);
        Ok(self.servers.len() - 1)
    }

    /// Waits until `count` servers are voters.
    ///
    /// # Errors
    /// Fails on a timeout.
    pub async fn wait_for_voters(&self, count: usize) -> Result<()> {
        wait::until_true("every server is a voter", READY_TIMEOUT, async || {
            let servers = self.client()?.servers().await?;
            Ok(servers.servers.iter().filter(|s| s.voter).count() == count)
        })
        .await?;
        // `sealane status` saves the new servers' addresses in the administrator's context.
        self.sealane(&["status"]).await?;
        Ok(())
    }

    /// The id of one of the servers.
    ///
    /// # Errors
    /// Fails if the federation does not know the server.
    pub async fn id_of(&self, at: usize) -> Result<u64> {
        let address = self.servers[at].grpc.to_string();
        let servers = self.client()?.servers().await?.servers;
        let found = servers.iter().find(|s| s.address.as_deref() == Some(&address));
        found.map(|s| s.id).with_context(|| format!("no server has the address {address}"))
    }

    fn next_server(&self) -> LocalServer {
        // Number the new server after the highest existing number, even if a server has left.
        let number = self.servers.iter().map(|s| s.number).max().unwrap_or(0).saturating_add(1);
        let name = format!("server-{number}");
        LocalServer {
            grpc: self.lab.socket(NETWORK, number, 7443),
            status: self.lab.socket(NETWORK, number, 7444),
            metrics: self.lab.socket(NETWORK, number, 7445),
            directory: self.lab.path().join(&name),
            name,
            number,
            process: None,
        }
    }

    /// Starts a stopped server, and waits until it is ready.
    ///
    /// # Errors
    /// Fails if the server does not become ready.
    pub async fn start(&mut self, at: usize) -> Result<()> {
        self.spawn(at)?.ready().await
    }

    /// Starts a stopped server without waiting.
    ///
    /// # Errors
    /// Fails if the program cannot be executed.
    pub fn spawn(&mut self, at: usize) -> Result<&mut ChildProcess> {
        let launcher = self.launcher();
        let server = &mut self.servers[at];
        let mut arguments = os_args(&["federation", "run", "--dir"]);
        arguments.push(server.directory.clone().into());
        arguments.extend([OsString::from("--metrics-listen"), server.metrics.to_string().into()]);
        arguments.extend(self.options.iter().map(OsString::from));
        Ok(server.process.insert(launcher.start(&server.name, &arguments)?))
    }

    /// Kills one server with SIGKILL.
    pub fn kill(&mut self, at: usize) {
        if let Some(process) = self.servers[at].process.take() {
            process.kill();
        }
    }

    /// Kills every server with SIGKILL.
    pub fn kill_all(&mut self) {
        for at in 0..self.servers.len() {
            self.kill(at);
        }
    }

    /// Starts every stopped server.
    ///
    /// # Errors
    /// Fails if a server does not become ready.
    pub async fn start_all(&mut self) -> Result<()> {
        for at in 0..self.servers.len() {
            if self.servers[at].process.is_none() {
                self.start(at).await?;
            }
        }
        Ok(())
    }

    /// Waits for a leader, and returns its index in `servers`.
    ///
    /// # Errors
    /// Fails on a timeout.
    pub async fn leader(&self) -> Result<usize> {
        let (leader, _) = wait::until("the servers have a leader", READY_TIMEOUT, async || {
            let servers = self.client()?.servers().await?;
            let leader = servers.servers.iter().find(|s| Some(s.id) == servers.freshness.leader);
            let address = leader.and_then(|l| l.address.clone());
            Ok(address.and_then(|a| {
                self.servers.iter().position(|s| s.process.is_some() && s.grpc.to_string() == a)
            }))
        })
        .await?;
        Ok(leader)
    }

    /// A client of the status API of every server.
    ///
    /// # Errors
    /// Fails if the context cannot be read.
    pub fn client(&self) -> Result<StatusClient> {
        let mut context = AdminContext::load(&self.context)?.without_proxy();
        // Try running servers first, so that a killed one costs no time.
        let running: Vec<String> =
            self.servers.iter().filter(|s| s.process.is_some()).map(|s| s.grpc.to_string()).collect();
        context.prefer(&running);
        Ok(StatusClient::new(context))
    }

    /// A client of only one server.
    ///
    /// # Errors
    /// Fails if the administrator's context does not list the server.
    pub fn client_of(&self, at: usize) -> Result<StatusClient> {
        self.client()?.only(&self.servers[at].grpc.to_string())
    }

    /// Runs `sealane` as the administrator, and returns its output.
    ///
    /// # Errors
    /// Fails if the command fails.
    pub async fn sealane(&self, arguments: &[&str]) -> Result<String> {
        let mut all = os_args(&["--context"]);
        all.push(self.context.clone().into());
        all.extend(os_args(arguments));
        self.lab.launcher().run(&all).await.context("as the administrator")
    }
}

impl LocalServer {
    fn location_args(&self) -> Vec<OsString> {
        let mut arguments = os_args(&["--dir"]);
        arguments.push(self.directory.clone().into());
        arguments.extend(os_args(&[
            "--address",
            &self.grpc.to_string(),
            "--status-address",
            &self.status.to_string(),
        ]));
        arguments
    }
}

/// Converts strings to command arguments.
pub(crate) fn os_args(text: &[&str]) -> Vec<OsString> {
    text.iter().map(OsString::from).collect()
}
