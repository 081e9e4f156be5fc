//! Who is let in from this cluster's proxies.

use super::Ca;
use sealane_runtime::acceptor::revocation::Revocations;
use sealane_trust::tls::FederationPeers;
use sealane_trust::verify::{Expiry, RENEW_GRACE};
use std::sync::Arc;
use std::time::Duration;

/// A handshake that began under former roots is over by then.
const HANDSHAKES: Duration = Duration::from_secs(6);

/// Lets in who has a certificate of this cluster. One that has expired gets them as far as its renewal. Clones share it.
#[derive(Debug, Clone)]
pub struct Gate {
    policy: Arc<FederationPeers>,
    revocations: Revocations,
}

impl Gate {
    /// By the roots that the authority has now.
    #[must_use]
    pub fn of(ca: &Ca) -> Self {
        let policy = FederationPeers::matching(ca.bundle(), |_| true).with_expiry(Expiry::Grace(RENEW_GRACE));
        Gate { policy: Arc::new(policy), revocations: Revocations::none() }
    }

    /// Whose certificates are accepted.
    #[must_use]
    pub fn policy(&self) -> Arc<FederationPeers> {
        self.policy.clone()
    }

    /// Whose connections end.
    #[must_use]
    pub fn revocations(&self) -> Revocations {
        self.revocations.clone()
    }

    /// New connections are judged by the roots that the authority has now.
    pub(crate) fn follow(&self, ca: &Ca) {
        // It is of the same trust domain.
        self.policy.replace(ca.bundle());
    }

    /// Ends the connections of all who showed a certificate: whoever has a stolen root could go on to renew one.
    pub(crate) async fn clear(&self) {
        self.revocations.set(|_| true);
        tokio::time::sleep(HANDSHAKES).await;
        self.revocations.set(|_| false);
    }
}
