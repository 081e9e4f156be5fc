//! Keeps the wake-ups between a connection and its streams inside their common task.
//!
//! They wake each other several times for each request. A task that wakes itself is scheduled and polled again, and Tokio
//! wakes another worker thread for that.

use futures::task::AtomicWaker;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

#[derive(Default)]
struct WakeState {
    is_woken: AtomicBool,
    /// Empty while the task runs.
    task: AtomicWaker,
}

impl Wake for WakeState {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake();
    }
}

/// The waker of one part of a task. It wakes the task only between [`Self::register`] and [`Self::unregister`].
pub(crate) struct PartWaker {
    state: Arc<WakeState>,
    waker: Waker,
}

impl PartWaker {
    /// The waker of a part that needs its first poll.
    pub(crate) fn new() -> Self {
        let state = Arc::new(WakeState { is_woken: true.into(), ..WakeState::default() });
        PartWaker { waker: Arc::clone(&state).into(), state }
    }

    /// The context to poll the part with, if it was woken.
    pub(crate) fn take_wake(&self) -> Option<Context<'_>> {
        let is_woken = &self.state.is_woken;
        (is_woken.load(Ordering::Relaxed) && is_woken.swap(false, Ordering::AcqRel))
            .then(|| Context::from_waker(&self.waker))
    }

    pub(crate) fn wake(&self) {
        self.waker.wake_by_ref();
    }

    /// Call this when the task's poll begins.
    pub(crate) fn unregister(&self) {
        self.state.task.take();
    }

    /// Call this before the task returns `Pending`.
    pub(crate) fn register(&self, cx: &Context<'_>) {
        self.state.task.register(cx.waker());
        if self.state.is_woken.load(Ordering::Acquire) {
            self.state.task.wake();
        }
    }
}
