//! Whether the federation has removed this cluster. Both streams hear of it, each time they connect.

use sealane_core::name::ClusterName;
use tokio::sync::watch;

/// Tells the rest of the agent whether this cluster was removed. The value says what to do about it; it is `None` while
/// the cluster is a member.
#[derive(Debug, Clone)]
pub struct Removal(watch::Sender<Option<String>>);

impl Removal {
    /// Begins with what a former run of the agent has stored.
    #[must_use]
    pub fn new(kept: Option<String>) -> Self {
        Removal(watch::Sender::new(kept))
    }

    /// Follows whether the cluster was removed.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<Option<String>> {
        self.0.subscribe()
    }

    /// Whether it was.
    #[must_use]
    pub fn is_told(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// The store says that it removed this cluster. The agent logs that once. It keeps on connecting, because a store
    /// that is restored from a backup may know the cluster again. It deletes imports only after a signed goodbye.
    pub fn told(&self, cluster: &ClusterName, said: &str) {
        let why = advice(cluster);
        if sealane_runtime::watch_ext::tell(&self.0, Some(why.clone())) {
            tracing::error!(said, "{why}");
        }
    }

    /// The store has opened a session, so this cluster is a member.
    pub fn over(&self) {
        if sealane_runtime::watch_ext::tell(&self.0, None) {
            tracing::info!("this cluster is a member of the federation again");
        }
    }
}

/// Whether a refusal, on either stream, says that this cluster is no longer a member. Servers of every released version use
/// these words, and agents of every released version look for them.
pub fn is_removal(message: &str) -> bool {
    message.contains("was removed") || message.contains("is not a member")
}

fn advice(cluster: &ClusterName) -> String {
    format!(
        "cluster {cluster} was removed from the federation; to join again, start with an empty --dir and a new join token (in \
         Kubernetes, delete the Secret sealane-agent-identity first), and give every proxy an empty --dir and a new token, \
         because the cluster gets a new root certificate; a cluster that joins with tokens of its own issuer only needs \
         `sealane cluster add` again"
    )
}
