//! Helpers for the watch channels on which the agent's components publish their state.

use tokio::sync::watch;

/// Sends a value, and wakes receivers only if it changed. Returns whether it did.
pub fn send_if_changed<T: PartialEq>(channel: &watch::Sender<T>, value: T) -> bool {
    channel.send_if_modified(|current| {
        let changed = *current != value;
        *current = value;
        changed
    })
}

/// Waits for the next value, or forever if the sender is gone. Cancel-safe.
pub async fn next_change<T>(channel: &mut watch::Receiver<T>) {
    if channel.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}
