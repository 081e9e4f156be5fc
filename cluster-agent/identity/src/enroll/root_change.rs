//! Moves an agent to a federation root that it cannot verify by itself: with `sealane federation-root rejoin`, or with a
//! newer `--join-root` at startup.
//!
//! Invariant: afterwards the agent trusts only the roots of the servers that the pin verifies. A running agent never
//! accepts an unknown root, so only the operator can replace a stolen one.

use super::readmission::readmit;
use super::{
    EnrollError, JoinCredential, JoinTokenSource, ProjectedTokenConfig, credentials_from_reply, is_stdin,
    load, pinned_client, with_timeout,
};
use crate::federation_client::FederationClient;
use crate::key_store::{AgentCredentials, AgentKeyStore};
use crate::state_dir::{StateDir, StateError};
use crate::workload::{TokenFileError, key_store_of};
use sealane_core::name::ClusterName;
use sealane_runtime::file::FileError;
use sealane_trust::bundle::RootHash;
use sealane_trust::csr::Csr;
use sealane_trust::join_token::PinnedRoot;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// How often a starting agent tries to join servers that have a newer root.
const MAX_JOIN_ATTEMPTS: u32 = 5;
const JOIN_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Why an agent was not moved to the new root.
#[derive(Debug, thiserror::Error)]
pub enum RejoinError {
    /// The agent's state is unreachable.
    #[error(transparent)]
    Agent(#[from] TokenFileError),
    /// The agent's directory is locked.
    #[error("stop the agent first: {0}")]
    Running(FileError),
    /// The agent has no identity.
    #[error("the agent of {} has not joined: start it with the join token instead", .0.display())]
    NotJoined(PathBuf),
    /// The token is unusable, or the servers refuse it.
    #[error(transparent)]
    Enroll(#[from] EnrollError),
    /// The agent's directory cannot be written.
    #[error(transparent)]
    State(#[from] StateError),
    /// The cached view cannot be deleted.
    #[error(transparent)]
    View(FileError),
    /// A replica stored other credentials meanwhile.
    #[error("the running agent changed its identity at the same time: repeat the command with a new token")]
    Conflict,
    /// A replica stored credentials of the former root meanwhile.
    #[error("another replica renewed the identity under the former root at the same time: restart the agent")]
    RenewedMeanwhile,
}

/// An agent that was moved to a new root.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RejoinedAgent {
    /// The agent's cluster.
    pub cluster: ClusterName,
    /// The roots that the agent trusts from its next start.
    pub roots: Vec<RootHash>,
}

/// Readmits the agent of a directory with a join token, and replaces its identity and the federation's roots.
///
/// # Errors
/// Fails if the servers refuse the token, or the agent runs and keeps its keys in the directory.
pub async fn rejoin(state_path: &Path, token_file: &Path) -> Result<RejoinedAgent, RejoinError> {
    let source = match is_stdin(token_file) {
        true => JoinTokenSource::from_stdin()?,
        false => JoinTokenSource::File(token_file.to_owned()),
    };
    let token = source.read()?;
    let (key_store, _) = key_store_of(state_path).await?;
    // On Kubernetes the command runs in the agent's pod. There the operator deletes the pods with their volumes afterwards.
    let stopped = match &key_store {
        AgentKeyStore::Directory(state) => Some((state, state.lock().map_err(RejoinError::Running)?)),
        AgentKeyStore::Secrets(_) => None,
    };
    let stored = key_store.credentials().await.map_err(EnrollError::from)?;
    let stored = stored.ok_or_else(|| RejoinError::NotJoined(state_path.to_owned()))?;
    let (identity, roots) = load(&stored)?;
    let client = FederationClient::new(stored.membership.clone(), identity, roots);
    let key = key_store.readmission_key().await.map_err(EnrollError::from)?;
    let credentials = readmit(&client, &token, &key).await?;
    if let Some((state, _lock)) = &stopped {
        forget_former_servers(state)?;
    }
    let saved = key_store.save_credentials(Some(&stored), credentials.clone()).await;
    if saved.map_err(EnrollError::from)?.identity != credentials.identity {
        return Err(RejoinError::Conflict);
    }
    let roots = load(&credentials)?.1.roots().iter().map(RootHash::of).collect();
    Ok(RejoinedAgent { cluster: credentials.membership.cluster, roots })
}

/// Joins again with a projected token if `--join-root` pins a root that replaces the stored ones. Call it before the agent
/// loads its cached view. Returns the credentials in effect: `stored` if the join fails, so that the agent still serves its
/// proxies.
///
/// # Errors
/// Fails if the stored credentials are corrupt, or the new ones cannot be saved.
pub async fn rejoin_if_pin_is_newer(
    key_store: &AgentKeyStore,
    state: &StateDir,
    stored: AgentCredentials,
    projected: ProjectedTokenConfig,
) -> Result<AgentCredentials, RejoinError> {
    let (pin, (_, roots)) = (projected.root, load(&stored)?);
    if pin.is_in(roots.roots()) {
        return Ok(stored);
    }
    // The TLS handshake rejects an older root, so the holder of its key never receives the token.
    let pinned = Arc::new(PinnedRoot::replacing(pin, roots));
    let credential = JoinCredential::ProjectedToken(projected);
    let mut attempts = 1;
    let joined = loop {
        match join_pinned(key_store, &credential, &pinned).await {
            Ok(joined) => break joined,
            Err(error) if pinned.bundle().is_none() => {
                tracing::info!(%pin, %error, "keeping the stored roots: no server proved that --join-root replaces them");
                return Ok(stored);
            }
            Err(error) if attempts == MAX_JOIN_ATTEMPTS => {
                tracing::error!(%pin, %error, "cannot rejoin under the root of --join-root: restart the agent to retry");
                return Ok(stored);
            }
            Err(_) => attempts += 1,
        }
        tokio::time::sleep(JOIN_RETRY_DELAY).await;
    };
    forget_former_servers(state)?;
    let saved = key_store.save_credentials(Some(&stored), joined).await.map_err(EnrollError::from)?;
    if !pin.is_in(load(&saved)?.1.roots()) {
        return Err(RejoinError::RenewedMeanwhile);
    }
    tracing::info!(%pin, "rejoined under the root of --join-root");
    Ok(saved)
}

/// Sends one join request. Retries and replicas share the key, because a token is bound to the first key that uses it.
async fn join_pinned(
    key_store: &AgentKeyStore,
    credential: &JoinCredential,
    pinned: &Arc<PinnedRoot>,
) -> Result<AgentCredentials, EnrollError> {
    let key = key_store.readmission_key().await?;
    let request = credential.request(&Csr::create(&key)?)?;
    let mut client = pinned_client(pinned.clone(), credential.servers())?;
    let reply = with_timeout(client.join(request)).await?;
    credentials_from_reply(reply, credential.federation(), pinned, &key)
}

/// Deletes what a server of a stolen root could have told the agent. A false view would outlast the true ones, because
/// revisions and trust bundles never roll back.
fn forget_former_servers(state: &StateDir) -> Result<(), RejoinError> {
    state.set_removed(None)?;
    match std::fs::remove_file(state.view()) {
        Err(source) if source.kind() != ErrorKind::NotFound => {
            Err(RejoinError::View(FileError::Io { what: "remove", path: state.view(), source }))
        }
        _ => Ok(()),
    }
}
