//! Ends the drains whose time has passed. Only the leader writes, and it reads the deadlines from the replicated state, so they
//! outlast an election and a restart.

use crate::context::ServerContext;
use sealane_core::command::Action;
use sealane_core::state::Cluster;
use std::time::Duration;
use tokio::time::sleep;

/// The pause between two checks. It also limits the writes if the log's clock has not reached a deadline yet.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn drain_expiry_loop(serving: ServerContext) {
    loop {
        sleep(CHECK_INTERVAL).await;
        let is_leader = serving.replica.status().borrow().is_leader();
        let Some(now) = serving.writer.clock().agreed_now().filter(|_| is_leader) else { continue };
        let until = |cluster: &Cluster| cluster.drain.as_ref()?.until();
        let state = serving.state();
        let expired = state.clusters.values().filter(|cluster| until(cluster).is_some_and(|end| end <= now));
        let expired: Vec<_> = expired.map(|cluster| (cluster.id, cluster.name.clone())).collect();
        for (id, name) in expired {
            if let Err(error) = serving.writer.write(None, Action::ExpireDrain { cluster: id }).await {
                tracing::warn!(cluster = %name, %error, "cannot end an expired drain; retrying");
                break;
            }
        }
    }
}
