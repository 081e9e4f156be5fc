//! The agent's directory: what lies where, and who may hold it.
//!
//! The directory is 0700 and locked by the running agent. Every file in it is written whole or not at all.

use sealane_core::identity::{ClusterId, FederationId};
use sealane_core::name::{ClusterName, NameError, TrustDomain};
use sealane_runtime::error_text::system;
use sealane_runtime::file::{self, Access, FileError};
use serde::{Deserialize, Serialize};
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// The largest of the small files.
const MAX_SMALL: u64 = 256 * 1024;

/// The directory could not be used.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// A file could not be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The directory could not be made or locked.
    #[error("cannot {what} {path}: {}", system(.source), path = .path.display())]
    Io {
        /// What was tried.
        what: &'static str,
        /// On what.
        path: PathBuf,
        /// Why it failed.
        source: io::Error,
    },
    /// A file of ours is not what we wrote.
    #[error("{path} is damaged ({reason}): {}", remedy(.path), path = .path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
}

/// What joining brought: who this cluster is, in which federation, and where its servers are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Membership {
    /// The federation, pinned.
    pub federation: FederationId,
    /// Its trust domain.
    pub federation_domain: TrustDomain,
    /// This cluster's id.
    pub cluster_id: ClusterId,
    /// Its name.
    pub cluster: ClusterName,
    /// Its trust domain.
    pub trust_domain: TrustDomain,
    /// The servers, as HOST:PORT.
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

impl Membership {
    /// As it is kept.
    #[must_use]
    pub fn to_json(&self) -> String {
        // Strings and a number: nothing in it can not be written.
        serde_json::to_string_pretty(&self.to_file()).unwrap_or_default()
    }

    /// What was kept.
    ///
    /// # Errors
    /// With what is wrong with it.
    pub fn from_json(text: &str) -> Result<Self, String> {
        let file: MembershipFile = serde_json::from_str(text).map_err(|e| e.to_string())?;
        Membership::from_file(file).map_err(|e| e.to_string())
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
        Ok(Membership {
            federation: file.federation.parse()?,
            federation_domain: file.federation_trust_domain.parse()?,
            cluster_id: ClusterId(file.cluster_id),
            cluster: file.cluster.parse()?,
            trust_domain: file.trust_domain.parse()?,
            servers: file.servers,
        })
    }
}

/// What `workload-token` needs to know of the running agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Serving {
    /// Where proxies dial the agent, as HOST:PORT.
    pub agent: Vec<String>,
    /// The cluster's trust domain.
    pub trust_domain: String,
    /// The cluster's root, in PEM; its key may be kept elsewhere than in the directory.
    pub root: String,
    /// Where its Secrets are, of which tokens are kept in one; `None` where they are files of the directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_server: Option<ApiServer>,
}

/// How an agent reaches its API server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiServer {
    /// By this kubeconfig; `None` as a pod.
    pub kubeconfig: Option<PathBuf>,
    /// The context of it.
    pub context: Option<String>,
    /// The agent's namespace.
    pub namespace: String,
}

/// Where everything lies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateDir(PathBuf);

impl StateDir {
    /// A directory that exists already.
    #[must_use]
    pub fn at(path: &Path) -> Self {
        StateDir(path.to_owned())
    }

    /// Makes the directory where it is missing.
    ///
    /// # Errors
    /// When it can not be made.
    pub fn create(path: &Path) -> Result<Self, StateError> {
        let state = StateDir(path.to_owned());
        for path in [state.0.clone(), state.tokens(), state.0.join("ca")] {
            let made = DirBuilder::new().recursive(true).mode(0o700).create(&path);
            made.map_err(|source| StateError::Io { what: "make", path, source })?;
        }
        Ok(state)
    }

    /// Takes the directory for this process, for as long as the outcome lives.
    ///
    /// # Errors
    /// When another agent holds it.
    pub fn lock(&self) -> Result<File, FileError> {
        file::lock(&self.0)
    }

    /// Workload tokens, by the hash of their secret.
    #[must_use]
    pub fn tokens(&self) -> PathBuf {
        self.0.join("tokens")
    }

    /// The certificate and key by which the agent speaks to the store, in one file so that they change together.
    #[must_use]
    pub fn identity(&self) -> PathBuf {
        self.0.join("agent.pem")
    }

