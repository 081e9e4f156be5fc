//! Closes the open connections to a cluster that is drained with `--close-after`. One task serves all connections.
//!
//! When a port begins to follow a drain, its open connections are scheduled once. Later ones went to the drained cluster as the
//! kept share or as a last resort, and stay. A pooled HTTP connection first leaves its pool, so that only long-lived streams break.
//!
//! A pinned connection is one that a route has sent to a Service backend in one cluster. It follows the route, not the port: it
//! closes even if the port's direct calls stay, and it stays while a route keeps the pinned calls at the drained cluster.

use super::call::client_draw;
use crate::config::snapshot::port_changes::{PortChanges, PortOwners};
use crate::config::snapshot::{DrawPurpose, OutboundPort, PortId};
use crate::connections::{ConnectionRegistry, PolicyKind, RoutedConnection};
use crate::context::ProxyContext;
use sealane_balance::PortHealth;
use sealane_core::name::ClusterName;
use sealane_core::time::Millis;
use sealane_route::drain::{DrainedCluster, percentile};
use sealane_trust::clock;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// How long the requests of a connection that has left its pool may take. What then remains is a long-lived stream.
pub(crate) const REQUEST_GRACE_PERIOD: Duration = Duration::from_secs(30);
/// A longer delay is cut to this, so that it fits into an `Instant`.
const MAX_DELAY: Duration = Duration::from_secs(365 * 86_400);

/// The connections of a port that a drain closes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CloseScope {
    /// Those that a route has pinned to the drained cluster.
    Pinned,
    /// All others.
    Direct,
}

/// The drain of one cluster, as one port follows it.
#[derive(Debug)]
struct FollowedDrain {
    port: PortId,
    cluster: ClusterName,
    scope: CloseScope,
    drain: DrainedCluster,
}

type PortDrains = BTreeMap<(ClusterName, CloseScope), DrainedCluster>;

/// The drains with `--close-after` that a port follows.
fn closing_drains(port: &OutboundPort) -> PortDrains {
    let moving = port.drain.iter().flat_map(|views| &views.plan.clusters);
    let moving = moving.flat_map(|(cluster, drain)| {
        [CloseScope::Pinned, CloseScope::Direct].map(|scope| ((cluster.clone(), scope), *drain))
    });
    let pinned_only = port
        .pinned_only_drains
        .iter()
        .map(|(cluster, drain)| ((cluster.clone(), CloseScope::Pinned), *drain));
    moving.chain(pinned_only).filter(|(_, drain)| drain.close_after_ms.is_some()).collect()
}

/// The drains with `--close-after` that each port follows. The weak pointer keeps the port's id from being reused.
#[derive(Debug, Default)]
struct ClosingDrains(BTreeMap<PortId, (Weak<PortHealth>, PortDrains)>);

impl ClosingDrains {
    fn is_in_force(&self, followed: &FollowedDrain) -> bool {
        self.0.get(&followed.port).is_some_and(|(_, drains)| {
            drains.get(&(followed.cluster.clone(), followed.scope)) == Some(&followed.drain)
        })
    }

    /// Stores the drains of a port. Returns whether they have changed, and adds the new ones to `new`.
    fn set(&mut self, port: &OutboundPort, new: &mut Vec<FollowedDrain>) -> bool {
        let (id, drains) = (port.id(), closing_drains(port));
        let old = self.0.remove(&id).map(|(_, old)| old).unwrap_or_default();
        let begun = drains.iter().filter(|(key, drain)| old.get(*key) != Some(*drain));
        new.extend(begun.map(|((cluster, scope), &drain)| FollowedDrain {
            port: id,
            cluster: cluster.clone(),
            scope: *scope,
            drain,
        }));
        let has_changed = old != drains;
        if !drains.is_empty() {
            self.0.insert(id, (Arc::downgrade(&port.health), drains));
        }
        has_changed
    }

    /// Returns the drains that ports have begun to follow; `None` if no drain has changed.
    fn update(&mut self, changes: &PortChanges) -> Option<Vec<FollowedDrain>> {
        // An import that was built at its first use has followed its drains from the start.
        for port in &changes.old {
            if !self.0.contains_key(&port.id()) {
                self.set(port, &mut Vec::new());
            }
        }
        let (mut new, mut has_changed) = (Vec::new(), false);
        for port in &changes.new {
            has_changed |= self.set(port, &mut new);
        }
        if has_changed {
            self.0.retain(|_, (health, _)| health.strong_count() > 0);
        }
        has_changed.then_some(new)
    }
}

/// For each port and cluster, the largest share of a rule's calls that is pinned to the cluster, in hundredths of a percent.
/// A rule that follows no drain counts as the maximum, because its share may be below the kept one by its weights alone.
#[derive(Debug)]
struct PinnedShares(BTreeMap<(PortId, ClusterName), u64>);

impl PinnedShares {
    fn of(ports: &PortOwners) -> Self {
        let mut shares = BTreeMap::new();
        for pinned in ports.pinned_backends() {
            let key = (pinned.port.id(), pinned.cluster.clone());
            let share: &mut u64 = shares.entry(key).or_default();
            *share = if pinned.follows_drains { pinned.basis_points.max(*share) } else { u64::MAX };
        }
        PinnedShares(shares)
    }

    /// Whether a rule does not follow the drain. One that does sends at most the kept share to the cluster.
    fn exceeds_kept_share(&self, followed: &FollowedDrain) -> bool {
        let share = self.0.get(&(followed.port, followed.cluster.clone()));
        share.is_some_and(|share| *share > u64::from(followed.drain.keep_percent) * 100)
    }
}

