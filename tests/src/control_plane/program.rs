//! A restartable third-party program that is killed when this process dies.

use crate::kubernetes::GOGC_ENV;
use anyhow::Result;
use sealane_demo::harness::{ChildProcess, ProcessLauncher};
use std::path::{Path, PathBuf};

/// A program with its arguments, and its process while it runs.
#[derive(Debug)]
pub(super) struct RestartableProgram {
    name: String,
    launcher: ProcessLauncher,
    words: Vec<String>,
    running: Option<ChildProcess>,
}

impl RestartableProgram {
    pub(super) fn new(logs: &Path, name: String, binary: PathBuf, words: Vec<String>) -> Self {
        // Third-party programs do not exit with their parent, so `setpriv` (from util-linux) sets a parent-death signal.
        let launcher = ProcessLauncher::new("setpriv".into(), logs.to_owned(), "off");
        let garbage = format!("{}={}", GOGC_ENV.0, GOGC_ENV.1);
        let bound = ["--pdeathsig", "KILL", "--", "env", &garbage].map(str::to_owned).into_iter();
        let words = bound.chain([binary.display().to_string()]).chain(words).collect();
        RestartableProgram { name, launcher, words, running: None }
    }

    pub(super) fn start(&mut self) -> Result<()> {
        self.running = Some(self.launcher.start(&self.name, &self.words)?);
        Ok(())
    }

    pub(super) fn process(&self) -> Option<&ChildProcess> {
        self.running.as_ref()
    }

    pub(super) fn kill(&mut self) {
        self.running = None;
    }

    /// The exit status and log tail, if the program has exited.
    pub(super) fn exit_report(&mut self) -> Option<String> {
        let status = self.running.as_mut()?.exit_status()?;
        Some(format!("{} ended ({status}):\n{}", self.name, self.tail()))
    }

    /// The last lines of the program's output.
    pub(super) fn tail(&self) -> String {
        let output = self.running.as_ref().map(ChildProcess::log_text).unwrap_or_default();
        let lines: Vec<&str> = output.lines().collect();
        format!("{}:\n{}", self.name, lines[lines.len().saturating_sub(10)..].join("\n"))
    }
}
