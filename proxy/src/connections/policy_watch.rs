//! Checks open connections again when their policies change.
//!
//! A check runs in the task of its connection, so one that waits for DNS delays no other connection.

use std::future::{Future, pending, ready};
use tokio::sync::watch;

/// The policies that decide about a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PolicyKind {
    /// AccessPolicies, rate limits and exports. Every change of the configuration counts as a change of these.
    Access,
    /// EgressPolicies. Every outside connection watches them, so other changes must not wake it.
    Egress,
}

/// Announces changed policies to open connections. Clones share their subscribers.
#[derive(Debug, Clone, Default)]
pub(crate) struct PolicyChanges {
    access: watch::Sender<()>,
    egress: watch::Sender<()>,
}

impl PolicyChanges {
    /// Call it after the new policies have become current.
    pub(crate) fn notify(&self, kind: PolicyKind) {
        self.sender(kind).send_replace(());
    }

    pub(super) fn subscribe(&self, kind: PolicyKind) -> PolicyWatch {
        PolicyWatch(self.sender(kind).subscribe())
    }

    fn sender(&self, kind: PolicyKind) -> &watch::Sender<()> {
        match kind {
            PolicyKind::Access => &self.access,
            PolicyKind::Egress => &self.egress,
        }
    }
}

/// Decides whether the current policies still allow an open connection.
pub(crate) trait PolicyCheck {
    fn is_allowed(&mut self) -> impl Future<Output = bool> + Send;
}

impl<F: FnMut() -> bool> PolicyCheck for F {
    fn is_allowed(&mut self) -> impl Future<Output = bool> + Send {
        ready(self())
    }
}

/// A subscription to the changes of one kind of policy.
#[derive(Debug, Clone)]
pub(crate) struct PolicyWatch(watch::Receiver<()>);

impl PolicyWatch {
    /// Waits until the policies have changed since the subscription or the last call.
    pub(crate) async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            pending::<()>().await;
        }
    }

    /// Runs `check` after each change, until it denies the connection. A change during a check causes another one.
    pub(crate) async fn wait_denied(&mut self, mut check: impl PolicyCheck) {
        loop {
            self.changed().await;
            if !check.is_allowed().await {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::cell::Cell;
    use std::pin::pin;

    #[tokio::test]
    async fn connection_is_checked_only_after_changes_of_its_own_policies() {
        let (changes, checks) = (PolicyChanges::default(), Cell::new(0));
        changes.notify(PolicyKind::Egress);
        let mut watch = changes.subscribe(PolicyKind::Egress);
        let mut denied = pin!(watch.wait_denied(|| checks.replace(checks.get() + 1) == 0));
        let mut after = |kind| {
            changes.notify(kind);
            (denied.as_mut().now_or_never().is_some(), checks.get())
        };
        assert_eq!(after(PolicyKind::Access), (false, 0));
        assert_eq!(after(PolicyKind::Egress), (false, 1));
        assert_eq!(after(PolicyKind::Egress), (true, 2));
    }

    #[tokio::test]
    async fn change_before_the_wait_or_during_a_check_is_not_missed() {
        let changes = PolicyChanges::default();
        let (mut watch, mut verdicts) = (changes.subscribe(PolicyKind::Access), [true, false].into_iter());
        changes.notify(PolicyKind::Access);
        let check = || {
            changes.notify(PolicyKind::Access);
            verdicts.next().unwrap()
        };
        assert_eq!(watch.wait_denied(check).now_or_never(), Some(()));
    }
}
