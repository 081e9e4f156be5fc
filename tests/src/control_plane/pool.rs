//! A process-wide pool of control planes, so that tests share API servers.
//!
//! Invariant: a control plane serves one test at a time, and each test finds only the objects of a new API server. One that
//! cannot be reset is stopped and replaced, so the pool never fails a test.
//!
//! Each pooled control plane has its own lab, for addresses and files that outlive a test. When the test process exits, the
//! parent-death signal kills the programs, and the lab's cleanup process removes the files.

use super::etcd::{EtcdClient, EtcdSnapshot};
use super::{ChildProcess, ControlPlane, READY_TIMEOUT, Shape};
use crate::kubernetes::arguments;
use anyhow::{Context, Result, bail, ensure};
use sealane_demo::harness::LocalLab;
use sealane_demo::harness::wait::until_true;
use std::cell::RefCell;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The timeout for a reset. After it, a new control plane is started instead.
const RESET_TIMEOUT: Duration = Duration::from_secs(20);
/// How long etcd must stay unchanged before the API server's controllers and informers count as settled.
const SETTLE_PERIOD: Duration = Duration::from_millis(500);

/// The objects that an API server may create after it reports that it is ready.
const BOOTSTRAP_KEYS: [&str; 7] = [
    "/registry/configmaps/kube-system/extension-apiserver-authentication",
    "/registry/configmaps/kube-system/kube-apiserver-legacy-service-account-token-tracking",
    "/registry/namespaces/default",
    "/registry/namespaces/kube-node-lease",
    "/registry/namespaces/kube-public",
    "/registry/namespaces/kube-system",
    "/registry/services/specs/default/kubernetes",
];

/// The key prefixes of admission webhooks and policies. The API server enforces them for a while after their deletion, and
/// does not report when it stops. So a control plane that has any is not reused.
const ADMISSION_PREFIXES: [&str; 2] = ["/registry/mutating", "/registry/validating"];

/// The control planes that no test uses. They are reset when they are acquired.
static IDLE: Mutex<Vec<PoolEntry>> = Mutex::new(Vec::new());

thread_local! {
    /// The control planes that this thread's test has dropped. `None` outside of a [`PoolScope`].
    static RELEASED: RefCell<Option<Vec<PoolEntry>>> = const { RefCell::new(None) };
}

fn idle() -> MutexGuard<'static, Vec<PoolEntry>> {
    IDLE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Stops all idle control planes.
pub(crate) fn drain() {
    idle().clear();
}

/// Lets the test on this thread use the pool. Dropping it without [`PoolScope::recycle`] stops the test's control planes.
pub(crate) struct PoolScope(());

impl PoolScope {
    pub(crate) fn enter() -> Self {
        RELEASED.set(Some(Vec::new()));
        PoolScope(())
    }

    /// Returns the control planes of a passed test to the pool. Call it after the test's runtime has shut down, because its
    /// tasks may still write to an API server.
    pub(crate) fn recycle(self) {
        let released = RELEASED.take().unwrap_or_default();
        let reusable: Vec<PoolEntry> = released.into_iter().filter(PoolEntry::has_original_server).collect();
        idle().extend(reusable);
    }
}

impl Drop for PoolScope {
    fn drop(&mut self) {
        for entry in RELEASED.take().unwrap_or_default() {
            if let Some(reuse) = &entry.reuse {
                sealane_demo::show_logs(&reuse.lab);
            }
        }
    }
}

/// A [`ControlPlane`] that other tests may use before and after this one.
///
/// Its address and logs are outside of the test's lab, its metrics and watch history include earlier tests, and it runs
/// until the test ends even if it is dropped earlier. Use [`ControlPlane::start`] if any of that matters.
#[derive(Debug)]
pub struct PooledControlPlane(Option<PoolEntry>);

impl PooledControlPlane {
    /// Takes an idle control plane from the pool and resets it, or starts one.
    ///
    /// A shape with any option gets a dedicated control plane. So does a test that does not run in [`in_lab`](crate::in_lab)
    /// or [`with_plane`](super::with_plane).
    ///
    /// # Errors
    /// Fails like [`ControlPlane::start`].
    pub async fn acquire(lab: &LocalLab, shape: Shape) -> Result<Self> {
        if !shape.is_default() || RELEASED.with_borrow(Option::is_none) {
            let plane = ControlPlane::start(lab, shape).await?;
            return Ok(PooledControlPlane(Some(PoolEntry { plane, reuse: None })));
        }
        let mut entry = loop {
            let candidate = idle().pop();
            let Some(entry) = candidate else { break PoolEntry::start(lab).await? };
            match entry.reset().await {
                Ok(()) => break entry,
                Err(error) => eprintln!("a pooled control plane is not reused: {error:#}"),
            }
        };
        entry.plane.shape = shape;
        entry.plane.write_admin_kubeconfig()?;
        Ok(PooledControlPlane(Some(entry)))
    }
}

