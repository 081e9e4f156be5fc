//! Stores workload tokens, in the agent's directory or in a Secret that all replicas share.

use crate::ca::ClusterCa;
use crate::key_store::{AgentKeyStore, SecretKeyStore};
use crate::state_dir::StateDir;
use crate::token_grant::{RedeemOutcome, WorkloadTokenRecord};
use sealane_runtime::acceptor::ClientConnection;
use sealane_runtime::file::{self, FileAccess};
use sealane_runtime::lifo_semaphore::LifoSemaphore;
use sealane_trust::clock;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const MAX_FILE_BYTES: u64 = 16 * 1024;

/// The workload tokens that can be redeemed.
#[derive(Debug)]
pub struct WorkloadTokenStore {
    backend: TokenStoreBackend,
    /// The lock that serializes the redemption of workload tokens, so that two clients cannot both find a token unused.
    /// Across agent replicas, the Secret's resource version ensures this.
    redeem_lock: LifoSemaphore,
}

#[derive(Debug)]
enum TokenStoreBackend {
    Directory(StateDir),
    Secrets(SecretKeyStore, Arc<ClusterCa>),
}

impl WorkloadTokenStore {
    /// Stores tokens in a state directory.
    #[must_use]
    pub fn new(state: StateDir) -> Self {
        WorkloadTokenStore {
            backend: TokenStoreBackend::Directory(state),
            redeem_lock: LifoSemaphore::new(1),
        }
    }

    /// Stores tokens in the same place as the key store. With Secrets, each token must carry the cluster's seal (an HMAC).
    #[must_use]
    pub fn of(key_store: &AgentKeyStore, ca: &Arc<ClusterCa>) -> Self {
        let backend = match key_store {
            AgentKeyStore::Directory(state) => TokenStoreBackend::Directory(state.clone()),
            AgentKeyStore::Secrets(secrets) => TokenStoreBackend::Secrets(secrets.clone(), ca.clone()),
        };
        WorkloadTokenStore { backend, redeem_lock: LifoSemaphore::new(1) }
    }

    /// Redeems a workload token for a proxy's key. Only the first key that presents the token can use it.
    pub async fn redeem(&self, secret: &[u8], key: [u8; 32], client: &ClientConnection) -> RedeemOutcome {
        // Reject tokens without a valid seal (HMAC) first, so that forged ones get no permit and cost no API request.
        if matches!(&self.backend, TokenStoreBackend::Secrets(_, ca) if !ca.verify_seal(secret)) {
            return RedeemOutcome::UNKNOWN_TOKEN;
        }
        let guard = self.redeem_lock.acquire(client.source()).await;
        let _eviction_guard = client.protect();
        match &self.backend {
            TokenStoreBackend::Directory(state) => {
                let path = grant_path(state, secret);
                // Move the lock guard into the blocking task: if this request is cancelled, the next redemption must still
                // wait for the task to finish.
                let taken = tokio::task::spawn_blocking(move || {
                    let _one = guard;
                    redeem_file(&path, key)
                })
                .await;
                taken.map_err(|e| e.to_string()).flatten().unwrap_or_else(RedeemOutcome::Failed)
            }
            TokenStoreBackend::Secrets(secrets, _) => {
                let redeemed = secrets.redeem(secret, key, clock::now()).await;
                redeemed.unwrap_or_else(|error| RedeemOutcome::Failed(error.to_string()))
            }
        }
    }

    /// Removes expired token files. Expired tokens in a Secret are removed when the next one is added.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub fn sweep(&self) -> std::io::Result<()> {
        let TokenStoreBackend::Directory(state) = &self.backend else { return Ok(()) };
        let now = clock::now();
        for entry in std::fs::read_dir(state.tokens())? {
            let path = entry?.path();
            let grant = file::read_private(&path, MAX_FILE_BYTES)
                .ok()
                .and_then(|t| WorkloadTokenRecord::parse(&t).ok());
            if grant.is_some_and(|g| g.is_expired(now)) {
                std::fs::remove_file(&path)?;
            }
        }
        Ok(())
    }
}

/// The path of a token's record.
pub(super) fn grant_path(state: &StateDir, secret: &[u8]) -> PathBuf {
    state.tokens().join(WorkloadTokenRecord::name(secret))
}

fn redeem_file(path: &Path, key: [u8; 32]) -> Result<RedeemOutcome, String> {
    let text = match file::read_private(path, MAX_FILE_BYTES) {
        Err(error) if error.is_missing() => return Ok(RedeemOutcome::UNKNOWN_TOKEN),
        read => read.map_err(|e| e.to_string())?,
    };
    let (redeemed, changed) = WorkloadTokenRecord::parse(&text)?.redeem(key, clock::now())?;
    if let Some(grant) = changed {
        let text = grant.to_json().map_err(|e| e.to_string())?;
        file::write(path, &text, FileAccess::Private).map_err(|e| e.to_string())?;
    }
    Ok(redeemed)
}
