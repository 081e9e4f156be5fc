//! Saves the last configuration on disk, so that a restarted proxy can serve while its agent is down.
//!
//! The file holds a SHA-256 checksum of its remaining bytes, then two length-delimited messages: the agent's `ProxyWelcome`
//! and a full `ProxyDelta`. A damaged file is logged and ignored; it is never used in part.

use super::items::ConfigKey;
use prost::Message;
use sealane_proto::agent::v1::{ProxyDelta, ProxyItem, ProxyWelcome};
use sealane_runtime::file::{self, FileAccess};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

const SAVED_CONFIG_FILE: &str = "config.bin";
const MAX_FILE_SIZE: u64 = 256 * 1024 * 1024;

/// Reads and writes the saved configuration file.
#[derive(Debug, Clone)]
pub(crate) struct ConfigStore(PathBuf);

impl ConfigStore {
    /// Creates a store in an existing directory.
    pub(crate) fn new(directory: &Path) -> Self {
        ConfigStore(directory.join(SAVED_CONFIG_FILE))
    }

    /// Loads the saved configuration, if it is intact.
    pub(crate) fn load(&self) -> Option<(ProxyWelcome, ProxyDelta)> {
        if !self.0.exists() {
            return None;
        }
        let bytes = file::read_private(&self.0, MAX_FILE_SIZE)
            .inspect_err(|error| tracing::warn!(%error, "cannot read the saved configuration"))
            .ok()?;
        let loaded = decode(&bytes);
        if loaded.is_none() {
            tracing::warn!(path = %self.0.display(), "ignoring the saved configuration, because it is corrupt");
        }
        loaded
    }

    /// Saves the configuration. It blocks on fsync, so do not call it on a runtime worker.
    pub(crate) fn save(&self, welcome: &ProxyWelcome, delta: &ProxyDelta) {
        if let Err(error) = file::write(&self.0, &encode(welcome, delta), FileAccess::Private) {
            tracing::warn!(%error, "cannot save the configuration");
        }
    }
}

/// Builds a full `ProxyDelta` that contains all items.
pub(crate) fn full(
    version: u64,
    revision: sealane_core::time::Revision,
    items: &BTreeMap<ConfigKey, ProxyItem>,
) -> ProxyDelta {
    use sealane_proto::convert::Wire;
    ProxyDelta {
        version,
        revision: Some(revision.to_wire()),
        full: true,
        upserts: items.values().cloned().collect(),
        ..ProxyDelta::default()
    }
}

fn encode(welcome: &ProxyWelcome, delta: &ProxyDelta) -> Vec<u8> {
    let body = [welcome.encode_length_delimited_to_vec(), delta.encode_length_delimited_to_vec()].concat();
    [&sealane_trust::sha256(&body)[..], &body].concat()
}

fn decode(bytes: &[u8]) -> Option<(ProxyWelcome, ProxyDelta)> {
    let (hash, mut body) = bytes.split_at_checked(32)?;
    if sealane_trust::sha256(body) != hash {
        return None;
    }
    let welcome = ProxyWelcome::decode_length_delimited(&mut body).ok()?;
    let delta = ProxyDelta::decode_length_delimited(&mut body).ok()?;
    body.is_empty().then_some((welcome, delta))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_config_round_trips_and_damage_is_detected() {
        let directory = tempfile::tempdir().unwrap();
        let store = ConfigStore::new(directory.path());
        assert_eq!(store.load(), None);
        let welcome = ProxyWelcome { cluster: "west".into(), ..ProxyWelcome::default() };
        let delta = full(7, sealane_core::time::Revision { generation: 1, index: 9 }, &BTreeMap::new());
        store.save(&welcome, &delta);
        assert_eq!(store.load(), Some((welcome.clone(), delta.clone())));
        let mut bytes = encode(&welcome, &delta);
        *bytes.last_mut().unwrap() ^= 1;
        assert_eq!(decode(&bytes), None);
    }
}
