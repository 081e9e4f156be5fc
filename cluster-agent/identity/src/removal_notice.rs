//! Whether a goodbye is the federation's, and meant for this cluster as it is a member; and what it ends.

use crate::federation_client::Store;
use crate::state_dir::Membership;
use prost::Message;
use sealane_agent_model::view::Held;
use sealane_core::identity::Principal;
use sealane_core::time::{Millis, Revision};
use sealane_proto::convert::field;
use sealane_proto::federation::v1 as wire;
use sealane_proto::{GOODBYE, Invalid};
use sealane_trust::bundle::Bundle;
use sealane_trust::signed_statement::{Signed, StatementError};
use sealane_trust::{CertificateDer, clock};
use std::sync::Arc;
use tokio::sync::watch;

/// A goodbye that changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum GoodbyeError {
    /// It can not be read.
    #[error("it cannot be read: {0}")]
    Malformed(String),
    /// Nobody of the federation signed it.
    #[error(transparent)]
    Statement(#[from] StatementError),
    /// Who signed it is no server.
    #[error("{0} signed it, and that is not a federation server")]
    NoServer(String),
    /// It is for somebody else: of another federation, or with another id, as one that had this name before.
    #[error("it is for cluster {cluster} with the id {id} of federation {federation}")]
    Other {
        /// The name.
        cluster: String,
        /// The id.
        id: u64,
        /// The federation.
        federation: String,
    },
    /// It is older than what the federation said since.
    #[error("it is from revision {found}, and the agent has a view from {held}")]
    Old {
        /// Its revision.
        found: Revision,
        /// The view's.
        held: Revision,
    },
}

impl From<Invalid> for GoodbyeError {
    fn from(invalid: Invalid) -> Self {
        GoodbyeError::Malformed(invalid.to_string())
    }
}

/// The store said goodbye: nothing of its view holds any more. Kept on disk as every view, so that a restart without the store
/// does not bring it back.
pub fn heed(said: &[u8], store: &Store, view: &watch::Sender<Arc<Held>>) {
    let held = view.borrow().clone();
    if said.is_empty() || held.is_over() {
        return;
    }
    let membership = store.membership();
    match verify(said, &membership, &store.roots(), held.revision, clock::now()) {
        Ok(revision) => {
            tracing::warn!(
                cluster = %membership.cluster, %revision,
                "the federation removed this cluster: the agent removes everything that was imported"
            );
            view.send_replace(Arc::new(Held::over(revision)));
        }
        Err(error) => {
            tracing::error!(
                error = %error,
                "a notice that this cluster was removed has no valid proof: what was imported stays"
            )
        }
    }
}

/// The revision at which the federation said goodbye to this cluster.
pub(crate) fn verify(
    said: &[u8],
    membership: &Membership,
    roots: &Bundle,
    held: Revision,
    now: Millis,
) -> Result<Revision, GoodbyeError> {
    let malformed = |error: prost::DecodeError| GoodbyeError::Malformed(error.to_string());
    let wire::Goodbye { departure, signature, chain } = wire::Goodbye::decode(said).map_err(malformed)?;
    let chain = chain.into_iter().map(CertificateDer::from).collect();
    let signed = Signed { statement: departure, signature, chain };
    let signer = signed.verify(roots, GOODBYE, now)?;
    if !matches!(signer.spiffe_id.principal(&membership.federation_domain), Some(Principal::Server(_))) {
        return Err(GoodbyeError::NoServer(signer.spiffe_id.to_string()));
    }
    let wire::Departure { federation, cluster_id, cluster, revision } =
        wire::Departure::decode(&signed.statement[..]).map_err(malformed)?;
    let ours = (membership.federation.0.as_slice(), membership.cluster_id.0, membership.cluster.as_str());
    if (federation.as_slice(), cluster_id, cluster.as_str()) != ours {
        let federation = data_encoding::HEXLOWER.encode(&federation);
        return Err(GoodbyeError::Other { cluster, id: cluster_id, federation });
    }
    let found: Revision = field::present(revision, "departure.revision")?;
    if found < held { Err(GoodbyeError::Old { found, held }) } else { Ok(found) }
}

#[cfg(test)]
mod tests;
