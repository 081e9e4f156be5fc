//! Authenticates this cluster's proxies at the agent's TLS listener.

use super::ClusterCa;
use sealane_runtime::acceptor::revocation::Revocations;
use sealane_trust::tls::TrustDomainPolicy;
use sealane_trust::verify::{ExpiryPolicy, RENEWAL_GRACE_PERIOD};
use std::sync::Arc;
use std::time::Duration;

/// After the roots change, how long new proxy connections keep being closed, so that any TLS handshake that began under the
/// previous roots has ended.
const HANDSHAKE_DRAIN_PERIOD: Duration = Duration::from_secs(6);

/// Accepts peers with a certificate of this cluster. An expired certificate is good only for renewal. Clones share state.
#[derive(Debug, Clone)]
pub struct ProxyAuthenticator {
    policy: Arc<TrustDomainPolicy>,
    revocations: Revocations,
}

impl ProxyAuthenticator {
    /// Trusts the CA's current roots.
    #[must_use]
    pub fn new(ca: &ClusterCa) -> Self {
        let policy = TrustDomainPolicy::matching(ca.bundle(), |_| true)
            .with_expiry(ExpiryPolicy::Grace(RENEWAL_GRACE_PERIOD));
        ProxyAuthenticator { policy: Arc::new(policy), revocations: Revocations::none() }
    }

    /// The policy that verifies client certificates.
    #[must_use]
    pub fn policy(&self) -> Arc<TrustDomainPolicy> {
        self.policy.clone()
    }

    /// The revocation handle through which the agent closes already authenticated proxy connections.
    #[must_use]
    pub fn revocations(&self) -> Revocations {
        self.revocations.clone()
    }

    /// Verifies new connections against the CA's current roots.
    pub(crate) fn update_roots(&self, ca: &ClusterCa) {
        // Ignore the result: replacing the trust bundle fails only if the new one is for another trust domain, which cannot
        // happen here.
        self.policy.replace(ca.bundle());
    }

    /// Closes all authenticated proxy connections: a holder of a stolen root key could otherwise keep renewing certificates
    /// over an open connection.
    pub(crate) async fn disconnect_all(&self) {
        self.revocations.set(|_| true);
        tokio::time::sleep(HANDSHAKE_DRAIN_PERIOD).await;
        self.revocations.set(|_| false);
    }
}
