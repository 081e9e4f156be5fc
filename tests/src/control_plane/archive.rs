//! Reads a cluster's watch history, including events from before an API server restart.
//!
//! An API server serves watches from a cache that starts when it does, as in real clusters. A second API server without that
//! cache reads the history from etcd. Only the test's own queries use it.

use super::{ControlPlane, READY_TIMEOUT, server_arguments};
use crate::control_plane::program::RestartableProgram;
use crate::kubernetes::kubeconfig::{self, KubeconfigEntry};
use crate::kubernetes::readiness;
use crate::tools;
use anyhow::{Context, Result};
use sealane_demo::harness::LocalLab;
use sealane_demo::harness::wait::until;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The port of the second API server, which has no watch cache.
const ARCHIVE_PORT: u16 = 6444;

/// A second API server, used to read the watch history.
#[derive(Debug)]
pub struct UncachedApiServer<'a> {
    plane: &'a ControlPlane,
    kubeconfig: PathBuf,
    _server: RestartableProgram,
}

impl ControlPlane {
    /// Starts the second API server, whether or not the first one runs.
    ///
    /// # Errors
    /// Fails with the log tail if it does not become ready.
    pub async fn archive(&self, lab: &LocalLab) -> Result<UncachedApiServer<'_>> {
        let name = format!("{}-archive", self.shape.name);
        let address = SocketAddr::new(self.address, ARCHIVE_PORT);
        let kubeconfig = self.folder.join("archive.kubeconfig");
        let server = format!("https://{address}");
        let access = KubeconfigEntry { name: &name, server, pki: self.pki.folder(), client: "admin" };
        kubeconfig::write(&kubeconfig, &[access])?;
        let mut args = server_arguments(&self.shape, self.address, self.pki.folder());
        args.extend([format!("--secure-port={ARCHIVE_PORT}"), "--watch-cache=false".to_owned()]);
        let binary = tools::API_SERVER.ready().await?;
        let mut server = RestartableProgram::new(lab.launcher().logs(), name.clone(), binary, args);
        server.start()?;
        let authority = self.authority();
        let what = format!("{name} is ready");
        let looked =
            until(&what, READY_TIMEOUT, async || readiness::ready(address, &authority).await.map(Some));
        looked.await.with_context(|| server.tail())?;
        Ok(UncachedApiServer { plane: self, kubeconfig, _server: server })
    }
}

impl UncachedApiServer<'_> {
    /// Runs kubectl as admin against the uncached API server, and returns the output.
    ///
    /// # Errors
    /// Fails with kubectl's stderr.
    pub async fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        let kubeconfig = self.kubeconfig.display().to_string();
        self.plane.kubectl(&[&["--kubeconfig", &kubeconfig], arguments].concat()).await
    }
}
