//! Maintains this server's membership: records its addresses, requests voter status, and detects its own removal.
//!
//! Invariant: every server with a record was once a raft member. So a recorded server that is not a member was removed, and
//! the leader deletes its record. The next leader thereby completes a half-finished removal.

use super::data_dir::ServerIdentity;
use crate::context::ServerContext;
use crate::replication::memory_limit;
use sealane_core::command::{Action, CAPACITY_VERSION};
use sealane_core::identity::{Principal, ServerId};
use sealane_core::state::State;
use sealane_proto::servers::v1::servers_client::ServersClient;
use sealane_proto::servers::v1::{AddServerRequest, UnderstandsRequest};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::{Code, Response, Status};

/// The interval between membership checks.
const MEMBERSHIP_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for one `AddServer` request. The leader replies only after this server has caught up.
const ADD_SERVER_TIMEOUT: Duration = Duration::from_secs(65);
/// Timeout for asking one server whether this one is still a member.
const MEMBERSHIP_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Keeps this server a voter with recorded addresses for as long as it runs. If the federation refuses or removes the
/// server, sends the reason on `refused` and returns.
pub(super) async fn maintain_membership(
    serving: ServerContext,
    me: ServerIdentity,
    refused: watch::Sender<Option<String>>,
) {
    let (mut last_logged, capacity) = (None, memory_limit::state_capacity());
    loop {
        // Sleep first, so that the replica has loaded its storage before this loop reads the raft status.
        sleep(MEMBERSHIP_POLL_INTERVAL).await;
        let status = serving.replica.status().borrow().clone();
        let reply = match status.leader {
            _ if !status.voters.contains(&serving.id) => request_voter_status(&serving, &me).await,
            None => check_still_member(&serving, &me).await,
            Some(leader) => {
                let result = reconcile_server_records(&serving, &me, capacity, leader).await;
                result.unwrap_or_else(|error| {
                    tracing::debug!(error, "cannot update the record of this server's addresses yet")
                });
                MembershipReply::Accepted
            }
        };
        match reply {
            MembershipReply::Accepted => last_logged = None,
            MembershipReply::Refused(why) => {
                refused.send_replace(Some(why));
                return;
            }
            MembershipReply::NotYet(why) => {
                if last_logged.as_ref() != Some(&why) {
                    tracing::warn!(reason = why, "this server has not been promoted to voter yet; retrying");
                    last_logged = Some(why);
                }
            }
        }
    }
}

/// Records this server's addresses and state capacity. On the leader, also deletes the records of servers that were removed,
/// or lost before a recovery.
async fn reconcile_server_records(
    serving: &ServerContext,
    me: &ServerIdentity,
    capacity: u64,
    leader: ServerId,
) -> Result<(), String> {
    if !is_recorded(&serving.state(), me) {
        let (address, status_address) = (me.address.clone(), me.status_address.clone());
        write(serving, Action::PutServer { id: me.server, address, status_address }).await?;
    }
    let state = serving.state();
    let is_recorded = state.servers.get(&me.server).is_none_or(|server| server.capacity == capacity);
    if !is_recorded && state.meta.cluster_version >= CAPACITY_VERSION {
        write(serving, Action::PutCapacity { id: me.server, bytes: capacity }).await?;
    }
    if leader == serving.id {
        for id in serving.removed_but_recorded().await {
            write(serving, Action::RemoveServer { id }).await?;
            tracing::info!(server = %id, "deleted the record of a server that is no longer a member");
        }
    }
    Ok(())
}

async fn write(serving: &ServerContext, action: Action) -> Result<(), String> {
    let written = serving.writer.write(Some(Principal::Server(serving.id)), action).await;
    written.map(drop).map_err(|e| e.to_string())
}

fn is_recorded(state: &State, me: &ServerIdentity) -> bool {
    let record = state.servers.get(&me.server);
    record.is_some_and(|s| s.address == me.address && s.status_address == me.status_address)
}

#[derive(Debug, PartialEq, Eq)]
enum MembershipReply {
    Accepted,
    Refused(String),
    NotYet(String),
}

/// The ids of all other servers that this server knows.
fn others(serving: &ServerContext, me: &ServerIdentity) -> BTreeSet<ServerId> {
    let recorded = serving.state().servers.keys().copied().collect::<BTreeSet<ServerId>>();
    recorded.into_iter().chain(me.peers.keys().copied()).filter(|id| *id != serving.id).collect()
}

/// Asks every other server to add this one as a voter. Only the leader can grant the request.
async fn request_voter_status(serving: &ServerContext, me: &ServerIdentity) -> MembershipReply {
    let mut reason = "no other server is known".to_owned();
    for id in others(serving, me) {
        let Ok(channel) = serving.peers.channel(id) else { continue };
        let (address, status_address) = (me.address.clone(), me.status_address.clone());
        let request = AddServerRequest { address, status_address };
        match await_membership_reply(id, ADD_SERVER_TIMEOUT, ServersClient::new(channel).add_server(request))
            .await
        {
            MembershipReply::NotYet(why) => reason = why,
            decided => return decided,
        }
    }
    MembershipReply::NotYet(reason)
}

/// Asks the other servers whether this voter, which sees no leader, was removed while it was paused or partitioned. A
/// removed server receives no messages and would campaign forever. Servers that know of the removal refuse all its requests.
async fn check_still_member(serving: &ServerContext, me: &ServerIdentity) -> MembershipReply {
    for id in others(serving, me) {
        let Ok(channel) = serving.peers.channel(id) else { continue };
        let anything = UnderstandsRequest {};
        if let refused @ MembershipReply::Refused(_) = await_membership_reply(
            id,
            MEMBERSHIP_CHECK_TIMEOUT,
            ServersClient::new(channel).understands(anything),
        )
        .await
        {
            return refused;
        }
    }
    MembershipReply::Accepted
}

async fn await_membership_reply<T>(
    id: ServerId,
    deadline: Duration,
    request: impl Future<Output = Result<Response<T>, Status>>,
) -> MembershipReply {
    match timeout(deadline, request).await {
        Ok(Ok(_)) => MembershipReply::Accepted,
        Ok(Err(status)) if status.code() == Code::PermissionDenied => {
            MembershipReply::Refused(status.message().to_owned())
        }
        Ok(Err(status)) => MembershipReply::NotYet(format!(
            "server {id}: {}",
            sealane_runtime::error_text::error_chain(&status)
        )),
        Err(_) => {
            MembershipReply::NotYet(format!("server {id}: no response within {} s", deadline.as_secs()))
        }
    }
}
