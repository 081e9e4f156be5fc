//! What may happen to a running cluster: a program of it, or all of it, is killed, frozen, continued, started again.

use super::cgroup::Groups;
use super::node::daemon::Daemon;
use super::{Environment, Running};
use crate::PATIENCE;
use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use sealane_demo::harness::wait::until_true;
use std::path::PathBuf;

impl Environment {
    /// Sends a signal to every process of a cluster, its pods' too; how many there were.
    ///
    /// `KILL` is a cluster that lost power: it stays so until all are taken down. `STOP` is one that hangs, until `CONT`.
    ///
    /// # Errors
    /// When there is no such cluster, or a process can not be signalled.
    pub fn signal(&self, cluster: &str, signal: Signal) -> Result<usize> {
        send(self.processes(cluster)?, signal)
    }

    /// Sends a signal to one program of a cluster, on each node that it runs on: `kube-apiserver`, `etcd`, `kubelet`.
    ///
    /// # Errors
    /// When there is no such cluster, or the program does not run in it.
    pub fn signal_program(&self, cluster: &str, program: &str, signal: Signal) -> Result<()> {
        let mut found = self.processes(cluster)?;
        found.retain(|pid| runs(*pid, program));
        let sent = send(found, signal)?;
        ensure!(sent > 0, "{program} does not run in {cluster}");
        Ok(())
    }

    /// Kills one process of a cluster that was started with this argument, as a crash does.
    ///
    /// # Errors
    /// When there is no such cluster or process.
    pub fn kill_one(&self, cluster: &str, argument: &str) -> Result<()> {
        let found = self.processes(cluster)?.into_iter().find(|pid| was_told(*pid, argument));
        let found = found.with_context(|| format!("nothing runs with {argument} in {cluster}"))?;
        let sent = send(vec![found], Signal::KILL)?;
        ensure!(sent == 1, "it ended by itself");
        Ok(())
    }

    /// Starts a program of a cluster again that has ended or is about to, as it was started first.
    ///
    /// # Errors
    /// When there is no such cluster or program, or it still runs.
    pub async fn restart(&self, cluster: &str, program: &str) -> Result<()> {
        until_true(&format!("{program} of {cluster} ends"), PATIENCE, async || {
            Ok(!self.processes(cluster)?.into_iter().any(|pid| runs(pid, program)))
        })
        .await?;
        let nodes = self.cluster(cluster)?.plan.nodes().map(|node| self.place.node(node));
        let started: Vec<PathBuf> = nodes.filter(|node| Daemon::was_started(node, program)).collect();
        ensure!(!started.is_empty(), "no {program} was started in {cluster}");
        started.iter().try_for_each(|node| Daemon::again(node, program).map(drop))
    }

    /// Every process of a cluster, its pods' too.
    pub(super) fn processes(&self, cluster: &str) -> Result<Vec<i32>> {
        let Running { plan, .. } = self.cluster(cluster)?;
        Ok(Groups::of(&self.place.group())?.processes_of(&plan.name).into_iter().collect())
    }
}

/// Whether this is the program itself, not a command that waits for it.
fn runs(pid: i32, program: &str) -> bool {
    let path = std::fs::read_link(format!("/proc/{pid}/exe"));
    path.is_ok_and(|path| path.file_name().is_some_and(|name| name == program))
}

/// Whether this is one of the process's arguments.
fn was_told(pid: i32, argument: &str) -> bool {
    let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    line.split(|byte| *byte == 0).any(|word| word == argument.as_bytes())
}

fn send(pids: Vec<i32>, signal: Signal) -> Result<usize> {
    let mut sent = 0;
    for pid in pids.into_iter().filter_map(Pid::from_raw) {
        match kill_process(pid, signal) {
            Ok(()) => sent += 1,
            // It ended meanwhile.
            Err(rustix::io::Errno::SRCH) => {}
            Err(error) => return Err(error).with_context(|| format!("can not signal {pid:?}")),
        }
    }
    Ok(sent)
}
