//! Saves the last configuration on disk, so that a restarted proxy can serve while its agent is down.
//!
//! The file holds a SHA-256 checksum of its remaining bytes, then two length-delimited messages: the agent's `ProxyWelcome`
//! and a full `ProxyDelta`. A damaged file is logged and ignored; it is never used in part.
//!
//! A proxy that does not know methods and paths would load such a rule without them, and allow every request. So a file that
//! enforces one has the checksum of its checksum, which those proxies take for damage.

use prost::Message;
use sealane_proto::agent::v1::{AccessMode, ProxyDelta, ProxyWelcome, proxy_item};
use sealane_runtime::file::{self, FileAccess};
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

fn encode(welcome: &ProxyWelcome, delta: &ProxyDelta) -> Vec<u8> {
    let body = [welcome.encode_length_delimited_to_vec(), delta.encode_length_delimited_to_vec()].concat();
    let checksum = sealane_trust::sha256(&body);
    let checksum = if enforces_http_rule(delta) { sealane_trust::sha256(&checksum) } else { checksum };
    [&checksum[..], &body].concat()
}

fn enforces_http_rule(delta: &ProxyDelta) -> bool {
    let of_services = delta.upserts.iter().flat_map(|item| match &item.kind {
        Some(proxy_item::Kind::Inbound(inbound)) => &inbound.access[..],
        _ => &[],
    });
    let policies = of_services.chain(delta.mesh.iter().flat_map(|mesh| &mesh.access));
    let mut rules =
        policies.filter(|policy| policy.mode() != AccessMode::Audit).flat_map(|policy| &policy.rules);
    rules.any(|rule| !rule.methods.is_empty() || !rule.paths.is_empty())
}

fn decode(bytes: &[u8]) -> Option<(ProxyWelcome, ProxyDelta)> {
    let (hash, mut body) = bytes.split_at_checked(32)?;
    let checksum = sealane_trust::sha256(body);
    if checksum != hash && sealane_trust::sha256(&checksum) != hash {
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
        let delta = ProxyDelta { version: 7, full: true, ..ProxyDelta::default() };
        store.save(&welcome, &delta);
        assert_eq!(store.load(), Some((welcome.clone(), delta.clone())));
        let mut bytes = encode(&welcome, &delta);
        *bytes.last_mut().unwrap() ^= 1;
        assert_eq!(decode(&bytes), None);
    }

    #[test]
    fn older_proxy_cannot_load_an_enforced_rule_with_paths() {
        use sealane_proto::agent::v1::{AccessPolicy, AccessRule, MeshConfig};
        for (mode, is_loaded_by_older) in [(AccessMode::Audit, true), (AccessMode::Enforce, false)] {
            let rules = vec![AccessRule { paths: vec!["/a".to_owned()], ..AccessRule::default() }];
            let access = vec![AccessPolicy { name: "shop/cart".to_owned(), mode: mode.into(), rules }];
            let delta = ProxyDelta {
                mesh: Some(MeshConfig { access, ..MeshConfig::default() }),
                ..ProxyDelta::default()
            };
            let bytes = encode(&ProxyWelcome::default(), &delta);
            assert_eq!(sealane_trust::sha256(&bytes[32..]) == bytes[..32], is_loaded_by_older);
            assert_eq!(decode(&bytes), Some((ProxyWelcome::default(), delta)));
        }
    }
}
