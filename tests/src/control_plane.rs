//! A Kubernetes control plane on loopback: etcd, an API server and optionally the controller manager. It has no nodes or
//! pods, is ready in about three seconds, and stops on drop.
//!
//! ```no_run
//! # async fn f(lab: &sealane_demo::harness::LocalLab) -> anyhow::Result<()> {
//! use sealane_tests::control_plane::{ControlPlane, Shape};
//! let east = ControlPlane::start(lab, Shape::new("east", 1)).await?;
//! east.kubectl(&["create", "namespace", "shop"]).await?;
//! let kubeconfig = east.kubeconfig();   // of an admin, for any client
//! # Ok(()) }
//! ```
//!
//! [`PooledControlPlane::acquire`] reuses the control plane of an earlier test instead.

mod archive;
mod etcd;
pub(crate) mod pool;
mod program;

use crate::kubernetes::kubeconfig::{self, KubeconfigEntry};
use crate::kubernetes::pki::{CertificateSubject, ClusterPki, MASTERS};
use crate::kubernetes::{GOGC_ENV, arguments, poll_backoff, readiness};
use crate::{in_lab, in_lab_alone, skip, tools};
use anyhow::{Context, Result, bail, ensure};
use program::RestartableProgram;
use sealane_demo::harness::LocalLab;
use sealane_demo::harness::wait::until;
use sealane_lab::directory::copy_directory;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

pub use archive::UncachedApiServer;
pub use pool::PooledControlPlane;
pub use sealane_demo::harness::ChildProcess;

/// The number of the test lab's subnet for Kubernetes control planes.
const NETWORK: u8 = 15;
/// The Service CIDR. Its addresses are not routed.
const SERVICES: &str = "10.96.0.0/16";
/// The timeout for the control plane to start on a busy machine.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for one kubectl command.
const KUBECTL_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a test in a lab, concurrently with others. Skips with a warning if the API server is unavailable.
///
/// # Panics
/// Panics if the test fails.
pub fn with_plane(name: &str, test: impl AsyncFnOnce(&LocalLab) -> Result<()>) {
    if can_run(name) {
        in_lab(test);
    }
}

/// Like `with_plane`, but no other test runs at the same time (see [`alone`](crate::alone)).
///
/// # Panics
/// Panics if the test fails.
pub fn with_plane_alone(name: &str, test: impl AsyncFnOnce(&LocalLab) -> Result<()>) {
    if can_run(name) {
        in_lab_alone(test);
    }
}

/// Whether this machine can run API servers. If not, the test is skipped.
fn can_run(name: &str) -> bool {
    let reason = tools::missing(&[&tools::ETCD, &tools::API_SERVER, &tools::KUBECTL]);
    if let Some(reason) = &reason {
        skip(name, reason);
    }
    reason.is_none()
}

/// The options of a control plane.
#[derive(Debug, Clone)]
pub struct Shape {
    name: String,
    host_number: u8,
    controllers: bool,
    own_issuer: bool,
    issuer: &'static str,
    arguments: Vec<String>,
}

impl Shape {
    /// The options for a control plane of etcd and an API server. `name` is the kubeconfig context. `host_number` (1 to 200)
    /// must be unique within a test lab.
    #[must_use]
    pub fn new(name: &str, host_number: u8) -> Self {
        Shape {
            name: name.to_owned(),
            host_number,
            controllers: false,
            own_issuer: false,
            issuer: arguments::ISSUER,
            arguments: Vec::new(),
        }
    }

    /// Adds the controller manager, for namespace deletion, garbage collection and default ServiceAccounts.
    #[must_use]
    pub fn with_controllers(self) -> Self {
        Shape { controllers: true, ..self }
    }

    /// Uses the API server's own address as token issuer, so that OIDC discovery finds its keys.
    #[must_use]
    pub fn issuing_under_its_address(self) -> Self {
        Shape { own_issuer: true, ..self }
    }

    /// Sets the issuer of ServiceAccount tokens.
    #[must_use]
    pub fn with_issuer(self, issuer: &'static str) -> Self {
        Shape { issuer, ..self }
    }

