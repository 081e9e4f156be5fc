//! Simulated clients. Each has one request in flight, retries it until it is answered, and remembers what was acknowledged.
//!
//! Agents write their catalog in sessions with sequence numbers, and resume or resync in a new one like real agents. The
//! administrator creates tokens, and adds and revokes users, with idempotency keys. The reader reads revisions, which must
//! include all acknowledged writes.

use super::genesis;
use super::machine::ClientOp;
use super::random::SimRng;
use anyhow::Context;
use sealane_core::command::{Action, AdminAction, CatalogChange, admin_key};
use sealane_core::identity::{ClusterId, InstanceId, Principal, SessionId};
use sealane_core::model::endpoint::Endpoint;
use sealane_core::model::service::{Export, InvalidExportReason};
use sealane_core::name::{ClusterName, EndpointId, ServiceAccount, ServiceKey};
use sealane_core::reply::{CatalogError, RefusalCode, Reply};
use sealane_core::state::{Hash, UserCertificate, UserId, UserRole};
use sealane_core::time::Millis;
use std::collections::{BTreeMap, BTreeSet};

const SERVICES: [&str; 3] = ["shop/cart", "shop/till", "bank/vault"];
/// The share of the administrator's commands that add or revoke a user.
const USER_COMMAND_PERMILLE: u64 = 400;

/// The exports that an agent wants to publish.
pub(super) type DesiredCatalog = BTreeMap<ServiceKey, (Millis, BTreeMap<EndpointId, Endpoint>)>;

/// A request to a server.
#[derive(Debug, Clone)]
pub(super) enum RequestBody {
    Command(Option<Principal>, Action),
    Read,
}

/// A client's request in flight.
#[derive(Debug, Clone)]
pub(super) struct PendingClientRequest {
    pub(super) number: u64,
    pub(super) op: ClientOp,
    pub(super) body: RequestBody,
    pub(super) attempt: u64,
    pub(super) since: u64,
}

/// A server's reply.
#[derive(Debug, Clone)]
pub(super) enum ServerReply {
    Applied(u64, Reply),
    Read(u64),
    NotLeader(Option<u64>),
    Unknown,
}

/// A client's reaction to a reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ClientReaction {
    /// The request succeeded at this raft log index.
    Done(u64),
    /// The simulated client gives up on the request.
    GivenUp,
    /// The simulated client retries the request.
    Retry,
    /// The reply violates the protocol.
    Violation(String),
}

#[derive(Debug)]
pub(super) struct SimAgent {
    pub(super) cluster: ClusterId,
    name: &'static str,
    session: Option<(SessionId, u64)>,
    opened: u64,
    /// The changes of the next write, if it is the first of its session.
    first_write: Option<Vec<CatalogChange>>,
    last_write: Vec<CatalogChange>,
    pub(super) desired: DesiredCatalog,
    stamp: u64,
}

#[derive(Debug)]
pub(super) enum ClientRole {
    Agent(SimAgent),
    /// The simulated administrator, with the join tokens whose creation was acknowledged.
    Admin(BTreeSet<Hash>),
    Reader,
}

/// A simulated client.
#[derive(Debug)]
pub(super) struct SimClient {
    pub(super) role: ClientRole,
    pub(super) pending: Option<PendingClientRequest>,
    /// The server to try next.
    pub(super) server: u64,
    /// The start time of the client's last completed request.
    pub(super) finished_since: Option<u64>,
    numbers: u64,
    random: SimRng,
}

/// Creates all clients.
pub(super) fn all(random: &mut SimRng) -> Vec<SimClient> {
    let agents = (1..).zip(genesis::CLUSTERS).map(|(id, name)| {
        ClientRole::Agent(SimAgent {
            cluster: ClusterId(id),
            name,
            session: None,
            opened: 0,
            first_write: None,
            last_write: Vec::new(),
            desired: DesiredCatalog::new(),
            stamp: 0,
        })
    });
    let roles = agents.chain([ClientRole::Admin(BTreeSet::new()), ClientRole::Reader]).collect::<Vec<_>>();
    let new = |role| SimClient {
        role,
        pending: None,
        server: 1,
        finished_since: None,
        numbers: 0,
        random: random.fork(),
    };
    roles.into_iter().map(new).collect()
}

fn token_command(random: &mut SimRng, number: u64) -> anyhow::Result<(Principal, AdminAction)> {
    let hash = [random.bytes16(); 2].concat();
    let hash: Hash = hash.try_into().ok().context("twice sixteen bytes are a hash")?;
    let scope = genesis::token_scope(number)?;
    Ok((genesis::admin()?, AdminAction::CreateToken { hash, scope, expires: genesis::FAR_FUTURE }))
}