    /// The key of a join that has not succeeded yet.
    #[must_use]
    pub fn joining_key(&self) -> PathBuf {
        self.0.join("joining.key")
    }

    /// The federation's roots.
    #[must_use]
    pub fn federation_roots(&self) -> PathBuf {
        self.0.join("federation.pem")
    }

    /// The key of the cluster's own root.
    #[must_use]
    pub fn ca_key(&self) -> PathBuf {
        self.0.join("ca/root.key")
    }

    /// The cluster's own root.
    #[must_use]
    pub fn ca_certificate(&self) -> PathBuf {
        self.0.join("ca/root.pem")
    }

    /// All that is kept of the cluster's roots, with the key; `None` where there is only the one root of the two files above.
    ///
    /// # Errors
    /// When the file is there and can not be read.
    pub(crate) fn roots(&self) -> Result<Option<Zeroizing<Vec<u8>>>, FileError> {
        read_private_if_any(&self.roots_path())
    }

    /// Keeps all of it. With this file a change of the roots counts.
    ///
    /// # Errors
    /// When it can not be written.
    pub(crate) fn set_roots(&self, text: &[u8]) -> Result<(), FileError> {
        file::write(&self.roots_path(), text, Access::Private)
    }

    fn roots_path(&self) -> PathBuf {
        self.0.join("ca/roots.json")
    }

    /// Keeps the root that signs in the two files that every version knows, where it is another one. The key is written before
    /// the certificate: a certificate without its key would be a root that can sign nothing.
    ///
    /// # Errors
    /// When they can not be read or written.
    pub(crate) fn mirror_root(&self, certificate: &str, key: &str) -> Result<(), FileError> {
        let (key_path, path) = (self.ca_key(), self.ca_certificate());
        if read_private_if_any(&key_path)?.is_none_or(|known| known.as_slice() != key.as_bytes()) {
            file::write(&key_path, key.as_bytes(), Access::Private)?;
        }
        if file::read_if_any(&path, MAX_SMALL)?.is_none_or(|known| known != certificate.as_bytes()) {
            file::write(&path, certificate.as_bytes(), Access::Public)?;
        }
        Ok(())
    }

    /// The file with the last root rotation request, which may be complete.
    pub(crate) fn root_request_path(&self) -> PathBuf {
        self.0.join("ca/request.json")
    }

    /// Copies of the manifests that describe the cluster.
    #[must_use]
    pub fn manifests(&self) -> PathBuf {
        self.0.join("manifests")
    }

    /// The last view.
    #[must_use]
    pub fn view(&self) -> PathBuf {
        self.0.join("view")
    }

    /// The addresses of imports.
    #[must_use]
    pub fn addresses(&self) -> PathBuf {
        self.0.join("addresses.json")
    }

    /// What joining brought; `None` before.
    ///
    /// # Errors
    /// When the file is there and can not be read.
    pub fn membership(&self) -> Result<Option<Membership>, StateError> {
        let path = self.membership_path();
        let Some(file) = read_json::<MembershipFile>(&path)? else { return Ok(None) };
        let parsed = Membership::from_file(file);
        parsed.map(Some).map_err(|e| StateError::Damaged { path, reason: e.to_string() })
    }

    /// Keeps what joining or renewing brought.
    ///
    /// # Errors
    /// When it can not be written.
    pub fn set_membership(&self, membership: &Membership) -> Result<(), StateError> {
        write_json(&self.membership_path(), &membership.to_file())
    }

    /// Whether the store said that the cluster was removed: what to do about it.
    ///
    /// # Errors
    /// When the file is there and can not be read.
    pub fn removed(&self) -> Result<Option<String>, StateError> {
        let path = self.0.join("removed");
        let text = file::read_if_any(&path, MAX_SMALL)?;
        Ok(text.map(|text| String::from_utf8_lossy(&text).trim().to_owned()))
    }

    /// Keeps, or forgets, that the cluster was removed.
    ///
    /// # Errors
    /// When the file can not be written or removed.
    pub fn set_removed(&self, said: Option<&str>) -> Result<(), StateError> {
        let path = self.0.join("removed");
        match said {
            Some(said) => Ok(file::write(&path, format!("{said}\n").as_bytes(), Access::Public)?),
            None if file::is_there(&path)? => {
                std::fs::remove_file(&path).map_err(|source| StateError::Io { what: "remove", path, source })
            }
            None => Ok(()),
        }
    }

