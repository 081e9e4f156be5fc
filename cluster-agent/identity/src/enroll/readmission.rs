//! Readmission: rejoins with a join token created for this member when its certificate can no longer be renewed.

use super::{EnrollError, JoinTokenSource, credentials_from_reply, unauthenticated_client, with_timeout};
use crate::federation_client::FederationClient;
use crate::key_store::{AgentCredentials, AgentKeyStore};
use sealane_proto::READMIT_PURPOSE;
use sealane_proto::federation::v1 as wire;
use sealane_trust::csr::Csr;
use sealane_trust::join_token::JoinToken;
use sealane_trust::key::PrivateKey;
use sealane_trust::signed_statement::SignedStatement;
use tonic::Code;

/// The state of readmission (a member cluster rejoins with a join token): the token's source, and the result of the last
/// attempt.
#[derive(Debug, Clone)]
pub(super) struct ReadmissionState {
    source: JoinTokenSource,
    /// The hash of the secret of the join token that was tried last.
    last_token_hash: Option<[u8; 32]>,
    /// Why the current join token is permanently unusable.
    problem: Option<String>,
}

impl ReadmissionState {
    pub(super) fn new(source: JoinTokenSource) -> Self {
        ReadmissionState { source, last_token_hash: None, problem: None }
    }

    /// Why the current join token is unusable.
    pub(super) fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    /// Tells the operator where to put a new token.
    pub(super) fn advice(&self) -> String {
        self.source.advice()
    }

    /// Whether a join token is available that has not been tried yet.
    pub(super) fn has_new_token(&self) -> bool {
        self.source.read().is_ok_and(|token| self.last_token_hash != Some(token.secret_hash()))
    }

    /// The current join token, unless it was permanently rejected.
    fn token(&mut self) -> Option<JoinToken> {
        match self.source.read() {
            Ok(token) if self.last_token_hash == Some(token.secret_hash()) && self.problem.is_some() => None,
            Ok(token) => {
                (self.last_token_hash, self.problem) = (Some(token.secret_hash()), None);
                Some(token)
            }
            Err(error) => {
                let missing = matches!(&error, EnrollError::File(error) if error.is_missing());
                (self.last_token_hash, self.problem) = (None, (!missing).then(|| error.to_string()));
                None
            }
        }
    }

    /// Rejoins the federation if there is a join token that was not rejected yet. The new private key is stored before it is
    /// used, so an agent that crashes midway can retry with it.
    pub(super) async fn attempt(
        &mut self,
        store: &FederationClient,
        key_store: &AgentKeyStore,
    ) -> Result<Option<AgentCredentials>, EnrollError> {
        let Some(token) = self.token() else { return Ok(None) };
        let key = key_store.readmission_key().await?;
        // The file may still hold a token that pins a former root. Its servers must not become trusted again.
        let is_former = token.federation == store.membership().federation && !store.trusts(token.root_hash);
        let readmitted = match is_former {
            true => Err(EnrollError::UntrustedRoot(token.root_hash)),
            false => readmit(store, &token, &key).await,
        };
        match readmitted {
            Ok(credentials) => Ok(Some(credentials)),
            Err(error) if error.is_transient() => Err(error),
            Err(error) => {
                // Log the rejected join token at info level, not as a warning: the used token from the first join often
                // stays in its file.
                tracing::info!(reason = %error, "the join token cannot readmit this cluster");
                self.problem = Some(error.to_string());
                Ok(None)
            }
        }
    }
}

pub(super) async fn readmit(
    store: &FederationClient,
    token: &JoinToken,
    key: &PrivateKey,
) -> Result<AgentCredentials, EnrollError> {
    let previous = store.membership();
    if token.federation != previous.federation {
        return Err(EnrollError::OtherFederation { token: token.federation, own: previous.federation });
    }
    let csr = Csr::create(key)?.der().to_vec();
    let signed =
        SignedStatement::new(store.identity(), READMIT_PURPOSE, [&token.secret_hash()[..], &csr].concat())?;
    let request = wire::ReadmitRequest {
        secret: token.secret().to_vec(),
        csr,
        signature: signed.signature,
        chain: signed.chain.iter().map(|certificate| certificate.to_vec()).collect(),
    };
    let (mut client, pinned) = unauthenticated_client(token.root_hash, &token.endpoints)?;
    let reply = match with_timeout(client.readmit(request)).await {
        Err(EnrollError::Call(status)) if status.code() == Code::Unimplemented => {
            return Err(EnrollError::OldServers);
        }
        reply => reply?,
    };
    let credentials = credentials_from_reply(reply, token.federation, &pinned, key)?;
    let now = &credentials.membership;
    if (now.cluster_id, &now.trust_domain) != (previous.cluster_id, &previous.trust_domain) {
        return Err(EnrollError::Reply(format!(
            "it admits cluster {} with the id {} instead",
            now.cluster, now.cluster_id
        )));
    }
    Ok(credentials)
}
