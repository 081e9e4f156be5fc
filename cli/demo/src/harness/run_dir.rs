//! The temporary directory of a local run: private, locked during the run, and removed afterwards.
//!
//! A killed run leaves its directory behind, but releases its lock. The run's cleanup process then removes the directory. If
//! that process was killed too, the next run in the same parent directory does.
//!
//! Invariant: a process that removes a directory holds the directory's lock until the directory is gone. So once a run has
//! locked a directory that still exists, no other process removes it.

use anyhow::{Context, Result, bail, ensure};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use std::fs::File;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const DIRECTORY_PREFIX: &str = "sealane-local-";
const LOCK_FILE: &str = ".lock";
/// How long the remaining processes of a dead run may still write to its directory.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of attempts to create a run directory. An attempt fails if another run sees the new lock file before
/// it is locked, and removes the directory as abandoned.
const MAX_ATTEMPTS: usize = 100;

/// The locked temporary directory of a local run.
#[derive(Debug)]
pub struct RunDirectory {
    path: PathBuf,
    _lock: File,
}

impl RunDirectory {
    /// Creates a run directory in `parent`, creating `parent` if needed, and removes the directories of dead runs from
    /// `parent`.
    ///
    /// # Errors
    /// Fails if the directory cannot be created or locked.
    pub fn create(parent: &Path) -> Result<Self> {
        std::fs::create_dir_all(parent).with_context(|| format!("cannot create {}", parent.display()))?;
        sweep(parent);
        for _ in 0..MAX_ATTEMPTS {
            let suffix = sealane_trust::random::<4>().context("cannot generate a random directory name")?;
            let path = parent.join(format!("{DIRECTORY_PREFIX}{:08x}", u32::from_be_bytes(suffix)));
            std::fs::DirBuilder::new()
                .mode(0o700)
                .create(&path)
                .with_context(|| format!("cannot create {}", path.display()))?;
            let lock = claim(&path).with_context(|| format!("cannot lock {}", path.display()))?;
            if let Some(lock) = lock {
                return Ok(RunDirectory { path, _lock: lock });
            }
        }
        bail!(
            "other runs removed {MAX_ATTEMPTS} new directories in {} before they were locked",
            parent.display()
        )
    }

    /// The directory's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for RunDirectory {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.path) {
            tracing::warn!(path = %self.path.display(), %error, "cannot remove the run directory");
        }
    }
}

/// Locks a newly created run directory; `None` if another demo or test run considered it abandoned and is removing it.
fn claim(directory: &Path) -> Result<Option<File>> {
    let lock = File::create(directory.join(LOCK_FILE))?;
    match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
        Err(Errno::WOULDBLOCK) => Ok(None),
        Err(error) => Err(error.into()),
        // If the lock file has no links left, another run has removed the directory, so the lock is useless.
        Ok(()) => Ok((lock.metadata()?.nlink() > 0).then_some(lock)),
    }
}

/// Removes the directories of runs that no longer hold their lock.
fn sweep(parent: &Path) {
    let Ok(entries) = std::fs::read_dir(parent) else { return };
    for entry in entries.flatten().filter(|entry| is_run_directory(&entry.path())) {
        if let Some(_lock) = lock_of_dead(&entry.path()) {
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
}

/// Removes the temporary directory of a demo or test run that has exited or is exiting, unless the run removed it itself.
///
/// # Errors
/// Fails if the path is not a run's directory, the run is alive, or the removal fails.
pub fn remove_dead(directory: &Path) -> Result<()> {
    ensure!(is_run_directory(directory), "{} is not the directory of a local run", directory.display());
    let end = Instant::now() + REMOVAL_TIMEOUT;
    while directory.exists() {
        // Retry the removal: the run's child processes die after the run itself, and one may still write to the directory.
        if let Some(_lock) = lock_of_dead(directory)
            && std::fs::remove_dir_all(directory).is_ok()
        {
            return Ok(());
        }
        ensure!(Instant::now() < end, "{} is in use, or cannot be removed", directory.display());
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

fn is_run_directory(directory: &Path) -> bool {
    directory.file_name().is_some_and(|name| name.to_string_lossy().starts_with(DIRECTORY_PREFIX))
}

/// Locks the temporary directory of a run that has exited. The caller must hold the lock until the directory is removed.
fn lock_of_dead(directory: &Path) -> Option<File> {
    // Skip a directory without a lock file: it is being created or removed, or does not belong to a run.
    let lock = File::open(directory.join(LOCK_FILE)).ok()?;
    flock(&lock, FlockOperation::NonBlockingLockExclusive).ok()?;
    Some(lock)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn live_run_directory_stays_and_dead_one_is_swept() {
        let parent = tempfile::tempdir().unwrap();
        let living = RunDirectory::create(parent.path()).unwrap();
        let dead = parent.path().join(format!("{DIRECTORY_PREFIX}00000000"));
        std::fs::create_dir(&dead).unwrap();
        std::fs::write(dead.join(LOCK_FILE), "").unwrap();
        std::fs::write(dead.join("key.pem"), "x").unwrap();
        let other = parent.path().join("other");
        std::fs::create_dir(&other).unwrap();

        assert!(remove_dead(&other).is_err());

        let next = RunDirectory::create(parent.path()).unwrap();
        assert!(living.path().exists() && next.path().exists() && other.exists());
        assert!(!dead.exists());

        let gone = next.path().to_owned();
        drop(next);
        assert!(!gone.exists());
    }

    #[test]
    fn runs_that_start_together_remove_no_directory_of_each_other() {
        let parent = tempfile::tempdir().unwrap();
        let run = || {
            for _ in 0..100 {
                let directory = RunDirectory::create(parent.path()).unwrap();
                std::fs::write(directory.path().join("key.pem"), "x").unwrap();
            }
        };
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(run);
            }
        });
        assert_eq!(std::fs::read_dir(parent.path()).unwrap().count(), 0);
    }
}
