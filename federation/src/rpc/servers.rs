//! RPCs between servers other than raft.

use super::auth::{is_member_server, removed};
use super::{refused, unexpected};
use crate::context::ServerContext;
use crate::metrics::RpcKind;
use crate::rpc::admin::{MEMBERSHIP_CHANGE_TIMEOUT, change_error_status};
use crate::summaries::AgentQueryError;
use futures::stream::BoxStream;
use sealane_core::command::{Action, COMMAND_VERSION};
use sealane_core::identity::{ClusterId, Principal, ServerId};
use sealane_core::name::ServiceAccount;
use sealane_core::reply::Reply;
use sealane_federation_consensus::error::MembershipChangeError;
use sealane_proto::servers::v1 as pb;
use sealane_proto::servers::v1::servers_server::Servers;
use sealane_proto::summary::v1::Answer;
use std::time::Duration;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// How long one `AddServer` call waits for the new server to catch up with the log. After that the new server calls again.
const LEARNER_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// Serves [`Servers`].
#[derive(Debug, Clone)]
pub struct ServersService {
    serving: ServerContext,
}

impl ServersService {
    /// Creates the service.
    #[must_use]
    pub fn new(serving: ServerContext) -> Self {
        ServersService { serving }
    }

    /// Adds a new server as a learner and then as a voter. A server removed while catching up gets an error and no vote.
    async fn add_voter(&self, id: ServerId, request: pb::AddServerRequest) -> Result<(), Status> {
        if !self.serving.replica.status().borrow().is_leader() {
            return Err(Status::unavailable("this server is not the leader: try another server"));
        }
        let end = Instant::now() + LEARNER_CATCH_UP_TIMEOUT;
        drop(self.ensure_learner(id, &request).await?);
        self.serving.replica.caught_up(id, end).await.map_err(|e| change_error_status(&e))?;
        let (_changing, recorded) = self.ensure_learner(id, &request).await?;
        self.serving.replica.promote(id, recorded, end).await.map_err(|e| change_error_status(&e))?;
        tracing::info!(server = %id, "a server became a voter");
        Ok(())
    }

    /// Makes a server a raft learner and then records it in the replicated state. The order matters, because a record
    /// without membership means an unfinished removal. Returns the membership lock and the log index of the record.
    async fn ensure_learner(
        &self,
        id: ServerId,
        request: &pb::AddServerRequest,
    ) -> Result<(SemaphorePermit<'_>, u64), Status> {
        let end = Instant::now() + MEMBERSHIP_CHANGE_TIMEOUT;
        let permit = self.serving.lock_membership(end).await?;
        let is_member = is_member_server(&self.serving.state(), id);
        if !is_member || self.serving.removed_but_recorded().await.contains(&id) {
            return Err(removed(id));
        }
        self.serving.replica.add_learner(id, end).await.map_err(|e| change_error_status(&e))?;
        let (address, status_address) = (request.address.clone(), request.status_address.clone());
        let action = Action::PutServer { id, address, status_address };
        let written = self.serving.writer.write(Some(Principal::Server(id)), action).await?;
        match written.reply {
            Reply::Done => Ok((permit, written.index)),
            Reply::Refused(refusal) => Err(refused(&refusal)),
            _ => Err(unexpected()),
        }
    }
}

impl ServerContext {
    /// Waits for the lock that serializes membership changes on this server.
    pub(crate) async fn lock_membership(&self, end: Instant) -> Result<SemaphorePermit<'_>, Status> {
        match timeout_at(end, self.changes.acquire()).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => Err(change_error_status(&MembershipChangeError::Busy)),
        }
    }

    /// The servers that have a record but are no longer raft members, after an unfinished removal or a recovery.
    pub(crate) async fn removed_but_recorded(&self) -> Vec<ServerId> {
        let recorded = self.replica.state();
        // Wait for a raft status at least as new as the replicated state, because an older status lacks the newest members.
        let mut status = self.replica.status();
        let Ok(now) = status.wait_for(|s| s.applied >= recorded.0).await else { return Vec::new() };
        recorded.1.state.servers.keys().copied().filter(|id| !now.is_member(*id)).collect()
    }
}

