//! Raises the federation's command version once every server supports the next one.

use super::AdminService;
use crate::context::ServerContext;
use crate::rpc::{refused, unexpected};
use sealane_core::command::{Action, COMMAND_VERSION};
use sealane_core::identity::{Principal, ServerId};
use sealane_core::reply::Reply;
use sealane_proto::federation::v1 as pb;
use sealane_proto::servers::v1 as peers;
use sealane_proto::servers::v1::servers_client::ServersClient;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Code, Request, Status};

/// Timeout for asking a server for its command version.
const VERSION_QUERY_TIMEOUT: Duration = Duration::from_secs(3);

impl AdminService {
    /// Raises the federation's command version to the one that this server supports, if every other server supports it too.
    pub(super) async fn handle_raise_version(
        &self,
        request: Request<pb::RaiseVersionRequest>,
    ) -> Result<pb::RaiseVersionReply, Status> {
        self.serving.admin(&request)?;
        // Ask the servers before the catch-up, so that the error names a server that is down even without a leader.
        self.serving.check_peer_command_versions().await?;
        let admin = self.authenticate_after_catch_up(&request).await?;
        let version = COMMAND_VERSION;
        let principal = Some(Principal::Admin(admin.clone()));
        match self.serving.writer.write(principal, Action::RaiseVersion { version }).await?.reply {
            Reply::Done => {
                tracing::info!(%admin, version, "raised the command version");
                Ok(pb::RaiseVersionReply { version })
            }
            Reply::Refused(refusal) => Err(refused(&refusal)),
            _ => Err(unexpected()),
        }
    }
}

impl ServerContext {
    /// Checks that every other server supports this server's command version.
    async fn check_peer_command_versions(&self) -> Result<(), Status> {
        let status = self.replica.status().borrow().clone();
        let recorded = self.replica.state().1.state.servers.keys().copied().collect::<BTreeSet<_>>();
        let others =
            recorded.iter().chain(&status.voters).chain(&status.learners).filter(|id| **id != self.id);
        for server in others.copied().collect::<BTreeSet<_>>() {
            let version = self.fetch_command_version(server).await?;
            if version < COMMAND_VERSION {
                return Err(Status::failed_precondition(format!(
                    "server {server} supports only command version {version}, but this one supports \
                     {COMMAND_VERSION}: upgrade server {server} first"
                )));
            }
        }
        Ok(())
    }

    async fn fetch_command_version(&self, server: ServerId) -> Result<u32, Status> {
        let channel = self.peers.channel(server).map_err(|e| Status::unavailable(e.to_string()))?;
        let mut client = ServersClient::new(channel);
        match timeout(VERSION_QUERY_TIMEOUT, client.understands(peers::UnderstandsRequest {})).await {
            Ok(Ok(reply)) => Ok(reply.into_inner().version),
            // Builds that support only command version 1 do not implement this RPC.
            Ok(Err(status)) if status.code() == Code::Unimplemented => Ok(1),
            _ => Err(Status::unavailable(format!(
                "server {server} did not report which command version it supports: start it, or remove it \
                 with `sealane server remove {server}`"
            ))),
        }
    }
}