    /// The file with the probe targets that answered.
    #[must_use]
    pub fn answered_path(&self) -> PathBuf {
        self.0.join("answered.json")
    }

    fn membership_path(&self) -> PathBuf {
        self.0.join("member.json")
    }

    /// Where the running agent serves its proxies; `None` before it ran.
    ///
    /// # Errors
    /// When the file is there and can not be read.
    pub fn serving(&self) -> Result<Option<Serving>, StateError> {
        read_json(&self.0.join("serving.json"))
    }

    /// The file with the Lease holder names of earlier processes.
    #[must_use]
    pub fn processes_path(&self) -> PathBuf {
        self.0.join("processes.json")
    }

    /// Keeps where the agent serves its proxies.
    ///
    /// # Errors
    /// When it can not be written.
    pub fn set_serving(&self, serving: &Serving) -> Result<(), StateError> {
        write_json(&self.0.join("serving.json"), serving)
    }
}

fn read_private_if_any(path: &Path) -> Result<Option<Zeroizing<Vec<u8>>>, FileError> {
    match file::read_private(path, MAX_SMALL) {
        Err(error) if error.is_missing() => Ok(None),
        read => read.map(Some),
    }
}

/// What to do about a damaged file.
fn remedy(path: &Path) -> &'static str {
    match path.file_name().and_then(|name| name.to_str()) {
        Some("serving.json") => "start the agent again, which writes it anew",
        Some("request.json") => "delete it, and run the command again that left it",
        Some("processes.json" | "answered.json") => "delete it, and the agent writes it anew",
        _ => "restore it from a backup, or let the cluster join again with an empty --dir",
    }
}

/// Reads a JSON file of the state directory; `None` if it does not exist.
///
/// # Errors
/// When the file is unreadable or damaged.
pub fn read_json<T: for<'de> Deserialize<'de>>(path: &Path) -> Result<Option<T>, StateError> {
    let Some(bytes) = file::read_if_any(path, MAX_SMALL)? else { return Ok(None) };
    let parsed = serde_json::from_slice(&bytes);
    parsed.map(Some).map_err(|e| StateError::Damaged { path: path.to_owned(), reason: e.to_string() })
}

/// Replaces a JSON file of the state directory atomically.
///
/// # Errors
/// When the file cannot be written.
pub fn write_json<T: Serialize>(path: &Path, value: &T) -> Result<(), StateError> {
    let text = serde_json::to_vec_pretty(value)
        .map_err(|e| StateError::Damaged { path: path.to_owned(), reason: e.to_string() })?;
    Ok(file::write(path, &text, Access::Private)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_kept_is_found_again() {
        let directory = tempfile::tempdir().unwrap();
        let state = StateDir::create(&directory.path().join("agent")).unwrap();
        assert_eq!(state.membership().unwrap(), None);
        let membership = Membership {
            federation: FederationId([7; 16]),
            federation_domain: "fed".parse().unwrap(),
            cluster_id: ClusterId(3),
            cluster: "east".parse().unwrap(),
            trust_domain: "east.fed".parse().unwrap(),
            servers: vec!["127.0.0.1:7443".to_owned()],
        };
        state.set_membership(&membership).unwrap();
        assert_eq!(Membership::from_json(&membership.to_json()), Ok(membership.clone()));
        assert_eq!(state.membership().unwrap(), Some(membership));
        assert_eq!(state.removed().unwrap(), None);
        state.set_removed(Some("gone")).unwrap();
        assert_eq!(state.removed().unwrap().as_deref(), Some("gone"));
        state.set_removed(None).unwrap();
        assert_eq!(state.removed().unwrap(), None);
    }

    #[test]
    fn a_damaged_file_is_named_with_what_to_do() {
        let directory = tempfile::tempdir().unwrap();
        let state = StateDir::create(directory.path()).unwrap();
        let path = directory.path().join("member.json");
        std::fs::write(&path, "{").unwrap();
        let said = state.membership().unwrap_err().to_string();
        assert!(said.starts_with(&format!("{} is damaged (", path.display())), "{said}");
        assert!(said.ends_with("let the cluster join again with an empty --dir"), "{said}");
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
