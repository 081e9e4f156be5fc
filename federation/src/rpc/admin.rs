//! The gRPC service for administrators.
//!
//! Invariant: every write is authenticated with `AdminService::authenticate_after_catch_up`. A command names its
//! administrator but not the certificate, so the log accepts a revoked certificate's command once the name is added again.

mod add_cluster;
mod drain;
mod ownership;
mod raise_version;
mod token;
mod users;

use super::{invalid, refused, unexpected};
use crate::context::ServerContext;
use crate::metrics::RpcKind;
use crate::replication::writer::WriteError;
use sealane_core::command::{self, Action, AdminAction};
use sealane_core::identity::{Principal, ServerId};
use sealane_core::name::{ClusterName, ServiceAccount};
use sealane_core::reply::{RefusalCode, Reply};
use sealane_core::state::{TokenScope, UserRole};
use sealane_core::time::Revision;
use sealane_diagnostics::history::{HistoryChange, Kind as HistoryKind};
use sealane_diagnostics::problem::AffectedObject;
use sealane_federation_consensus::error::{MembershipChangeError, ReadIndexError};
use sealane_federation_consensus::status::RaftStatus;
use sealane_proto::Wire;
use sealane_proto::convert::field;
use sealane_proto::federation::v1 as pb;
use sealane_proto::federation::v1::admin_server::Admin;
use sealane_proto::servers::v1 as peers;
use sealane_proto::servers::v1::servers_client::ServersClient;
use sealane_trust::clock::humanize_seconds;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

/// How long a server may take to catch up with the leader.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for a membership change.
pub(super) const MEMBERSHIP_CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait before a quorum check, so that raft has reset its record of active peers. It is three election timeouts,
/// because raft's clock pauses while its disk is slow.
const ACTIVITY_RESET_DELAY: Duration = Duration::from_millis(1_500);
/// How long the quorum check before a server's removal waits, after `ACTIVITY_RESET_DELAY`, for raft to mark the live
/// servers as active.
const QUORUM_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves [`Admin`].
#[derive(Debug, Clone)]
pub struct AdminService {
    serving: ServerContext,
}

impl AdminService {
    /// Creates the `Admin` gRPC service.
    #[must_use]
    pub fn new(serving: ServerContext) -> Self {
        AdminService { serving }
    }

    /// Authenticates an administrator against all committed revocations, which a lagging server may lack. Afterwards this
    /// server's state has every write that was acknowledged before the request.
    async fn authenticate_after_catch_up<T>(&self, request: &Request<T>) -> Result<ServiceAccount, Status> {
        // Authenticate first too, so that other callers cannot make this server ask the leader.
        self.serving.admin(request)?;
        let caught_up = self.serving.replica.read_index(Instant::now() + CATCH_UP_TIMEOUT).await;
        caught_up.map_err(|error| self.catch_up_error_status(&error))?;
        self.serving.admin(request)
    }

    /// Like `authenticate_after_catch_up`, but fails at once without a leader, instead of waiting for an election.
    async fn authenticate_with_leader<T>(&self, request: &Request<T>) -> Result<ServiceAccount, Status> {
        self.serving.admin(request)?;
        self.serving.leader_client()?;
        self.authenticate_after_catch_up(request).await
    }

    /// Names the cause of a failed catch-up, if it is a full disk or a missing leader.
    fn catch_up_error_status(&self, error: &ReadIndexError) -> Status {
        let raft = self.serving.replica.status().borrow().clone();
        match error {
            ReadIndexError::Expired if raft.disk_full.is_some() => WriteError::Full.into(),
            ReadIndexError::Expired if raft.leader.is_none() => WriteError::NoLeader.into(),
            _ => Status::unavailable(error.to_string()),
        }
    }

    async fn command(
        &self,
        admin: ServiceAccount,
        key: &[u8],
        action: AdminAction,
    ) -> Result<(u64, Reply), Status> {
        let key = field::id(key, "key").map_err(|e| invalid(&e))?;
        let ahead = command::issued_at(&key).since(self.serving.writer.clock().now());
        if ahead > command::ADMIN_CLOCK_SKEW_WINDOW_MS {
            return Err(Status::invalid_argument(format!(
                "key: the command is dated {} in the future: the clock of this server or of the client is \
                 wrong",
                humanize_seconds(ahead / 1000)
            )));
        }
        let written =
            self.serving.writer.write(Some(Principal::Admin(admin)), Action::Admin { key, action }).await?;
        // Wait until this server has applied the write, so that the caller's next read from this server sees it.
        let deadline = Instant::now() + Duration::from_secs(2);
        let _ = self.serving.replica.wait_applied(written.index, deadline).await;
        Ok((written.index, written.reply))
    }

