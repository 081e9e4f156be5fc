//! A pod's files: its grant, which only its workers can read, and a state directory for each worker.

use anyhow::{Context, Result};
use sealane_runtime::file::{self, FileAccess};
use std::fs::{DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

const PODS_DIRECTORY: &str = "pods";
const CAPTURED_MARKER: &str = "captured";
const SANDBOX_MOUNT_FILE: &str = "sandbox-mount";
/// The workers' UIDs are far above those of images, and of the kubelet's user namespaces.
const WORKER_UID_BASE: u32 = 0x6000_0000;
const WORKER_UID_COUNT: u32 = 0x1fff_ffff;

/// The UID and GID of a pod's workers. All supervisors compute the same, so that one capture rule exempts the old and the new
/// worker during an upgrade. It is a hash, so that a process that outlives its pod does not get the next pod's files.
pub(crate) fn worker_uid(pod_uid: &str) -> u32 {
    let [a, b, c, d, ..] = sealane_trust::sha256(pod_uid.as_bytes());
    WORKER_UID_BASE + u32::from_be_bytes([a, b, c, d]) % WORKER_UID_COUNT
}

#[derive(Debug)]
pub(crate) struct PodDir {
    pub(crate) path: PathBuf,
    worker_uid: u32,
    grant: String,
}

impl PodDir {
    /// Opens the directory, with the state that an earlier run of the supervisor left in it.
    pub(crate) fn open(root: &Path, pod_uid: &str) -> Result<Self> {
        let (path, worker_uid) = (root.join(PODS_DIRECTORY).join(pod_uid), worker_uid(pod_uid));
        DirBuilder::new()
            .recursive(true)
            .mode(0o711)
            .create(&path)
            .and_then(|()| chown(&path, None, Some(worker_uid)))
            .and_then(|()| std::fs::set_permissions(&path, Permissions::from_mode(0o750)))
            .with_context(|| format!("cannot create {}", path.display()))?;
        Ok(PodDir { path, worker_uid, grant: String::new() })
    }

    pub(crate) fn grant_file(&self) -> PathBuf {
        self.path.join("grant")
    }

    pub(crate) fn write_grant(&mut self, grant: &str) -> Result<()> {
        if !grant.is_empty() && grant != self.grant {
            file::write(&self.grant_file(), grant.as_bytes(), FileAccess::Public)?;
            grant.clone_into(&mut self.grant);
        }
        Ok(())
    }

    /// Records that the pod has capture rules, for the supervisor's next run.
    pub(crate) fn mark_captured(&self) -> Result<()> {
        std::fs::write(self.path.join(CAPTURED_MARKER), "").context("cannot write to the state directory")
    }

    /// Records where the pod's network namespace is mounted, so that the supervisor's next run needs no process to find it.
    pub(crate) fn save_sandbox_mount(&self, mount: &str) -> Result<()> {
        std::fs::write(self.path.join(SANDBOX_MOUNT_FILE), mount)
            .context("cannot write to the state directory")
    }

    pub(crate) fn is_marked_captured(&self) -> bool {
        self.path.join(CAPTURED_MARKER).exists()
    }

    /// The state directory for a new worker. It is that of the latest worker, so that a restart needs no agent, unless that one
    /// still runs.
    pub(crate) fn state_dir(&self, is_in_use: impl Fn(&Path) -> bool) -> Result<PathBuf> {
        let path = |number: u32| self.path.join(number.to_string());
        let entries = std::fs::read_dir(&self.path)?.flatten();
        let numbers: Vec<u32> =
            entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
        let latest = numbers.iter().copied().max().unwrap_or(0);
        let chosen = path(latest + u32::from(is_in_use(&path(latest))));
        for unused in numbers.into_iter().map(path).filter(|old| *old != chosen && !is_in_use(old)) {
            std::fs::remove_dir_all(unused)?;
        }
        DirBuilder::new().recursive(true).mode(0o700).create(&chosen)?;
        chown(&chosen, Some(self.worker_uid), Some(self.worker_uid))?;
        Ok(chosen)
    }

    pub(crate) fn remove(&self) -> Result<()> {
        std::fs::remove_dir_all(&self.path).with_context(|| format!("cannot remove {}", self.path.display()))
    }
}

/// The path that [`PodDir::save_sandbox_mount`] recorded.
pub(crate) fn sandbox_mount(root: &Path, pod_uid: &str) -> Option<String> {
    std::fs::read_to_string(root.join(PODS_DIRECTORY).join(pod_uid).join(SANDBOX_MOUNT_FILE)).ok()
}

/// Removes the directories of all pods for which `is_kept` is false, and returns the mounts of their sandboxes.
pub(crate) fn remove_others(root: &Path, is_kept: impl Fn(&str) -> bool) -> std::io::Result<Vec<String>> {
    let mut mounts = Vec::new();
    for entry in std::fs::read_dir(root.join(PODS_DIRECTORY)).into_iter().flatten().flatten() {
        let uid = entry.file_name().to_string_lossy().into_owned();
        if !is_kept(&uid) {
            mounts.extend(sandbox_mount(root, &uid));
            std::fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(mounts)
}
