//! The circuit breaker of one service: a limit on the requests in flight, with a bounded queue.

use sealane_route::policy::CircuitBreaker as Settings;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// How long a request waits in the queue at most.
const PENDING_TIMEOUT: Duration = Duration::from_secs(10);

/// The requests of one service that are in flight or wait.
#[derive(Debug)]
pub(crate) struct CircuitBreaker {
    limits: (u16, u16),
    requests: Arc<Semaphore>,
    pending: Semaphore,
}

impl CircuitBreaker {
    /// The breaker for these settings: `previous` if its limits are the same, and `None` without a limit.
    pub(crate) fn for_settings(settings: &Settings, previous: Option<&Arc<Self>>) -> Option<Arc<Self>> {
        let limits = (settings.max_requests?, settings.max_pending);
        Some(previous.filter(|previous| previous.limits == limits).cloned().unwrap_or_else(|| {
            let (requests, pending) = (Semaphore::new(limits.0.into()), Semaphore::new(limits.1.into()));
            Arc::new(CircuitBreaker { limits, requests: Arc::new(requests), pending })
        }))
    }

    /// Waits for a place in flight; `None` if the queue is full, or the wait times out.
    pub(crate) async fn acquire(&self) -> Option<OwnedSemaphorePermit> {
        if let Ok(permit) = Arc::clone(&self.requests).try_acquire_owned() {
            return Some(permit);
        }
        let _queued = self.pending.try_acquire().ok()?;
        tokio::time::timeout(PENDING_TIMEOUT, Arc::clone(&self.requests).acquire_owned()).await.ok()?.ok()
    }
}
