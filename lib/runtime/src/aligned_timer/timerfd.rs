//! A timer queue on one `timerfd`, which wakes the process only when a deadline has passed.

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::oneshot;

pub(super) static TIMER_QUEUE: OnceLock<TimerQueue> = OnceLock::new();

/// Moves the aligned timers from Tokio's timer wheel to a `timerfd`. The wheel wakes the process at each level that a timer
/// cascades through: three times for a sleep of five seconds.
///
/// Call it in a runtime that lives as long as the process. The timers then ignore Tokio's paused time.
///
/// # Errors
/// Fails if the `timerfd` cannot be created.
pub fn use_timerfd() -> io::Result<()> {
    let queue = TimerQueue::new()?;
    tokio::spawn(TIMER_QUEUE.get_or_init(|| queue).run());
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct TimerKey {
    deadline: Instant,
    id: u64,
}

#[derive(Default)]
struct QueueState {
    /// Dropping a sender wakes its task.
    timers: BTreeMap<TimerKey, oneshot::Sender<()>>,
    last_id: u64,
    /// The deadline that the `timerfd` was last set to.
    armed: Option<Instant>,
}

pub(super) struct TimerQueue {
    timerfd: AsyncFd<OwnedFd>,
    state: Mutex<QueueState>,
}

/// Removes a cancelled timer from its queue, so that it causes no wake-up.
struct Registration<'a> {
    queue: &'a TimerQueue,
    key: TimerKey,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let mut state = self.queue.lock();
        state.timers.remove(&self.key);
        self.queue.arm(&mut state);
    }
}

impl TimerQueue {
    #[allow(unsafe_code, reason = "Tokio has no safe way to register a descriptor")]
    fn new() -> io::Result<Self> {
        let timerfd =
            timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)?;
        // SAFETY: the registration owns the descriptor.
        let timerfd = unsafe { AsyncFd::register_with_interest(timerfd, Interest::READABLE) }?;
        Ok(TimerQueue { timerfd, state: Mutex::default() })
    }

    /// Fires the timers, until the runtime shuts down.
    async fn run(&self) {
        while let Ok(mut readiness) = self.timerfd.readable().await {
            // Nothing needs to be read: setting a `timerfd` also resets its count of expirations.
            readiness.clear_ready();
            let (mut state, now) = (self.lock(), Instant::now());
            state.timers.retain(|key, _| key.deadline > now);
            self.arm(&mut state);
        }
    }

    pub(super) async fn sleep_until(&self, deadline: Instant) {
        let (sender, fired) = oneshot::channel();
        let _registration = self.register(deadline, sender);
        let _ = fired.await;
    }

    fn register(&self, deadline: Instant, sender: oneshot::Sender<()>) -> Registration<'_> {
        let mut state = self.lock();
        state.last_id += 1;
        let key = TimerKey { deadline, id: state.last_id };
        state.timers.insert(key, sender);
        self.arm(&mut state);
        Registration { queue: self, key }
    }

    /// Sets the `timerfd` to the earliest deadline.
    fn arm(&self, state: &mut QueueState) {
        let earliest = state.timers.keys().next().map(|key| key.deadline);
        if std::mem::replace(&mut state.armed, earliest) == earliest {
            return;
        }
        // A delay of zero disarms a `timerfd`.
        let delay = earliest.map_or(Duration::ZERO, |deadline| {
            deadline.saturating_duration_since(Instant::now()).max(Duration::from_nanos(1))
        });
        let setting = Itimerspec {
            it_interval: Timespec { tv_sec: 0, tv_nsec: 0 },
            it_value: delay.try_into().unwrap_or(Timespec { tv_sec: i64::MAX, tv_nsec: 0 }),
        };
        if let Err(error) = timerfd_settime(self.timerfd.get_ref(), TimerfdTimerFlags::empty(), &setting) {
            tracing::error!(%error, "cannot set a timer");
        }
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[tokio::test]
    async fn past_equal_and_future_deadlines_fire_before_a_later_one() {
        let (queue, start) = (TimerQueue::new().unwrap(), Instant::now());
        let sleeps = async {
            for deadline in [0, 0, 20, 40].map(|ms| start + Duration::from_millis(ms)) {
                tokio::join!(queue.sleep_until(deadline), queue.sleep_until(deadline));
                assert!(Instant::now() >= deadline);
            }
        };
        tokio::select! {
            biased;
            () = queue.run() => panic!("the queue stopped"),
            () = queue.sleep_until(start + HOUR) => panic!("a timer fired early"),
            slept = tokio::time::timeout(Duration::from_secs(60), sleeps) => slept.unwrap(),
        }
    }

    #[tokio::test]
    async fn a_cancelled_timer_causes_no_wake_up() {
        let queue = TimerQueue::new().unwrap();
        let hours_left = || {
            let setting = rustix::time::timerfd_gettime(queue.timerfd.get_ref()).unwrap();
            setting.it_value.tv_sec.unsigned_abs().div_ceil(HOUR.as_secs())
        };
        let [late, early] =
            [2, 1].map(|hours| queue.register(Instant::now() + hours * HOUR, oneshot::channel().0));
        assert_eq!(hours_left(), 1);
        drop(early);
        assert_eq!(hours_left(), 2);
        drop(late);
        assert_eq!(hours_left(), 0);
    }
}
