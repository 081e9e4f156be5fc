//! Saves and loads the probe targets that answered, in the state directory.

use super::{Memories, Memory};
use sealane_agent_identity::state_dir::{StateDir, StateError, read_json, write_json};
use sealane_core::name::{ClusterName, NameError};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// What is kept of a cluster that the agent asks itstate.
#[derive(Deserialize)]
#[serde(untagged)]
enum AnsweredFile {
    Known(Memory),
    /// The legacy format of version 0647be0: the addresses that responded.
    Addresses(Vec<SocketAddr>),
}

impl From<AnsweredFile> for Memory {
    fn from(file: AnsweredFile) -> Self {
        match file {
            AnsweredFile::Known(memory) => memory,
            AnsweredFile::Addresses(addresses) => Memory::of_addresses(&addresses),
        }
    }
}

/// The probe histories of the clusters that the agent probes itself; `None` before the first probe.
///
/// # Errors
/// When the file is there and can not be read.
pub(super) fn answered(state: &StateDir) -> Result<Option<Memories>, StateError> {
    let path = state.answered_path();
    let Some(file) = read_json::<BTreeMap<String, AnsweredFile>>(&path)? else { return Ok(None) };
    let named = file.into_iter().map(|(name, known)| Ok((ClusterName::parse(&name)?, Memory::from(known))));
    let known: Result<Memories, NameError> = named.collect();
    known.map(Some).map_err(|e| StateError::Damaged { path, reason: e.to_string() })
}

/// Stores the probe histories.
///
/// # Errors
/// When it can not be written.
pub(super) fn set_answered(state: &StateDir, known: &Memories) -> Result<(), StateError> {
    let file: BTreeMap<&str, &Memory> = known.iter().map(|(name, known)| (name.as_str(), known)).collect();
    write_json(&state.answered_path(), &file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_answered_is_known_again_also_where_only_addresses_were_kept() {
        let directory = tempfile::tempdir().unwrap();
        let state = StateDir::create(directory.path()).unwrap();
        assert_eq!(answered(&state).unwrap(), None);
        std::fs::write(state.answered_path(), r#"{"west": ["10.0.0.1:3306"], "edge": []}"#).unwrap();
        let known = Memories::from([
            ("west".parse().unwrap(), Memory::of_addresses(&["10.0.0.1:3306".parse().unwrap()])),
            ("edge".parse().unwrap(), Memory::default()),
        ]);
        assert_eq!(answered(&state).unwrap().as_ref(), Some(&known));
        set_answered(&state, &known).unwrap();
        assert_eq!(answered(&state).unwrap(), Some(known));
    }
}
