//! The end of a proxy: first it takes nothing new of others, then it waits for what is open, then it ends that too.
//!
//! Its own application may go on calling others until the last: that may be how it finishes its work.

use crate::io::poll_on_wake::until;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Shared by everything that serves connections.
#[derive(Debug, Clone, Default)]
pub(crate) struct Drain {
    leaving: CancellationToken,
    stop: CancellationToken,
    kill: CancellationToken,
    connections: TaskTracker,
    /// How many there ever were.
    begun: Arc<AtomicU64>,
}

impl Drain {
    /// Serves a connection, until it ends or must.
    pub(crate) fn serve(&self, connection: impl Future<Output = ()> + Send + 'static) {
        self.begun.fetch_add(1, Ordering::Relaxed);
        self.connections.spawn(until(connection, self.kill.clone().cancelled_owned()));
    }

    /// It is about to begin: whoever sends connections here should send them elsewhere.
    pub(crate) fn leave(&self) {
        self.leaving.cancel();
    }

    /// Whether it began, or is about to.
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

    /// Takes nothing new of others from now on.
    pub(crate) fn begin(&self) {
        if !self.stop.is_cancelled() {
            tracing::info!(open = self.connections.len(), "draining");
        }
        self.stop.cancel();
    }

    /// Ends what is open.
    pub(crate) fn kill(&self) {
        self.begin();
        self.kill.cancel();
    }

    /// Whether it began.
    pub(crate) fn draining(&self) -> bool {
        self.stop.is_cancelled()
    }

    /// Waits until it began.
    pub(crate) async fn began(&self) {
        self.stop.cancelled().await;
    }

    /// Waits until nothing is open any more, also of what the application may call meanwhile.
    pub(crate) async fn over(&self) {
        self.kill.cancelled().await;
    }

    /// Waits until nothing was open for a while, at most until the deadline, and ends the rest.
    pub(crate) async fn finish(&self, deadline: Duration, quiet: Duration) {
        self.connections.close();
        tokio::select! {
            () = self.at_rest(quiet) => {}
            () = self.kill.cancelled() => {}
            () = tokio::time::sleep(deadline) => {
                tracing::info!(open = self.connections.len(), "closing the connections that did not end in time");
            }
        }
        self.kill.cancel();
        self.connections.wait().await;
    }

    async fn at_rest(&self, quiet: Duration) {
        loop {
            self.connections.wait().await;
            if quiet.is_zero() {
                return;
            }
            let begun = self.begun.load(Ordering::Relaxed);
            tokio::time::sleep(quiet).await;
            if self.connections.is_empty() && self.begun.load(Ordering::Relaxed) == begun {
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
    async fn an_application_may_still_call_for_as_long_as_its_calls_follow_each_other() {
        let drain = Drain::default();
        drain.begin();
        let began = Instant::now();
        let calls = async {
            for _ in 0..5 {
                tokio::time::sleep(Duration::from_millis(800)).await;
                drain.serve(async {});
            }
            drain.over().await;
        };
        tokio::join!(drain.finish(Duration::from_secs(30), Duration::from_secs(1)), calls);
        // The last call came after four seconds, and the end a quiet second later.
        assert!((5..7).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_open_waits_for_nothing_and_kill_cuts_short() {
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