    /// Adds an API server argument, such as `--etcd-compaction-interval=1s`.
    #[must_use]
    pub fn with(mut self, argument: &str) -> Self {
        self.arguments.push(argument.to_owned());
        self
    }

    /// Whether no option is set, so that any control plane of the pool fits.
    fn is_default(&self) -> bool {
        let Shape { name: _, host_number: _, controllers, own_issuer, issuer, arguments: extra } = self;
        !controllers && !own_issuer && *issuer == arguments::ISSUER && extra.is_empty()
    }
}

/// A running control plane. Dropping it stops its processes.
#[derive(Debug)]
pub struct ControlPlane {
    shape: Shape,
    address: IpAddr,
    folder: PathBuf,
    pki: ClusterPki,
    kubeconfig: PathBuf,
    kubectl: PathBuf,
    // These fields are dropped in declaration order, so that each program stops before the one it connects to.
    controllers: Option<RestartableProgram>,
    server: RestartableProgram,
    etcd: RestartableProgram,
}

impl ControlPlane {
    /// Starts the control plane and waits until it is ready. Builds missing tools first, which takes minutes the first time.
    ///
    /// # Errors
    /// Fails if a tool cannot be built, or with the log tail if a program does not become ready.
    pub async fn start(lab: &LocalLab, shape: Shape) -> Result<Self> {
        let address = IpAddr::V4(lab.address(NETWORK, shape.host_number));
        let folder = lab.directory(&format!("{}-control-plane", shape.name))?;
        let pki = certificates(&folder.join("pki"), address)?;
        let kubeconfig = folder.join("kubeconfig");
        let logs = lab.launcher().logs();
        let program = |tool: &tools::GoTool, binary: PathBuf, args: Vec<String>| {
            RestartableProgram::new(logs, format!("{}-{}", shape.name, tool.name()), binary, args)
        };
        let mut etcd =
            program(&tools::ETCD, tools::ETCD.ready().await?, arguments::etcd(&folder.join("etcd"), address));
        let args = server_arguments(&shape, address, pki.folder());
        let mut server = program(&tools::API_SERVER, tools::API_SERVER.ready().await?, args);
        let args = arguments::controllers(pki.folder(), &kubeconfig, address, &[]);
        let controllers = if shape.controllers {
            Some(program(&tools::CONTROLLERS, tools::CONTROLLERS.ready().await?, args))
        } else {
            None
        };
        let kubectl = tools::KUBECTL.ready().await?;
        etcd.start()?;
        server.start()?;
        let mut plane =
            ControlPlane { shape, address, folder, pki, kubeconfig, kubectl, controllers, server, etcd };
        plane.write_admin_kubeconfig()?;
        plane.ready().await?;
        if let Some(controllers) = &mut plane.controllers {
            controllers.start()?;
        }
        Ok(plane)
    }

