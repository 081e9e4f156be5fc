//! Active health checks (background probes) of unresponsive endpoints, so that no call has to wait on such an endpoint to
//! learn whether it has recovered.
//!
//! A probe repeats the connection attempt that got no response, without carrying a call. An application sees one empty
//! connection when its endpoint recovers. An endpoint that refuses quickly needs no probe: a call can try it cheaply.

use sealane_balance::{EjectionState, EndpointHealth};
use sealane_runtime::monotonic_clock::now_ms;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The pause before each background probe of an unresponsive endpoint.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps an ejected endpoint ejected until `probe` succeeds, or fails faster than `hedge_delay`.
///
/// At most one probe task runs for each endpoint. The task ends when the endpoint leaves the configuration and `health` is
/// dropped, so `probe` must not hold a strong reference to `health`.
pub(crate) fn spawn<F>(
    health: &Arc<EndpointHealth>,
    hedge_delay: Duration,
    probe: impl Fn() -> F + Send + 'static,
) where
    F: Future<Output = bool> + Send,
{
    if !health.start_probing() {
        return;
    }
    let weak = Arc::downgrade(health);
    tokio::spawn(async move {
        loop {
            sleep(PROBE_INTERVAL).await;
            if weak.upgrade().is_none_or(|health| health.state(now_ms()) == EjectionState::Healthy) {
                break;
            }
            let started = Instant::now();
            if probe().await {
                weak.upgrade().inspect(|health| health.record_success());
                break;
            }
            if started.elapsed() < hedge_delay {
                break;
            }
        }
        weak.upgrade().inspect(|health| health.stop_probing());
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::watch;

    const HEDGE_DELAY: Duration = Duration::from_secs(1);
    const LATER: Duration = Duration::from_secs(600);

    /// Creates an ejected endpoint with a background probe. The returned sender sets the probe's result; `None` means no
    /// response.
    fn ejected() -> (Arc<EndpointHealth>, watch::Sender<Option<bool>>) {
        let (health, (answer, answers)) = (Arc::<EndpointHealth>::default(), watch::channel(None));
        health.record_failure(1, 1);
        spawn(&health, HEDGE_DELAY, move || {
            let answer = *answers.borrow();
            async move {
                if answer.is_none() {
                    sleep(5 * HEDGE_DELAY).await;
                }
                answer == Some(true)
            }
        });
        (health, answer)
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_endpoint_gets_no_trial_call_until_it_answers_a_probe() {
        for (found, expected) in [(true, EjectionState::Healthy), (false, EjectionState::HalfOpen)] {
            let (health, answer) = ejected();
            sleep(LATER).await;
            assert_eq!(health.state(u64::MAX), EjectionState::Ejected);
            answer.send_replace(Some(found));
            sleep(LATER).await;
            assert_eq!((health.state(u64::MAX), answer.is_closed()), (expected, true));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn probes_end_when_the_endpoint_is_removed() {
        let (health, answer) = ejected();
        sleep(LATER).await;
        drop(health);
        sleep(LATER).await;
        assert!(answer.is_closed());
    }
}