    /// Writes a command whose only result is its revision.
    async fn commit(
        &self,
        admin: &ServiceAccount,
        key: &[u8],
        action: AdminAction,
    ) -> Result<Revision, Status> {
        match self.command(admin.clone(), key, action).await? {
            (index, Reply::Done) => Ok(self.serving.writer.revision(index)),
            (_, Reply::Refused(refusal)) => Err(refused(&refusal)),
            _ => Err(unexpected()),
        }
    }

    async fn handle_remove_cluster(
        &self,
        request: Request<pb::RemoveClusterRequest>,
    ) -> Result<pb::RemoveClusterReply, Status> {
        let admin = self.authenticate_after_catch_up(&request).await?;
        let request = request.into_inner();
        let name: ClusterName = field::name(&request.name, "name").map_err(|e| invalid(&e))?;
        let action = AdminAction::RemoveCluster { name: name.clone() };
        let revision = self.commit(&admin, &request.key, action).await?;
        tracing::info!(%admin, cluster = %name, "removed a cluster");
        Ok(pb::RemoveClusterReply { revision: Some(revision.to_wire()) })
    }
}

impl ServerContext {
    /// A channel to the leader; `None` if this server is the leader.
    fn leader_client(&self) -> Result<Option<ServersClient<Channel>>, Status> {
        let status = self.replica.status().borrow().clone();
        match status.leader {
            Some(leader) if leader == self.id => Ok(None),
            Some(leader) => {
                let channel = self.peers.channel(leader).map_err(|e| Status::unavailable(e.to_string()))?;
                Ok(Some(ServersClient::new(channel)))
            }
            None if status.disk_full.is_some() => Err(WriteError::Full.into()),
            None => Err(Status::unavailable(
                "the federation has no leader at the moment. Nothing was changed: try again",
            )),
        }
    }

    /// Checks that the other voters have an active majority without server `id`. Returns an active voter that could become
    /// the leader.
    async fn check_quorum_without(&self, id: ServerId) -> Result<Option<ServerId>, Status> {
        // Wait before checking the quorum, because raft still marks a server that just died as active.
        tokio::time::sleep(ACTIVITY_RESET_DELAY).await;
        // Accumulate the active servers over several raft status updates, because right after raft resets its `active` flags
        // no server appears active.
        let mut active = BTreeSet::new();
        let silent = |status: &RaftStatus, active: &BTreeSet<ServerId>| {
            let others = status.voters.iter().copied().filter(|v| *v != id && !active.contains(v));
            others.collect::<Vec<ServerId>>()
        };
        let enough = |status: &RaftStatus| {
            let now = status.progress.iter().filter(|(_, p)| p.active && p.matched > 0).map(|(id, _)| *id);
            active.extend(now.filter(|server| *server != id && status.voters.contains(server)));
            !status.is_leader()
                || !status.voters.contains(&id)
                || active.len() > silent(status, &active).len()
        };
        let mut status = self.replica.status();
        let waited = timeout(QUORUM_CHECK_TIMEOUT, status.wait_for(enough)).await.is_ok();
        if !status.borrow().is_leader() {
            return Err(Status::unavailable(
                "another server became the leader. Nothing was changed: try again",
            ));
        }
        if waited {
            return Ok(active.first().copied());
        }
        let silent: Vec<String> = silent(&status.borrow(), &active).iter().map(ToString::to_string).collect();
        Err(Status::failed_precondition(format!(
            "without server {id} there would be no majority, because server {} does not answer: start that one, or \
             remove it first",
            silent.join(" and ")
        )))
    }

