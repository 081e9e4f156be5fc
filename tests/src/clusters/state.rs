//! An environment's state directory: its layout and its lock.

use super::layout::{NodePlan, Plan};
use anyhow::{Context, Result, bail};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// The environment variable that names the state directory. The default is `/var/lib/sealane-clusters`.
pub const STATE_ENV_VAR: &str = "SEALANE_CLUSTERS";

/// The file that marks a directory as a test environment's state directory. It is also the environment's lock file.
pub(super) const MARKER_FILE: &str = ".sealane-clusters";

/// The content of `environment.json`, which is written once all clusters are ready.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EnvironmentRecord {
    pub(super) clusters: Vec<RunningCluster>,
}

/// A running cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RunningCluster {
    pub(super) plan: Plan,
    /// The init processes of the cluster's nodes, in node order.
    pub(super) inits: Vec<ProcessIdentity>,
}

impl RunningCluster {
    /// The cluster's nodes with their init processes.
    pub(super) fn nodes(&self) -> impl Iterator<Item = (NodePlan<'_>, ProcessIdentity)> {
        self.plan.nodes().zip(self.inits.iter().copied())
    }
}

/// A PID with its start time, to detect PID reuse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProcessIdentity {
    pub(super) pid: u32,
    start: u64,
}

impl ProcessIdentity {
    /// Identifies a running process.
    pub(super) fn of(pid: u32) -> Result<Self> {
        Ok(ProcessIdentity { pid, start: start_time(pid).with_context(|| format!("process {pid} is gone"))? })
    }

    pub(super) fn alive(self) -> bool {
        start_time(self.pid) == Some(self.start)
    }
}

/// A process's start time in ticks since boot, or `None` if it is dead.
fn start_time(pid: u32) -> Option<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // Parse `/proc/PID/stat` from its last `)`: the process name may contain any character, including spaces and
    // parentheses.
    let mut after = stat.get(stat.rfind(')')? + 2..)?.split(' ');
    let state = after.next()?;
    if state == "Z" { None } else { after.nth(18)?.parse().ok() }
}

/// The state directory of an environment. Environments in different directories are independent.
#[derive(Debug, Clone)]
pub struct EnvironmentDir(PathBuf);

impl EnvironmentDir {
    /// The directory in `SEALANE_CLUSTERS`, or the default.
    ///
    /// # Errors
    /// Fails in the same cases as [`EnvironmentDir::at`].
    pub fn from_env() -> Result<Self> {
        let folder = std::env::var_os(STATE_ENV_VAR).unwrap_or_else(|| "/var/lib/sealane-clusters".into());
        Self::at(Path::new(&folder))
    }

    /// Uses `folder` as the state directory. It need not exist yet.
    ///
    /// # Errors
    /// Fails if the path has characters that are special in a shell or a configuration file.
    pub fn at(folder: &Path) -> Result<Self> {
        // Normalize the path: a trailing slash would change the cgroup name.
        let folder: PathBuf =
            std::path::absolute(folder).context("no working directory")?.components().collect();
        let text = folder.to_str().with_context(|| format!("{} is no text", folder.display()))?;
        // Allow only plain characters, because the path is used unquoted in shell commands, and in TOML strings and Unix
        // socket paths.
        let plain = |c: char| c.is_ascii_alphanumeric() || "/-_.".contains(c);
        anyhow::ensure!(text.chars().all(plain), "the path {text} may have letters, digits and /-_. only");
        Ok(EnvironmentDir(folder))
    }

    /// The path of the state directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// A cluster's directory, which is also the directory of its first node.
    pub(super) fn cluster(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    pub(super) fn node(&self, node: NodePlan<'_>) -> PathBuf {
        self.0.join(node.name())
    }

    /// The file on which a node's network namespace is mounted.
    pub(super) fn network(&self, node: NodePlan<'_>) -> PathBuf {
        self.node(node).join("net")
    }

    /// The file on which the network namespace of the bridge between the clusters is mounted.
    pub(super) fn hub(&self) -> PathBuf {
        self.0.join("hub.net")
    }

    pub(super) fn kubeconfig(&self) -> PathBuf {
        self.0.join("kubeconfig")
    }

    /// The environment's cgroup name, derived from its path.
    pub(super) fn group(&self) -> String {
        let hash = sealane_trust::sha256(self.0.as_os_str().as_encoded_bytes());
        format!("sealane-clusters-{:02x}{:02x}{:02x}{:02x}", hash[0], hash[1], hash[2], hash[3])
    }

    /// Takes the lock for starting or stopping clusters. Rejects a non-empty directory without the marker file, because an
    /// environment's directory gets deleted.
    pub(super) fn lock(&self) -> Result<File> {
        let mut folder = std::fs::DirBuilder::new();
        folder.recursive(true).mode(0o700).create(&self.0).with_context(|| self.0.display().to_string())?;
        let path = self.0.join(MARKER_FILE);
        let foreign = !path.exists() && std::fs::read_dir(&self.0)?.next().is_some();
        anyhow::ensure!(
            !foreign,
            "{} has something in it that is not of test clusters: name an empty folder, or one that does not exist, in {STATE_ENV_VAR}",
            self.0.display()
        );
        let file = File::create(&path).with_context(|| format!("can not make {}", path.display()))?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(file),
            Err(Errno::WOULDBLOCK) => {
                bail!("another command brings the clusters of {} up or down", self.0.display())
            }
            Err(error) => Err(error).with_context(|| format!("can not lock {}", path.display())),
        }
    }

