//! Readmission: rejoins with a join token created for this member when its certificate can no longer be renewed.

use super::{EnrollError, GivenToken, admitted, bounded, stranger};
use crate::federation_client::Store;
use crate::key_store::{Credentials, Vault};
use sealane_proto::READMIT;
use sealane_proto::federation::v1 as wire;
use sealane_trust::csr::Csr;
use sealane_trust::join_token::JoinToken;
use sealane_trust::key::PrivateKey;
use sealane_trust::signed_statement::Signed;
use tonic::Code;

/// The join token source and the result of the last attempt.
#[derive(Debug, Clone)]
pub(super) struct Readmission {
    given: GivenToken,
    /// The hash of the last tried token's secret.
    tried: Option<[u8; 32]>,
    /// Why the current token is permanently unusable.
    problem: Option<String>,
}

impl Readmission {
    pub(super) fn by(given: GivenToken) -> Self {
        Readmission { given, tried: None, problem: None }
    }

    /// Why the current token is unusable.
    pub(super) fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    /// Tells the operator where to put a new token.
    pub(super) fn advice(&self) -> String {
        self.given.advice()
    }

    /// Whether a join token is available that has not been tried yet.
    pub(super) fn is_due(&self) -> bool {
        self.given.read().is_ok_and(|token| self.tried != Some(token.secret_hash()))
    }

    /// The current token, unless it was permanently rejected.
    fn token(&mut self) -> Option<JoinToken> {
        match self.given.read() {
            Ok(token) if self.tried == Some(token.secret_hash()) && self.problem.is_some() => None,
            Ok(token) => {
                (self.tried, self.problem) = (Some(token.secret_hash()), None);
                Some(token)
            }
            Err(error) => {
                let missing = matches!(&error, EnrollError::File(error) if error.is_missing());
                (self.tried, self.problem) = (None, (!missing).then(|| error.to_string()));
                None
            }
        }
    }

    /// Rejoins if there is a token that was not rejected yet. The key is stored before it is used, so an agent that crashes
    /// midway can retry with it.
    pub(super) async fn attempt(
        &mut self,
        store: &Store,
        vault: &Vault,
    ) -> Result<Option<Credentials>, EnrollError> {
        let Some(token) = self.token() else { return Ok(None) };
        let key = vault.returning_key().await?;
        match readmit(store, &token, &key).await {
            Ok(brought) => Ok(Some(brought)),
            Err(error) if error.is_transient() => Err(error),
            Err(error) => {
                // Not a warning: the used token from the first join often stays in place.
                tracing::info!(reason = %error, "the join token cannot readmit this cluster");
                self.problem = Some(error.to_string());
                Ok(None)
            }
        }
    }
}

async fn readmit(store: &Store, token: &JoinToken, key: &PrivateKey) -> Result<Credentials, EnrollError> {
    let former = store.membership();
    if token.federation != former.federation {
        return Err(EnrollError::OtherFederation { token: token.federation, own: former.federation });
    }
    let csr = Csr::create(key)?.der().to_vec();
    let signed = Signed::new(store.identity(), READMIT, [&token.secret_hash()[..], &csr].concat())?;
    let request = wire::ReadmitRequest {
        secret: token.secret().to_vec(),
        csr,
        signature: signed.signature,
        chain: signed.chain.iter().map(|certificate| certificate.to_vec()).collect(),
    };
    let (mut client, pinned) = stranger(token.root_hash, &token.endpoints)?;
    let reply = match bounded(client.readmit(request)).await {
        Err(EnrollError::Call(status)) if status.code() == Code::Unimplemented => {
            return Err(EnrollError::OldServers);
        }
        reply => reply?,
    };
    let brought = admitted(reply, token.federation, &pinned, key)?;
    let now = &brought.membership;
    if (now.cluster_id, &now.trust_domain) != (former.cluster_id, &former.trust_domain) {
        return Err(EnrollError::Reply(format!(
            "it admits cluster {} with the id {} instead",
            now.cluster, now.cluster_id
        )));
    }
    Ok(brought)
}
