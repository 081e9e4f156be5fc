//! Stores workload tokens, in the agent's directory or in a Secret that all replicas share.

use crate::ca::Ca;
use crate::key_store::{Secrets, Vault};
use crate::state_dir::StateDir;
use crate::token_grant::{Grant, Redeemed};
use sealane_runtime::file::{self, Access};
use sealane_trust::clock;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::Mutex;

const MAX_FILE: u64 = 16 * 1024;

/// The workload tokens that can be redeemed.
#[derive(Debug)]
pub struct Grants {
    kept: Kept,
    /// Serializes redemption, so that two clients cannot both find a token unused. Across replicas the Secret's resource
    /// version does this.
    redeeming: Arc<Mutex<()>>,
}

#[derive(Debug)]
enum Kept {
    Directory(StateDir),
    Secrets(Secrets, Arc<Ca>),
}

impl Grants {
    /// Stores tokens in a state directory.
    #[must_use]
    pub fn new(state: StateDir) -> Self {
        Grants { kept: Kept::Directory(state), redeeming: Arc::default() }
    }

    /// Stores tokens beside the key store. With Secrets, each token must carry the cluster's seal.
    #[must_use]
    pub fn of(vault: &Vault, ca: &Arc<Ca>) -> Self {
        let kept = match vault {
            Vault::Directory(state) => Kept::Directory(state.clone()),
            Vault::Secrets(secrets) => Kept::Secrets(secrets.clone(), ca.clone()),
        };
        Grants { kept, redeeming: Arc::default() }
    }

    /// Redeems a token for a key.
    pub async fn redeem(&self, secret: &[u8], key: [u8; 32]) -> Redeemed {
        let one = self.redeeming.clone().lock_owned().await;
        match &self.kept {
            Kept::Directory(state) => {
                let path = grant_path(state, secret);
                // Move the guard into the task: the request may be cancelled, and the next one must still wait.
                let taken = tokio::task::spawn_blocking(move || {
                    let _one = one;
                    take(&path, key)
                })
                .await;
                taken.map_err(|e| e.to_string()).flatten().unwrap_or_else(Redeemed::Failed)
            }
            // Reject unsealed tokens locally, so that forged ones cost no API request.
            Kept::Secrets(_, ca) if !ca.has_sealed(secret) => Redeemed::UNKNOWN,
            Kept::Secrets(secrets, _) => {
                let redeemed = secrets.redeem(secret, key, clock::now()).await;
                redeemed.unwrap_or_else(|error| Redeemed::Failed(error.to_string()))
            }
        }
    }

    /// Removes expired token files. Expired tokens in a Secret are removed when the next one is added.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub fn sweep(&self) -> std::io::Result<()> {
        let Kept::Directory(state) = &self.kept else { return Ok(()) };
        let now = clock::now();
        for entry in std::fs::read_dir(state.tokens())? {
            let path = entry?.path();
            let grant = file::read_private(&path, MAX_FILE).ok().and_then(|t| Grant::parse(&t).ok());
            if grant.is_some_and(|g| g.expired(now)) {
                std::fs::remove_file(&path)?;
            }
        }
        Ok(())
    }
}

/// The path of a token's record.
pub(super) fn grant_path(state: &StateDir, secret: &[u8]) -> PathBuf {
    state.tokens().join(Grant::name(secret))
}

fn take(path: &Path, key: [u8; 32]) -> Result<Redeemed, String> {
    let text = match file::read_private(path, MAX_FILE) {
        Err(error) if error.is_missing() => return Ok(Redeemed::UNKNOWN),
        read => read.map_err(|e| e.to_string())?,
    };
    let (redeemed, changed) = Grant::parse(&text)?.take(key, clock::now())?;
    if let Some(grant) = changed {
        let text = grant.to_json().map_err(|e| e.to_string())?;
        file::write(path, &text, Access::Private).map_err(|e| e.to_string())?;
    }
    Ok(redeemed)
}
