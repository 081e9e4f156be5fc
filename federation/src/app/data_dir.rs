//! A server's data directory: its identity (`server.json`), keys (`pki/`), storage (`store/`) and change history
//! (`history/`).

use crate::replication::peers::ServerAddressMap;
use anyhow::{Context, bail};
use sealane_core::identity::{FederationId, ServerId};
use sealane_core::name::TrustDomain;
use sealane_runtime::file::{self, FileAccess};
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::{Path, PathBuf};

const IDENTITY_FILE: &str = "server.json";
/// The folder of a server's storage.
pub(super) const STORAGE_DIR: &str = "store";
const MAX_FILE_BYTES: u64 = 64 * 1024;

/// A server's identity, as written by `init` or `join`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerIdentity {
    /// The federation's id.
    pub federation: FederationId,
    /// The federation's trust domain.
    pub trust_domain: TrustDomain,
    /// This server's id.
    pub server: ServerId,
    /// The advertised gRPC address.
    pub address: String,
    /// The advertised address of the status API.
    pub status_address: String,
    /// The other servers' addresses at the time this one joined.
    pub peers: ServerAddressMap,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ServerIdentityFile {
    federation: String,
    trust_domain: String,
    server: u64,
    address: String,
    status_address: String,
    #[serde(default)]
    peers: Vec<PeerAddressEntry>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct PeerAddressEntry {
    id: u64,
    address: String,
}

/// A server's data directory and the identity stored in it.
#[derive(Debug, Clone)]
pub struct ServerDirectory {
    /// The directory's path.
    pub path: PathBuf,
    /// The server's identity.
    pub identity: ServerIdentity,
}

impl ServerDirectory {
    /// Loads the data directory that `init` or `join` created.
    ///
    /// # Errors
    /// Fails if `server.json` is missing or damaged.
    pub fn load(path: &Path) -> anyhow::Result<Self> {
        let file = path.join(IDENTITY_FILE);
        let bytes = match file::read(&file, MAX_FILE_BYTES) {
            Err(error) if error.is_missing() => {
                bail!("{} contains no server: create one with `init` or `join`", path.display())
            }
            read => read?,
        };
        let text: ServerIdentityFile =
            serde_json::from_slice(&bytes).with_context(|| format!("{} is corrupt", file.display()))?;
        let identity = ServerIdentity {
            federation: text.federation.parse()?,
            trust_domain: text.trust_domain.parse()?,
            server: ServerId(text.server),
            address: text.address,
            status_address: text.status_address,
            peers: text.peers.into_iter().map(|p| (ServerId(p.id), p.address)).collect(),
        };
        Ok(ServerDirectory { path: path.to_owned(), identity })
    }

    /// Writes `server.json`. This is the last step of `init` and `join`.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn store(&self) -> anyhow::Result<()> {
        let me = &self.identity;
        let text = ServerIdentityFile {
            federation: me.federation.to_string(),
            trust_domain: me.trust_domain.to_string(),
            server: me.server.0,
            address: me.address.clone(),
            status_address: me.status_address.clone(),
            peers: me
                .peers
                .iter()
                .map(|(id, address)| PeerAddressEntry { id: id.0, address: address.clone() })
                .collect(),
        };
        let bytes = serde_json::to_vec_pretty(&text)?;
        Ok(file::write(&self.path.join(IDENTITY_FILE), &bytes, FileAccess::Public)?)
    }

    /// The path of the raft storage.
    #[must_use]
    pub fn storage(&self) -> PathBuf {
        self.path.join(STORAGE_DIR)
    }

    /// The path of the change history.
    #[must_use]
    pub fn history(&self) -> PathBuf {
        self.path.join("history")
    }
}

/// Creates an empty directory with mode 0700. An existing one may contain only the entry `allowed`.
pub(super) fn ensure_empty_dir(path: &Path, allowed: Option<&Path>) -> anyhow::Result<()> {
    use std::os::unix::fs::DirBuilderExt;
    let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
    made.with_context(|| format!("cannot create {}", path.display()))?;
    for entry in fs::read_dir(path).with_context(|| format!("cannot read {}", path.display()))? {
        let name = entry?.file_name();
        if allowed.is_none_or(|s| s.as_os_str() != name) {
            // `server.json` is written last, so keys without it are left from an unfinished setup, and no server ever ran in
            // this directory.
            let unfinished = path.join("pki").exists() && !path.join(IDENTITY_FILE).exists();
            let advice = match unfinished {
                true => {
                    "choose an empty directory, or delete this one if it is left from an `init` that did not finish"
                }
                false => "choose an empty directory",
            };
            bail!("{} is not empty (it contains {}): {advice}", path.display(), name.display());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leftovers_of_unfinished_init_may_be_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let refused = || ensure_empty_dir(directory.path(), None).unwrap_err().to_string();
        fs::create_dir(directory.path().join("pki")).unwrap();
        assert!(refused().contains("did not finish"), "{}", refused());
        fs::write(directory.path().join(IDENTITY_FILE), "{}").unwrap();
        assert!(refused().ends_with("choose an empty directory"), "{}", refused());
    }
}
