//! The key store for secrets that must persist: the agent's federation key and certificate, and the cluster's root.
//!
//! It is the state directory, or on Kubernetes two Secrets in the agent's namespace. All replicas share them and only the
//! agent reads them. The first replica creates them, and every update is a read-modify-write.

mod secrets;

pub use secrets::{CA, IDENTITY, SecretError, Secrets};

use crate::ca::{Ca, CaError, Given, Request, Roots};
use crate::state_dir::{Membership, StateDir, StateError, read_json, write_json};
use sealane_core::name::TrustDomain;
use sealane_runtime::file::{self, Access, FileError};
use sealane_runtime::key_file::{self, KeyFileError};
use sealane_trust::key::{KeyError, PrivateKey};
use sealane_trust::pem;
use std::time::Duration;
use zeroize::Zeroizing;

/// Replicas poll every few seconds, but the API server may be down for a while.
const LAG: Duration = Duration::from_secs(600);

/// The credentials from joining or renewing.
#[derive(Clone)]
pub struct Credentials {
    /// This cluster's membership.
    pub membership: Membership,
    /// The agent's federation key and certificate in one PEM, so that they change atomically.
    pub identity: Zeroizing<Vec<u8>>,
    /// The federation's roots, in PEM.
    pub roots: String,
}

/// The result of polling the stored roots.
#[derive(Debug, Default)]
pub struct Looked {
    /// The roots, if another replica changed them.
    pub roots: Option<Roots>,
    /// The pending rotation request.
    pub request: Option<Request>,
}

/// The key store could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum VaultError {
    /// The state directory can not be used.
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
    /// A Secret can not be used.
    #[error(transparent)]
    Secret(#[from] SecretError),
}

impl VaultError {
    /// Whether a retry can succeed: the API server may come back, or a role may be granted later.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, VaultError::Secret(error) if error.is_transient())
    }
}

/// Where keys and certificates are stored.
#[derive(Debug, Clone)]
pub enum Vault {
    /// Keys are stored in the state directory.
    Directory(StateDir),
    /// Keys are stored in Kubernetes Secrets.
    Secrets(Secrets),
}

impl Vault {
    /// The key of a pending join. It is generated and stored on the first call, so an agent that crashes midway retries with
    /// the same key.
    ///
    /// # Errors
    /// Fails if the key cannot be read or stored.
    pub async fn joining_key(&self) -> Result<PrivateKey, VaultError> {
        match self {
            Vault::Directory(state) => {
                let path = state.joining_key();
                if file::is_there(&path)? {
                    return Ok(key_file::read(&path)?);
                }
                let key = PrivateKey::generate()?;
                key_file::write(&path, &key)?;
                Ok(key)
            }
            Vault::Secrets(secrets) => secrets.joining_key().await,
        }
    }

    /// The key of a pending readmission, stored like the joining key.
    ///
    /// # Errors
    /// Fails if the key cannot be read or stored.
    pub async fn returning_key(&self) -> Result<PrivateKey, VaultError> {
        match self {
            Vault::Directory(_) => self.joining_key().await,
            Vault::Secrets(secrets) => secrets.returning_key().await,
        }
    }

    /// The stored credentials; `None` before the cluster joined.
    ///
    /// # Errors
    /// Fails if the credentials exist but cannot be read.
    pub async fn credentials(&self) -> Result<Option<Credentials>, VaultError> {
        match self {
            Vault::Directory(state) => {
                let Some(membership) = state.membership()? else { return Ok(None) };
                let identity = file::read_private(&state.identity(), pem::MAX_PEM as u64)?;
                let roots = file::read(&state.federation_roots(), pem::MAX_PEM as u64)?;
                let roots = String::from_utf8_lossy(&roots).into_owned();
                Ok(Some(Credentials { membership, identity, roots }))
            }
            Vault::Secrets(secrets) => secrets.credentials().await,
        }
    }

