//! Runs another product in the same chain as Sealane: two sidecars with mTLS between them, and a gateway that routes by SNI
//! without decrypting.

use super::hop::{HOPS, Hops};
use super::{identities, load};
use anyhow::{Context, Result};
use sealane_demo::harness::{Lab, Launcher, Process, wait};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The timeout for all three processes to start.
const PATIENCE: Duration = Duration::from_secs(20);

/// The listen addresses and the certificate directory of a chain's processes.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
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
pub(crate) trait Product {
    /// The name used in file names.
    fn name(&self) -> &'static str;

    /// The number of its network in the lab's address block.
    fn network(&self) -> u8;

    /// The configuration files of the product's hops, in the order of [`HOPS`].
    fn configurations(&self, plan: &Plan) -> [String; 3];

    /// The command that starts one hop with its configuration file.
    fn command(&self, configuration: &Path) -> Vec<String>;
}

/// The running processes of another product.
#[derive(Debug)]
pub(crate) struct Chain {
    /// The address that the client connects to.
    pub(crate) entry: SocketAddr,
    /// The chain's three processes.
    pub(crate) hops: Hops,
    _processes: Vec<Process>,
}

impl Chain {
    /// Starts the chain in front of a running backend.
    pub(crate) async fn start(lab: &Lab, product: &impl Product, backend: SocketAddr) -> Result<Self> {
        let (name, at) = (product.name(), |host, port| lab.socket(product.network(), host, port));
        let files = lab.directory(name)?;
        identities::write(&files)?;
        let plan =
            Plan { entry: at(1, 18_001), gateway: at(2, 15_443), inbound: at(3, 15_008), backend, files };
        // Use `setpriv`, because other products do not exit when their parent dies.
        let launcher = Launcher::new("setpriv".into(), lab.launcher().logs().into(), "info");
        let mut processes = Vec::new();
        for (hop, configuration) in HOPS.into_iter().zip(product.configurations(&plan)) {
            // Envoy detects the format by the extension, and HAProxy ignores it.
            let file = plan.files.join(format!("{hop}.json"));
            std::fs::write(&file, configuration)
                .with_context(|| format!("cannot write {}", file.display()))?;
            let arguments = [vec!["--pdeathsig".into(), "KILL".into()], product.command(&file)].concat();
            processes.push(launcher.start(&format!("{name}-{hop}"), &arguments)?);
        }
        let answered = async || load::once(plan.entry).await.map(Some);
        let standing = wait::until(&format!("the chain of {name} answers"), PATIENCE, answered).await;
        standing.with_context(|| processes.iter().map(Process::said).collect::<String>())?;
        let hops = Hops::of(processes.iter().map(|process| vec![process.id()]).collect());
        Ok(Chain { entry: plan.entry, hops, _processes: processes })
    }
}
