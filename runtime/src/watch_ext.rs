//! The parts of the agent tell each other how they are doing. Each part has watch channels of its own for that.

use tokio::sync::watch;

/// Sends a value. Receivers wake only if it differs from the last one; the result says whether it does.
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
