//! Supervises the agent's tasks. A panic in one stops the whole agent so that it gets restarted. Otherwise it would look
//! alive and hold the Lease while its exports never change.

use anyhow::bail;
use std::panic::Location;
use std::sync::{Arc, OnceLock};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The agent's tasks and their cancellation token.
#[derive(Debug)]
pub(super) struct TaskSupervisor {
    tracker: TaskTracker,
    panic_signal: PanicSignal,
}

#[derive(Debug, Clone)]
struct PanicSignal {
    stop: CancellationToken,
    panicked: Arc<OnceLock<&'static Location<'static>>>,
}

impl TaskSupervisor {
    /// Creates an empty set. `stop` cancels the tasks, and a panic cancels `stop`.
    pub(super) fn new(stop: CancellationToken) -> Self {
        TaskSupervisor {
            tracker: TaskTracker::new(),
            panic_signal: PanicSignal { stop, panicked: Arc::default() },
        }
    }

    /// Spawns a supervised task.
    #[track_caller]
    pub(super) fn spawn<F>(&self, task: F)
    where
        F: Future + Send + 'static,
    {
        let guard = PanicGuard { panic_signal: self.panic_signal.clone(), spawned_at: Location::caller() };
        self.tracker.spawn(async move {
            let _guard = guard;
            task.await;
        });
    }

    /// Declares that no more tasks will be spawned.
    pub(super) fn close(&self) {
        self.tracker.close();
    }

    /// Waits until all tasks have ended.
    pub(super) async fn wait(&self) {
        self.tracker.wait().await;
    }

    /// The number of running tasks.
    pub(super) fn len(&self) -> usize {
        self.tracker.len()
    }

    /// Returns an error if a task panicked.
    pub(super) fn outcome(&self) -> anyhow::Result<()> {
        if let Some(begun) = self.panic_signal.panicked.get() {
            bail!("an agent task panicked (spawned at {begun}), so the agent stops: start it again");
        }
        Ok(())
    }
}

struct PanicGuard {
    panic_signal: PanicSignal,
    spawned_at: &'static Location<'static>,
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // Keep the first panic; later ones may be its consequences.
            let _ = self.panic_signal.panicked.set(self.spawned_at);
            self.panic_signal.stop.cancel();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn panicking_task_stops_the_others_and_is_reported() {
        let stop = CancellationToken::new();
        let tasks = TaskSupervisor::new(stop.clone());
        tasks.spawn(stop.clone().cancelled_owned());
        tasks.spawn(async { tokio::task::yield_now().await });
        tokio::task::yield_now().await;
        assert!(!stop.is_cancelled(), "a task that ends without an error stops no other");
        tasks.spawn(async {
            tokio::task::yield_now().await;
            panic!("on purpose");
        });
        tasks.close();
        tasks.wait().await;
        assert!(stop.is_cancelled());
        let message = tasks.outcome().unwrap_err().to_string();
        assert!(message.contains("app/tasks.rs:"), "{message}");
    }
}
