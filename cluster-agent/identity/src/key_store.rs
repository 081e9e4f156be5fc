//! The key store for secrets that must persist: the agent's federation key and certificate, and the cluster's root.
//!
//! The key store is the state directory, or on Kubernetes Secrets in the agent's namespace. All replicas share the
//! Secrets, and only the agent reads them. The first replica creates them, and every update is a read-modify-write.

mod secrets;

pub use secrets::{CA_SECRET, FOREIGN_BUNDLES_SECRET, IDENTITY_SECRET, SecretError, SecretKeyStore};

use crate::ca::{CaError, CaRoots, ClusterCa, ExternalCaDir, RotationRequest};
use crate::state_dir::{ClusterMembership, StateDir, StateError, read_json, write_json};
use sealane_core::name::TrustDomain;
use sealane_runtime::file::{self, FileAccess, FileError};
use sealane_runtime::key_file::{self, KeyFileError};
use sealane_trust::key::{KeyError, PrivateKey};
use sealane_trust::pem;
use std::time::Duration;
use zeroize::Zeroizing;

/// The longest time that another replica may take to see a change in the Secrets. Replicas poll every few seconds, but the
/// API server may be down for a while.
const MAX_REPLICA_PROPAGATION_DELAY: Duration = Duration::from_secs(600);

/// The size limit of the stored foreign bundles, above what the limits on meshes and roots allow.
const MAX_FOREIGN_BUNDLES_BYTES: u64 = 64 * 1024 * 1024;

/// The credentials from joining or renewing.
#[derive(Clone)]
pub struct AgentCredentials {
    /// This cluster's membership record: its identity, its federation, and the servers' addresses.
    pub membership: ClusterMembership,
    /// The agent's federation key and certificate in one PEM, so that they change atomically.
    pub identity: Zeroizing<Vec<u8>>,
    /// The federation's roots, in PEM.
    pub roots: String,
}

/// The result of polling the stored roots.
#[derive(Debug, Default)]
pub struct RootUpdates {
    /// The cluster's root CAs, if another agent replica changed them.
    pub roots: Option<CaRoots>,
    /// The pending rotation request.
    pub request: Option<RotationRequest>,
}

