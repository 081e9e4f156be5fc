//! Fault injection: kills, freezes, resumes or restarts one program or a whole cluster, and reboots a node.

use super::cgroup::EnvironmentCgroups;
use super::node::StartingNode;
use super::node::daemon::NodeDaemon;
use super::{Environment, RunningCluster};
use crate::WAIT_TIMEOUT;
use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use sealane_demo::harness::wait::until_true;
use std::path::PathBuf;

impl Environment {
    /// Sends a signal to every process of a cluster, including its pods. Returns their number.
    ///
    /// `KILL` simulates a power loss, which lasts until all clusters are taken down. `STOP` freezes the cluster until
    /// `CONT`.
    ///
    /// # Errors
    /// Fails if there is no such cluster, or a process cannot be signalled.
    pub fn signal(&self, cluster: &str, signal: Signal) -> Result<usize> {
        send(self.processes(cluster)?, signal)
    }

    /// Sends a signal to one program of a cluster, on each node that it runs on: `kube-apiserver`, `etcd`, `kubelet`.
    ///
    /// # Errors
    /// Fails if there is no such cluster, or the program is not running.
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
    /// Fails if there is no such cluster or process.
    pub fn kill_one(&self, cluster: &str, argument: &str) -> Result<()> {
        let found = self.processes(cluster)?.into_iter().find(|pid| has_argument(*pid, argument));
        let found = found.with_context(|| format!("nothing runs with {argument} in {cluster}"))?;
        let sent = send(vec![found], Signal::KILL)?;
        ensure!(sent == 1, "it ended by itself");
        Ok(())
    }

    /// Restarts a cluster's program that has exited or is exiting, with its original command line.
    ///
    /// # Errors
    /// Fails if there is no such cluster or program, or it keeps running.
    pub async fn restart(&self, cluster: &str, program: &str) -> Result<()> {
        until_true(&format!("{program} of {cluster} ends"), WAIT_TIMEOUT, async || {
            Ok(!self.processes(cluster)?.into_iter().any(|pid| runs(pid, program)))
        })
        .await?;
        let nodes = self.cluster(cluster)?.plan.nodes().map(|node| self.state_dir.node(node));
        let started: Vec<PathBuf> = nodes.filter(|node| NodeDaemon::was_started(node, program)).collect();
        ensure!(!started.is_empty(), "no {program} was started in {cluster}");
        started.iter().try_for_each(|node| NodeDaemon::restart(node, program).map(drop))
    }

    /// Reboots a node as a power loss does: every process is killed, and `/run` and the cgroups are lost. Its disk and its address stay.
    ///
    /// # Errors
    /// Fails if there is no such node, if it has a control plane, or if it does not start.
    pub async fn reboot(&mut self, name: &str) -> Result<()> {
        let groups = EnvironmentCgroups::of(&self.state_dir.group())?;
        let has_node = |cluster: &&mut RunningCluster| cluster.plan.nodes().any(|node| node.name() == name);
        let cluster = self
            .record
            .clusters
            .iter_mut()
            .find(has_node)
            .with_context(|| format!("there is no node {name}"))?;
        let found =
            cluster.plan.nodes().zip(&mut cluster.inits).skip(1).find(|(node, _)| node.name() == name);
        let (plan, init) =
            found.with_context(|| format!("{name} runs the control plane: reboot a node of --worker"))?;
        until_true(&format!("{name} is off"), WAIT_TIMEOUT, async || {
            Ok(send(groups.processes_on(plan).into_iter().collect(), Signal::KILL)? == 0
                && groups.remove_node(plan))
        })
        .await?;
        let pki = self.state_dir.cluster(&plan.cluster.name).join("pki");
        let mut node = StartingNode::make(&self.state_dir, &groups, plan, &pki)?;
        *init = node.boot().await?;
        node.start_kubelet_and_proxy().await?;
        drop(node);
        self.state_dir.write(&self.record)
    }

    /// The IDs of all processes of a cluster, including its pods.
    pub(super) fn processes(&self, cluster: &str) -> Result<Vec<i32>> {
        let RunningCluster { plan, .. } = self.cluster(cluster)?;
        Ok(EnvironmentCgroups::of(&self.state_dir.group())?.processes_of(&plan.name).into_iter().collect())
    }
}

/// Whether the process's executable is `program` itself, and not a wrapper that waits for it.
fn runs(pid: i32, program: &str) -> bool {
    let path = std::fs::read_link(format!("/proc/{pid}/exe"));
    path.is_ok_and(|path| path.file_name().is_some_and(|name| name == program))
}

/// Whether `argument` is on the process's command line.
pub(super) fn has_argument(pid: i32, argument: &str) -> bool {
    let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    line.split(|byte| *byte == 0).any(|arg| arg == argument.as_bytes())
}

fn send(pids: Vec<i32>, signal: Signal) -> Result<usize> {
    let mut sent = 0;
    for pid in pids.into_iter().filter_map(Pid::from_raw) {
        match kill_process(pid, signal) {
            Ok(()) => sent += 1,
            // Ignore `ESRCH`: the process has already exited.
            Err(rustix::io::Errno::SRCH) => {}
            Err(error) => return Err(error).with_context(|| format!("can not signal {pid:?}")),
        }
    }
    Ok(sent)
}
