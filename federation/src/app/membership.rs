//! Maintains this server's membership: records its addresses, requests voter status, and detects its own removal.
//!
//! Invariant: every server with a record was once a raft member. So a recorded server that is not a member was removed, and
//! the leader deletes its record. The next leader thereby completes a half-finished removal.

use super::data_dir::Identity;
use crate::context::Serving;
use crate::replication::memory_limit;
use sealane_core::command::{Action, CAPACITY};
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
const PAUSE: Duration = Duration::from_millis(500);
/// Timeout for one `AddServer` request. The leader replies only after this server has caught up.
const PATIENCE: Duration = Duration::from_secs(65);
/// Timeout for asking one server whether this one is still a member.
const ANSWER: Duration = Duration::from_secs(2);

/// Keeps this server a voter with recorded addresses for as long as it runs. If the federation refuses or removes the
/// server, sends the reason on `refused` and returns.
pub(super) async fn settle(serving: Serving, me: Identity, refused: watch::Sender<Option<String>>) {
    let (mut said, capacity) = (None, memory_limit::for_state());
    loop {
        // Sleep first, so that the replica has loaded its disk before its status is read.
        sleep(PAUSE).await;
        let status = serving.replica.status().borrow().clone();
        let asked = match status.leader {
            _ if !status.voters.contains(&serving.id) => ask_in(&serving, &me).await,
            None => ask_whether_known(&serving, &me).await,
            Some(leader) => {
                let kept = keep_records(&serving, &me, capacity, leader).await;
                kept.unwrap_or_else(|error| {
                    tracing::debug!(error, "cannot update the record of this server's addresses yet")
                });
                Asked::Taken
            }
        };
        match asked {
            Asked::Taken => said = None,
            Asked::Refused(why) => {
                refused.send_replace(Some(why));
                return;
            }
            Asked::NotYet(why) => {
                if said.as_ref() != Some(&why) {
                    tracing::warn!(reason = why, "this server has not been promoted to voter yet; retrying");
                    said = Some(why);
                }
            }
        }
    }
}

/// Records this server's addresses and state capacity. On the leader, also deletes the records of servers that were removed,
/// or lost before a recovery.
async fn keep_records(
    serving: &Serving,
    me: &Identity,
    capacity: u64,
    leader: ServerId,
) -> Result<(), String> {
    if !recorded(&serving.state(), me) {
        let (address, status_address) = (me.address.clone(), me.status_address.clone());
        write(serving, Action::PutServer { id: me.server, address, status_address }).await?;
    }
    let state = serving.state();
    let said = state.servers.get(&me.server).is_none_or(|server| server.capacity == capacity);
    if !said && state.meta.cluster_version >= CAPACITY {
        write(serving, Action::PutCapacity { id: me.server, bytes: capacity }).await?;
    }
    if leader == serving.id {
        for id in serving.departed().await {
            write(serving, Action::RemoveServer { id }).await?;
            tracing::info!(server = %id, "deleted the record of a server that is no longer a member");
        }
    }
    Ok(())
}

async fn write(serving: &Serving, action: Action) -> Result<(), String> {
    let written = serving.writer.write(Some(Principal::Server(serving.id)), action).await;
    written.map(drop).map_err(|e| e.to_string())
}

fn recorded(state: &State, me: &Identity) -> bool {
    let known = state.servers.get(&me.server);
    known.is_some_and(|s| s.address == me.address && s.status_address == me.status_address)
}

#[derive(Debug, PartialEq, Eq)]
enum Asked {
    Taken,
    Refused(String),
    NotYet(String),
}

/// The ids of all other servers that this server knows.
fn others(serving: &Serving, me: &Identity) -> BTreeSet<ServerId> {
    let recorded = serving.state().servers.keys().copied().collect::<BTreeSet<ServerId>>();
    recorded.into_iter().chain(me.peers.keys().copied()).filter(|id| *id != serving.id).collect()
}

/// Asks every other server to add this one as a voter. Only the leader does.
async fn ask_in(serving: &Serving, me: &Identity) -> Asked {
    let mut reason = "no other server is known".to_owned();
    for id in others(serving, me) {
        let Ok(channel) = serving.peers.channel(id) else { continue };
        let (address, status_address) = (me.address.clone(), me.status_address.clone());
        let request = AddServerRequest { address, status_address };
        match answer(id, PATIENCE, ServersClient::new(channel).add_server(request)).await {
            Asked::NotYet(why) => reason = why,
            decided => return decided,
        }
    }
    Asked::NotYet(reason)
}

/// Checks whether a voter without a leader was removed while it was paused or partitioned. It would then receive no messages
/// and campaign forever. Servers that know of the removal refuse all its requests.
async fn ask_whether_known(serving: &Serving, me: &Identity) -> Asked {
    for id in others(serving, me) {
        let Ok(channel) = serving.peers.channel(id) else { continue };
        let anything = UnderstandsRequest {};
        if let refused @ Asked::Refused(_) =
            answer(id, ANSWER, ServersClient::new(channel).understands(anything)).await
        {
            return refused;
        }
    }
    Asked::Taken
}

async fn answer<T>(
    id: ServerId,
    patience: Duration,
    question: impl Future<Output = Result<Response<T>, Status>>,
) -> Asked {
    match timeout(patience, question).await {
        Ok(Ok(_)) => Asked::Taken,
        Ok(Err(status)) if status.code() == Code::PermissionDenied => {
            Asked::Refused(status.message().to_owned())
        }
        Ok(Err(status)) => {
            Asked::NotYet(format!("server {id}: {}", sealane_runtime::error_text::causes(&status)))
        }
        Err(_) => Asked::NotYet(format!("server {id}: no response within {} s", patience.as_secs())),
    }
}
