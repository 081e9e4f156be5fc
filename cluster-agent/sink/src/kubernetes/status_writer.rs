//! The leader's loop that writes the status of routes, policies, Gateways and foreign objects. [`patch`] has the requests.
//!
//! Invariants: only the leader writes. An object is visited when its status may have changed, and once in each leader term.
//! A failed write is retried with backoff.

mod patch;

pub(super) use patch::{StatusPatch, StatusUpdate};

use kube::Client;
use sealane_agent_k8s::leader_election::Leadership;
use sealane_runtime::backoff::Backoff;
use sealane_runtime::watch_ext;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

/// The range of the delay before failed writes are retried.
const INITIAL_RETRY_DELAY: Duration = Duration::from_secs(1);
pub(super) const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);
/// How often an idle reconciler checks whether a new leader term has begun.
const TERM_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A snapshot of the desired and the stored status of some objects.
pub(super) trait StatusSnapshot: Default {
    type Key: Ord;

    /// The objects whose desired or stored status may differ from that in `before`.
    fn changed_since(&self, before: &Self) -> BTreeSet<Self::Key>;

    /// What to write; `None` if the object is gone, or is not ours.
    fn patch(&self, key: &Self::Key) -> Option<StatusPatch<'_>>;
}

/// Where the snapshots come from. Only the leader asks for them.
pub(super) trait StatusSource {
    type Snapshot: StatusSnapshot;

    fn snapshot(&mut self) -> Self::Snapshot;

    /// Waits until a snapshot may differ from the last one. Must be cancel-safe.
    async fn changed(&mut self);
}

/// A channel on which another task publishes the snapshots; `None` until the first one.
impl<S: StatusSnapshot + Clone> StatusSource for watch::Receiver<Option<S>> {
    type Snapshot = S;

    fn snapshot(&mut self) -> S {
        self.borrow_and_update().clone().unwrap_or_default()
    }

    async fn changed(&mut self) {
        watch_ext::next_change(self).await;
    }
}

/// Reconciles the statuses until stopped.
pub(super) async fn run_status_writer<S: StatusSource>(
    client: Client,
    mut source: S,
    mut leadership: Leadership,
    stop: CancellationToken,
) {
    let (mut seen, mut last_term, mut last_error) = (S::Snapshot::default(), None, String::new());
    let (mut failed, mut retry_at, mut has_changed) = (BTreeSet::new(), Instant::now(), true);
    let mut backoff = Backoff::new(INITIAL_RETRY_DELAY, MAX_RETRY_DELAY);
    loop {
        let Some(term) = stop.run_until_cancelled(leadership.wait_for_term()).await else { return };
        if last_term.replace(term) != Some(term) {
            // Another replica may have written since the previous term.
            (seen, has_changed) = (S::Snapshot::default(), true);
        }
        let mut due = BTreeSet::new();
        if has_changed {
            let now = source.snapshot();
            due = now.changed_since(&seen);
            seen = now;
        }
        let is_retry = retry_at <= Instant::now();
        if is_retry {
            due.append(&mut failed);
        }
        while !stop.is_cancelled()
            && leadership.may_write()
            && let Some(key) = due.pop_first()
        {
            let Some(patch) = seen.patch(&key) else { continue };
            let Err(error) = patch.send(&client).await else { continue };
            if std::mem::replace(&mut last_error, error.to_string()) != last_error {
                tracing::warn!(kind = patch.kind.name(), object = %patch.object, %error, "cannot write a status");
            }
            failed.insert(key);
            if error.status().is_none() {
                // The API server is unreachable, so the other writes would fail too.
                break;
            }
        }
        failed.append(&mut due);
        if failed.is_empty() {
            backoff.reset();
        } else if is_retry {
            retry_at = Instant::now() + backoff.next_delay();
        }
        let wake = if failed.is_empty() { Instant::now() + TERM_CHECK_INTERVAL } else { retry_at };
        has_changed = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = source.changed() => true,
            () = sleep_until(wake) => false,
        };
    }
}
