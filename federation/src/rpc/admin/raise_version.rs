//! Raises the federation's command version once every server supports the next one.

use crate::context::ServerContext;
use crate::rpc::{refused, unexpected};
use sealane_core::command::{Action, COMMAND_VERSION};
use sealane_core::identity::{Principal, ServerId};
use sealane_core::name::ServiceAccount;
use sealane_core::reply::Reply;
use sealane_proto::servers::v1 as peers;
use sealane_proto::servers::v1::servers_client::ServersClient;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Code, Status};

/// Timeout for asking a server for its command version.
const VERSION_QUERY_TIMEOUT: Duration = Duration::from_secs(3);

impl ServerContext {
    /// Raises the federation's command version to the one that this server supports, if every other server supports it too.
    /// Returns the resulting version.
    pub(super) async fn raise_version(&self, admin: ServiceAccount) -> Result<u32, Status> {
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
        let action = Action::RaiseVersion { version: COMMAND_VERSION };
        match self.writer.write(Some(Principal::Admin(admin)), action).await?.reply {
            Reply::Done => Ok(COMMAND_VERSION),
            Reply::Refused(refusal) => Err(refused(&refusal)),
            _ => Err(unexpected()),
        }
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
