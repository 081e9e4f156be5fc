//! Tracks whether the federation has removed this cluster. The agent's catalog and view streams both learn this from the
//! servers each time they connect.

use sealane_core::name::ClusterName;
use tokio::sync::watch;

/// Publishes whether this cluster was removed. The value is advice for the operator, or `None` while the cluster is a
/// member.
#[derive(Debug, Clone)]
pub struct RemovalSignal(watch::Sender<Option<String>>);

impl RemovalSignal {
    /// Creates the signal with the removal advice that the previous agent run stored; `None` if the cluster was not removed.
    #[must_use]
    pub fn new(stored: Option<String>) -> Self {
        RemovalSignal(watch::Sender::new(stored))
    }

    /// Subscribes to the removal state.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<Option<String>> {
        self.0.subscribe()
    }

    /// Whether the cluster was removed.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// Records that the servers report this cluster as removed, and logs it once. The agent keeps reconnecting, because
    /// servers restored from a backup may know the cluster again. It deletes imports only after a signed removal notice
    /// (goodbye).
    pub fn set_removed(&self, cluster: &ClusterName, server_message: &str) {
        let why = advice(cluster);
        if sealane_runtime::watch_ext::send_if_changed(&self.0, Some(why.clone())) {
            tracing::error!(said = server_message, "{why}");
        }
    }

    /// Marks the cluster as no longer removed from the federation, because a server opened a session with the agent.
    pub fn clear(&self) {
        if sealane_runtime::watch_ext::send_if_changed(&self.0, None) {
            tracing::info!("this cluster is a member of the federation again");
        }
    }
}

/// Whether a server's refusal of the catalog or view stream means that this cluster is no longer a member. Do not change
/// these phrases: every released server sends them, and every released agent matches them.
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
