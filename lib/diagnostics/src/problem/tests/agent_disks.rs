//! The disks of agents.

use super::*;
use sealane_core::diagnostics::summary::AgentDisk;

fn disk(replica: &str, free_mib: u64, size_mib: u64) -> AgentDisk {
    AgentDisk {
        replica: replica.to_owned(),
        free_bytes: free_mib << 20,
        size_bytes: size_mib << 20,
        write_error: None,
    }
}

fn messages(disks: Vec<AgentDisk>) -> Vec<(Code, String)> {
    let mut fixture = DiagnosisFixture::shop();
    fixture.summary("west").agent_disks = disks;
    fixture.problems().into_iter().map(|problem| (problem.code, problem.message)).collect()
}

#[test]
fn a_disk_is_low_below_both_a_tenth_and_256_mib() {
    for (free_mib, size_mib) in [(256, 100_000), (100, 1_000), (0, 0)] {
        assert_eq!(messages(vec![disk("", free_mib, size_mib)]), [], "{free_mib} of {size_mib}");
    }
    let low = "the disk of the agent of west has 99 MiB of 1000 MiB left".to_owned();
    assert_eq!(messages(vec![disk("", 99, 1_000)]), [(Code::AgentDiskLow, low)]);
}

#[test]
fn a_replica_that_cannot_write_is_named_whatever_its_free_space() {
    let over_quota = AgentDisk { write_error: Some("over quota".to_owned()), ..disk("agent-1", 900, 1_000) };
    let full = "the agent agent-1 of west cannot write to its state directory: over quota".to_owned();
    assert_eq!(messages(vec![disk("agent-0", 1, 1_000), over_quota]), [(Code::AgentDiskFull, full)]);
}
