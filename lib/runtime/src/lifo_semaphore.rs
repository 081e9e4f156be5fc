//! A concurrency limit for work whose clients time out and retry.
//!
//! Under overload, a FIFO queue serves the clients that are about to time out, so that no work is used. This queue is LIFO:
//! it serves the client with the most time left, and the others leave before any work is done for them.
//!
//! Permits go alternately to the source address with the fewest waiters, and to the newest waiter of any source. So a flood
//! from one address cannot starve the others, and a flood from many addresses cannot starve the clients behind a NAT. The
//! caller bounds the number of waiters, and their time.

use crate::eviction::EvictionQueue;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::oneshot;

/// A semaphore that prefers the newest waiter. Clones share the permits.
#[derive(Debug, Clone)]
pub struct LifoSemaphore(Arc<Mutex<SemaphoreState>>);

#[derive(Debug)]
struct SemaphoreState {
    available: usize,
    waiters: EvictionQueue<oneshot::Sender<()>>,
    next_id: u64,
    /// Whether the next permit goes to the newest waiter of any source.
    ignores_source: bool,
}

/// A permit of a [`LifoSemaphore`], which is released when dropped.
#[derive(Debug)]
pub struct LifoPermit {
    semaphore: LifoSemaphore,
    source: IpAddr,
    id: u64,
}

impl LifoSemaphore {
    /// Creates a semaphore with this number of permits.
    #[must_use]
    pub fn new(permits: usize) -> Self {
        let state = SemaphoreState {
            available: permits,
            waiters: EvictionQueue::default(),
            next_id: 0,
            ignores_source: false,
        };
        LifoSemaphore(Arc::new(Mutex::new(state)))
    }

    /// Waits for a permit. Cancel-safe.
    pub async fn acquire(&self, source: IpAddr) -> LifoPermit {
        let (waiter, granted) = oneshot::channel();
        let id = self.lock().enqueue(source, waiter);
        // Create the permit before the wait: if this future is dropped, the permit's `drop` removes the waiter.
        let permit = LifoPermit { semaphore: self.clone(), source, id };
        // This cannot fail: while `permit` exists, only a grant removes the waiter.
        let _ = granted.await;
        permit
    }

    fn lock(&self) -> MutexGuard<'_, SemaphoreState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SemaphoreState {
    fn enqueue(&mut self, source: IpAddr, waiter: oneshot::Sender<()>) -> u64 {
        self.next_id += 1;
        self.waiters.insert(source, self.next_id, waiter);
        self.grant();
        self.next_id
    }

    fn grant(&mut self) {
        if self.available > 0
            && let Some(waiter) = self.waiters.pop_newest(|count| if self.ignores_source { 0 } else { count })
        {
            self.available -= 1;
            self.ignores_source = !self.ignores_source;
            // Ignore a send error: the waiter is being cancelled, and its `drop` releases the permit.
            let _ = waiter.send(());
        }
    }
}

impl LifoPermit {
    /// Releases the permit after the runtime has run its other ready tasks. So the busier the process is, the fewer permits are
    /// granted each second.
    pub async fn release_after_yield(self) {
        tokio::task::yield_now().await;
        drop(self);
    }
}

impl Drop for LifoPermit {
    fn drop(&mut self) {
        let mut state = self.semaphore.lock();
        let was_granted = state.waiters.remove(self.source, self.id).is_none();
        if was_granted {
            state.available += 1;
            state.grant();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::task::JoinSet;
    use tokio::time::{sleep, timeout};

    const WORK: Duration = Duration::from_millis(100);

    fn host(number: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, number])
    }

    #[tokio::test(start_paused = true)]
    async fn permits_alternate_between_the_source_with_the_fewest_waiters_and_the_newest_waiter() {
        let (semaphore, mut clients) = (LifoSemaphore::new(1), JoinSet::new());
        for (arrival, source) in (0..).zip([1, 2, 3, 1, 1, 1]) {
            let semaphore = semaphore.clone();
            clients.spawn(async move {
                sleep(Duration::from_millis(arrival * 10)).await;
                let _permit = semaphore.acquire(host(source)).await;
                sleep(WORK).await;
                arrival
            });
        }
        assert_eq!(clients.join_all().await, [0, 5, 2, 4, 3, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn clients_that_retry_far_above_the_capacity_all_finish_with_little_wasted_work() {
        const CLIENTS: u32 = 200;
        let (semaphore, mut clients) = (LifoSemaphore::new(1), JoinSet::new());
        for client in 0..CLIENTS {
            let semaphore = semaphore.clone();
            clients.spawn(async move {
                sleep(Duration::from_millis(10) * client).await;
                loop {
                    let attempt = async {
                        let _permit = semaphore.acquire(host(1)).await;
                        sleep(WORK).await;
                    };
                    if timeout(Duration::from_secs(2), attempt).await.is_ok() {
                        break;
                    }
                }
            });
        }
        timeout(WORK * CLIENTS * 11 / 10, clients.join_all()).await.unwrap();
        let state = semaphore.lock();
        assert_eq!((state.available, state.waiters.len()), (1, 0));
    }
}
