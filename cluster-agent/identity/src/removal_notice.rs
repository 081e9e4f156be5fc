//! Verifies and applies a goodbye: the federation's signed statement that this cluster was removed.

use crate::federation_client::FederationClient;
use crate::state_dir::ClusterMembership;
use prost::Message;
use sealane_agent_model::view::CachedView;
use sealane_core::identity::Principal;
use sealane_core::time::{Millis, Revision};
use sealane_proto::convert::field;
use sealane_proto::federation::v1 as wire;
use sealane_proto::{GOODBYE_PURPOSE, InvalidMessage};
use sealane_trust::bundle::Bundle;
use sealane_trust::signed_statement::{SignedStatement, StatementError};
use sealane_trust::{CertificateDer, clock};
use std::sync::Arc;
use tokio::sync::watch;

/// Why a goodbye (the signed notice of a cluster's removal) is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum GoodbyeError {
    /// The removal notice cannot be decoded.
    #[error("it cannot be read: {0}")]
    Malformed(String),
    /// The notice's signature does not verify against the federation's roots.
    #[error(transparent)]
    Statement(#[from] StatementError),
    /// The removal notice was not signed by a federation server.
    #[error("{0} signed it, and that is not a federation server")]
    NotSignedByServer(String),
    /// The removal notice is for another federation or another cluster ID, such as an earlier member with this name.
    #[error("it is for cluster {cluster} with the id {id} of federation {federation}")]
    WrongRecipient {
        /// The cluster name in the removal notice.
        cluster: String,
        /// The cluster ID in the removal notice.
        id: u64,
        /// The federation in the removal notice.
        federation: String,
    },
    /// The notice of the cluster's removal has an older revision than the view (imports and peers) that the agent already
    /// has.
    #[error("it is from revision {found}, and the agent has a view from {held}")]
    Stale {
        /// The revision of the removal notice.
        found: Revision,
        /// The revision of the agent's current view.
        held: Revision,
    },
}

impl From<InvalidMessage> for GoodbyeError {
    fn from(invalid: InvalidMessage) -> Self {
        GoodbyeError::Malformed(invalid.to_string())
    }
}

/// Clears the agent's view (its imports and peers) if the goodbye (the signed removal notice) is valid. The empty view is
/// saved like any other, so that a restart without the servers does not bring the old view back.
pub fn apply_goodbye(bytes: &[u8], store: &FederationClient, view: &watch::Sender<Arc<CachedView>>) {
    let cached = view.borrow().clone();
    if bytes.is_empty() || cached.is_removed() {
        return;
    }
    let membership = store.membership();
    match verify(bytes, &membership, &store.roots(), cached.revision, clock::now()) {
        Ok(revision) => {
            tracing::warn!(
                cluster = %membership.cluster, %revision,
                "the federation removed this cluster: deleting all imports"
            );
            view.send_replace(Arc::new(CachedView::after_removal(revision)));
        }
        Err(error) => {
            tracing::error!(
                error = %error,
                "a notice that this cluster was removed has no valid proof: keeping the imports"
            )
        }
    }
}

/// Verifies a removal notice for this cluster and returns its revision.
pub(crate) fn verify(
    bytes: &[u8],
    membership: &ClusterMembership,
    roots: &Bundle,
    held: Revision,
    now: Millis,
) -> Result<Revision, GoodbyeError> {
    let malformed = |error: prost::DecodeError| GoodbyeError::Malformed(error.to_string());
    let wire::Goodbye { departure, signature, chain } = wire::Goodbye::decode(bytes).map_err(malformed)?;
    let chain = chain.into_iter().map(CertificateDer::from).collect();
    let signed = SignedStatement { statement: departure, signature, chain };
    let signer = signed.verify(roots, GOODBYE_PURPOSE, now)?;
    if !matches!(signer.spiffe_id.principal(&membership.federation_domain), Some(Principal::Server(_))) {
        return Err(GoodbyeError::NotSignedByServer(signer.spiffe_id.to_string()));
    }
    let wire::Departure { federation, cluster_id, cluster, revision } =
        wire::Departure::decode(&signed.statement[..]).map_err(malformed)?;
    let expected = (membership.federation.0.as_slice(), membership.cluster_id.0, membership.cluster.as_str());
    if (federation.as_slice(), cluster_id, cluster.as_str()) != expected {
        let federation = data_encoding::HEXLOWER.encode(&federation);
        return Err(GoodbyeError::WrongRecipient { cluster, id: cluster_id, federation });
    }
    let found: Revision = field::required(revision, "departure.revision")?;
    if found < held { Err(GoodbyeError::Stale { found, held }) } else { Ok(found) }
}

#[cfg(test)]
mod tests;
