//! Workload tokens: single-use files by which a proxy gets its first certificate.
//!
//! A token has two parts: the proxy's file with the secret, and the agent's record, named by the secret's hash. The record
//! changes once, to note which key consumed the token. It is stored with the agent's keys: in the state directory, or in a
//! Secret shared by all replicas, so that a proxy may dial any replica.

use super::grant_store::grant_path;
use crate::key_store::{AgentKeyStore, AgentKeyStoreError, SecretKeyStore};
use crate::state_dir::{ApiServerAccess, ServingInfo, StateDir, StateError};
use crate::token_grant::{TokenSubject, WorkloadTokenRecord};
use data_encoding::BASE64URL_NOPAD;
use sealane_agent_k8s;
use sealane_agent_k8s::{KubeClientError, Kubernetes};
use sealane_core::name::{NameError, TrustDomain};
use sealane_runtime::file::{self, FileAccess, FileError};
use sealane_trust::{RandomError, clock};
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

/// How long the command waits for the agent to start, and after how long it logs that it is waiting.
const AGENT_STARTUP_TIMEOUT: Duration = Duration::from_secs(10);
const WAIT_LOG_DELAY: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Serialize)]
struct TokenFile<'a> {
    v: u32,
    agent: &'a [String],
    trust_domain: &'a str,
    roots: [&'a str; 1],
    secret: String,
}

