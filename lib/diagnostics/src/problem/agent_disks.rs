//! Problems with the disks that hold the agents' state directories.

use super::context::DiagnosisContext;
use super::formatting::quote_untrusted;
use super::{AffectedObject, Code, Problem, ProblemSeverity};
use sealane_core::diagnostics::summary::AgentDisk;
use sealane_core::name::ClusterName;

/// A disk with this much free space is never low. An agent often shares a large disk, and stores little.
const AMPLE_FREE_DISK_BYTES: u64 = 256 << 20;

/// One problem for each cluster, about the replica whose disk is worst.
pub(super) fn find(context: &DiagnosisContext<'_>) -> Vec<Problem> {
    let problems = context.summaries().filter_map(|(cluster, summary, _)| {
        let faulty = summary.agent_disks.iter().filter(|disk| disk.write_error.is_some() || is_low(disk));
        let worst = faulty.min_by_key(|disk| (disk.write_error.is_none(), disk.free_bytes))?;
        Some(problem(&cluster.name, worst))
    });
    problems.collect()
}

fn is_low(disk: &AgentDisk) -> bool {
    disk.free_bytes < (disk.size_bytes / 10).min(AMPLE_FREE_DISK_BYTES)
}

fn problem(cluster: &ClusterName, disk: &AgentDisk) -> Problem {
    let agent = match disk.replica.as_str() {
        "" => format!("the agent of {cluster}"),
        replica => format!("the agent {} of {cluster}", quote_untrusted(replica)),
    };
    // On Kubernetes, the API server stores the imports' addresses and the agent's certificate.
    let effect = match disk.replica.is_empty() {
        true => {
            "new imports get no address, the agent's certificate is not renewed, and it saves no changes for its next start"
        }
        false => "the agent saves no changes for its next start",
    };
    let (code, message, affects) = match &disk.write_error {
        Some(error) => (
            Code::AgentDiskFull,
            format!("{agent} cannot write to its state directory: {}", quote_untrusted(error)),
            format!("{cluster}: {effect}"),
        ),
        None => (
            Code::AgentDiskLow,
            format!(
                "the disk of {agent} has {} MiB of {} MiB left",
                disk.free_bytes >> 20,
                disk.size_bytes >> 20
            ),
            format!("none yet; once it is full, {effect}"),
        ),
    };
    Problem {
        code,
        severity: ProblemSeverity::Warning,
        subject: AffectedObject::Cluster(cluster.clone()),
        since: None,
        affected_services: Default::default(),
        affects,
        message,
        next_step: "free up space on the disk of the agent's `--dir`: the agent needs no restart".to_owned(),
    }
}