    /// The name of the control plane's kubeconfig context.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.shape.name
    }

    /// The API server's listen address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        SocketAddr::new(self.address, arguments::PORT)
    }

    /// The path of the API server's CA certificate.
    #[must_use]
    pub fn authority(&self) -> PathBuf {
        self.pki.folder().join("ca.pem")
    }

    /// The admin kubeconfig.
    #[must_use]
    pub fn kubeconfig(&self) -> &Path {
        &self.kubeconfig
    }

    /// Writes a kubeconfig for a user with this name and group (empty for none), subject to RBAC.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn kubeconfig_of(&self, user: &str, group: &str) -> Result<PathBuf> {
        let file: String = user.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
        self.pki.issue(&file, CertificateSubject { name: user, group, sans: &[] })?;
        let path = self.folder.join(format!("{file}.kubeconfig"));
        let server = format!("https://{}", self.address());
        let access =
            KubeconfigEntry { name: &self.shape.name, server, pki: self.pki.folder(), client: &file };
        kubeconfig::write(&path, &[access])?;
        Ok(path)
    }

    /// Runs kubectl as admin and returns its output.
    ///
    /// # Errors
    /// Fails on timeout, or with kubectl's stderr.
    pub async fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        let question = format!("{} {}", self.kubeconfig.display(), arguments.join(" "));
        poll_backoff::with_backoff(question, poll_backoff::MAX_COMMAND_BACKOFF, self.run(arguments, None))
            .await
    }

    /// Applies manifests: YAML or JSON.
    ///
    /// # Errors
    /// Fails if the manifests are rejected.
    pub async fn apply(&self, manifests: &str) -> Result<()> {
        let arguments = ["apply", "--server-side", "--force-conflicts", "--filename=-"];
        self.run(&arguments, Some(manifests)).await.map(|_| ())
    }

    /// Waits until all CRDs are established. It retries, because `kubectl wait` fails on a CRD that has no conditions yet.
    ///
    /// # Errors
    /// Fails after a timeout.
    pub async fn wait_for_crds(&self) -> Result<()> {
        let arguments = ["wait", "--for=condition=Established", "crd", "--all"];
        let established = until("the CRDs are established", crate::WAIT_TIMEOUT, async || {
            self.run(&arguments, None).await.map(Some)
        });
        established.await.map(drop)
    }

    /// Deletes CRDs, given as `crd/NAME`, and waits until they are gone.
    ///
    /// If the API server's CRD finalizer fails and its retry has a conflict, it waits five minutes for the next resync. Any
    /// change of the CRD starts it at once, so each poll writes an annotation.
    ///
    /// # Errors
    /// Fails after a timeout.
    pub async fn delete_crds(&self, crds: &[&str]) -> Result<()> {
        self.kubectl(&[&["delete", "--wait=false"], crds].concat()).await?;
        let mut attempt = 0;
        let deleted = until("the CRDs are deleted", crate::WAIT_TIMEOUT, async || {
            let left =
                self.kubectl(&[&["get", "--ignore-not-found", "--output=name"], crds].concat()).await?;
            if left.is_empty() {
                return Ok(Some(()));
            }
            attempt += 1;
            let annotation = format!("deletion-attempt={attempt}");
            for crd in left.lines() {
                self.kubectl(&["annotate", "--overwrite", crd, &annotation]).await?;
            }
            bail!("still terminating: {left}")
        });
        deleted.await.map(drop)
    }

    /// The API server's process, for freezing (SIGSTOP) and resuming. `None` after it was killed.
    #[must_use]
    pub fn server(&self) -> Option<&ChildProcess> {
        self.server.process()
    }

    /// Kills the API server with SIGKILL. etcd keeps its data.
    pub fn kill_server(&mut self) {
        self.server.kill();
    }

    /// Starts the API server again after [`ControlPlane::kill_server`], and waits until it is ready.
    ///
    /// The controller manager is restarted too: after losing its API server it may have exited, or may reconnect only half a
    /// minute later.
    ///
    /// # Errors
    /// Fails if the API server does not become ready.
    pub async fn restart_server(&mut self) -> Result<()> {
        ensure!(self.server.process().is_none(), "the API server runs");
        self.server.start()?;
        self.ready().await?;
        if let Some(controllers) = &mut self.controllers {
            controllers.kill();
            controllers.start()?;
        }
        Ok(())
    }

    /// Backs up etcd's data. The API server and etcd are stopped during the copy.
    ///
    /// # Errors
    /// Fails if the copy fails or the API server does not become ready again.
    pub async fn back_up(&mut self) -> Result<()> {
        self.replace_data("etcd", "backup").await
    }

    /// Stops the control plane, restores etcd to its state at [`ControlPlane::back_up`], and restarts it.
    ///
    /// # Errors
    /// Fails if there is no backup or the API server does not become ready again.
    pub async fn restore(&mut self) -> Result<()> {
        self.replace_data("backup", "etcd").await
    }

    fn write_admin_kubeconfig(&self) -> Result<()> {
        let server = format!("https://{}", self.address());
        let entry = KubeconfigEntry { name: self.name(), server, pki: self.pki.folder(), client: "admin" };
        kubeconfig::write(&self.kubeconfig, &[entry])
    }

    async fn replace_data(&mut self, from: &str, to: &str) -> Result<()> {
        self.server.kill();
        self.etcd.kill();
        let (from, to) = (self.folder.join(from), self.folder.join(to));
        if to.exists() {
            std::fs::remove_dir_all(&to).context("cannot delete the former data")?;
        }
        copy_directory(&from, &to)?;
        self.etcd.start()?;
        self.restart_server().await
    }

    async fn ready(&mut self) -> Result<()> {
        let (address, authority) = (self.address(), self.authority());
        let what = format!("the API server of {} is ready", self.shape.name);
        let (server, etcd) = (&mut self.server, &mut self.etcd);
        let waited = until(&what, READY_TIMEOUT, async || {
            if let Some(end) = etcd.exit_report().or_else(|| server.exit_report()) {
                // etcd or the API server has exited, so stop waiting for readiness.
                return Ok(Some(Err(end)));
            }
            readiness::ready(address, &authority).await.map(|()| Some(Ok(())))
        });
        match waited.await.with_context(|| format!("{}\n{}", etcd.tail(), server.tail()))?.0 {
            Ok(()) => Ok(()),
            Err(end) => bail!(end),
        }
    }

    async fn run(&self, arguments: &[&str], input: Option<&str>) -> Result<String> {
        let mut command = Command::new(&self.kubectl);
        command.arg("--kubeconfig").arg(&self.kubeconfig).args(arguments).kill_on_drop(true);
        command.env(GOGC_ENV.0, GOGC_ENV.1);
        command.stdin(if input.is_some() { Stdio::piped() } else { Stdio::null() });
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().context("kubectl")?;
        let standard_input = child.stdin.take();
        let exchange = async {
            if let (Some(mut pipe), Some(input)) = (standard_input, input) {
                tokio::io::AsyncWriteExt::write_all(&mut pipe, input.as_bytes()).await?;
            }
            child.wait_with_output().await
        };
        let command_text = arguments.join(" ");
        let output = tokio::time::timeout(KUBECTL_TIMEOUT, exchange)
            .await
            .with_context(|| format!("`kubectl {command_text}` did not end within {KUBECTL_TIMEOUT:?}"))??;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "`kubectl {command_text}` failed: {}", stderr.trim());
        String::from_utf8(output.stdout)
            .with_context(|| format!("`kubectl {command_text}` did not print text"))
    }
}

