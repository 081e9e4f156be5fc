//! Closes the open connections to a cluster that is drained with `--close-after`. One task serves all connections.
//!
//! When a port begins to follow a drain, its open connections are scheduled once. Later ones went to the drained cluster as the
//! kept share or as a last resort, and stay. A pooled HTTP connection first leaves its pool, so that only long-lived streams break.

use super::call::client_draw;
use crate::config::snapshot::imports::ImportTable;
use crate::config::snapshot::{DrawPurpose, ImportPort, OutboundPort};
use crate::connections::{ConnectionRegistry, PolicyKind, RoutedConnection};
use crate::context::ProxyContext;
use sealane_balance::PortHealth;
use sealane_core::name::ClusterName;
use sealane_core::time::Millis;
use sealane_route::drain::{DrainedCluster, percentile};
use sealane_trust::clock;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// How long the requests of a connection that has left its pool may take. What then remains is a long-lived stream.
pub(crate) const REQUEST_GRACE_PERIOD: Duration = Duration::from_secs(30);
/// A longer delay is cut to this, so that it fits into an `Instant`.
const MAX_DELAY: Duration = Duration::from_secs(365 * 86_400);

/// The drain of one cluster, as one port follows it.
#[derive(Debug)]
struct FollowedDrain {
    port: ImportPort,
    cluster: ClusterName,
    drain: DrainedCluster,
}

fn drain_of(port: &OutboundPort, cluster: &ClusterName) -> Option<DrainedCluster> {
    port.drain.as_ref()?.plan.clusters.get(cluster).copied()
}

impl FollowedDrain {
    fn is_in_force(&self, imports: &ImportTable) -> bool {
        let port = imports.get(&self.port.service).and_then(|import| import.ports.get(&self.port.port));
        port.and_then(|port| drain_of(port, &self.cluster)) == Some(self.drain)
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
    /// By time and sequence number. It has at most one entry for each open connection and drain in force at its last update.
    pending: BTreeMap<(Instant, u64), PendingClose>,
    last_number: u64,
    /// Makes a connection's draws the same in every drain, so that a smaller `--keep` closes only the difference.
    seed: u64,
}

impl CloseSchedule {
    fn insert(&mut self, at: Instant, close: PendingClose) {
        self.last_number += 1;
        self.pending.insert((at, self.last_number), close);
    }

    /// Schedules the connections of the ports that have begun to follow a drain, and forgets the drains that have ended.
    fn update(&mut self, connections: &ConnectionRegistry, before: &ImportTable, imports: &ImportTable) {
        let mut new: HashMap<*const PortHealth, Vec<Arc<FollowedDrain>>> = HashMap::new();
        let mut has_changed = false;
        for [old, import] in imports.changed_since(before) {
            for (number, port) in &import.ports {
                let [old, plan] = [old.ports.get(number), Some(port)]
                    .map(|port| Some(&port?.drain.as_ref()?.plan.clusters));
                has_changed |= old != plan;
                for (cluster, &drain) in plan.into_iter().flatten() {
                    if drain.close_after_ms.is_some() && old.and_then(|old| old.get(cluster)) != Some(&drain)
                    {
                        let import_port = ImportPort { service: import.service.clone(), port: *number };
                        let followed = FollowedDrain { port: import_port, cluster: cluster.clone(), drain };
                        new.entry(Arc::as_ptr(&port.health)).or_default().push(Arc::new(followed));
                    }
                }
            }
        }
        if has_changed {
            self.pending.retain(|_, close| close.followed.is_in_force(imports));
        }
        if new.is_empty() {
            return;
        }
        let (now, wall_clock) = (Instant::now(), clock::now());
        // A connection that is still connecting has no cluster yet, so its cluster is checked when it is due.
        for (number, routed, connection) in connections.routed() {
            let hash = routed.affinity_hash.unwrap_or(sealane_balance::hash::mix(self.seed ^ number));
            for followed in new.get(&routed.port.as_ptr()).into_iter().flatten() {
                if let Some(delay) = close_delay(followed.drain, hash, wall_clock) {
                    let (connection, followed) = (connection.clone(), Arc::clone(followed));
                    self.insert(now + delay, PendingClose { connection, followed, is_retired: false });
                }
            }
        }
    }

    fn close_due(&mut self, connections: &ConnectionRegistry, imports: &ImportTable) {
        let now = Instant::now();
        while let Some(due) = self.pending.first_entry().filter(|first| first.key().0 <= now) {
            let close = due.remove();
            let PendingClose { connection, followed, is_retired } = &close;
            if !connection.is_open_to(&followed.cluster) || !followed.is_in_force(imports) {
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
    let mut imports = context.current.load().outbound.clone();
    async move {
        let mut schedule = CloseSchedule { seed: rand::random(), ..CloseSchedule::default() };
        loop {
            let next = schedule.pending.first_key_value().map(|((at, _), _)| *at);
            tokio::select! {
                () = changes.changed() => {}
                () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {}
            }
            let before = std::mem::replace(&mut imports, context.current.load().outbound.clone());
            schedule.update(&context.connections, &before, &imports);
            schedule.close_due(&context.connections, &imports);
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
