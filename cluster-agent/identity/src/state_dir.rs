//! The agent's state directory: its layout and its lock.
//!
//! The directory has mode 0700 and is locked by the running agent. Every file in it is written atomically.

use sealane_core::identity::{ClusterId, FederationId};
use sealane_core::name::{ClusterName, NameError, TrustDomain};
use sealane_runtime::error_text::describe_io_error;
use sealane_runtime::file::{self, FileAccess, FileError, FileLock};
use serde::{Deserialize, Serialize};
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

const MAX_SMALL_FILE_BYTES: u64 = 256 * 1024;

/// An error accessing the state directory.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// A file could not be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The directory could not be created or locked.
    #[error("cannot {what} {path}: {}", describe_io_error(.source), path = .path.display())]
    Io {
        /// The operation on the state directory that failed.
        what: &'static str,
        /// The path on which the operation failed.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A state file is corrupt.
    #[error("{path} is damaged ({reason}): {}", remedy(.path), path = .path.display())]
    Damaged {
        /// The path of the damaged file.
        path: PathBuf,
        /// The parse error.
        reason: String,
    },
}

/// The result of joining: this cluster's identity, its federation, and the servers' addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterMembership {
    /// The id of the federation that this cluster is pinned to.
    pub federation: FederationId,
    /// The federation's trust domain.
    pub federation_domain: TrustDomain,
    /// This cluster's id.
    pub cluster_id: ClusterId,
    /// This cluster's name.
    pub cluster: ClusterName,
    /// This cluster's trust domain.
    pub trust_domain: TrustDomain,
    /// The federation servers' addresses, as HOST:PORT.
    pub servers: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct MembershipFile {
    v: u32,
    federation: String,
    federation_trust_domain: String,
    cluster_id: u64,
    cluster: String,
    trust_domain: String,
    servers: Vec<String>,
}

impl ClusterMembership {
    /// Serializes the stored form.
    #[must_use]
    pub fn to_json(&self) -> String {
        // Ignore the error: the membership record has only strings and a number, so serializing it cannot fail.
        serde_json::to_string_pretty(&self.to_file()).unwrap_or_default()
    }

    /// Parses the stored form.
    ///
    /// # Errors
    /// Returns the parse error.
    pub fn from_json(text: &str) -> Result<Self, String> {
        let file: MembershipFile = serde_json::from_str(text).map_err(|e| e.to_string())?;
        ClusterMembership::from_file(file).map_err(|e| e.to_string())
    }

    fn to_file(&self) -> MembershipFile {
        MembershipFile {
            v: 1,
            federation: self.federation.to_string(),
            federation_trust_domain: self.federation_domain.to_string(),
            cluster_id: self.cluster_id.0,
            cluster: self.cluster.to_string(),
            trust_domain: self.trust_domain.to_string(),
            servers: self.servers.clone(),
        }
    }

    fn from_file(file: MembershipFile) -> Result<Self, NameError> {
        Ok(ClusterMembership {
            federation: file.federation.parse()?,
            federation_domain: file.federation_trust_domain.parse()?,
            cluster_id: ClusterId(file.cluster_id),
            cluster: file.cluster.parse()?,
            trust_domain: file.trust_domain.parse()?,
            servers: file.servers,
        })
    }
}

/// The information about the running agent that `workload-token` needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServingInfo {
    /// Where proxies dial the agent, as HOST:PORT.
    pub agent: Vec<String>,
    /// The cluster's trust domain.
    pub trust_domain: String,
    /// The cluster's root, in PEM. Its key may be stored outside the directory.
    pub root: String,
    /// How to reach the agent's Secrets, which also hold the tokens; `None` if it uses files in the directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_server: Option<ApiServerAccess>,
}

/// How an agent reaches its API server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiServerAccess {
    /// The kubeconfig file; `None` for in-cluster configuration.
    pub kubeconfig: Option<PathBuf>,
    /// The kubeconfig context.
    pub context: Option<String>,
    /// The agent's namespace.
    pub namespace: String,
}

/// The paths and files of the state directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateDir(PathBuf);

impl StateDir {
    /// Refers to an existing state directory.
    #[must_use]
    pub fn at(path: &Path) -> Self {
        StateDir(path.to_owned())
    }

