//! A process's holder identity in the Lease, and the predecessors that it knows to be dead.
//!
//! A killed process cannot release the Lease, so its successor would wait for the whole duration. But the holder of a state
//! directory's lock knows that all earlier holders are dead, with their connections. This holds only within one boot of one
//! kernel: entries from another machine prove nothing.

use sealane_agent_identity::state_dir::{StateDir, read_json, write_json};
use sealane_agent_k8s::leader_election::HolderIdentity;
use serde::{Deserialize, Serialize};

/// The kernel's ID of the current boot.
const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";
/// How many earlier agent processes of this state directory are remembered. One of them holds the leader election Lease,
/// unless all of them died before acquiring it.
const MAX_PREDECESSORS: usize = 16;

/// The processes that used a state directory since boot, as stored in it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct ProcessHistory {
    boot: String,
    names: Vec<String>,
}

/// Generates and records a Lease holder name for this process, which must hold the state directory's lock.
pub(super) fn take(state: &StateDir, replica: &str) -> HolderIdentity {
    let boot = std::fs::read_to_string(BOOT_ID_PATH).map(|boot| boot.trim().to_owned()).unwrap_or_default();
    // Ignore an unreadable record of earlier agent processes: it is rewritten, and no earlier Lease holder counts as dead.
    let stored = read_json(&state.processes_path()).ok().flatten();
    let name = HolderIdentity {
        own: format!("{replica}_{:08x}", rand::random::<u32>()),
        dead_predecessors: dead_predecessors(stored, &boot),
    };
    let mut names = name.dead_predecessors.clone();
    names.push(name.own.clone());
    if let Err(error) = write_json(&state.processes_path(), &ProcessHistory { boot, names: last(names) }) {
        tracing::warn!(%error, "cannot save the Lease holder name: if this process is killed, the next one waits for the Lease to expire");
    }
    name
}

/// The stored processes that are certainly dead: those of the current boot.
fn dead_predecessors(stored: Option<ProcessHistory>, boot: &str) -> Vec<String> {
    match stored {
        Some(stored) if !boot.is_empty() && stored.boot == boot => last(stored.names),
        _ => Vec::new(),
    }
}

fn last(mut names: Vec<String>) -> Vec<String> {
    names.drain(..names.len().saturating_sub(MAX_PREDECESSORS));
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn predecessors_count_only_within_one_boot() {
        let stored =
            |boot: &str| Some(ProcessHistory { boot: boot.to_owned(), names: vec!["a_1".to_owned()] });
        assert_eq!(dead_predecessors(stored("x"), "x"), ["a_1"]);
        assert_eq!(
            [
                dead_predecessors(stored("x"), "y"),
                dead_predecessors(stored(""), ""),
                dead_predecessors(None, "x")
            ],
            [const { Vec::<String>::new() }; 3]
        );
        let many = (0..20).map(|n| n.to_string()).collect::<Vec<_>>();
        assert_eq!(last(many.clone()), many[4..]);
    }

    #[test]
    fn a_process_gets_a_name_although_it_cannot_be_saved() {
        let directory = tempfile::tempdir().unwrap();
        let name = take(&StateDir::at(&directory.path().join("missing")), "agent-0");
        assert!(name.own.starts_with("agent-0_") && name.dead_predecessors.is_empty());
    }

    #[test]
    fn each_process_has_unique_name_and_knows_its_predecessors() {
        let directory = tempfile::tempdir().unwrap();
        let state = StateDir::create(directory.path()).unwrap();
        let first = take(&state, "agent-0");
        let second = take(&state, "agent-0");
        let third = take(&state, "agent-0");
        assert!(first.own.starts_with("agent-0_") && first.own != second.own);
        assert!(first.dead_predecessors.is_empty());
        assert_eq!(third.dead_predecessors, [first.own, second.own]);
    }
}
