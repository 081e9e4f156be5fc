//! `sealane federation-root rejoin`: moves an agent to a federation root that the agent cannot verify by itself.
//!
//! Invariant: afterwards the agent trusts only the roots of the servers that the join token pins. A running agent never
//! accepts an unknown root, so only this command can replace a stolen one.

use super::readmission::readmit;
use super::{EnrollError, JoinTokenSource, is_stdin, load};
use crate::federation_client::FederationClient;
use crate::key_store::AgentKeyStore;
use crate::state_dir::{StateDir, StateError};
use crate::workload::{TokenFileError, key_store_of};
use sealane_core::name::ClusterName;
use sealane_runtime::file::FileError;
use sealane_trust::bundle::RootHash;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Why an agent was not moved to the new root.
#[derive(Debug, thiserror::Error)]
pub enum RejoinError {
    /// The agent never ran, or its state is unreachable.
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
