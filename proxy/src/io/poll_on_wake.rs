//! Futures that are polled only when their own waker fired.
//!
//! Normally all futures of a task are polled whenever one is woken. For every relayed message, that would poll the opposite
//! direction and every cancellation signal too, and cost up to 10 % more.

use pin_project_lite::pin_project;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use tokio::time::{Instant, Sleep};

/// Whether a future was woken, and the waker of its task.
struct WakeFlag {
    woken: AtomicBool,
    task: Mutex<Waker>,
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.woken.store(true, Ordering::Release);
        self.task.lock().unwrap_or_else(PoisonError::into_inner).wake_by_ref();
    }
}

/// A waker that records its wakeups, and passes them on to a task. It stays the same when the task changes.
pub(crate) struct WakeTracker {
    flag: Arc<WakeFlag>,
    waker: Waker,
    /// A copy of the task's waker that `WakeFlag` holds, so that a changed waker is detected without taking the lock.
    task: Waker,
}

impl WakeTracker {
    /// It begins as woken, so that its futures get their first poll.
    pub(crate) fn new() -> Self {
        let task = Waker::noop().clone();
        let flag = Arc::new(WakeFlag { woken: AtomicBool::new(true), task: Mutex::new(task.clone()) });
        WakeTracker { waker: Waker::from(Arc::clone(&flag)), flag, task }
    }

    /// Registers the task, and returns whether a wakeup has come since the last [`Self::take_wake`].
    #[inline]
    pub(crate) fn register(&mut self, cx: &Context<'_>) -> bool {
        if !self.task.will_wake(cx.waker()) {
            self.task.clone_from(cx.waker());
            self.flag.task.lock().unwrap_or_else(PoisonError::into_inner).clone_from(cx.waker());
        }
        self.flag.woken.load(Ordering::Acquire)
    }

    /// Like [`Self::register`], and clears the wakeup.
    #[inline]
    pub(crate) fn take_wake(&mut self, cx: &Context<'_>) -> bool {
        self.register(cx) && self.flag.woken.swap(false, Ordering::Acquire)
    }

    /// The context to poll the futures with.
    pub(crate) fn context(&self) -> Context<'_> {
        Context::from_waker(&self.waker)
    }
}

pin_project! {
    /// A future that is polled once, and then only after its own waker fired.
    pub(crate) struct PollOnWake<F> {
        #[pin]
        future: F,
        wakes: WakeTracker,
    }
}

/// Wraps a future so that wakeups of other futures in its task do not poll it.
pub(crate) fn poll_on_wake<F: Future>(future: F) -> PollOnWake<F> {
    PollOnWake { future, wakes: WakeTracker::new() }
}

impl PollOnWake<Sleep> {
    /// Restarts the timer from now. Poll it afterwards.
    pub(crate) fn restart(self: Pin<&mut Self>, duration: Duration) {
        let this = self.project();
        this.future.reset(Instant::now() + duration);
        this.wakes.flag.woken.store(true, Ordering::Release);
    }
}

impl<F: Future> Future for PollOnWake<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        if !this.wakes.take_wake(cx) {
            return Poll::Pending;
        }
        this.future.poll(&mut this.wakes.context())
    }
}

pin_project! {
    /// A future that ends early when a cancellation future completes.
    pub(crate) struct UntilCancelled<W, E> {
        #[pin]
        work: W,
        #[pin]
        cancel: PollOnWake<E>,
    }
}

/// Runs `work`. If the cancellation future completes first, returns its output as the error.
pub(crate) fn until<W: Future, E: Future>(work: W, cancel: E) -> UntilCancelled<W, E> {
    UntilCancelled { work, cancel: poll_on_wake(cancel) }
}

impl<W: Future, E: Future> Future for UntilCancelled<W, E> {
    type Output = Result<W::Output, E::Output>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        match this.work.poll(cx) {
            Poll::Ready(done) => Poll::Ready(Ok(done)),
            Poll::Pending => this.cancel.poll(cx).map(Err),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::pin::pin;
    use tokio::sync::Notify;
    use tokio_util::sync::CancellationToken;

    #[tokio::test]
    async fn cancellation_is_immediate_and_polled_only_when_woken() {
        let (token, message, polls) = (CancellationToken::new(), Notify::new(), Cell::new(0));
        let cancel = async {
            let mut cancelled = pin!(token.cancelled());
            std::future::poll_fn(|cx| {
                polls.set(polls.get() + 1);
                cancelled.as_mut().poll(cx)
            })
            .await;
        };
        let work = async {
            loop {
                message.notified().await;
            }
        };
        let talk = async {
            for _ in 0..100 {
                message.notify_one();
                tokio::task::yield_now().await;
            }
            assert_eq!(polls.get(), 1);
            token.cancel();
        };
        let ended: (Result<(), ()>, ()) = tokio::join!(until(work, cancel), talk);
        assert_eq!((ended.0, polls.get()), (Err(()), 2));
    }

    #[tokio::test]
    async fn finished_work_wins_over_cancellation_and_task_may_change() {
        assert_eq!(until(async { 1 }, async { 2 }).await, Ok(1));
        assert_eq!(until(std::future::pending::<()>(), async { 2 }).await, Err(2));
        let token = CancellationToken::new();
        let mut waiting = Box::pin(until(std::future::pending::<()>(), token.clone().cancelled_owned()));
        // Poll the future in this task first, then move it to a task of its own, so that its waker changes.
        assert!(std::future::poll_fn(|cx| Poll::Ready(waiting.as_mut().poll(cx).is_pending())).await);
        let moved = tokio::spawn(waiting);
        tokio::task::yield_now().await;
        token.cancel();
        assert_eq!(moved.await.unwrap(), Err(()));
    }
}
