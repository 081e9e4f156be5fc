//! Where what must not be lost or seen is kept: the key and certificate towards the store, and the cluster's own root.
//!
//! In the state directory; on Kubernetes in two Secrets of the agent's namespace, which all replicas share and only the
//! agent reads: they are made once, by whoever is first, and never written over without having been read.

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

/// Replicas look every few seconds, and the API server may be away for a while.
const LAG: Duration = Duration::from_secs(600);

/// What joining or renewing brought.
#[derive(Clone)]
pub struct Credentials {
    /// Who this cluster is.
    pub membership: Membership,
    /// Its key and certificate towards the store, in PEM, together so that they change together.
    pub identity: Zeroizing<Vec<u8>>,
    /// The federation's roots, in PEM.
    pub roots: String,
}

/// What is new about the cluster's roots.
#[derive(Debug, Default)]
pub struct Looked {
    /// The roots, where another replica has changed them.
    pub roots: Option<Roots>,
    /// What somebody asks for, until it is done.
    pub request: Option<Request>,
}

/// Something could not be kept or found.
#[derive(Debug, thiserror::Error)]
pub enum VaultError {
    /// The state directory can not be used.
    #[error(transparent)]
    State(#[from] StateError),
    /// A file could not be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// A key is damaged or could not be made.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// A key file could not be read or written.
    #[error(transparent)]
    KeyFile(#[from] KeyFileError),
    /// The root can not be used.
    #[error(transparent)]
    Ca(#[from] CaError),
    /// A Secret can not be used.
    #[error(transparent)]
    Secret(#[from] SecretError),
}

impl VaultError {
    /// Whether trying again can help: the API server may be away, or a role be given later.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, VaultError::Secret(error) if error.is_transient())
    }
}

/// Where it is kept.
#[derive(Debug, Clone)]
pub enum Vault {
    /// In the state directory.
    Directory(StateDir),
    /// In Secrets.
    Secrets(Secrets),
}

impl Vault {
    /// The key of a join that has not succeeded yet; made at the first call, so that a joiner that fell over half-way may
    /// show the same one again.
    ///
    /// # Errors
    /// When it can not be read or kept.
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

    /// The same for a member that comes back by a join token.
    ///
    /// # Errors
    /// When it can not be read or kept.
    pub async fn returning_key(&self) -> Result<PrivateKey, VaultError> {
        match self {
            Vault::Directory(_) => self.joining_key().await,
            Vault::Secrets(secrets) => secrets.returning_key().await,
        }
    }

    /// What joining brought; `None` before.
    ///
    /// # Errors
    /// When it is there and can not be read.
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

    /// Keeps what joining or renewing over `before` brought. Returns what holds now: another replica's, where that one
    /// was faster.
    ///
    /// # Errors
    /// When it can not be written.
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

    /// The cluster's own root, made at the first call unless one is given. This agent's certificates last for
    /// `life`.
    ///
    /// # Errors
    /// When it can not be read or kept, or is another cluster's.
    pub async fn ca(
        &self,
        domain: &TrustDomain,
        given: Option<&Given>,
        life: Duration,
    ) -> Result<Ca, VaultError> {
        match self {
            // There is one agent, which notes their life when it begins to follow the root.
            Vault::Directory(state) => Ok(Ca::open(state, domain, given)?),
            Vault::Secrets(secrets) => secrets.ca(domain, given, life).await,
        }
    }

    /// The same, as an agent that served proxies has left it.
    ///
    /// # Errors
    /// When it is not there, can not be read, or is another cluster's.
    pub async fn kept_ca(&self, domain: &TrustDomain) -> Result<Ca, VaultError> {
        match self {
            // The agent may be writing: what reads beside it changes nothing.
            Vault::Directory(state) => match state.roots()? {
                Some(text) => Ok(Ca::new(Roots::from_json(&text)?, domain)?),
                None => Ok(Ca::open(state, domain, None)?),
            },
            Vault::Secrets(secrets) => secrets.kept_ca(domain).await,
        }
    }

    /// Looks what is new beside these roots.
    ///
    /// # Errors
    /// When it can not be read.
    pub async fn look(&self, known: &Roots) -> Result<Looked, VaultError> {
        let looked = match self {
            // Nobody else writes the roots there.
            Vault::Directory(state) => {
                Looked { roots: None, request: read_json(&state.root_request_path())? }
            }
            Vault::Secrets(secrets) => secrets.look(known).await?,
        };
        let done = looked.roots.as_ref().unwrap_or(known).done();
        let request = looked.request.filter(|request| done.is_none_or(|done| done.id != request.id));
        Ok(Looked { roots: looked.roots, request })
    }

    /// Keeps a change of the roots. Says whether it counts: another replica may have been faster.
    ///
    /// # Errors
    /// When it can not be written.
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

    /// Leaves a request for another root to the agent.
    ///
    /// # Errors
    /// When it can not be written.
    pub async fn request_root(&self, request: &Request) -> Result<(), VaultError> {
        match self {
            Vault::Directory(state) => Ok(write_json(&state.root_request_path(), request)?),
            Vault::Secrets(secrets) => secrets.request_root(request).await,
        }
    }

    /// How long it may take until every replica has noticed a change.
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
        // Last: with this file the cluster has joined.
        state.set_membership(&brought.membership)?;
    }
    let joining = state.joining_key();
    if joining.exists() {
        let removed = std::fs::remove_file(&joining);
        removed.map_err(|source| FileError::Io { what: "remove", path: joining, source })?;
    }
    Ok(())
}
