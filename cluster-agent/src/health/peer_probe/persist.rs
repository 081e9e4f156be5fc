//! Saves and loads the probe targets that answered, in the state directory.

use super::{ProbeHistories, ProbeHistory};
use sealane_agent_identity::state_dir::{StateDir, StateError, read_json, write_json};
use sealane_core::name::{ClusterName, NameError};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The stored probe history of one cluster.
#[derive(Deserialize)]
#[serde(untagged)]
enum ProbeHistoryFile {
    Known(ProbeHistory),
    /// The legacy format of version 0647be0: the addresses that responded.
    Addresses(Vec<SocketAddr>),
}

impl From<ProbeHistoryFile> for ProbeHistory {
    fn from(file: ProbeHistoryFile) -> Self {
        match file {
            ProbeHistoryFile::Known(memory) => memory,
            ProbeHistoryFile::Addresses(addresses) => ProbeHistory::of_addresses(&addresses),
        }
    }
}

/// The probe histories of the clusters that the agent probes itself; `None` before the first probe.
///
/// # Errors
/// Fails if the file exists but cannot be read.
pub(super) fn load_histories(state: &StateDir) -> Result<Option<ProbeHistories>, StateError> {
    let path = state.probe_history_path();
    let Some(file) = read_json::<BTreeMap<String, ProbeHistoryFile>>(&path)? else { return Ok(None) };
    let named =
        file.into_iter().map(|(name, history)| Ok((ClusterName::parse(&name)?, ProbeHistory::from(history))));
    let history: Result<ProbeHistories, NameError> = named.collect();
    history.map(Some).map_err(|e| StateError::Damaged { path, reason: e.to_string() })
}

/// Stores the probe histories.
///
/// # Errors
/// Fails if the file cannot be written.
pub(super) fn store_histories(state: &StateDir, histories: &ProbeHistories) -> Result<(), StateError> {
    let file: BTreeMap<&str, &ProbeHistory> =
        histories.iter().map(|(name, histories)| (name.as_str(), histories)).collect();
    write_json(&state.probe_history_path(), &file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_history_is_read_in_current_and_legacy_format() {
        let directory = tempfile::tempdir().unwrap();
        let state = StateDir::create(directory.path()).unwrap();
        assert_eq!(load_histories(&state).unwrap(), None);
        std::fs::write(state.probe_history_path(), r#"{"west": ["10.0.0.1:3306"], "edge": []}"#).unwrap();
        let histories = ProbeHistories::from([
            ("west".parse().unwrap(), ProbeHistory::of_addresses(&["10.0.0.1:3306".parse().unwrap()])),
            ("edge".parse().unwrap(), ProbeHistory::default()),
        ]);
        assert_eq!(load_histories(&state).unwrap().as_ref(), Some(&histories));
        store_histories(&state, &histories).unwrap();
        assert_eq!(load_histories(&state).unwrap(), Some(histories));
    }
}