/// Adds or revokes a random user as a random administrator, who may be revoked or may be that user.
fn user_command(random: &mut SimRng, number: u64) -> anyhow::Result<(Principal, AdminAction)> {
    let by = ServiceAccount::parse(random.pick(&genesis::REVOCABLE_ADMINS))?;
    let name = ServiceAccount::parse(random.pick(&genesis::REVOCABLE_ADMINS))?;
    let role = if random.permille(800) { UserRole::Admin } else { UserRole::Reader };
    let user = UserId { role, name };
    let certificate = UserCertificate { generation: u32::try_from(number)?, not_after: genesis::FAR_FUTURE };
    let action = match random.permille(500) {
        true => AdminAction::AddUser { user, certificate },
        false => AdminAction::RevokeUser { user, below: None },
    };
    Ok((Principal::Admin(by), action))
}

/// Whether the request adds or revokes a user, and the reply is valid for it.
fn is_valid_user_reply(body: &RequestBody, reply: &Reply) -> bool {
    let RequestBody::Command(Some(by), Action::Admin { action, .. }) = body else { return false };
    let expected_refusal = match action {
        // The certificate's generation may be revoked already.
        AdminAction::AddUser { .. } => Some(RefusalCode::Expired),
        AdminAction::RevokeUser { user, .. } if UserId::of(by).as_ref() == Some(user) => {
            Some(RefusalCode::Invalid)
        }
        AdminAction::RevokeUser { .. } => None,
        _ => return false,
    };
    match reply {
        Reply::Done => true,
        // `Forbidden` means that the acting administrator is revoked.
        Reply::Refused(refusal) => {
            refusal.code == RefusalCode::Forbidden || Some(refusal.code) == expected_refusal
        }
        _ => false,
    }
}

impl SimClient {
    /// Starts a new request.
    pub(super) fn begin(&mut self, now: u64) -> anyhow::Result<()> {
        let body = match &mut self.role {
            ClientRole::Agent(agent) => agent.next(&mut self.random)?,
            ClientRole::Admin(_) => {
                let bytes = self.random.bytes16();
                let unique = bytes.first_chunk().context("sixteen bytes hold ten")?;
                let key = admin_key(Millis(1_000 + now / 1000), *unique);
                let (principal, action) = match self.random.permille(USER_COMMAND_PERMILLE) {
                    true => user_command(&mut self.random, self.numbers)?,
                    false => token_command(&mut self.random, self.numbers)?,
                };
                RequestBody::Command(Some(principal), Action::Admin { key, action })
            }
            ClientRole::Reader => RequestBody::Read,
        };
        let op = match &body {
            RequestBody::Command(_, action) => ClientOp::of(action),
            RequestBody::Read => ClientOp::Other,
        };
        self.numbers += 1;
        self.pending = Some(PendingClientRequest { number: self.numbers, op, body, attempt: 0, since: now });
        Ok(())
    }

    /// Handles a reply to the pending request.
    pub(super) fn on_reply(&mut self, server_reply: &ServerReply) -> ClientReaction {
        let Some(pending) = &self.pending else { return ClientReaction::Retry };
        let reaction = match server_reply {
            ServerReply::NotLeader(Some(leader)) => {
                self.server = *leader;
                ClientReaction::Retry
            }
            ServerReply::NotLeader(None) | ServerReply::Unknown => ClientReaction::Retry,
            ServerReply::Read(revision) => ClientReaction::Done(*revision),
            ServerReply::Applied(index, reply) => self.role.on_applied(pending, *index, reply),
        };
        match reaction {
            ClientReaction::Done(_) => {
                self.finished_since = Some(pending.since);
                self.pending = None;
            }
            ClientReaction::GivenUp => self.pending = None,
            ClientReaction::Retry | ClientReaction::Violation(_) => {}
        }
        reaction
    }
}

impl ClientRole {
    fn on_applied(&mut self, pending: &PendingClientRequest, index: u64, reply: &Reply) -> ClientReaction {
        match (self, pending.op, reply) {
            (ClientRole::Agent(_), ClientOp::Open(_), Reply::Session(Ok(()))) => ClientReaction::Done(index),
            (ClientRole::Agent(agent), ClientOp::Write(_, sequence), Reply::Catalog(result)) => {
                match result {
                    Ok(result) if result.refused.is_empty() => {
                        agent.session = agent.session.map(|(session, _)| (session, sequence));
                        ClientReaction::Done(index)
                    }
                    // A delayed request for an older catalog session fenced the current one. Open a new session and resync.
                    Err(CatalogError::Fenced) => {
                        agent.session = None;
                        ClientReaction::GivenUp
                    }
                    other => ClientReaction::Violation(format!(
                        "write {sequence} of {} is answered {other:?}",
                        agent.name
                    )),
                }
            }
            (ClientRole::Admin(made), ClientOp::Admin(_), Reply::TokenCreated { .. }) => {
                if let RequestBody::Command(
                    _,
                    Action::Admin { action: AdminAction::CreateToken { hash, .. }, .. },
                ) = &pending.body
                {
                    made.insert(*hash);
                }
                ClientReaction::Done(index)
            }
            (ClientRole::Admin(_), ClientOp::Admin(_), reply)
                if is_valid_user_reply(&pending.body, reply) =>
            {
                ClientReaction::Done(index)
            }
            (_, op, reply) => ClientReaction::Violation(format!("{op:?} is answered {reply:?}")),
        }
    }
}