    /// Whether another process holds the lock.
    pub(super) fn is_locked(&self) -> Result<bool> {
        let path = self.0.join(MARKER_FILE);
        let file = match File::open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(false),
            Err(error) => return Err(error).with_context(|| path.display().to_string()),
        };
        match flock(&file, FlockOperation::NonBlockingLockShared) {
            Ok(()) => Ok(false),
            Err(Errno::WOULDBLOCK) => Ok(true),
            Err(error) => {
                Err(error).with_context(|| format!("can not look at the lock of {}", path.display()))
            }
        }
    }

    /// Reads `environment.json`, which exists only after all clusters have started.
    pub(super) fn record(&self) -> Result<Option<EnvironmentRecord>> {
        let path = self.0.join("environment.json");
        match std::fs::read(&path) {
            Ok(text) => serde_json::from_slice(&text).map(Some).with_context(|| path.display().to_string()),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| path.display().to_string()),
        }
    }

    pub(super) fn write(&self, record: &EnvironmentRecord) -> Result<()> {
        let path = self.0.join("environment.json");
        let unfinished = path.with_extension("new");
        std::fs::write(&unfinished, serde_json::to_vec_pretty(record)?)
            .and_then(|()| std::fs::rename(&unfinished, &path))
            .with_context(|| format!("can not write {}", path.display()))
    }
}

impl EnvironmentRecord {
    /// All nodes with their init processes.
    pub(super) fn nodes(&self) -> impl Iterator<Item = (NodePlan<'_>, ProcessIdentity)> {
        self.clusters.iter().flat_map(RunningCluster::nodes)
    }

    /// Whether all nodes are running.
    pub(super) fn is_alive(&self) -> bool {
        self.nodes().all(|(_, init)| init.alive())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, Instant};

    #[test]
    fn reused_pid_is_not_the_same_process() {
        let own = ProcessIdentity::of(std::process::id()).unwrap();
        assert!(own.alive() && own.start > 0);
        assert!(!ProcessIdentity { start: own.start + 1, ..own }.alive());
        assert!(ProcessIdentity::of(u32::MAX).is_err());
    }

    fn eventually(holds: impl Fn() -> bool) {
        let end = Instant::now() + Duration::from_secs(10);
        while !holds() {
            assert!(Instant::now() < end, "the lock is still held");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    #[test]
    fn two_folders_have_different_groups_and_one_lock_each() {
        let parent = tempfile::tempdir().unwrap();
        let folders = ["a", "b"].map(|name| EnvironmentDir(parent.path().join(name)));
        assert_ne!(folders[0].group(), folders[1].group());
        assert!(!folders[0].is_locked().unwrap(), "there is no lock yet");
        let lock = folders[0].lock().unwrap();
        assert!(folders[0].lock().unwrap_err().to_string().starts_with("another command brings"));
        assert!(folders[0].is_locked().unwrap() && !folders[1].is_locked().unwrap());
        folders[1].lock().unwrap();
        drop(lock);
        // Poll until the lock is free: a process forked by another test holds copies of this process's file descriptors, and
        // so the lock, until it execs.
        eventually(|| !folders[0].is_locked().unwrap());
        eventually(|| folders[0].lock().is_ok());
        assert_eq!(folders[0].record().unwrap(), None);
    }

    #[test]
    fn trailing_slash_names_the_same_directory() {
        let groups =
            ["/x/clusters", "/x/clusters/"].map(|path| EnvironmentDir::at(Path::new(path)).unwrap().group());
        assert_eq!(groups[0], groups[1]);
    }

    #[test]
    fn a_folder_of_somebody_else_is_refused_and_left_as_it_is() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("diary"), "mine").unwrap();
        let refused = EnvironmentDir(folder.path().to_owned()).lock().unwrap_err().to_string();
        assert!(refused.contains("is not of test clusters"), "{refused}");
        let left: Vec<_> =
            std::fs::read_dir(folder.path()).unwrap().map(|e| e.unwrap().file_name()).collect();
        assert_eq!(left, ["diary"]);
    }
}