impl Deref for PooledControlPlane {
    type Target = ControlPlane;

    fn deref(&self) -> &ControlPlane {
        &self.0.as_ref().expect("only drop takes the entry").plane
    }
}

impl DerefMut for PooledControlPlane {
    fn deref_mut(&mut self) -> &mut ControlPlane {
        &mut self.0.as_mut().expect("only drop takes the entry").plane
    }
}

impl Drop for PooledControlPlane {
    fn drop(&mut self) {
        let entry = self.0.take().filter(|entry| entry.reuse.is_some());
        RELEASED.with_borrow_mut(|released| {
            if let Some(released) = released {
                released.extend(entry);
            }
        });
    }
}

#[derive(Debug)]
struct PoolEntry {
    // Drop order matters: the programs stop before their lab is removed.
    plane: ControlPlane,
    /// `None` for a dedicated control plane.
    reuse: Option<ReuseState>,
}

/// The lab of a pooled control plane, and its state before the first test.
#[derive(Debug)]
struct ReuseState {
    lab: LocalLab,
    server_pid: Option<u32>,
    objects: EtcdSnapshot,
    resources: Vec<String>,
}

impl PoolEntry {
    /// Starts a control plane in a new lab, and records its state once the API server has created its own objects.
    async fn start(test_lab: &LocalLab) -> Result<Self> {
        let lab = LocalLab::new(test_lab.launcher().binary().to_owned(), &std::env::temp_dir(), "info")?;
        let plane = ControlPlane::start(&lab, Shape::new("pooled", 1)).await?;
        let (mut objects, mut resources) = (EtcdSnapshot::new(), Vec::new());
        until_true("the API server has created its own objects", READY_TIMEOUT, async || {
            objects = etcd(&plane).snapshot().await?;
            tokio::time::sleep(SETTLE_PERIOD).await;
            if let Some(key) = BOOTSTRAP_KEYS.iter().find(|key| !objects.contains_key(**key)) {
                bail!("{key} is missing");
            }
            resources = discover(&plane).await?;
            Ok(etcd(&plane).snapshot().await? == objects)
        })
        .await?;
        let server_pid = plane.server().map(ChildProcess::id);
        Ok(PoolEntry { plane, reuse: Some(ReuseState { lab, server_pid, objects, resources }) })
    }

    /// Whether the API server was never killed. A backup or restore kills it too.
    fn has_original_server(&self) -> bool {
        self.reuse.as_ref().is_some_and(|reuse| reuse.server_pid == self.plane.server().map(ChildProcess::id))
    }

    /// Reverts etcd to its state before the first test, and waits until the API server has followed.
    async fn reset(&self) -> Result<()> {
        let baseline = self.reuse.as_ref().context("the control plane is dedicated")?;
        let etcd = etcd(&self.plane);
        let reverted = tokio::time::timeout(RESET_TIMEOUT, etcd.revert_to(&baseline.objects)).await??;
        let is_admission = |key: &&String| ADMISSION_PREFIXES.iter().any(|prefix| key.starts_with(prefix));
        if let Some(key) = reverted.iter().find(is_admission) {
            bail!("a test left {key}");
        }
        // The API server's controllers may recreate an object, such as the APIService of a CRD, before they see all deletions.
        until_true("the API server is reset", RESET_TIMEOUT, async || {
            let is_discovery_reset = discover(&self.plane).await? == baseline.resources;
            tokio::time::sleep(SETTLE_PERIOD).await;
            let reverted = etcd.revert_to(&baseline.objects).await?;
            ensure!(reverted.is_empty(), "these keys changed again: {reverted:?}");
            ensure!(is_discovery_reset, "discovery differs from that of a new API server");
            Ok(true)
        })
        .await?;
        remove_discovery_cache(self.plane.address())
    }
}

fn etcd(plane: &ControlPlane) -> EtcdClient {
    EtcdClient(SocketAddr::new(plane.address, arguments::ETCD_PORT))
}

/// The API resources that the server lists in discovery, sorted.
async fn discover(plane: &ControlPlane) -> Result<Vec<String>> {
    let output = plane.run(&["api-resources", "--output=name"], None).await?;
    let mut resources: Vec<String> = output.lines().map(str::to_owned).collect();
    resources.sort();
    Ok(resources)
}

/// Removes the discovery cache that kubectl and Helm keep for this server, because the next test may install other versions
/// of the same CRDs.
fn remove_discovery_cache(server: SocketAddr) -> Result<()> {
    let cache = match std::env::var_os("KUBECACHEDIR").filter(|path| !path.is_empty()) {
        Some(path) => PathBuf::from(path),
        None => PathBuf::from(std::env::var_os("HOME").unwrap_or_default()).join(".kube/cache"),
    };
    let directory = cache.join(format!("discovery/{}_{}", server.ip(), server.port()));
    if directory.exists() {
        std::fs::remove_dir_all(&directory)
            .with_context(|| format!("cannot remove {}", directory.display()))?;
    }
    Ok(())
}
