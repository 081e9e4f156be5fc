//! Runs a program under callgrind, and reads the instruction counts of its running processes.

use anyhow::{Context, Result, ensure};
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;
use tokio::process::Command;

/// The timeout for a process to write its profile.
const DUMP_TIMEOUT: Duration = Duration::from_secs(60);

/// Keeps the process ID, which names the folder of that process's profiles. The start-up is not instrumented, because the
/// proxy's timeouts would expire.
const WRAPPER_SCRIPT: &str = r#"#!/bin/sh
folder="${0%/*}"
mkdir "$folder/$$"
exec valgrind --quiet --tool=callgrind --instr-atstart=no \
  --vgdb-prefix="$folder/vgdb" --callgrind-out-file="$folder/$$/profile" "$folder/program" "$@"
"#;

/// A program that runs under callgrind.
#[derive(Debug)]
pub(super) struct Callgrind {
    folder: TempDir,
}

impl Callgrind {
    /// Wraps the program at this absolute path.
    pub(super) fn wrap(program: &Path) -> Result<Self> {
        let callgrind = Callgrind { folder: tempfile::tempdir()? };
        symlink(program, callgrind.folder.path().join("program"))?;
        fs::write(callgrind.program(), WRAPPER_SCRIPT)?;
        fs::set_permissions(callgrind.program(), Permissions::from_mode(0o755))?;
        Ok(callgrind)
    }

    /// The program to start instead of the wrapped one.
    pub(super) fn program(&self) -> PathBuf {
        self.folder.path().join("wrapper")
    }

    /// The instructions of all threads of a process since the previous call. The first call starts the counting.
    pub(super) async fn take_count(&self, process: u32) -> Result<u64> {
        let mut vgdb = Command::new("vgdb");
        vgdb.arg(format!("--vgdb-prefix={}/vgdb", self.folder.path().display()));
        vgdb.arg(format!("--pid={process}")).args(["instrumentation", "on", "-c", "dump"]).kill_on_drop(true);
        let output = tokio::time::timeout(DUMP_TIMEOUT, vgdb.output()).await;
        let output = output.context("vgdb timed out")?.context("cannot run vgdb")?;
        ensure!(output.status.success(), "vgdb failed: {}", String::from_utf8_lossy(&output.stderr).trim());
        // A dump is `profile.NUMBER`. `profile` stays empty until the process exits.
        let files = fs::read_dir(self.folder.path().join(process.to_string()))?;
        let dump = files.flatten().map(|file| file.path()).find(|path| path.extension().is_some());
        let dump = dump.context("callgrind wrote no profile")?;
        let count = total(&fs::read_to_string(&dump)?).context("callgrind's profile has no total")?;
        fs::remove_file(dump)?;
        Ok(count)
    }
}

/// The total of a profile's first event, which is executed instructions. An incomplete profile has none.
fn total(profile: &str) -> Option<u64> {
    profile
        .lines()
        .rev()
        .find_map(|line| line.strip_prefix("totals:"))?
        .split_whitespace()
        .next()?
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_profile_has_a_total() {
        let start = "events: Ir\nsummary: 40\n\nfn=(1) main\n0 42\n";
        assert_eq!([total(start), total(&format!("{start}\ntotals: 42\n"))], [None, Some(42)]);
    }
}
