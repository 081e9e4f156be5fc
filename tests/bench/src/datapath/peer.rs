//! Another product as the same chain as Sealane's: three processes, of which the outer two speak mutual TLS, and a gateway that
//! goes by the server name without decrypting.

use super::hop::{HOPS, Hops};
use super::{identities, load};
use anyhow::{Context, Result};
use sealane_demo::harness::{Lab, Launcher, Process, wait};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long three of them may take to start.
const PATIENCE: Duration = Duration::from_secs(20);

/// Where the processes of a chain listen, and find their certificates.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    /// The caller's sidecar.
    pub(crate) entry: SocketAddr,
    /// The gateway.
    pub(crate) gateway: SocketAddr,
    /// The called sidecar.
    pub(crate) inbound: SocketAddr,
    /// The application.
    pub(crate) backend: SocketAddr,
    /// The folder with the certificates.
    pub(crate) files: PathBuf,
}

/// A product in one of its ways to work.
pub(crate) trait Product {
    /// Its name in the names of files.
    fn name(&self) -> &'static str;

    /// Its network of the block.
    fn network(&self) -> u8;

    /// The configuration files of its hops, in the order of [`HOPS`].
    fn configurations(&self, plan: &Plan) -> [String; 3];

    /// The command that starts one hop with such a file.
    fn command(&self, configuration: &Path) -> Vec<String>;
}

/// What runs of it.
#[derive(Debug)]
pub(crate) struct Chain {
    /// Where the client connects.
    pub(crate) entry: SocketAddr,
    /// Its three processes.
    pub(crate) hops: Hops,
    _processes: Vec<Process>,
}

impl Chain {
    /// Starts it before a backend that runs.
    pub(crate) async fn start(lab: &Lab, product: &impl Product, backend: SocketAddr) -> Result<Self> {
        let (name, at) = (product.name(), |host, port| lab.socket(product.network(), host, port));
        let files = lab.directory(name)?;
        identities::write(&files)?;
        let plan =
            Plan { entry: at(1, 18_001), gateway: at(2, 15_443), inbound: at(3, 15_008), backend, files };
        // It knows nothing of our rule that children die with their parent.
        let launcher = Launcher::new("setpriv".into(), lab.launcher().logs().into(), "info");
        let mut processes = Vec::new();
        for (hop, configuration) in HOPS.into_iter().zip(product.configurations(&plan)) {
            // Envoy tells the format by the ending, and HAProxy does not look at it.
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
