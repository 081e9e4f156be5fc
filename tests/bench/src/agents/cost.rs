//! Reads the federation servers' counters and resource usage.

use crate::usage;
use anyhow::{Context, Result};
use sealane_demo::harness::federation::LocalServer;
use sealane_demo::harness::{LocalFederation, inspect};
use std::time::Duration;

/// Counters and resource usage, summed over all servers.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ServerCost {
    /// How many items of the clusters' views the servers recomputed. An item is one service as one cluster sees it.
    pub(crate) recomputed: u64,
    /// The number of view deltas sent to watchers.
    pub(crate) deltas: u64,
    /// The total size of the view deltas sent to watchers, in bytes.
    pub(crate) delta_bytes: u64,
    /// Progress messages, which only carry the current revision.
    pub(crate) progress: u64,
    /// The bytes of progress messages.
    pub(crate) progress_bytes: u64,
    /// The CPU time used by all servers.
    pub(crate) cpu: Duration,
}

impl ServerCost {
    /// Reads the current totals.
    ///
    /// # Errors
    /// Fails if a server does not respond.
    pub(crate) async fn now(federation: &LocalFederation) -> Result<Self> {
        let mut cost = ServerCost::default();
        for server in &federation.servers {
            let process = server.process.as_ref().context("a server does not run")?;
            cost.cpu += usage::cpu(process.id())?;
            let metric = async |name: &str, labels: &[(&str, &str)]| {
                inspect::metric(server.metrics, &format!("sealane_federation_{name}_total"), labels).await
            };
            let (delta, synced) = (&[("message", "Delta")], &[("message", "Synced")]);
            cost.recomputed += metric("view_items_recomputed", &[]).await?;
            cost.deltas += metric("view_messages", delta).await?;
            cost.delta_bytes += metric("view_bytes", delta).await?;
            cost.progress += metric("view_messages", synced).await?;
            cost.progress_bytes += metric("view_bytes", synced).await?;
        }
        Ok(cost)
    }

    /// The counters and CPU time that the servers have added since an earlier reading.
    pub(crate) fn since(&self, before: &ServerCost) -> ServerCost {
        ServerCost {
            recomputed: self.recomputed - before.recomputed,
            deltas: self.deltas - before.deltas,
            delta_bytes: self.delta_bytes - before.delta_bytes,
            progress: self.progress - before.progress,
            progress_bytes: self.progress_bytes - before.progress_bytes,
            cpu: self.cpu.saturating_sub(before.cpu),
        }
    }
}

/// The resident memory of each server, in bytes.
///
/// # Errors
/// Fails if a server is not running.
pub(crate) fn resident(federation: &LocalFederation) -> Result<Vec<u64>> {
    let of = |s: &LocalServer| s.process.as_ref().context("a server does not run")?.resident();
    federation.servers.iter().map(of).collect()
}

/// The CPU time of all servers.
pub(crate) fn cpu(federation: &LocalFederation) -> Result<Duration> {
    let each = federation
        .servers
        .iter()
        .map(|server| usage::cpu(server.process.as_ref().context("a server does not run")?.id()));
    each.sum()
}