    /// Creates the directory if it is missing.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub fn create(path: &Path) -> Result<Self, StateError> {
        let state = StateDir(path.to_owned());
        for path in [state.0.clone(), state.tokens(), state.0.join("ca")] {
            let made = DirBuilder::new().recursive(true).mode(0o700).create(&path);
            made.map_err(|source| StateError::Io { what: "make", path, source })?;
        }
        Ok(state)
    }

    /// Locks the directory for this process.
    ///
    /// # Errors
    /// Fails if another agent holds the lock.
    pub fn lock(&self) -> Result<FileLock, FileError> {
        file::lock(&self.0)
    }

    /// The directory of workload tokens, stored by the hash of their secret.
    #[must_use]
    pub fn tokens(&self) -> PathBuf {
        self.0.join("tokens")
    }

    /// The agent's federation certificate and key, in one file so that they change atomically.
    #[must_use]
    pub fn identity(&self) -> PathBuf {
        self.0.join("agent.pem")
    }

    /// The path of the private key of a pending join.
    #[must_use]
    pub fn joining_key(&self) -> PathBuf {
        self.0.join("joining.key")
    }

    /// The path of the federation's root certificates.
    #[must_use]
    pub fn federation_roots(&self) -> PathBuf {
        self.0.join("federation.pem")
    }

    /// The path of the cluster's root CA key.
    #[must_use]
    pub fn ca_key(&self) -> PathBuf {
        self.0.join("ca/root.key")
    }

    /// The path of the cluster's root certificate.
    #[must_use]
    pub fn ca_certificate(&self) -> PathBuf {
        self.0.join("ca/root.pem")
    }

    /// The stored root state, including the key; `None` if only `ca/root.key` and `ca/root.pem` exist.
    ///
    /// # Errors
    /// Fails if the file exists but cannot be read.
    pub(crate) fn roots(&self) -> Result<Option<Zeroizing<Vec<u8>>>, FileError> {
        read_private_if_any(&self.roots_path())
    }

    /// Stores the root state. This write commits a change of the roots.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub(crate) fn set_roots(&self, text: &[u8]) -> Result<(), FileError> {
        file::write(&self.roots_path(), text, FileAccess::Private)
    }

    fn roots_path(&self) -> PathBuf {
        self.0.join("ca/roots.json")
    }

    /// Copies the signing root into `ca/root.key` and `ca/root.pem`, which every agent version reads, if it changed. The key
    /// is written first, because a certificate without its key could sign nothing.
    ///
    /// # Errors
    /// Fails if the files cannot be read or written.
    pub(crate) fn mirror_root(&self, certificate: &str, key: &str) -> Result<(), FileError> {
        let (key_path, path) = (self.ca_key(), self.ca_certificate());
        if read_private_if_any(&key_path)?.is_none_or(|existing| existing.as_slice() != key.as_bytes()) {
            file::write(&key_path, key.as_bytes(), FileAccess::Private)?;
        }
        if file::read_if_exists(&path, MAX_SMALL_FILE_BYTES)?
            .is_none_or(|existing| existing != certificate.as_bytes())
        {
            file::write(&path, certificate.as_bytes(), FileAccess::Public)?;
        }
        Ok(())
    }

    /// The path of the file with the last root rotation request, which may already be completed.
    pub(crate) fn root_request_path(&self) -> PathBuf {
        self.0.join("ca/request.json")
    }

    /// The path of the agent's backup copies of the cluster's manifests.
    #[must_use]
    pub fn manifests(&self) -> PathBuf {
        self.0.join("manifests")
    }

    /// The path of the list of pods whose sidecars support local calls. Only manifest clusters have it.
    #[must_use]
    pub fn announced_pods(&self) -> PathBuf {
        self.0.join("local-calls.json")
    }

    /// The path of the calls that the proxies have observed.
    #[must_use]
    pub fn observed_calls(&self) -> PathBuf {
        self.0.join("observed-calls.pb")
    }

    /// The path of the journal of changes to routes and policies.
    #[must_use]
    pub fn config_journal(&self) -> PathBuf {
        self.0.join("config-journal.json")
    }

    /// The path of the fetched keys of token issuers.
    #[must_use]
    pub fn token_keys(&self) -> PathBuf {
        self.0.join("token-keys.json")
    }

    /// The path of the agent's cached view: the imports and peer clusters last received from the servers.
    #[must_use]
    pub fn view(&self) -> PathBuf {
        self.0.join("view")
    }

    /// The path of the imports' allocated addresses.
    #[must_use]
    pub fn addresses(&self) -> PathBuf {
        self.0.join("addresses.json")
    }

    /// The stored membership; `None` before the cluster joined.
    ///
    /// # Errors
    /// Fails if the file exists but cannot be read.
    pub fn membership(&self) -> Result<Option<ClusterMembership>, StateError> {
        let path = self.membership_path();
        let Some(file) = read_json::<MembershipFile>(&path)? else { return Ok(None) };
        let parsed = ClusterMembership::from_file(file);
        parsed.map(Some).map_err(|e| StateError::Damaged { path, reason: e.to_string() })
    }

    /// Stores the membership after joining or renewing.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn set_membership(&self, membership: &ClusterMembership) -> Result<(), StateError> {
        write_json(&self.membership_path(), &membership.to_file())
    }

    /// The stored advice for the operator if the servers reported that the cluster was removed; otherwise `None`.
    ///
    /// # Errors
    /// Fails if the file exists but cannot be read.
    pub fn removed(&self) -> Result<Option<String>, StateError> {
        let path = self.0.join("removed");
        let text = file::read_if_exists(&path, MAX_SMALL_FILE_BYTES)?;
        Ok(text.map(|text| String::from_utf8_lossy(&text).trim().to_owned()))
    }

    /// Stores or clears the record that the cluster was removed.
    ///
    /// # Errors
    /// Fails if the file cannot be written or removed.
    pub fn set_removed(&self, reason: Option<&str>) -> Result<(), StateError> {
        let path = self.0.join("removed");
        match reason {
            Some(reason) => Ok(file::write(&path, format!("{reason}\n").as_bytes(), FileAccess::Public)?),
            None if file::exists(&path)? => {
                std::fs::remove_file(&path).map_err(|source| StateError::Io { what: "remove", path, source })
            }
            None => Ok(()),
        }
    }

    /// The path of the file that records which probe targets in other clusters have responded.
    #[must_use]
    pub fn probe_history_path(&self) -> PathBuf {
        self.0.join("answered.json")
    }

    pub(crate) fn foreign_bundles(&self) -> PathBuf {
        self.0.join("foreign-bundles.json")
    }

    fn membership_path(&self) -> PathBuf {
        self.0.join("member.json")
    }

    /// Reads the running agent's serving information: its address for proxies, its trust domain and its root. `None` if the
    /// agent has never run.
    ///
    /// # Errors
    /// Fails if the file exists but cannot be read.
    pub fn serving(&self) -> Result<Option<ServingInfo>, StateError> {
        read_json(&self.0.join("serving.json"))
    }

    /// The path of the file with the Lease holder names that earlier agent processes used in leader election.
    #[must_use]
    pub fn processes_path(&self) -> PathBuf {
        self.0.join("processes.json")
    }

    /// Stores where the agent serves its proxies.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn set_serving(&self, serving: &ServingInfo) -> Result<(), StateError> {
        write_json(&self.0.join("serving.json"), serving)
    }
}

