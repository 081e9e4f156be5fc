//! Revocation without CRLs: the caller supplies a predicate over verified peers, and open connections of revoked peers close
//! at once.

use sealane_trust::svid::Svid;
use std::fmt;
use std::sync::Arc;
use tokio::sync::watch;

type RevocationPredicate = Arc<dyn Fn(&Svid) -> bool + Send + Sync>;

/// The current revocation predicate. Clones share it.
#[derive(Clone)]
pub struct Revocations(watch::Sender<RevocationPredicate>);

impl Revocations {
    /// Starts with no peer revoked.
    #[must_use]
    pub fn none() -> Self {
        Revocations(watch::Sender::new(Arc::new(|_: &Svid| false)))
    }

    /// Replaces the predicate that decides which peers are revoked. Every open connection is checked again.
    pub fn set(&self, revoked: impl Fn(&Svid) -> bool + Send + Sync + 'static) {
        self.0.send_replace(Arc::new(revoked));
    }

    /// Whether a peer is revoked now.
    #[must_use]
    pub fn is_revoked(&self, peer: &Svid) -> bool {
        let rule = Arc::clone(&self.0.borrow());
        rule(peer)
    }

    /// Returns as soon as the peer is revoked.
    pub async fn revoked(&self, peer: &Svid) {
        let mut changes = self.0.subscribe();
        loop {
            let rule = Arc::clone(&changes.borrow_and_update());
            if rule(peer) {
                return;
            }
            if changes.changed().await.is_err() {
                // The watch channel cannot be closed here, because `self` holds its sender. If it were, no revocation could
                // follow, so wait forever.
                std::future::pending::<()>().await;
            }
        }
    }
}

impl Default for Revocations {
    fn default() -> Self {
        Revocations::none()
    }
}

impl fmt::Debug for Revocations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Revocations")
    }
}
