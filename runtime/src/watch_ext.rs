//! Helpers for the watch channels on which the agent's components publish their state.

use tokio::sync::watch;

/// Sends a value, and wakes receivers only if it changed. Returns whether it did.
pub fn tell<T: PartialEq>(channel: &watch::Sender<T>, value: T) -> bool {
    channel.send_if_modified(|told| {
        let news = *told != value;
        *told = value;
        news
    })
}

/// Waits for the next value, or forever if the sender is gone. Cancel-safe.
pub async fn next<T>(channel: &mut watch::Receiver<T>) {
    if channel.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}