/// The key store could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum AgentKeyStoreError {
    /// The state directory cannot be used.
    #[error(transparent)]
    State(#[from] StateError),
    /// A file could not be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// A key is corrupt or could not be generated.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// A key file could not be read or written.
    #[error(transparent)]
    KeyFile(#[from] KeyFileError),
    /// The cluster's root certificate or key is unusable.
    #[error(transparent)]
    Ca(#[from] CaError),
    /// A Secret cannot be used.
    #[error(transparent)]
    Secret(#[from] SecretError),
}

impl AgentKeyStoreError {
    /// Whether a retry can succeed: the API server may come back, or a role may be granted later.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, AgentKeyStoreError::Secret(error) if error.is_transient())
    }
}

/// Where keys and certificates are stored.
#[derive(Debug, Clone)]
pub enum AgentKeyStore {
    /// Keys are stored in the state directory.
    Directory(StateDir),
    /// Keys are stored in Kubernetes Secrets.
    Secrets(SecretKeyStore),
}

impl AgentKeyStore {
    /// The key of a pending join. It is generated and stored on the first call, so an agent that crashes midway retries with
    /// the same key.
    ///
    /// # Errors
    /// Fails if the key cannot be read or stored.
    pub async fn joining_key(&self) -> Result<PrivateKey, AgentKeyStoreError> {
        match self {
            AgentKeyStore::Directory(state) => {
                let path = state.joining_key();
                if file::exists(&path)? {
                    return Ok(key_file::read(&path)?);
                }
                let key = PrivateKey::generate()?;
                key_file::write(&path, &key)?;
                Ok(key)
            }
            AgentKeyStore::Secrets(secrets) => secrets.joining_key().await,
        }
    }

    /// The key of a pending readmission, stored like the joining key.
    ///
    /// # Errors
    /// Fails if the key cannot be read or stored.
    pub async fn readmission_key(&self) -> Result<PrivateKey, AgentKeyStoreError> {
        match self {
            AgentKeyStore::Directory(_) => self.joining_key().await,
            AgentKeyStore::Secrets(secrets) => secrets.readmission_key().await,
        }
    }

    /// The stored credentials; `None` before the cluster joined.
    ///
    /// # Errors
    /// Fails if the credentials exist but cannot be read.
    pub async fn credentials(&self) -> Result<Option<AgentCredentials>, AgentKeyStoreError> {
        match self {
            AgentKeyStore::Directory(state) => {
                let Some(membership) = state.membership()? else { return Ok(None) };
                let identity = file::read_private(&state.identity(), pem::MAX_PEM as u64)?;
                let roots = file::read(&state.federation_roots(), pem::MAX_PEM as u64)?;
                let roots = String::from_utf8_lossy(&roots).into_owned();
                Ok(Some(AgentCredentials { membership, identity, roots }))
            }
            AgentKeyStore::Secrets(secrets) => secrets.credentials().await,
        }
    }

    /// Stores new credentials in place of `before`. Returns the credentials now in effect, which are another replica's if
    /// that replica wrote first.
    ///
    /// # Errors
    /// Fails if the credentials cannot be written.
    pub async fn save_credentials(
        &self,
        before: Option<&AgentCredentials>,
        credentials: AgentCredentials,
    ) -> Result<AgentCredentials, AgentKeyStoreError> {
        match self {
            AgentKeyStore::Directory(state) => {
                save_credential_files(state, &credentials)?;
                Ok(credentials)
            }
            AgentKeyStore::Secrets(secrets) => secrets.save_credentials(before, credentials).await,
        }
    }

    /// The cluster's CA. The first call generates the root or adopts the external CA. This agent's certificates last
    /// `svid_ttl`.
    ///
    /// # Errors
    /// Fails if the root cannot be read or stored, or belongs to another cluster.
    pub async fn ca(
        &self,
        domain: &TrustDomain,
        external_ca: Option<&ExternalCaDir>,
        svid_ttl: Duration,
    ) -> Result<ClusterCa, AgentKeyStoreError> {
        match self {
            // `svid_ttl` is not recorded here: a state directory has only one agent, so its root rotation loop can record
            // the certificate lifetime later.
            AgentKeyStore::Directory(state) => Ok(ClusterCa::open(state, domain, external_ca)?),
            AgentKeyStore::Secrets(secrets) => secrets.ca(domain, external_ca, svid_ttl).await,
        }
    }

    /// Loads the cluster's CA from the key store of an agent that has already served proxies.
    ///
    /// # Errors
    /// Fails if the root is missing, unreadable, or belongs to another cluster.
    pub async fn stored_ca(&self, domain: &TrustDomain) -> Result<ClusterCa, AgentKeyStoreError> {
        match self {
            // Load the stored root CAs without writing anything, because the running agent may be writing them concurrently.
            AgentKeyStore::Directory(state) => match state.roots()? {
                Some(text) => Ok(ClusterCa::new(CaRoots::from_json(&text)?, domain)?),
                None => Ok(ClusterCa::open(state, domain, None)?),
            },
            AgentKeyStore::Secrets(secrets) => secrets.stored_ca(domain).await,
        }
    }

    /// Polls for roots newer than `known`, and for a pending rotation request.
    ///
    /// # Errors
    /// Fails if the key store cannot be read.
    pub async fn poll_roots(&self, current: &CaRoots) -> Result<RootUpdates, AgentKeyStoreError> {
        let updates = match self {
            // No need to reload the roots: no other process writes them in the state directory.
            AgentKeyStore::Directory(state) => {
                RootUpdates { roots: None, request: read_json(&state.root_request_path())? }
            }
            AgentKeyStore::Secrets(secrets) => secrets.poll_roots(current).await?,
        };
        let done = updates.roots.as_ref().unwrap_or(current).completed();
        let request = updates.request.filter(|request| done.is_none_or(|done| done.id != request.id));
        Ok(RootUpdates { roots: updates.roots, request })
    }

    /// Stores changed roots. Returns false if another replica wrote first.
    ///
    /// # Errors
    /// Fails if the roots cannot be written.
    pub async fn save_roots(&self, next: &CaRoots) -> Result<bool, AgentKeyStoreError> {
        match self {
            AgentKeyStore::Directory(state) => {
                state.set_roots(&next.to_json())?;
                let (certificate, key) = next.pem_pair();
                state.mirror_root(&certificate, &key)?;
                Ok(true)
            }
            AgentKeyStore::Secrets(secrets) => secrets.save_roots(next).await,
        }
    }

    /// Stores a rotation request for the agent.
    ///
    /// # Errors
    /// Fails if the request cannot be written.
    pub async fn request_rotation(&self, request: &RotationRequest) -> Result<(), AgentKeyStoreError> {
        match self {
            AgentKeyStore::Directory(state) => Ok(write_json(&state.root_request_path(), request)?),
            AgentKeyStore::Secrets(secrets) => secrets.request_rotation(request).await,
        }
    }

    /// The stored bundles of the foreign meshes, if there are any.
    ///
    /// # Errors
    /// Fails if they cannot be read.
    pub async fn foreign_bundles(&self) -> Result<Option<Vec<u8>>, AgentKeyStoreError> {
        Ok(match self {
            AgentKeyStore::Directory(state) => {
                file::read_if_exists(&state.foreign_bundles(), MAX_FOREIGN_BUNDLES_BYTES)?
            }
            AgentKeyStore::Secrets(secrets) => secrets.foreign_bundles().await?,
        })
    }

    /// Stores the bundles of the foreign meshes.
    ///
    /// # Errors
    /// Fails if they cannot be written.
    pub async fn save_foreign_bundles(&self, bytes: &[u8]) -> Result<(), AgentKeyStoreError> {
        match self {
            AgentKeyStore::Directory(state) => {
                Ok(file::write(&state.foreign_bundles(), bytes, FileAccess::Private)?)
            }
            AgentKeyStore::Secrets(secrets) => Ok(secrets.save_foreign_bundles(bytes).await?),
        }
    }

    /// Where the bundles of the foreign meshes are stored, for messages.
    #[must_use]
    pub fn foreign_bundles_location(&self) -> String {
        match self {
            AgentKeyStore::Directory(state) => state.foreign_bundles().display().to_string(),
            AgentKeyStore::Secrets(_) => format!("the Secret {FOREIGN_BUNDLES_SECRET}"),
        }
    }

    /// The maximum delay until every replica sees a change in the key store.
    #[must_use]
    pub fn propagation_delay(&self) -> Duration {
        match self {
            AgentKeyStore::Directory(_) => Duration::ZERO,
            AgentKeyStore::Secrets(_) => MAX_REPLICA_PROPAGATION_DELAY,
        }
    }
}

fn save_credential_files(state: &StateDir, credentials: &AgentCredentials) -> Result<(), AgentKeyStoreError> {
    file::write(&state.identity(), &credentials.identity, FileAccess::Private)?;
    file::write(&state.federation_roots(), credentials.roots.as_bytes(), FileAccess::Public)?;
    if state.membership()?.as_ref() != Some(&credentials.membership) {
        // Write the membership file last: the cluster counts as joined only once that file exists.
        state.set_membership(&credentials.membership)?;
    }
    let joining = state.joining_key();
    if joining.exists() {
        let removed = std::fs::remove_file(&joining);
        removed.map_err(|source| FileError::Io { what: "remove", path: joining, source })?;
    }
    Ok(())
}
