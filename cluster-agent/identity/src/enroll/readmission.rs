//! Coming back by a join token that was made for this member, where its certificate can not be renewed any more.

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

/// The token that is given to the agent, and what became of the last one.
#[derive(Debug, Clone)]
pub(super) struct Readmission {
    given: GivenToken,
    /// The token that was tried last, by the hash of its secret.
    tried: Option<[u8; 32]>,
    /// Why the token that is there does not help, however often it is tried.
    problem: Option<String>,
}

impl Readmission {
    pub(super) fn by(given: GivenToken) -> Self {
        Readmission { given, tried: None, problem: None }
    }

    /// Why the token that is there does not help.
    pub(super) fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    /// What a person does with a new token.
    pub(super) fn advice(&self) -> String {
        self.given.advice()
    }

    /// Whether there is a token that was not tried yet.
    pub(super) fn is_due(&self) -> bool {
        self.given.read().is_ok_and(|token| self.tried != Some(token.secret_hash()))
    }

    /// The token that is there, unless it was refused for good.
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

    /// Comes back, if there is a token that was not refused yet. The key is kept before it is shown, so that an agent that fell
    /// over half-way may show it again.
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
                // One that stays where it was when the cluster joined does no harm.
                tracing::info!(reason = %error, "the join token does not bring this cluster back");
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
