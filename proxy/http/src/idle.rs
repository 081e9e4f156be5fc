//! Timeouts for a client that makes no progress. A busy connection registers no timer for each request.

use crate::wake::PartWaker;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};

/// Measures a wait from its first poll. It allocates at the first wait, and moves its timer only when that fires.
#[derive(Default)]
pub(crate) struct IdleTimer(Option<Box<TimerState>>);

struct TimerState {
    /// `None` between two waits.
    deadline: Option<Instant>,
    sleep: Pin<Box<Sleep>>,
}

impl IdleTimer {
    /// Ends the current wait.
    pub(crate) fn reset(&mut self) {
        if let Some(state) = &mut self.0 {
            state.deadline = None;
        }
    }

    /// Ready when the current wait has lasted for `timeout`, which must be the same in all calls.
    pub(crate) fn poll_expired(&mut self, timeout: Option<Duration>, cx: &mut Context<'_>) -> Poll<()> {
        let Some(timeout) = timeout else { return Poll::Pending };
        let state = self.0.get_or_insert_with(|| {
            let deadline = Instant::now() + timeout;
            Box::new(TimerState { deadline: Some(deadline), sleep: Box::pin(sleep_until(deadline)) })
        });
        let deadline = *state.deadline.get_or_insert_with(|| Instant::now() + timeout);
        loop {
            ready!(state.sleep.as_mut().poll(cx));
            if state.sleep.deadline() >= deadline {
                return Poll::Ready(());
            }
            state.sleep.as_mut().reset(deadline);
        }
    }

    /// Turns an I/O operation that has been pending for `timeout` into an error.
    pub(crate) fn limit<T>(
        &mut self,
        polled: Poll<std::io::Result<T>>,
        timeout: Option<Duration>,
        cx: &mut Context<'_>,
    ) -> Poll<std::io::Result<T>> {
        if polled.is_ready() {
            self.reset();
            return polled;
        }
        self.poll_expired(timeout, cx).map(|()| Err(std::io::ErrorKind::TimedOut.into()))
    }
}

/// Decides when a public connection closes: after its idle timeout, or when the proxy stops.
pub(crate) struct CloseSignal<S> {
    /// `None` once the connection must close.
    shutdown: Option<S>,
    /// All connections share the shutdown signal and its lock, so it is polled only after it has woken the task.
    waker: PartWaker,
    timeout: Option<Duration>,
    timer: IdleTimer,
}

/// What the loop of a connection asks its [`CloseSignal`]. Inside the mesh it is `()`, and the client decides alone.
pub(crate) trait ClosePolicy {
    fn on_request(&mut self) {}

    /// Ready, from then on, when the connection should take no more requests.
    fn poll_close(&mut self, _is_idle: bool, _cx: &mut Context<'_>) -> Poll<()> {
        Poll::Pending
    }
}

impl ClosePolicy for () {}

impl<S> CloseSignal<S> {
    pub(crate) fn new(shutdown: S, timeout: Option<Duration>) -> Self {
        CloseSignal {
            shutdown: Some(shutdown),
            waker: PartWaker::new(),
            timeout,
            timer: IdleTimer::default(),
        }
    }
}

impl<S: Future<Output = ()> + Unpin> ClosePolicy for CloseSignal<S> {
    fn on_request(&mut self) {
        self.timer.reset();
    }

    fn poll_close(&mut self, is_idle: bool, cx: &mut Context<'_>) -> Poll<()> {
        self.shutdown.take_if(|shutdown| {
            self.waker.take_wake().is_some_and(|mut own| Pin::new(shutdown).poll(&mut own).is_ready())
                || is_idle && self.timer.poll_expired(self.timeout, cx).is_ready()
        });
        if self.shutdown.is_none() {
            return Poll::Ready(());
        }
        self.waker.register(cx);
        Poll::Pending
    }
}
