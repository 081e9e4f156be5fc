//! The steps that the sink takes.

use super::cache::object::{Digest, Kind, ObjectKey, Part};
use serde_json::Value;
use std::collections::BTreeSet;

/// One part of an object.
pub type Target = (ObjectKey, Part);

/// A part of an object, as people are told of it.
pub(super) fn shown((key, part): &Target) -> String {
    match part {
        Part::Main => key.to_string(),
        Part::Status => format!("the status of {key}"),
    }
}

/// One step.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Make an object, or one part of it, what it should be.
    Apply(Apply),
    /// Remove an object, if it is still this one.
    Delete {
        /// Which.
        key: ObjectKey,
        /// Its UID.
        uid: String,
        /// The version that is not wanted: who took over meanwhile may have made it another one.
        version: String,
        /// What it holds is wanted still, in slices that come before this step: where one of them, or the Service that they
        /// belong to, could not be written this stays.
        moves: bool,
    },
    /// Look whether somebody else's object is still where ours should be: no watch tells of it.
    Look(ObjectKey),
    /// See how an object that somebody keeps changing is otherwise than this, which is not written yet.
    Compare(Apply),
    /// Tell people, by an Event.
    Tell(Note),
}

/// A server-side apply.
#[derive(Debug, Clone, PartialEq)]
pub struct Apply {
    /// Which object.
    pub key: ObjectKey,
    /// Which part of it.
    pub part: Part,
    /// All that we want to own of that part.
    pub body: Value,
    /// The digest of the body.
    pub digest: Digest,
    /// The digest of what it is to say, without what follows from others' changes of this very object: since when a
    /// condition is so, and of which generation of an import.
    pub content: Digest,
    /// The version that is changed, else a conflict; `None` makes the object, which must not be there.
    pub over: Option<String>,
    /// Whether to take fields from other managers: only in what we made.
    pub force: bool,
    /// Whether others own some of what is ours as a whole, which is claimed before.
    pub claims: bool,
}

impl Apply {
    /// What it writes.
    #[must_use]
    pub fn target(&self) -> Target {
        (self.key.clone(), self.part)
    }
}

impl Effect {
    /// What the step writes; nothing for a look or an Event.
    #[must_use]
    pub fn target(&self) -> Option<Target> {
        match self {
            Effect::Apply(apply) => Some(apply.target()),
            Effect::Delete { key, .. } => Some((key.clone(), Part::Main)),
            Effect::Look(_) | Effect::Compare(_) | Effect::Tell(_) => None,
        }
    }

    /// What the step writes there, without what does not count; nothing where it removes an object.
    #[must_use]
    pub fn content(&self) -> Option<Digest> {
        match self {
            Effect::Apply(apply) => Some(apply.content),
            Effect::Delete { .. } | Effect::Look(_) | Effect::Compare(_) | Effect::Tell(_) => None,
        }
    }

    /// Whether the step makes no sense where these parts could not be written: an Event that says what the status of
    /// its object does, and the removal of a slice whose endpoints move to others.
    #[must_use]
    pub fn waits_for(&self, unwritten: &BTreeSet<Target>) -> bool {
        match self {
            Effect::Apply(_) | Effect::Look(_) | Effect::Compare(_) => false,
            Effect::Delete { moves, .. } => {
                *moves && unwritten.iter().any(|(key, _)| matches!(key.kind, Kind::Slice | Kind::Service))
            }
            Effect::Tell(note) => unwritten.contains(&(note.about.clone(), Part::Status)),
        }
    }
}

/// What an Event says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Note {
    /// The object that it is about.
    pub about: ObjectKey,
    /// Its UID.
    pub uid: String,
    /// Whether somebody should look after it.
    pub warning: bool,
    /// The reason, in one word.
    pub reason: String,
    /// For people.
    pub message: String,
}