fn admin(name: &str) -> Result<ServiceAccount, Status> {
    ServiceAccount::parse(name).map_err(|e| Status::invalid_argument(e.to_string()))
}

#[tonic::async_trait]
impl Servers for ServersService {
    async fn add_server(
        &self,
        request: Request<pb::AddServerRequest>,
    ) -> Result<Response<pb::AddServerReply>, Status> {
        let id = self.serving.server(&request)?;
        let done = self.add_voter(id, request.into_inner()).await;
        done.inspect_err(|_| self.serving.metrics.error(RpcKind::Server))?;
        Ok(Response::new(pb::AddServerReply { voter: true }))
    }

    async fn remove_server(
        &self,
        request: Request<pb::RemoveServerRequest>,
    ) -> Result<Response<pb::RemoveServerReply>, Status> {
        self.serving.server(&request)?;
        let request = request.into_inner();
        let done = self.serving.remove_server(admin(&request.admin)?, ServerId(request.id)).await;
        done.inspect_err(|_| self.serving.metrics.error(RpcKind::Server))?;
        Ok(Response::new(pb::RemoveServerReply {}))
    }

    async fn confirm_lapses(
        &self,
        request: Request<pb::ConfirmLapsesRequest>,
    ) -> Result<Response<pb::ConfirmLapsesReply>, Status> {
        self.serving.server(&request)?;
        admin(&request.get_ref().admin)?;
        Ok(Response::new(pb::ConfirmLapsesReply { lapsed: self.serving.confirm_lapses()? }))
    }

    async fn understands(
        &self,
        request: Request<pb::UnderstandsRequest>,
    ) -> Result<Response<pb::UnderstandsReply>, Status> {
        self.serving.server(&request)?;
        Ok(Response::new(pb::UnderstandsReply { version: COMMAND_VERSION }))
    }

    async fn beat(&self, request: Request<pb::BeatRequest>) -> Result<Response<pb::BeatReply>, Status> {
        let id = self.serving.server(&request)?;
        let reply = self.serving.leasing.on_follower_report(id, request.into_inner());
        reply.map(Response::new).map_err(|e| Status::unavailable(e.to_string()))
    }

    type CollectStream = BoxStream<'static, Result<pb::Collected, Status>>;

    async fn collect(
        &self,
        request: Request<pb::CollectRequest>,
    ) -> Result<Response<Self::CollectStream>, Status> {
        self.serving.server(&request)?;
        Ok(Response::new(self.serving.summaries.serve_collect(&request.get_ref().holds).await))
    }

    type AskStream = ReceiverStream<Result<Answer, Status>>;

    async fn ask(&self, request: Request<pb::AskAgent>) -> Result<Response<Self::AskStream>, Status> {
        self.serving.server(&request)?;
        let pb::AskAgent { cluster, ask, all_replicas } = request.into_inner();
        let ask = ask.ok_or_else(|| Status::invalid_argument("ask: is missing"))?;
        if all_replicas {
            let parts = self.serving.summaries.ask_local_replicas(ClusterId(cluster), &ask).await;
            let (sender, receiver) = tokio::sync::mpsc::channel(parts.len().max(1));
            // The channel has room for all parts.
            parts.into_iter().for_each(|part| drop(sender.try_send(part)));
            return Ok(Response::new(ReceiverStream::new(receiver)));
        }
        let answer = self.serving.summaries.ask_local_agent(ClusterId(cluster), ask);
        answer.map(Response::new).map_err(|error| match error {
            AgentQueryError::Busy => Status::resource_exhausted(error.to_string()),
            AgentQueryError::NoAgent => Status::not_found(error.to_string()),
        })
    }

    async fn remember(
        &self,
        request: Request<pb::RememberRequest>,
    ) -> Result<Response<pb::RememberReply>, Status> {
        self.serving.server(&request)?;
        self.serving.serve_history_request(request.into_inner()).await.map(Response::new)
    }
}
