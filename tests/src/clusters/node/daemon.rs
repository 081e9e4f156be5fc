//! A daemon that outlives its parent: it runs in its own session and logs to a file.

use super::super::command::without_proxy;
use crate::kubernetes::GOGC_ENV;
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::fs::{File, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// A script that joins the node's cgroups before `exec`, so that no child process escapes them. The daemon's output goes to
/// a file, because a reader of a pipe shared with a daemon would wait forever.
const ENTER_CGROUPS_SCRIPT: &str =
    r#"for group in $GROUPS_TO_ENTER; do echo 0 >"$group"; done; unset GROUPS_TO_ENTER; exec "$@""#;

/// A running daemon. Dropping this value does not stop it.
#[derive(Debug)]
pub(in super::super) struct NodeDaemon {
    name: String,
    child: Child,
    log: PathBuf,
}

/// A daemon's command line and cgroups.
#[derive(Debug, Serialize, Deserialize)]
struct DaemonCommand {
    groups: String,
    command: Vec<String>,
}

impl NodeDaemon {
    /// Starts a daemon. Its log and its saved command line are in the node's folder.
    pub(in super::super) fn start(
        state: &Path,
        name: &str,
        groups: &[PathBuf],
        command: &[String],
    ) -> Result<Self> {
        let groups: Vec<String> = groups.iter().map(|group| group.display().to_string()).collect();
        let daemon_command = DaemonCommand { groups: groups.join(" "), command: command.to_vec() };
        std::fs::write(file(state, name), serde_json::to_vec(&daemon_command)?)
            .with_context(|| format!("can not keep the words of {name}"))?;
        Self::spawn(state, name, &daemon_command)
    }

    /// Whether a daemon of this name was ever started in the node.
    pub(in super::super) fn was_started(state: &Path, name: &str) -> bool {
        file(state, name).exists()
    }

    /// Restarts a daemon with its saved command line.
    pub(in super::super) fn restart(state: &Path, name: &str) -> Result<Self> {
        let saved =
            std::fs::read(file(state, name)).with_context(|| format!("no {name} was started here"))?;
        Self::spawn(state, name, &serde_json::from_slice(&saved)?)
    }

    fn spawn(state: &Path, name: &str, daemon_command: &DaemonCommand) -> Result<Self> {
        let log = state.join("logs").join(name).with_extension("log");
        let file = OpenOptions::new().create(true).append(true).open(&log);
        let file: File = file.with_context(|| format!("can not open {}", log.display()))?;
        let child = without_proxy(&mut Command::new("setsid"))
            .args(["sh", "-ec", ENTER_CGROUPS_SCRIPT, "sh"])
            .args(&daemon_command.command)
            .env("GROUPS_TO_ENTER", &daemon_command.groups)
            .env(GOGC_ENV.0, GOGC_ENV.1)
            .env_remove("KUBECONFIG")
            .stdin(Stdio::null())
            .stdout(file.try_clone().context("can not share the log")?)
            .stderr(file)
            .spawn()
            .with_context(|| format!("can not start {name}"))?;
        Ok(NodeDaemon { name: name.to_owned(), child, log })
    }

    pub(in super::super) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The daemon's exit status and the last lines of its log, if it has exited.
    pub(in super::super) fn exit_report(&mut self) -> Option<String> {
        let status = self.child.try_wait().ok().flatten()?;
        let log_text = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = log_text.lines().collect();
        let last = lines[lines.len().saturating_sub(15)..].join("\n");
        Some(format!("{} ended ({status}); the end of {}:\n{last}", self.name, self.log.display()))
    }
}

fn file(state: &Path, name: &str) -> PathBuf {
    state.join("daemons").join(name).with_extension("json")
}
