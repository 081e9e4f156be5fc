//! Authenticates this cluster's proxies at the agent's TLS listener.

use super::Ca;
use sealane_runtime::acceptor::revocation::Revocations;
use sealane_trust::tls::FederationPeers;
use sealane_trust::verify::{Expiry, RENEW_GRACE};
use std::sync::Arc;
use std::time::Duration;

/// Any handshake that began under the previous roots has ended after this time.
const HANDSHAKES: Duration = Duration::from_secs(6);

/// Accepts peers with a certificate of this cluster. An expired certificate is good only for renewal. Clones share state.
#[derive(Debug, Clone)]
pub struct Gate {
    policy: Arc<FederationPeers>,
    revocations: Revocations,
}

impl Gate {
    /// Trusts the CA's current roots.
    #[must_use]
    pub fn of(ca: &Ca) -> Self {
        let policy = FederationPeers::matching(ca.bundle(), |_| true).with_expiry(Expiry::Grace(RENEW_GRACE));
        Gate { policy: Arc::new(policy), revocations: Revocations::none() }
    }

    /// The policy that verifies client certificates.
    #[must_use]
    pub fn policy(&self) -> Arc<FederationPeers> {
        self.policy.clone()
    }

    /// The revocations that close existing connections.
    #[must_use]
    pub fn revocations(&self) -> Revocations {
        self.revocations.clone()
    }

    /// Verifies new connections against the CA's current roots.
    pub(crate) fn follow(&self, ca: &Ca) {
        // The trust domain is unchanged, so this cannot fail.
        self.policy.replace(ca.bundle());
    }

    /// Closes all authenticated connections: a holder of a stolen root could otherwise keep renewing over one.
    pub(crate) async fn clear(&self) {
        self.revocations.set(|_| true);
        tokio::time::sleep(HANDSHAKES).await;
        self.revocations.set(|_| false);
    }
}
