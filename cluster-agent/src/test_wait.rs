//! How the agent's tests wait: for a condition with a deadline, or in virtual time.

use std::time::Duration;

/// The timeout for any step of a test, long enough for a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs `work` while the clock advances by `limit` and then stands still, so that time spent on I/O does not count. Returns
/// `None` if `work` needs a later timer.
pub(crate) async fn within_virtual_time<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    const CLOCK_STEP: Duration = Duration::from_millis(10);
    tokio::time::pause();
    // A blocking task keeps the paused clock from jumping while tasks wait for I/O. It is also the real-time deadline.
    let (_running, finished) = std::sync::mpsc::channel::<()>();
    let deadline = tokio::task::spawn_blocking(move || finished.recv_timeout(WAIT_TIMEOUT));
    let clock = async {
        let end = tokio::time::Instant::now() + limit;
        while tokio::time::Instant::now() < end {
            tokio::time::advance(CLOCK_STEP).await;
        }
        deadline.await
    };
    let done = tokio::select! {
        done = work => Some(done),
        _ = clock => None,
    };
    tokio::time::resume();
    done
}

/// Polls until a condition holds. Panics after [`WAIT_TIMEOUT`].
pub(crate) async fn until(what: &str, mut done: impl FnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;
    while !done() {
        assert!(tokio::time::Instant::now() < deadline, "{what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
