//! Admission control: bounds the work that this server does at once for agents, and counts the agents that wait (ADR 56).
//!
//! Invariant: admitted work runs to its end, and work that its agent could no longer use is not admitted.

use sealane_core::identity::ClusterId;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};

/// How long an agent with [`AgentTimeout::FiveSeconds`] may stay in the queues.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the hashing of its catalog may delay it. It needs the rest of its five seconds to open the session.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(4);
/// An agent counts as waiting after this time.
const WAITING_THRESHOLD: Duration = Duration::from_secs(1);
/// How long an agent still counts as waiting after it was last seen to wait: about the mean backoff of a rejected agent.
const WAITING_TTL: Duration = Duration::from_millis(2_500);
/// More new sessions in the raft log's queue could exceed their timeout on a slow server, and would be written again.
const MAX_CONCURRENT_SESSION_WRITES: usize = 16;
/// A larger catalog write is a bulk write. Smaller ones never wait for a permit.
const BULK_WRITE_BYTES: usize = 16 * 1024;
/// More bulk writes in the raft log's queue would delay the small ones, and then exceed their own timeout.
const MAX_CONCURRENT_BULK_WRITES: usize = 4;

/// When an agent gives up opening its session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AgentTimeout {
    /// Five seconds after it began, like the agents of 0.3 and before.
    FiveSeconds,
    /// Only when the server stops sending `Queued`.
    ServerSilence,
}

/// The server cannot serve an agent before the agent's timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this server is overloaded with reconnecting agents: try again")]
pub(crate) struct OverloadedError;

/// The queues of one server. Clones share them.
#[derive(Debug, Clone)]
pub struct AdmissionControl(Arc<AdmissionQueues>);

#[derive(Debug)]
struct AdmissionQueues {
    hashing: Arc<Semaphore>,
    session_writes: Semaphore,
    bulk_writes: Semaphore,
    /// When each cluster's agent was last seen to wait.
    waiting: Mutex<BTreeMap<ClusterId, Instant>>,
    rejections: AtomicU64,
}

impl Default for AdmissionControl {
    /// Admits work for half of the cores, so that raft and the open streams keep the others.
    fn default() -> Self {
        Self::new(std::thread::available_parallelism().map_or(1, |cores| (cores.get() / 2).max(1)))
    }
}

impl AdmissionControl {
    fn new(concurrency: usize) -> Self {
        AdmissionControl(Arc::new(AdmissionQueues {
            hashing: Arc::new(Semaphore::new(concurrency)),
            session_writes: Semaphore::new(MAX_CONCURRENT_SESSION_WRITES),
            bulk_writes: Semaphore::new(MAX_CONCURRENT_BULK_WRITES),
            waiting: Mutex::default(),
            rejections: AtomicU64::default(),
        }))
    }

    /// The clusters whose agents have waited here for more than a second, or were just rejected.
    #[must_use]
    pub fn waiting_agents(&self) -> usize {
        let (mut waiting, now) = (self.lock_waiting(), Instant::now());
        waiting.retain(|_, seen| now < *seen + WAITING_TTL);
        waiting.len()
    }

    /// How often this server has told an agent to come back later.
    #[must_use]
    pub fn rejections(&self) -> u64 {
        self.0.rejections.load(Ordering::Relaxed)
    }

    /// Hashes the catalog, unless the session is resumed, and then writes the session. Each step waits for a permit. Once begun,
    /// `hashing` is finished even if the agent leaves, so it must keep its result for the next attempt.
    pub(crate) async fn admit_session<T>(
        &self,
        cluster: ClusterId,
        agent_timeout: AgentTimeout,
        hashing: Option<impl Future<Output = ()> + Send + 'static>,
        write: impl Future<Output = T>,
    ) -> Result<T, OverloadedError> {
        let deadline = |limit| (agent_timeout == AgentTimeout::FiveSeconds).then(|| Instant::now() + limit);
        let (queue_deadline, deadline) = (deadline(QUEUE_TIMEOUT), deadline(ADMISSION_TIMEOUT));
        let admission = async {
            if let Some(hashing) = hashing {
                let permit = before(queue_deadline, self.0.hashing.clone().acquire_owned()).await?;
                let task = tokio::spawn(async move {
                    hashing.await;
                    drop(permit);
                });
                before(deadline, task).await.map(drop)?;
            }
            // A free permit is granted after the deadline too.
            let _permit = before(queue_deadline, self.0.session_writes.acquire()).await?;
            Ok(write.await)
        };
        self.count_waiting(cluster, admission).await.inspect_err(|OverloadedError| {
            self.0.rejections.fetch_add(1, Ordering::Relaxed);
            self.lock_waiting().insert(cluster, Instant::now());
        })
    }

    /// Runs a catalog write of this size. A bulk write first waits for a permit.
    pub(crate) async fn admit_write<T: Send + 'static>(
        &self,
        cluster: ClusterId,
        bytes: usize,
        write: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, tokio::task::JoinError> {
        if bytes <= BULK_WRITE_BYTES {
            return Ok(write.await);
        }
        // In its own task, the write frees its permit even if its stream is blocked by an agent that does not read.
        let control = self.clone();
        let writing = tokio::spawn(async move {
            let _permit = control.count_waiting(cluster, control.0.bulk_writes.acquire()).await;
            write.await
        });
        tokio_util::task::AbortOnDropHandle::new(writing).await
    }

    /// Counts a cluster's agent as waiting while `work` takes long.
    pub(crate) async fn count_waiting<T>(&self, cluster: ClusterId, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            if let Ok(result) = timeout(WAITING_THRESHOLD, &mut work).await {
                return result;
            }
            self.lock_waiting().insert(cluster, Instant::now());
        }
    }

    /// Lets no catalog be hashed until the result is dropped.
    #[cfg(test)]
    pub(crate) async fn block_hashing(&self) -> impl Drop + use<> {
        let permits = u32::try_from(Self::default().0.hashing.available_permits()).unwrap();
        self.0.hashing.clone().acquire_many_owned(permits).await.unwrap()
    }

    fn lock_waiting(&self) -> MutexGuard<'_, BTreeMap<ClusterId, Instant>> {
        self.0.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn before<T>(deadline: Option<Instant>, work: impl Future<Output = T>) -> Result<T, OverloadedError> {
    match deadline {
        Some(deadline) => timeout_at(deadline, work).await.map_err(|_| OverloadedError),
        None => Ok(work.await),
    }
}

#[cfg(test)]
mod tests;
