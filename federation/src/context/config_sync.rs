//! Copies the reported changes of routes and policies from the other servers, and saves them.

use super::ServerContext;
use futures::future::join_all;
use sealane_core::identity::ServerId;
use sealane_core::name::ClusterName;
use sealane_proto::federation::v1::config_history_client::ConfigHistoryClient;
use std::io;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// How often the peers are asked and the files are saved, and how long a peer may take for that.
const SYNC_INTERVAL: Duration = Duration::from_secs(2);
/// How long a request waits for the peers' latest records.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(500);

impl ServerContext {
    /// Loads the saved records. Call this before serving agents.
    pub(crate) async fn load_config_history(&self) -> io::Result<()> {
        let history = self.history.clone();
        let load = move || {
            let (records, mut log) = (history.config_files().load(), history.config());
            records.into_iter().for_each(|record| log.insert(record));
            log.unsaved.clear();
        };
        Ok(spawn_blocking(load).await?)
    }

    /// Copies and saves records until stopped.
    pub(crate) async fn sync_config_history(self, stop: CancellationToken) {
        let mut is_failing = false;
        while !stop.is_cancelled() {
            let round = async { tokio::join!(self.pull_from_peers(SYNC_INTERVAL), sleep(SYNC_INTERVAL)) };
            stop.run_until_cancelled(round).await;
            let serving = self.clone();
            let saved = spawn_blocking(move || serving.save_config_history()).await;
            let error = saved.unwrap_or_else(|error| Err(error.into())).err();
            if let Some(error) = error.as_ref().filter(|_| !is_failing) {
                tracing::warn!(%error, "cannot save the history of routes and policies: retrying");
            }
            is_failing = error.is_some();
        }
    }

    /// Copies what the peers have received since the last round.
    pub(crate) async fn refresh_config_history(&self) {
        self.pull_from_peers(REFRESH_TIMEOUT).await;
    }

    async fn pull_from_peers(&self, deadline: Duration) {
        let peers: Vec<ServerId> = self.state().servers.keys().copied().filter(|id| *id != self.id).collect();
        let results = join_all(peers.iter().map(|peer| timeout(deadline, self.pull_from(*peer)))).await;
        for (server, result) in peers.iter().zip(results) {
            if let Ok(Err(error)) = result {
                tracing::debug!(%server, %error, "cannot copy the history of routes and policies");
            }
        }
    }

    async fn pull_from(&self, peer: ServerId) -> Result<(), Status> {
        let channel = self.peers.channel(peer).map_err(|error| Status::unavailable(error.to_string()))?;
        let mut client = ConfigHistoryClient::new(channel);
        loop {
            let position = self.history.config().pulled.get(&peer.0).copied().unwrap_or_default();
            let reply = client.pull_records(position).await?.into_inner();
            let mut log = self.history.config();
            for record in &reply.records {
                log.insert(
                    serde_json::from_str(record).map_err(|error| Status::internal(error.to_string()))?,
                );
            }
            log.pulled.insert(peer.0, reply.next.unwrap_or_default());
            if reply.records.is_empty() {
                return Ok(());
            }
        }
    }

    /// Blocks on file I/O. Writes nothing while the raft log waits for disk space.
    fn save_config_history(&self) -> io::Result<()> {
        let state = self.state();
        let is_member =
            |name: &str| ClusterName::parse(name).is_ok_and(|name| state.cluster_named(&name).is_some());
        self.history.config().prune(state.meta.now, is_member);
        if self.replica.status().borrow().disk_full.is_some() {
            return Ok(());
        }
        let (unsaved, mut result) = (std::mem::take(&mut self.history.config().unsaved), Ok(()));
        for cluster in unsaved {
            let records: Vec<_> = self.history.config().records(&cluster).cloned().collect();
            if let Err(error) = self.history.config_files().save(&cluster, &records) {
                self.history.config().unsaved.insert(cluster);
                result = Err(error);
            }
        }
        result
    }
}
