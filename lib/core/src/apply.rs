//! The Raft state machine: `apply` is the only way to change the replicated state. It handles every command, with the same
//! result on every replica.
//!
//! Invariant: a command changes a draft that is then committed, so a refusal changes nothing except the revision and the log
//! time, which always advance. A replica that cannot understand a command stops with a [`FatalApplyError`], because
//! continuing would diverge from its peers. Authorization is checked here too, so that a server bug cannot let one cluster
//! write another's catalog.

mod admin;
mod authorization;
mod capacity;
mod catalog;
mod draft;
mod drain;
mod endpoints;
pub mod events;
mod exports;
mod issuer;
mod join;
mod ownership;
mod profile;
mod readmit;
mod restore;
mod servers;
mod session;
#[cfg(test)]
mod tests;
mod users;

pub use profile::MAX_PROBES;
pub use session::FENCE_PERIOD_MS;

use crate::command::{Action, COMMAND_VERSION, Command};
use crate::identity::FederationId;
use crate::name::TrustDomain;
use crate::reply::{Refusal, Reply};
use crate::state::{CatalogLimits, CertificateRecord, FederationMeta, RecordKey, State};
use draft::StateDraft;
use events::StateEvents;
use std::collections::BTreeSet;

/// The result of applying one command.
#[derive(Debug, Clone, PartialEq)]
pub struct ApplyOutcome {
    /// The reply to the client that proposed the command.
    pub reply: Reply,
    /// The state records that the command changed. Rewrite them on disk, or delete those that [`State::record`] no longer
    /// has.
    pub dirty: BTreeSet<RecordKey>,
    /// The change events that views depend on.
    pub events: StateEvents,
}

/// An error that stops this replica, because continuing would diverge from its peers.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FatalApplyError {
    /// The command is newer than this build.
    #[error(
        "entry {index} of the log needs command version {needs}, but this build understands versions up to {COMMAND_VERSION}: \
         install a newer version of Sealane"
    )]
    TooNew {
        /// The raft log index of the entry that cannot be applied.
        index: u64,
        /// The command version that the log entry requires.
        needs: u32,
    },
    /// The command's version is higher than the version that the servers agreed on, so an older server may be unable to
    /// apply it.
    #[error(
        "entry {index} of the log needs command version {needs}, but the federation is at version {at}: this is a \
         defect in Sealane, please report it"
    )]
    AboveClusterVersion {
        /// The raft log index of the entry that cannot be applied.
        index: u64,
        /// The command version that the log entry requires.
        needs: u32,
        /// The command version that the servers agreed on.
        at: u32,
    },
    /// A raft log entry creates a federation, but the state already belongs to one.
    #[error(
        "entry {index} of the log creates a federation, but this state already belongs to one: the log is from another \
         federation"
    )]
    FoundedTwice {
        /// The raft log index of the entry that cannot be applied.
        index: u64,
    },
    /// The log does not start with the entry that creates the federation.
    #[error(
        "entry {index} of the log precedes the entry that creates the federation: the start of the log is missing"
    )]
    NotFounded {
        /// The raft log index of the entry that cannot be applied.
        index: u64,
    },
    /// The log entry's index is not higher than that of the last applied entry.
    #[error(
        "entry {index} of the log was replayed after entry {applied} was applied: the log does not match \
         the state"
    )]
    OutOfOrder {
        /// The raft log index of the entry that cannot be applied.
        index: u64,
        /// The index of the last raft log entry that was applied.
        applied: u64,
    },
}

impl State {
    /// Applies the command of one log entry.
    ///
    /// # Errors
    /// Fails if this replica must stop. The state is then unchanged.
    pub fn apply(&mut self, index: u64, command: &Command) -> Result<ApplyOutcome, FatalApplyError> {
        self.check_entry(index, command)?;
        self.meta.revision.index = index;
        self.meta.now = self.meta.now.max(command.at);
        let mut draft = StateDraft::new(self.clone());
        let applied = match dispatch_action(&mut draft, command) {
            Ok(reply) => {
                *self = draft.state;
                ApplyOutcome { reply, dirty: draft.dirty, events: draft.events }
            }
            Err(refusal) => ApplyOutcome {
                reply: Reply::Refused(refusal),
                dirty: BTreeSet::from([RecordKey::Meta]),
                events: StateEvents::default(),
            },
        };
        Ok(applied)
    }

    /// Checks that a command could be applied next. A command that fails this check must not enter the log, because every
    /// replica would stop at it.
    ///
    /// # Errors
    /// Returns the error that would stop a replica.
    pub fn can_apply(&self, command: &Command) -> Result<(), FatalApplyError> {
        self.check_entry(self.meta.revision.index + 1, command)
    }