/// A token could not be created.
#[derive(Debug, thiserror::Error)]
pub enum TokenFileError {
    /// No agent has ever run with this state directory.
    #[error("no agent has run with {path}: give the --dir of `sealane agent run`, or start the agent first", path = .0.display())]
    NoAgent(PathBuf),
    /// The output file already exists.
    #[error("{path} already exists: refusing to overwrite it with a token", path = .0.display())]
    Exists(PathBuf),
    /// The state directory cannot be used.
    #[error(transparent)]
    State(#[from] StateError),
    /// A file could not be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The token could not be encoded.
    #[error("cannot encode the token")]
    Encode(#[from] serde_json::Error),
    /// The random number generator failed.
    #[error(transparent)]
    Random(#[from] RandomError),
    /// No client could be created for the agent's API server.
    #[error(transparent)]
    Client(#[from] KubeClientError),
    /// The Secrets that the replicas share cannot be used.
    #[error(transparent)]
    KeyStore(#[from] AgentKeyStoreError),
    /// The agent's state contains an invalid name.
    #[error("the state written by the running agent is corrupt: {0}")]
    Name(#[from] NameError),
}

/// Waits briefly for an agent that was just started on this state directory. A timeout is not an error here: creating the
/// token then reports the missing agent.
///
/// # Errors
/// Fails if the directory cannot be read.
pub async fn await_agent(state_path: &Path) -> Result<(), TokenFileError> {
    let state = StateDir::at(state_path);
    let began = Instant::now();
    let mut logged = false;
    // A starting agent creates its state directory first, so use a shorter timeout if that directory does not exist.
    let timeout = || if state_path.exists() { AGENT_STARTUP_TIMEOUT } else { WAIT_LOG_DELAY };
    while state.serving()?.is_none() && began.elapsed() < timeout() {
        if !logged && began.elapsed() >= WAIT_LOG_DELAY {
            tracing::info!(dir = %state_path.display(), "waiting for the agent to start");
            logged = true;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Creates a token and writes it to a file.
///
/// # Errors
/// Fails if the agent never ran or a file cannot be written.
pub async fn write_workload_token(
    state_path: &Path,
    claim: TokenSubject,
    ttl: Duration,
    out: &Path,
) -> Result<(), TokenFileError> {
    if out.exists() {
        return Err(TokenFileError::Exists(out.to_owned()));
    }
    Ok(file::write(out, &make_workload_token(state_path, claim, ttl).await?, FileAccess::Private)?)
}

/// Creates a token and returns the content of its file. The agent's record is stored first, so that every token can be
/// redeemed.
///
/// # Errors
/// Fails if the agent never ran or the record cannot be stored.
pub async fn make_workload_token(
    state_path: &Path,
    claim: TokenSubject,
    ttl: Duration,
) -> Result<Vec<u8>, TokenFileError> {
    let state = StateDir::at(state_path);
    let serving = state.serving()?.ok_or_else(|| TokenFileError::NoAgent(state_path.to_owned()))?;
    let (nonce, grant): ([u8; 32], _) =
        (sealane_trust::random()?, WorkloadTokenRecord::new(claim, clock::now(), ttl));
    let secret = match &serving.api_server {
        None => {
            file::write(&grant_path(&state, &nonce), &grant.to_json()?, FileAccess::Private)?;
            nonce.to_vec()
        }
        Some(api_server) => store_in_secret(api_server, &serving, nonce, &grant).await?,
    };
    let token = TokenFile {
        v: 1,
        agent: &serving.agent,
        trust_domain: &serving.trust_domain,
        roots: [&serving.root],
        secret: BASE64URL_NOPAD.encode(&secret),
    };
    Ok(serde_json::to_vec_pretty(&token)?)
}

/// The key store and trust domain of the agent with this state directory.
///
/// # Errors
/// Fails if the agent never ran or no client can be created for its API server.
pub(crate) async fn key_store_of(path: &Path) -> Result<(AgentKeyStore, TrustDomain), TokenFileError> {
    let state = StateDir::at(path);
    let serving = state.serving()?.ok_or_else(|| TokenFileError::NoAgent(path.to_owned()))?;
    let key_store = match &serving.api_server {
        None => AgentKeyStore::Directory(state),
        Some(api_server) => AgentKeyStore::Secrets(secrets(api_server).await?),
    };
    Ok((key_store, TrustDomain::parse(&serving.trust_domain)?))
}

async fn secrets(api_server: &ApiServerAccess) -> Result<SecretKeyStore, TokenFileError> {
    let ApiServerAccess { kubeconfig, context, namespace } = api_server.clone();
    let args = Kubernetes { kubeconfig, context, namespace: namespace.parse()?, replica: String::new() };
    Ok(SecretKeyStore::new(sealane_agent_k8s::client(&args).await?, &args.namespace))
}

/// Stores the token's record in the shared Secret. Returns the token's secret.
async fn store_in_secret(
    api_server: &ApiServerAccess,
    serving: &ServingInfo,
    nonce: [u8; 32],
    grant: &WorkloadTokenRecord,
) -> Result<Vec<u8>, TokenFileError> {
    let secrets = secrets(api_server).await?;
    let secret = secrets.stored_ca(&TrustDomain::parse(&serving.trust_domain)?).await?.seal().secret(nonce);
    secrets.add_token(&secret, grant, clock::now()).await.map_err(AgentKeyStoreError::from)?;
    Ok(secret)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::token_grant::{RedeemOutcome, ValidatedSubject};
    use crate::workload::grant_store::WorkloadTokenStore;
    use sealane_core::time::Millis;
    use sealane_runtime::acceptor::ClientConnection;

    fn agent(directory: &Path) -> StateDir {
        let state = StateDir::create(directory).unwrap();
        let trust_domain = "east.fed".to_owned();
        let (agent, root) = (vec!["127.0.0.1:1".to_owned()], "the root".to_owned());
        state.set_serving(&ServingInfo { agent, trust_domain, root, api_server: None }).unwrap();
        state
    }

    fn secret(path: &Path) -> Vec<u8> {
        let token: serde_json::Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
        BASE64URL_NOPAD.decode(token["secret"].as_str().unwrap().as_bytes()).unwrap()
    }

    #[tokio::test]
    async fn a_token_is_good_for_one_key() {
        let directory = tempfile::tempdir().unwrap();
        let client = ClientConnection::detached([10, 0, 0, 1].into());
        let grants = WorkloadTokenStore::new(agent(directory.path()));
        let out = directory.path().join("token");
        let claim = TokenSubject::workload(&"shop".parse().unwrap(), &"cart".parse().unwrap());
        write_workload_token(directory.path(), claim, Duration::from_secs(60), &out).await.unwrap();
        let again =
            write_workload_token(directory.path(), TokenSubject::Gateway, Duration::from_secs(60), &out)
                .await;
        assert!(matches!(again, Err(TokenFileError::Exists(_))));
        let secret = secret(&out);
        let granted = RedeemOutcome::Granted(ValidatedSubject::Workload(
            "shop".parse().unwrap(),
            "cart".parse().unwrap(),
        ));
        assert_eq!(grants.redeem(&secret, [1; 32], &client).await, granted);
        assert_eq!(grants.redeem(&secret, [1; 32], &client).await, granted);
        assert!(matches!(grants.redeem(&secret, [2; 32], &client).await, RedeemOutcome::Refused(_)));
        assert!(matches!(grants.redeem(&[0; 32], [1; 32], &client).await, RedeemOutcome::Refused(_)));
        assert!(matches!(grants.redeem(b"../../x", [1; 32], &client).await, RedeemOutcome::Refused(_)));
    }

    #[tokio::test]
    async fn token_file_is_complete_when_root_is_stored_elsewhere() {
        let directory = tempfile::tempdir().unwrap();
        agent(directory.path());
        let token = make_workload_token(directory.path(), TokenSubject::Gateway, Duration::from_secs(60))
            .await
            .unwrap();
        let token: serde_json::Value = serde_json::from_slice(&token).unwrap();
        let expected = serde_json::json!({
            "v": 1,
            "agent": ["127.0.0.1:1"],
            "trust_domain": "east.fed",
            "roots": ["the root"],
            "secret": token["secret"],
        });
        assert_eq!(token, expected);
    }

    #[tokio::test]
    async fn an_expired_token_is_refused_and_swept() {
        let directory = tempfile::tempdir().unwrap();
        let state = agent(directory.path());
        let client = ClientConnection::detached([10, 0, 0, 1].into());
        let grants = WorkloadTokenStore::new(state.clone());
        let grant = WorkloadTokenRecord::new(TokenSubject::Gateway, Millis(0), Duration::from_millis(1));
        let path = grant_path(&state, &[9; 32]);
        file::write(&path, &serde_json::to_vec(&grant).unwrap(), FileAccess::Private).unwrap();
        assert!(matches!(grants.redeem(&[9; 32], [1; 32], &client).await, RedeemOutcome::Refused(_)));
        grants.sweep().unwrap();
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn a_token_waits_for_an_agent_that_is_just_starting() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("agent");
        let waiting = tokio::spawn({
            let directory = directory.clone();
            async move { await_agent(&directory).await }
        });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        agent(&directory);
        waiting.await.unwrap().unwrap();
        let out = parent.path().join("token");
        write_workload_token(&directory, TokenSubject::Gateway, Duration::from_secs(60), &out).await.unwrap();
    }

    #[tokio::test]
    async fn without_an_agent_there_is_no_token() {
        let directory = tempfile::tempdir().unwrap();
        let out = directory.path().join("token");
        let made =
            write_workload_token(directory.path(), TokenSubject::Gateway, Duration::from_secs(60), &out)
                .await;
        assert!(matches!(made, Err(TokenFileError::NoAgent(_))));
        assert!(made.unwrap_err().to_string().contains("give the --dir"));
        assert!(!out.exists());
    }
}