fn certificates(folder: &Path, address: IpAddr) -> Result<ClusterPki> {
    let pki = ClusterPki::create(folder)?;
    let sans = ["kubernetes.default.svc", "localhost", &address.to_string()].map(str::to_owned);
    pki.issue("apiserver", CertificateSubject { name: "kube-apiserver", group: "", sans: &sans })?;
    pki.issue("admin", CertificateSubject { name: "admin", group: MASTERS, sans: &[] })?;
    pki.issue("front-proxy", CertificateSubject { name: "front-proxy-client", group: "", sans: &[] })?;
    Ok(pki)
}

fn server_arguments(shape: &Shape, address: IpAddr, pki: &Path) -> Vec<String> {
    // Turn off the endpoint reconciler: the Service `kubernetes` is unused here, and a loopback endpoint would be rejected.
    let mut more = vec!["--endpoint-reconciler-type=none".to_owned()];
    if !shape.controllers {
        // Disable the ServiceAccount admission plugin: it requires the ServiceAccount `default` for every pod, and without
        // the controller manager there is none.
        more.push("--disable-admission-plugins=ServiceAccount".to_owned());
    }
    more.extend_from_slice(&shape.arguments);
    let issuer = format!("https://{}", SocketAddr::new(address, arguments::PORT));
    let server = arguments::ApiServerOptions {
        issuer: if shape.own_issuer { &issuer } else { shape.issuer },
        bind: address,
        advertise: address,
        etcd: address,
        pki,
        services: SERVICES,
        more: &more,
    };
    server.to_arguments()
}