    /// Removes a server from the raft group and then from the state. A leader that is removed transfers leadership first.
    pub(crate) async fn remove_server(&self, admin: ServiceAccount, id: ServerId) -> Result<(), Status> {
        let deadline = Instant::now() + MEMBERSHIP_CHANGE_TIMEOUT;
        let status = self.replica.status().borrow().clone();
        let machine = self.replica.state();
        let state = &machine.1.state;
        let exists = status.voters.contains(&id)
            || status.learners.contains(&id)
            || state.servers.contains_key(&id)
            || state.tokens.values().any(|token| token.scope == TokenScope::Server { id });
        if !exists {
            return Err(Status::not_found(format!("there is no server {id}")));
        }
        if status.voters == [id] {
            return Err(Status::failed_precondition(format!(
                "server {id} is the only server, so it cannot be removed"
            )));
        }
        let next = self.check_quorum_without(id).await?;
        if id == self.id {
            let next = next.ok_or_else(|| {
                Status::failed_precondition("there is no other server that could become the leader")
            })?;
            self.replica.transfer_leader(next, deadline).await.map_err(|e| change_error_status(&e))?;
            let channel = self.peers.channel(next).map_err(|e| Status::unavailable(e.to_string()))?;
            let request = peers::RemoveServerRequest { key: Vec::new(), id: id.0, admin: admin.to_string() };
            return ServersClient::new(channel).remove_server(request).await.map(drop);
        }
        let _changing = self.lock_membership(deadline).await?;
        self.replica.remove_server(id, deadline).await.map_err(|e| change_error_status(&e))?;
        let action = Action::RemoveServer { id };
        match self.writer.write(Some(Principal::Admin(admin)), action).await?.reply {
            Reply::Done => Ok(()),
            // Not an error: an earlier attempt removed the server's record, or the server never wrote one.
            Reply::Refused(refusal) if refusal.code == RefusalCode::NotFound => Ok(()),
            Reply::Refused(refusal) => Err(refused(&refusal)),
            _ => Err(unexpected()),
        }
    }
}

pub(crate) fn change_error_status(error: &MembershipChangeError) -> Status {
    let message = error.to_string();
    match error {
        MembershipChangeError::NotLeader { .. }
        | MembershipChangeError::Stopped(_)
        | MembershipChangeError::Busy => Status::unavailable(message),
        MembershipChangeError::Unknown => Status::aborted(message),
        MembershipChangeError::Refused(_) => Status::failed_precondition(message),
        MembershipChangeError::NotCaughtUp { .. } | MembershipChangeError::Expired => {
            Status::deadline_exceeded(message)
        }
    }
}

#[tonic::async_trait]
impl Admin for AdminService {
    async fn create_token(
        &self,
        request: Request<pb::CreateTokenRequest>,
    ) -> Result<Response<pb::CreateTokenReply>, Status> {
        let done = self.handle_create_token(request).await;
        done.map(Response::new).inspect_err(|_| self.serving.metrics.error(RpcKind::Admin))
    }

    async fn add_cluster(
        &self,
        request: Request<pb::AddClusterRequest>,
    ) -> Result<Response<pb::AddClusterReply>, Status> {
        let done = self.handle_add_cluster(request).await;
        done.map(Response::new).inspect_err(|_| self.serving.metrics.error(RpcKind::Admin))
    }

    async fn remove_cluster(
        &self,
        request: Request<pb::RemoveClusterRequest>,
    ) -> Result<Response<pb::RemoveClusterReply>, Status> {
        let done = self.handle_remove_cluster(request).await;
        done.map(Response::new).inspect_err(|_| self.serving.metrics.error(RpcKind::Admin))
    }

    async fn end_admission(
        &self,
        request: Request<pb::EndAdmissionRequest>,
    ) -> Result<Response<pb::EndAdmissionReply>, Status> {
        let done = self.handle_end_admission(request).await;
        done.map(Response::new).inspect_err(|_| self.serving.metrics.error(RpcKind::Admin))
    }

    async fn drain_cluster(
        &self,
        request: Request<pb::DrainClusterRequest>,
    ) -> Result<Response<pb::DrainClusterReply>, Status> {
        let done = self.handle_drain_cluster(request).await;
        done.map(Response::new).inspect_err(|_| self.serving.metrics.error(RpcKind::Admin))
    }

    async fn undrain_cluster(
        &self,
        request: Request<pb::UndrainClusterRequest>,
    ) -> Result<Response<pb::UndrainClusterReply>, Status> {
        let done = self.handle_undrain_cluster(request).await;
        done.map(Response::new).inspect_err(|_| self.serving.metrics.error(RpcKind::Admin))
    }

    async fn preview_transfer(
        &self,
        request: Request<pb::PreviewTransferRequest>,
    ) -> Result<Response<pb::PreviewTransferReply>, Status> {
        let done = self.handle_preview_transfer(request).await;
        done.map(Response::new).inspect_err(|_| self.serving.metrics.error(RpcKind::Admin))
    }

