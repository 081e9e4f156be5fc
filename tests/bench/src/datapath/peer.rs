//! Runs another product in the same chain as Sealane: two sidecars with mTLS between them, and a gateway that routes by SNI
//! without decrypting.

use super::backend::REQUEST;
use super::hop::{HOPS, HopProcesses};
use super::{grpc, identities, load};
use anyhow::{Context, Result};
use sealane_demo::harness::{ChildProcess, LocalLab, ProcessLauncher, wait};
use sealane_tests::third_party::debian::DebianProgram;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The timeout for all processes of a chain to start.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(20);

/// The listen addresses and the certificate directory of a chain's processes.
#[derive(Debug, Clone)]
pub(crate) struct ChainAddresses {
    /// The address of the caller's sidecar.
    pub(crate) entry: SocketAddr,
    /// The gateway's address.
    pub(crate) gateway: SocketAddr,
    /// The address of the called sidecar.
    pub(crate) inbound: SocketAddr,
    /// The backend application's address.
    pub(crate) backend: SocketAddr,
    /// The directory with the certificates.
    pub(crate) files: PathBuf,
}

/// A competing proxy in one of its modes.
pub(crate) trait PeerProduct {
    /// The name used in file names.
    fn name(&self) -> &'static str;

    /// Whether the chain carries gRPC instead of HTTP/1.1.
    fn is_grpc(&self) -> bool {
        false
    }

    /// An HTTP/1.1 request that succeeds once the chain is ready.
    fn readiness_request(&self) -> &[u8] {
        REQUEST
    }

    /// The number of the subnet that this product's proxies use, within the test lab's address block.
    fn network(&self) -> u8;

    /// The configuration files of the product's hops, in the order of [`HOPS`].
    fn configurations(&self, plan: &ChainAddresses) -> [String; 3];

    /// The command that starts one hop with its configuration file.
    fn command(&self, configuration: &Path) -> Vec<String>;
}

/// The running processes of another product.
#[derive(Debug)]
pub(crate) struct PeerChain {
    /// The address that the client connects to.
    pub(crate) entry: SocketAddr,
    /// The chain's three processes.
    pub(crate) hops: HopProcesses,
    _processes: Vec<ChildProcess>,
}

impl PeerChain {
    /// Starts the chain in front of a running backend.
    pub(crate) async fn start(
        lab: &LocalLab,
        product: &impl PeerProduct,
        backend: SocketAddr,
    ) -> Result<Self> {
        let (name, at) = (product.name(), |host, port| lab.socket(product.network(), host, port));
        let files = lab.directory(name)?;
        identities::write(&files)?;
        let plan = ChainAddresses {
            entry: at(1, 18_001),
            gateway: at(2, 15_443),
            inbound: at(3, 15_008),
            backend,
            files,
        };
        let configurations = HOPS.into_iter().zip(product.configurations(&plan));
        let processes = start_hops(lab, product, &plan.files, configurations, plan.entry).await?;
        let hops = HopProcesses::of(processes.iter().map(|process| vec![process.id()]).collect());
        Ok(PeerChain { entry: plan.entry, hops, _processes: processes })
    }
}

/// Starts one process for each hop's name and configuration, and waits until a request to `entry` succeeds.
pub(super) async fn start_hops(
    lab: &LocalLab,
    product: &impl PeerProduct,
    files: &Path,
    configurations: impl IntoIterator<Item = (&'static str, String)>,
    entry: SocketAddr,
) -> Result<Vec<ChildProcess>> {
    let name = product.name();
    let mut processes = Vec::new();
    for (hop, configuration) in configurations {
        // Always name the configuration file `.json`: Envoy detects the format by the extension, and HAProxy ignores the
        // extension.
        let file = files.join(format!("{hop}.json"));
        std::fs::write(&file, configuration).with_context(|| format!("cannot write {}", file.display()))?;
        processes.push(start_process(lab, &format!("{name}-{hop}"), product.command(&file))?);
    }
    let answered = async || {
        if product.is_grpc() {
            grpc::call_once(entry).await.map(Some)
        } else {
            load::send_once(entry, product.readiness_request()).await.map(Some)
        }
    };
    let standing = wait::until(&format!("the chain of {name} answers"), STARTUP_TIMEOUT, answered).await;
    standing.with_context(|| processes.iter().map(ChildProcess::log_text).collect::<String>())?;
    Ok(processes)
}

/// Starts a process of another product.
pub(crate) fn start_process(lab: &LocalLab, name: &str, command: Vec<String>) -> Result<ChildProcess> {
    // Use `setpriv`, because other products do not exit when their parent dies.
    let launcher = ProcessLauncher::new("setpriv".into(), lab.launcher().logs().into(), "info");
    launcher.start(name, &[vec!["--pdeathsig".into(), "KILL".into()], command].concat())
}

/// The command that runs a program with its environment variables and these arguments.
pub(crate) fn command_line(program: &DebianProgram, arguments: &[&str]) -> Vec<String> {
    let mut command = vec!["env".to_owned()];
    command.extend(program.environment.iter().map(|(name, value)| format!("{name}={}", value.display())));
    command.push(program.binary.to_string_lossy().into_owned());
    command.extend(arguments.iter().map(ToString::to_string));
    command
}

/// The first version number that a program prints for `-v`.
pub(crate) fn version(program: &DebianProgram) -> Result<String> {
    let name = program.binary.display();
    let output = Command::new(&program.binary).envs(program.environment.clone()).arg("-v").output();
    let output = output.with_context(|| format!("cannot run {name}"))?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let version =
        text.split([' ', '-', '/', '\n']).find(|word| word.starts_with(|c: char| c.is_ascii_digit()));
    version.map(str::to_owned).with_context(|| format!("{name} prints no version: {text}"))
}