    /// Stores new credentials in place of `before`. Returns the effective ones, which are another replica's if it wrote
    /// first.
    ///
    /// # Errors
    /// Fails if the credentials cannot be written.
    pub async fn keep(
        &self,
        before: Option<&Credentials>,
        brought: Credentials,
    ) -> Result<Credentials, VaultError> {
        match self {
            Vault::Directory(state) => {
                keep_files(state, &brought)?;
                Ok(brought)
            }
            Vault::Secrets(secrets) => secrets.keep(before, brought).await,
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
        given: Option<&Given>,
        life: Duration,
    ) -> Result<Ca, VaultError> {
        match self {
            // The only agent records the certificate lifetime later, in the rotation loop.
            Vault::Directory(state) => Ok(Ca::open(state, domain, given)?),
            Vault::Secrets(secrets) => secrets.ca(domain, given, life).await,
        }
    }

    /// The CA as stored by an agent that has served proxies.
    ///
    /// # Errors
    /// Fails if the root is missing, unreadable, or belongs to another cluster.
    pub async fn kept_ca(&self, domain: &TrustDomain) -> Result<Ca, VaultError> {
        match self {
            // The agent may be writing concurrently, so only read.
            Vault::Directory(state) => match state.roots()? {
                Some(text) => Ok(Ca::new(Roots::from_json(&text)?, domain)?),
                None => Ok(Ca::open(state, domain, None)?),
            },
            Vault::Secrets(secrets) => secrets.kept_ca(domain).await,
        }
    }

    /// Polls for roots newer than `known`, and for a pending rotation request.
    ///
    /// # Errors
    /// Fails if the key store cannot be read.
    pub async fn look(&self, known: &Roots) -> Result<Looked, VaultError> {
        let looked = match self {
            // No other process writes the roots in the directory.
            Vault::Directory(state) => {
                Looked { roots: None, request: read_json(&state.root_request_path())? }
            }
            Vault::Secrets(secrets) => secrets.look(known).await?,
        };
        let done = looked.roots.as_ref().unwrap_or(known).done();
        let request = looked.request.filter(|request| done.is_none_or(|done| done.id != request.id));
        Ok(Looked { roots: looked.roots, request })
    }

    /// Stores changed roots. Returns false if another replica wrote first.
    ///
    /// # Errors
    /// Fails if the roots cannot be written.
    pub async fn keep_roots(&self, next: &Roots) -> Result<bool, VaultError> {
        match self {
            Vault::Directory(state) => {
                state.set_roots(&next.to_json())?;
                let (certificate, key) = next.pair();
                state.mirror_root(&certificate, &key)?;
                Ok(true)
            }
            Vault::Secrets(secrets) => secrets.keep_roots(next).await,
        }
    }

    /// Stores a rotation request for the agent.
    ///
    /// # Errors
    /// Fails if the request cannot be written.
    pub async fn request_root(&self, request: &Request) -> Result<(), VaultError> {
        match self {
            Vault::Directory(state) => Ok(write_json(&state.root_request_path(), request)?),
            Vault::Secrets(secrets) => secrets.request_root(request).await,
        }
    }

    /// The maximum delay until every replica sees a change in the key store.
    #[must_use]
    pub fn lag(&self) -> Duration {
        match self {
            Vault::Directory(_) => Duration::ZERO,
            Vault::Secrets(_) => LAG,
        }
    }
}

fn keep_files(state: &StateDir, brought: &Credentials) -> Result<(), VaultError> {
    file::write(&state.identity(), &brought.identity, Access::Private)?;
    file::write(&state.federation_roots(), brought.roots.as_bytes(), Access::Public)?;
    if state.membership()?.as_ref() != Some(&brought.membership) {
        // Write this file last: it commits the join.
        state.set_membership(&brought.membership)?;
    }
    let joining = state.joining_key();
    if joining.exists() {
        let removed = std::fs::remove_file(&joining);
        removed.map_err(|source| FileError::Io { what: "remove", path: joining, source })?;
    }
    Ok(())
}