/// The time from `now` until a connection closes; `None` if it stays. A proxy that is late still spreads its closes.
fn close_delay(drain: DrainedCluster, hash: u64, now: Millis) -> Option<Duration> {
    let draw = |purpose| client_draw(Some(hash), purpose);
    let since = drain.since.max(Millis(now.0.saturating_sub(drain.close_after_ms?)));
    let at = DrainedCluster { since, ..drain }.closes_at(draw(DrawPurpose::DrainClose))?;
    drain
        .moves(percentile(draw(DrawPurpose::DrainShare)))
        .then(|| Duration::from_millis(at.since(now)).min(MAX_DELAY))
}

#[derive(Debug)]
struct PendingClose {
    connection: RoutedConnection,
    followed: Arc<FollowedDrain>,
    is_retired: bool,
}

#[derive(Debug, Default)]
struct CloseSchedule {
    drains: ClosingDrains,
    /// By time and sequence number. It has at most one entry for each open connection and drain in force at its last update.
    pending: BTreeMap<(Instant, u64), PendingClose>,
    last_number: u64,
    /// Computed when a close is due, and kept until a port changes.
    pinned: Option<PinnedShares>,
    /// Makes a connection's draws the same in every drain, so that a smaller `--keep` closes only the difference.
    seed: u64,
}

impl CloseSchedule {
    fn insert(&mut self, at: Instant, close: PendingClose) {
        self.last_number += 1;
        self.pending.insert((at, self.last_number), close);
    }

    /// Schedules the connections of the ports that have begun to follow a drain, and forgets the drains that have ended.
    fn update(&mut self, connections: &ConnectionRegistry, changes: &PortChanges) {
        self.pinned.take_if(|_| !changes.old.is_empty() || !changes.new.is_empty());
        let Some(begun) = self.drains.update(changes) else { return };
        self.pending.retain(|_, close| self.drains.is_in_force(&close.followed));
        let mut new: BTreeMap<PortId, Vec<Arc<FollowedDrain>>> = BTreeMap::new();
        for followed in begun {
            new.entry(followed.port).or_default().push(Arc::new(followed));
        }
        let (now, wall_clock) = (Instant::now(), clock::now());
        // A connection that is still connecting has no cluster yet, so its cluster is checked when it is due.
        for (number, routed, connection) in connections.routed() {
            let hash = routed.affinity_hash.unwrap_or(sealane_balance::hash::mix(self.seed ^ number));
            let scope = if routed.is_pinned { CloseScope::Pinned } else { CloseScope::Direct };
            let of_port = new.get(&routed.port.as_ptr().addr()).into_iter().flatten();
            for followed in of_port.filter(|followed| followed.scope == scope) {
                if let Some(delay) = close_delay(followed.drain, hash, wall_clock) {
                    let (connection, followed) = (connection.clone(), Arc::clone(followed));
                    self.insert(now + delay, PendingClose { connection, followed, is_retired: false });
                }
            }
        }
    }

    fn close_due(&mut self, connections: &ConnectionRegistry, ports: &PortOwners) {
        let now = Instant::now();
        while let Some(due) = self.pending.first_entry().filter(|first| first.key().0 <= now) {
            let close = due.remove();
            let PendingClose { connection, followed, is_retired } = &close;
            if !connection.is_open_to(&followed.cluster)
                || (followed.scope == CloseScope::Pinned
                    && self
                        .pinned
                        .get_or_insert_with(|| PinnedShares::of(ports))
                        .exceeds_kept_share(followed))
            {
                continue;
            }
            if connection.is_pooled() && !is_retired {
                connection.retire();
                self.insert(now + REQUEST_GRACE_PERIOD, PendingClose { is_retired: true, ..close });
            } else {
                connections.close_for_drain(connection, &followed.cluster);
            }
        }
    }
}

/// Forever closes the connections that drains move. It follows the drains that begin after this call.
pub(crate) fn run(context: Arc<ProxyContext>) -> impl Future<Output = ()> {
    let mut changes = context.connections.watch(PolicyKind::Access);
    let mut ports = PortOwners::of(&context.current.load());
    async move {
        let mut schedule = CloseSchedule { seed: rand::random(), ..CloseSchedule::default() };
        loop {
            let next = schedule.pending.first_key_value().map(|((at, _), _)| *at);
            tokio::select! {
                () = changes.changed() => {}
                () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {}
            }
            let before = std::mem::replace(&mut ports, PortOwners::of(&context.current.load()));
            schedule.update(&context.connections, &ports.changes_since(&before));
            schedule.close_due(&context.connections, &ports);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delays(drain: DrainedCluster, now: u64) -> Vec<u128> {
        let hashes = (0..1_000).map(sealane_balance::hash::mix);
        hashes
            .filter_map(|hash| close_delay(drain, hash, Millis(now)))
            .map(|delay| delay.as_millis())
            .collect()
    }

    #[test]
    fn the_share_that_moves_closes_spread_over_time_even_if_the_proxy_is_late() {
        let drain = DrainedCluster { keep_percent: 25, since: Millis(100_000), close_after_ms: Some(10_000) };
        for (now, first) in [(100_000, 10_000), (104_000, 6_000), (900_000, 0)] {
            let delays = delays(drain, now);
            assert!((650..850).contains(&delays.len()), "{}", delays.len());
            assert!(delays.iter().all(|delay| (first..first + 10_000).contains(delay)));
            assert!((250..500).contains(&delays.iter().filter(|delay| **delay < first + 5_000).count()));
        }
        assert!(delays(DrainedCluster { close_after_ms: None, ..drain }, 100_000).is_empty());
    }
}