impl SimAgent {
    fn next(&mut self, random: &mut SimRng) -> anyhow::Result<RequestBody> {
        let principal = Some(Principal::Agent(ClusterName::parse(self.name)?));
        let cluster = self.cluster;
        let Some((session, sequence)) = self.session.filter(|_| !random.permille(20)) else {
            return Ok(RequestBody::Command(principal, self.reconnect(random.bytes8())));
        };
        let changes = match self.first_write.take() {
            Some(changes) => changes,
            None => vec![self.change(random)?],
        };
        self.last_write.clone_from(&changes);
        Ok(RequestBody::Command(
            principal,
            Action::Catalog { cluster, session, sequence: sequence + 1, changes },
        ))
    }

    /// Opens the next session. Two of three ask to resume. If the servers do not resume, the next write has a gap in its
    /// sequence number, which is a violation.
    fn reconnect(&mut self, origin: [u8; 8]) -> Action {
        self.opened += 1;
        let previous = self.session.filter(|_| self.first_write.is_none());
        let (session, resume, first_write) = match (previous, self.opened % 3) {
            (Some((previous, sequence)), 0) => {
                let lanes = CatalogChange::PutLanes { lanes: Vec::new() };
                (previous.renumbered(self.opened), Some(sequence), vec![lanes])
            }
            // Repeat the last write, as if its reply was lost.
            (Some((previous, sequence)), 2) if sequence > 1 => {
                (previous.renumbered(self.opened), Some(sequence - 1), self.last_write.clone())
            }
            _ => (SessionId::numbered(self.opened, origin), None, self.all()),
        };
        self.session = Some((session, resume.unwrap_or(0)));
        self.first_write = Some(first_write);
        let instance = InstanceId([1; 16]);
        Action::OpenSession { cluster: self.cluster, session, instance, uid: None, resume }
    }

    fn export(created: Millis) -> Export {
        // The export's content does not matter to the simulation. Its `created` time tells it apart from other exports.
        Export { spec: Err(InvalidExportReason::InvalidServiceType), importers: None, created }
    }

    /// The changes that publish the whole catalog, as at the start of a session.
    fn all(&self) -> Vec<CatalogChange> {
        let mut changes = Vec::new();
        for (service, (created, endpoints)) in &self.desired {
            let (ids, service) = (endpoints.keys().cloned().collect(), service.clone());
            changes
                .push(CatalogChange::PutExport { service: service.clone(), export: Self::export(*created) });
            changes.push(CatalogChange::RetainEndpoints { service: service.clone(), ids });
            let endpoints = endpoints.values().cloned().collect();
            changes.push(CatalogChange::PutEndpoints { service, endpoints });
        }
        changes.push(CatalogChange::Synced { services: self.desired.keys().cloned().collect() });
        changes
    }

    fn change(&mut self, random: &mut SimRng) -> anyhow::Result<CatalogChange> {
        let service = ServiceKey::parse(random.pick(&SERVICES))?;
        self.stamp += 1;
        let stamp = Millis(self.stamp);
        let Some((created, endpoints)) = self.desired.get_mut(&service) else {
            self.desired.insert(service.clone(), (stamp, BTreeMap::new()));
            return Ok(CatalogChange::PutExport { service, export: Self::export(stamp) });
        };
        Ok(match random.below(10) {
            0 => {
                self.desired.remove(&service);
                CatalogChange::RemoveExport { service }
            }
            1 | 2 => {
                *created = stamp;
                CatalogChange::PutExport { service, export: Self::export(stamp) }
            }
            3 => {
                let ids: BTreeSet<EndpointId> = endpoints.pop_first().into_iter().map(|(id, _)| id).collect();
                CatalogChange::RemoveEndpoints { service, ids }
            }
            _ => {
                let port = 1 + u16::try_from(self.stamp % 60_000)?;
                let put = genesis::endpoint(self.name, u8::try_from(random.below(5))?, port)?;
                endpoints.insert(put.id.clone(), put.clone());
                CatalogChange::PutEndpoints { service, endpoints: vec![put] }
            }
        })
    }
}