    async fn transfer_ownership(
        &self,
        request: Request<pb::TransferOwnershipRequest>,
    ) -> Result<Response<pb::TransferOwnershipReply>, Status> {
        let done = self.handle_transfer_ownership(request).await;
        done.map(Response::new).inspect_err(|_| self.serving.metrics.error(RpcKind::Admin))
    }

    async fn remove_server(
        &self,
        request: Request<pb::RemoveServerRequest>,
    ) -> Result<Response<pb::RemoveServerReply>, Status> {
        let admin = self.authenticate_with_leader(&request).await?;
        let pb::RemoveServerRequest { key, id } = request.into_inner();
        match self.serving.leader_client()? {
            None => self.serving.remove_server(admin, ServerId(id)).await?,
            Some(mut leader) => {
                let request = peers::RemoveServerRequest { key, id, admin: admin.to_string() };
                leader.remove_server(request).await?;
            }
        }
        Ok(Response::new(pb::RemoveServerReply {}))
    }

    async fn raise_version(
        &self,
        request: Request<pb::RaiseVersionRequest>,
    ) -> Result<Response<pb::RaiseVersionReply>, Status> {
        let done = self.handle_raise_version(request).await;
        done.map(Response::new).inspect_err(|_| self.serving.metrics.error(RpcKind::Admin))
    }

    async fn create_reader(
        &self,
        request: Request<pb::CreateReaderRequest>,
    ) -> Result<Response<pb::CreateReaderReply>, Status> {
        let done = self.handle_create_user(UserRole::Reader, request).await;
        done.map(Response::new).inspect_err(|_| self.serving.metrics.error(RpcKind::Admin))
    }

    async fn create_admin(
        &self,
        request: Request<pb::CreateReaderRequest>,
    ) -> Result<Response<pb::CreateReaderReply>, Status> {
        let done = self.handle_create_user(UserRole::Admin, request).await;
        done.map(Response::new).inspect_err(|_| self.serving.metrics.error(RpcKind::Admin))
    }

    async fn create_operator(
        &self,
        request: Request<pb::CreateReaderRequest>,
    ) -> Result<Response<pb::CreateReaderReply>, Status> {
        let done = self.handle_create_user(UserRole::Operator, request).await;
        done.map(Response::new).inspect_err(|_| self.serving.metrics.error(RpcKind::Admin))
    }

    async fn list_users(
        &self,
        request: Request<pb::ListUsersRequest>,
    ) -> Result<Response<pb::ListUsersReply>, Status> {
        let done = self.handle_list_users(request).await;
        done.map(Response::new).inspect_err(|_| self.serving.metrics.error(RpcKind::Admin))
    }

    async fn revoke_user(
        &self,
        request: Request<pb::RevokeUserRequest>,
    ) -> Result<Response<pb::RevokeUserReply>, Status> {
        let done = self.handle_revoke_user(request).await;
        done.map(Response::new).inspect_err(|_| self.serving.metrics.error(RpcKind::Admin))
    }

    async fn confirm_lapses(
        &self,
        request: Request<pb::ConfirmLapsesRequest>,
    ) -> Result<Response<pb::ConfirmLapsesReply>, Status> {
        let admin = self.authenticate_with_leader(&request).await?;
        tracing::info!(%admin, "an administrator confirmed that the silent clusters are down");
        let lapsed = match self.serving.leader_client()? {
            None => self.serving.confirm_lapses()?,
            Some(mut leader) => {
                let request = peers::ConfirmLapsesRequest { admin: admin.to_string() };
                leader.confirm_lapses(request).await?.into_inner().lapsed
            }
        };
        let change = HistoryChange {
            kind: HistoryKind::LeaseExpiryConfirmed,
            object: None,
            subject: AffectedObject::Federation,
            message: format!("the silent clusters were confirmed as down (leases to expire: {lapsed})"),
        };
        self.serving.observe_as(&format!("administrator {admin}"), [change]);
        Ok(Response::new(pb::ConfirmLapsesReply { lapsed }))
    }
}

impl ServerContext {
    pub(crate) fn confirm_lapses(&self) -> Result<u32, Status> {
        let count = self.leasing.confirm().map_err(|e| Status::unavailable(e.to_string()))?;
        Ok(u32::try_from(count).unwrap_or(u32::MAX))
    }
}
