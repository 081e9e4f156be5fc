//! The resources shared by a local topology: loopback addresses, a directory, and the binary.

use super::cleanup::CleanupGuard;
use super::loopback::LoopbackBlock;
use super::process::ProcessLauncher;
use super::run_dir::RunDirectory;
use anyhow::{Context, Result};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The loopback addresses, directory and launcher of one run. Clones share them, and dropping the last removes the
/// directory.
#[derive(Debug, Clone)]
pub struct LocalLab(Arc<LabResources>, Arc<ProcessLauncher>);

#[derive(Debug)]
struct LabResources {
    // The fields' drop order matters: the run's loopback addresses are released only after its directory is removed.
    directory: RunDirectory,
    _guard: CleanupGuard,
    block: LoopbackBlock,
}

impl LocalLab {
    /// Creates a lab with a directory in `parent`, whose processes run `binary`.
    ///
    /// # Errors
    /// Fails if the directory cannot be created, or no addresses are free.
    pub fn new(binary: PathBuf, parent: &Path, filter: &str) -> Result<Self> {
        Self::at(LoopbackBlock::reserve()?, binary, parent, filter, &[])
    }

    /// Like `new`, with this address block, and these environment variables for all processes.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub fn at(
        block: LoopbackBlock,
        binary: PathBuf,
        parent: &Path,
        filter: &str,
        variables: &[(String, String)],
    ) -> Result<Self> {
        let directory = RunDirectory::create(parent)?;
        let logs = directory.path().join("logs");
        std::fs::create_dir(&logs).context("cannot create the log directory")?;
        let guard = CleanupGuard::start(&binary, directory.path())?;
        let launcher = ProcessLauncher::new(binary, logs, filter).with(variables);
        Ok(LocalLab(Arc::new(LabResources { directory, _guard: guard, block }), Arc::new(launcher)))
    }

    /// The same directory and addresses, for processes of another binary.
    #[must_use]
    pub fn with_binary(&self, binary: &Path) -> Self {
        LocalLab(self.0.clone(), Arc::new(self.1.of(binary)))
    }

    /// The launcher that starts processes and runs commands.
    #[must_use]
    pub fn launcher(&self) -> &ProcessLauncher {
        &self.1
    }

    /// The run's directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.0.directory.path()
    }

    /// The run's address block.
    #[must_use]
    pub fn block(&self) -> &LoopbackBlock {
        &self.0.block
    }

    /// An IP address in the run's loopback block.
    #[must_use]
    pub fn address(&self, network: u8, host: u8) -> Ipv4Addr {
        self.0.block.address(network, host)
    }

    /// A socket address in the run's loopback block.
    #[must_use]
    pub fn socket(&self, network: u8, host: u8, port: u16) -> SocketAddr {
        self.0.block.socket(network, host, port)
    }

    /// Creates a subdirectory of the run, and returns its path.
    ///
    /// # Errors
    /// Fails if it cannot be created.
    pub fn directory(&self, name: &str) -> Result<PathBuf> {
        let path = self.path().join(name);
        std::fs::create_dir_all(&path).with_context(|| format!("cannot create {}", path.display()))?;
        Ok(path)
    }
}
