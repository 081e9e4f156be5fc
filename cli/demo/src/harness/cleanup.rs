//! A child process that waits for its parent to exit, and removes the run's directory if the run could not.

use super::run_dir::remove_dead;
use anyhow::{Context, Result};
use std::io::Read;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};

/// The running cleanup process. Dropping this value stops it.
#[derive(Debug)]
pub struct CleanupGuard {
    child: Child,
    // The pipe to the cleanup process's standard input. The kernel closes it when this process dies for any reason, which
    // starts the cleanup.
    stdin_pipe: Option<ChildStdin>,
}

impl CleanupGuard {
    /// Starts the cleanup process, which removes the run's temporary directory after this process has exited.
    ///
    /// # Errors
    /// Fails if the child cannot be started.
    pub fn start(binary: &Path, directory: &Path) -> Result<Self> {
        let mut child = Command::new(binary)
            .arg("guard")
            .arg(directory)
            .env_remove(super::process::DIE_WITH_PARENT)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            // Use a separate process group, so that Ctrl-C does not kill the cleanup process.
            .process_group(0)
            .spawn()
            .with_context(|| {
                format!("cannot start {} to remove the directory at the end", binary.display())
            })?;
        let stdin_pipe = child.stdin.take();
        Ok(CleanupGuard { child, stdin_pipe })
    }
}

impl Drop for CleanupGuard {
    fn drop(&mut self) {
        drop(self.stdin_pipe.take());
        let _ = self.child.wait();
    }
}

/// The cleanup process's main function: waits for EOF on standard input, then removes the run's temporary directory if it is
/// still there.
///
/// # Errors
/// Fails if the path is not a run's directory, or it cannot be removed.
pub fn wait_and_clean_up(directory: &Path) -> Result<()> {
    let mut ignored = Vec::new();
    // The parent process never writes to standard input, so this read blocks until the parent closes the pipe or dies.
    std::io::stdin()
        .lock()
        .take(1)
        .read_to_end(&mut ignored)
        .context("cannot wait for the end of the run")?;
    remove_dead(directory)
}