    fn check_entry(&self, index: u64, command: &Command) -> Result<(), FatalApplyError> {
        let needs = command.min_version;
        let found = matches!(command.action, Action::Found { .. });
        if let Action::RaiseVersion { version } = command.action
            && version > COMMAND_VERSION
        {
            return Err(FatalApplyError::TooNew { index, needs: version });
        }
        if needs > COMMAND_VERSION {
            return Err(FatalApplyError::TooNew { index, needs });
        }
        if index <= self.meta.revision.index {
            return Err(FatalApplyError::OutOfOrder { index, applied: self.meta.revision.index });
        }
        match (found, self.is_founded()) {
            (true, true) => Err(FatalApplyError::FoundedTwice { index }),
            (false, false) => Err(FatalApplyError::NotFounded { index }),
            (false, true) if needs > self.meta.cluster_version => {
                Err(FatalApplyError::AboveClusterVersion { index, needs, at: self.meta.cluster_version })
            }
            _ => Ok(()),
        }
    }
}

/// Takes the federation's command version from the command, not from this build: every replica must reach the same version.
fn found(
    meta: &mut FederationMeta,
    federation: FederationId,
    trust_domain: &TrustDomain,
    limits: CatalogLimits,
    version: u32,
) -> Reply {
    meta.federation = federation;
    meta.trust_domain = trust_domain.clone();
    meta.limits = limits;
    meta.cluster_version = version.max(1);
    // A new federation's revisions start at generation 1, unless an earlier recovery already set a generation.
    meta.revision.generation += 1;
    Reply::Done
}

fn dispatch_action(draft: &mut StateDraft, command: &Command) -> Result<Reply, Refusal> {
    let by = command.principal.as_ref();
    users::check_not_revoked(&draft.state, by)?;
    match &command.action {
        Action::Found { federation, trust_domain, limits } => {
            authorization::server(by)?;
            Ok(found(&mut draft.state.meta, *federation, trust_domain, *limits, command.min_version))
        }
        Action::PutServer { id, address, status_address } => {
            authorization::this_server(by, *id)?;
            servers::put(draft, *id, address, status_address)
        }
        Action::PutCapacity { id, bytes } => {
            authorization::this_server(by, *id)?;
            capacity::put(draft, *id, *bytes)
        }
        Action::RaiseVersion { version } => {
            authorization::server_or_admin(by)?;
            draft.state.meta.cluster_version = draft.state.meta.cluster_version.max(*version);
            Ok(Reply::Done)
        }
        Action::RemoveServer { id } => {
            authorization::server_or_admin(by)?;
            servers::remove(draft, *id)
        }
        Action::Admin { key, action } => {
            let by = authorization::admin(by)?;
            Ok(admin::run_idempotent(draft, by, *key, action))
        }
        Action::Join { token, key, not_after } => {
            authorization::server(by)?;
            join::join(draft, token, *key, *not_after)
        }
        Action::Readmit { token, former: previous, key, not_after } => {
            authorization::server(by)?;
            readmit::readmit(draft, token, previous, CertificateRecord { key: *key, not_after: *not_after })
        }
        Action::JoinByIssuer { proof, key, not_after } => {
            authorization::server(by)?;
            issuer::join(draft, proof, *key, *not_after)
        }
        Action::Renew { cluster, key, not_after } => {
            authorization::agent(by)?;
            join::renew(draft, by, *cluster, *key, *not_after)
        }
        Action::OpenSession { cluster, session, instance, uid, resume } => {
            authorization::agent(by)?;
            let request = session::OpenRequest {
                session: *session,
                instance: *instance,
                uid: uid.as_ref(),
                resume: *resume,
            };
            session::open(draft, by, *cluster, &request)
        }
        Action::Catalog { cluster, session, sequence, changes } => {
            authorization::agent(by)?;
            catalog::write(draft, by, *cluster, *session, *sequence, changes)
        }
        Action::Lapse { cluster, session } => {
            authorization::server(by)?;
            Ok(session::lapse(draft, *cluster, *session))
        }
        Action::Close { cluster, session } => {
            authorization::server(by)?;
            Ok(session::close(draft, *cluster, *session))
        }
        Action::Revive { cluster, session } => {
            authorization::server(by)?;
            Ok(session::revive(draft, *cluster, *session))
        }
        Action::ExpireDrain { cluster } => {
            authorization::server(by)?;
            Ok(drain::expire(draft, *cluster))
        }
    }
}
