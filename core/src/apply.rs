//! `apply`: the only way that the state changes. Total, and the same on every replica.
//!
//! Law: the change is worked out on a draft and then committed, so a refusal changes nothing; only the revision and
//! the time of the log always move on. A replica that can not understand a command stops with a sentence
//! ([`Fatal`]): going on would make it another state than its peers'. Authority is checked here too, so that no
//! server's mistake lets one cluster write another's catalog.

mod admin;
mod authorization;
mod capacity;
mod catalog;
mod draft;
mod endpoints;
pub mod events;
mod exports;
mod issuer;
mod join;
mod profile;
mod readmit;
mod restore;
mod servers;
mod session;
#[cfg(test)]
mod tests;

pub use profile::MAX_PROBES;
pub use session::FENCE_MS;

use crate::command::{Action, Command, VERSION};
use crate::reply::{Refusal, Reply};
use crate::state::{CertificateRecord, RecordKey, State};
use draft::Draft;
use events::Events;
use std::collections::BTreeSet;

/// What one command did.
#[derive(Debug, Clone, PartialEq)]
pub struct Applied {
    /// What its proposer is answered.
    pub reply: Reply,
    /// The records to write again, or to delete where [`State::record`] has none any more.
    pub dirty: BTreeSet<RecordKey>,
    /// What changed in meaning.
    pub events: Events,
}

/// Why this replica must stop: going on would part it from its peers.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fatal {
    /// The command is newer than this build.
    #[error(
        "entry {index} of the log needs command version {needs}, but this build understands versions up to {VERSION}: \
         install a newer version of Sealane"
    )]
    TooNew {
        /// The entry.
        index: u64,
        /// What it needs.
        needs: u32,
    },
    /// The command is above the version that the servers agreed on, so an older server may be stranded.
    #[error(
        "entry {index} of the log needs command version {needs}, but the federation is at version {at}: this is a \
         defect in Sealane, please report it"
    )]
    AboveClusterVersion {
        /// The entry.
        index: u64,
        /// What it needs.
        needs: u32,
        /// The version that the servers agreed on.
        at: u32,
    },
    /// The log founds the federation a second time.
    #[error(
        "entry {index} of the log creates a federation, but this state already belongs to one: the log is from another \
         federation"
    )]
    FoundedTwice {
        /// The entry.
        index: u64,
    },
    /// The log does not begin by founding the federation.
    #[error(
        "entry {index} of the log comes before the entry that creates the federation: the beginning of the log is missing"
    )]
    NotFounded {
        /// The entry.
        index: u64,
    },
    /// The log went back.
    #[error(
        "entry {index} of the log came again after entry {applied} was applied: the log and the state do not belong \
         together"
    )]
    OutOfOrder {
        /// The entry.
        index: u64,
        /// The last applied one.
        applied: u64,
    },
}

impl State {
    /// Applies the command of one log entry.
    ///
    /// # Errors
    /// When this replica must stop; the state is then unchanged.
    pub fn apply(&mut self, index: u64, command: &Command) -> Result<Applied, Fatal> {
        self.admit(index, command)?;
        self.meta.revision.index = index;
        self.meta.now = self.meta.now.max(command.at);
        let mut draft = Draft::new(self.clone());
        let applied = match act(&mut draft, command) {
            Ok(reply) => {
                *self = draft.state;
                Applied { reply, dirty: draft.dirty, events: draft.events }
            }
            Err(refusal) => Applied {
                reply: Reply::Refused(refusal),
                dirty: BTreeSet::from([RecordKey::Meta]),
                events: Events::default(),
            },
        };
        Ok(applied)
    }

    /// Whether this state could apply a command next. What it could not must stay out of the log: every replica would
    /// stop there.
    ///
    /// # Errors
    /// Why a replica would have to stop.
    pub fn fits(&self, command: &Command) -> Result<(), Fatal> {
        self.admit(self.meta.revision.index + 1, command)
    }

    fn admit(&self, index: u64, command: &Command) -> Result<(), Fatal> {
        let needs = command.min_version;
        let found = matches!(command.action, Action::Found { .. });
        if let Action::RaiseVersion { version } = command.action
            && version > VERSION
        {
            return Err(Fatal::TooNew { index, needs: version });
        }
        if needs > VERSION {
            return Err(Fatal::TooNew { index, needs });
        }
        if index <= self.meta.revision.index {
            return Err(Fatal::OutOfOrder { index, applied: self.meta.revision.index });
        }
        match (found, self.is_founded()) {
            (true, true) => Err(Fatal::FoundedTwice { index }),
            (false, false) => Err(Fatal::NotFounded { index }),
            (false, true) if needs > self.meta.cluster_version => {
                Err(Fatal::AboveClusterVersion { index, needs, at: self.meta.cluster_version })
            }
            _ => Ok(()),
        }
    }
}

fn act(draft: &mut Draft, command: &Command) -> Result<Reply, Refusal> {
    let by = command.principal.as_ref();
    match &command.action {
        Action::Found { federation, trust_domain, limits } => {
            authorization::server(by)?;
            let meta = &mut draft.state.meta;
            meta.federation = *federation;
            meta.trust_domain = trust_domain.clone();
            meta.limits = *limits;
            // From the command and not from this build: every replica must come to the same version.
            meta.cluster_version = command.min_version.max(1);
            // The first one, but where a recovery began another from before the founding.
            meta.revision.generation += 1;
            Ok(Reply::Done)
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
            Ok(admin::once(draft, by, *key, action))
        }
        Action::Join { token, key, not_after } => {
            authorization::server(by)?;
            join::join(draft, token, *key, *not_after)
        }
        Action::Readmit { token, former, key, not_after } => {
            authorization::server(by)?;
            readmit::readmit(draft, token, former, CertificateRecord { key: *key, not_after: *not_after })
        }
        Action::JoinByIssuer { proof, key, not_after } => {
            authorization::server(by)?;
            issuer::join(draft, proof, *key, *not_after)
        }
        Action::Renew { cluster, key, not_after } => {
            authorization::agent(by)?;
            join::renew(draft, by, *cluster, *key, *not_after)
        }
        Action::OpenSession { cluster, session, instance, uid } => {
            authorization::agent(by)?;
            session::open(draft, by, *cluster, (*session, *instance), uid.as_ref())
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
    }
}