fn read_private_if_any(path: &Path) -> Result<Option<Zeroizing<Vec<u8>>>, FileError> {
    match file::read_private(path, MAX_SMALL_FILE_BYTES) {
        Err(error) if error.is_missing() => Ok(None),
        read => read.map(Some),
    }
}

/// The advice for recovering from a damaged state file.
fn remedy(path: &Path) -> &'static str {
    match path.file_name().and_then(|name| name.to_str()) {
        Some("serving.json") => "start the agent again to recreate it",
        Some("request.json") => "delete it, and run the command that created it again",
        Some("processes.json" | "answered.json") => "delete it, and the agent recreates it",
        _ => "restore it from a backup, or let the cluster join again with an empty --dir",
    }
}

/// Reads a JSON file of the state directory; `None` if it does not exist.
///
/// # Errors
/// Fails if the file is unreadable or damaged.
pub fn read_json<T: for<'de> Deserialize<'de>>(path: &Path) -> Result<Option<T>, StateError> {
    let Some(bytes) = file::read_if_exists(path, MAX_SMALL_FILE_BYTES)? else { return Ok(None) };
    let parsed = serde_json::from_slice(&bytes);
    parsed.map(Some).map_err(|e| StateError::Damaged { path: path.to_owned(), reason: e.to_string() })
}

/// Replaces a JSON file of the state directory atomically.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write_json<T: Serialize>(path: &Path, value: &T) -> Result<(), StateError> {
    let text = serde_json::to_vec_pretty(value)
        .map_err(|e| StateError::Damaged { path: path.to_owned(), reason: e.to_string() })?;
    Ok(file::write(path, &text, FileAccess::Private)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_state_round_trips() {
        let directory = tempfile::tempdir().unwrap();
        let state = StateDir::create(&directory.path().join("agent")).unwrap();
        assert_eq!(state.membership().unwrap(), None);
        let membership = ClusterMembership {
            federation: FederationId([7; 16]),
            federation_domain: "fed".parse().unwrap(),
            cluster_id: ClusterId(3),
            cluster: "east".parse().unwrap(),
            trust_domain: "east.fed".parse().unwrap(),
            servers: vec!["127.0.0.1:7443".to_owned()],
        };
        state.set_membership(&membership).unwrap();
        assert_eq!(ClusterMembership::from_json(&membership.to_json()), Ok(membership.clone()));
        assert_eq!(state.membership().unwrap(), Some(membership));
        assert_eq!(state.removed().unwrap(), None);
        state.set_removed(Some("gone")).unwrap();
        assert_eq!(state.removed().unwrap().as_deref(), Some("gone"));
        state.set_removed(None).unwrap();
        assert_eq!(state.removed().unwrap(), None);
    }

    #[test]
    fn corrupt_file_error_has_path_and_advice() {
        let directory = tempfile::tempdir().unwrap();
        let state = StateDir::create(directory.path()).unwrap();
        let path = directory.path().join("member.json");
        std::fs::write(&path, "{").unwrap();
        let reason = state.membership().unwrap_err().to_string();
        assert!(reason.starts_with(&format!("{} is damaged (", path.display())), "{reason}");
        assert!(reason.ends_with("let the cluster join again with an empty --dir"), "{reason}");
    }

    #[test]
    fn one_directory_serves_one_agent() {
        let directory = tempfile::tempdir().unwrap();
        let state = StateDir::create(directory.path()).unwrap();
        let lock = state.lock().unwrap();
        assert!(matches!(state.lock(), Err(FileError::InUse(_))));
        drop(lock);
        assert!(state.lock().is_ok());
    }
}
