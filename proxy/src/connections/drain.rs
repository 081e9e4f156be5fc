//! Graceful shutdown: stop accepting inbound connections, wait for the open ones, then terminate the rest.
//!
//! The local application may open outbound connections until the end, since it may need them to finish its work.

use crate::io::poll_on_wake::until;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The graceful shutdown state, shared by all tasks that serve connections.
#[derive(Debug, Clone, Default)]
pub(crate) struct Drain {
    leaving: CancellationToken,
    stop: CancellationToken,
    /// Whether `stop` is cancelled. Each request asks, and the token would take a lock that all workers share.
    is_stopped: Arc<AtomicBool>,
    kill: CancellationToken,
    connections: TaskTracker,
    /// The number of connections ever started.
    total_started: Arc<AtomicU64>,
}

impl Drain {
    /// Spawns a connection task, which runs until it ends or is killed.
    pub(crate) fn serve(&self, connection: impl Future<Output = ()> + Send + 'static) {
        self.total_started.fetch_add(1, Ordering::Relaxed);
        self.connections.spawn(until(connection, self.kill.clone().cancelled_owned()));
    }

    /// Announces the coming drain, so that clients and load balancers go elsewhere.
    pub(crate) fn leave(&self) {
        self.leaving.cancel();
    }

    /// Whether the drain has begun or was announced.
    pub(crate) fn leaving(&self) -> bool {
        self.leaving.is_cancelled() || self.draining()
    }

    /// Waits until [`Drain::leaving`] is true.
    pub(crate) async fn wait_leaving(&self) {
        tokio::select! {
            () = self.leaving.cancelled() => {}
            () = self.stop.cancelled() => {}
        }
    }

    /// Begins the drain: no new inbound connections are accepted.
    pub(crate) fn begin(&self) {
        if !self.is_stopped.swap(true, Ordering::Relaxed) {
            tracing::info!(open = self.connections.len(), "draining");
        }
        self.stop.cancel();
    }

    /// Terminates all open connections.
    pub(crate) fn kill(&self) {
        self.begin();
        self.kill.cancel();
    }

    /// Whether the drain has begun.
    pub(crate) fn draining(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    /// Waits until the drain has begun.
    pub(crate) async fn wait_draining(&self) {
        self.stop.cancelled().await;
    }

    /// Waits until the drain is over, including the application's outbound connections.
    pub(crate) async fn wait_killed(&self) {
        self.kill.cancelled().await;
    }

    /// Waits until no connection was open for `idle_period`, at most for `deadline`, then terminates the rest.
    pub(crate) async fn finish(&self, deadline: Duration, idle_period: Duration) {
        self.connections.close();
        tokio::select! {
            () = self.wait_idle(idle_period) => {}
            () = self.kill.cancelled() => {}
            () = tokio::time::sleep(deadline) => {
                tracing::info!(open = self.connections.len(), "closing the connections that did not end in time");
            }
        }
        self.kill.cancel();
        self.connections.wait().await;
    }

    async fn wait_idle(&self, idle_period: Duration) {
        loop {
            self.connections.wait().await;
            if idle_period.is_zero() {
                return;
            }
            let begun = self.total_started.load(Ordering::Relaxed);
            tokio::time::sleep(idle_period).await;
            if self.connections.is_empty() && self.total_started.load(Ordering::Relaxed) == begun {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn an_open_connection_gets_the_deadline_and_no_more() {
        let drain = Drain::default();
        drain.serve(std::future::pending());
        drain.serve(async {});
        drain.begin();
        let began = Instant::now();
        drain.finish(Duration::from_secs(30), Duration::ZERO).await;
        assert_eq!(began.elapsed().as_secs(), 30);
    }

    #[tokio::test(start_paused = true)]
    async fn drain_continues_while_outbound_calls_keep_coming() {
        let drain = Drain::default();
        drain.begin();
        let began = Instant::now();
        let calls = async {
            for _ in 0..5 {
                tokio::time::sleep(Duration::from_millis(800)).await;
                drain.serve(async {});
            }
            drain.wait_killed().await;
        };
        tokio::join!(drain.finish(Duration::from_secs(30), Duration::from_secs(1)), calls);
        // The last call came after four seconds, and the drain ended one idle second later.
        assert!((5..7).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn idle_drain_ends_at_once_and_kill_ends_it_early() {
        let drain = Drain::default();
        let began = Instant::now();
        drain.begin();
        drain.finish(Duration::from_secs(30), Duration::ZERO).await;
        let drain = Drain::default();
        drain.serve(std::future::pending());
        drain.kill();
        drain.finish(Duration::from_secs(30), Duration::ZERO).await;
        assert_eq!(began.elapsed(), Duration::ZERO);
    }
}
