//! The effects that the sink plans and executes.

use super::cache::object::{Digest, Kind, ObjectKey, Part};
use serde_json::Value;
use std::collections::BTreeSet;

/// The target of a write: an object's key and its part (main or status).
pub type Target = (ObjectKey, Part);

/// Names a part of an object in messages.
pub(super) fn shown((key, part): &Target) -> String {
    match part {
        Part::Main => key.to_string(),
        Part::Status => format!("the status of {key}"),
    }
}

/// One action against the API server.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Apply an object or its status.
    Apply(Apply),
    /// Delete an object, if it is unchanged.
    Delete {
        /// The object to delete.
        key: ObjectKey,
        /// The object's UID.
        uid: String,
        /// The resource version to delete. A new leader may have changed the object meanwhile.
        version: String,
        /// Whether its endpoints move to slices that are written before this effect. If one of those, or their Service,
        /// fails, the object stays.
        moves: bool,
    },
    /// Check whether a conflicting unmanaged object still exists. No watch covers it.
    Look(ObjectKey),
    /// Compare a contested object with this pending apply, without writing.
    Compare(Apply),
    /// Record an Event.
    Tell(Note),
}

/// A server-side apply request.
#[derive(Debug, Clone, PartialEq)]
pub struct Apply {
    /// The object to apply.
    pub key: ObjectKey,
    /// The main part or the status.
    pub part: Part,
    /// All fields that the agent should own in that part.
    pub body: Value,
    /// The digest of the request body.
    pub digest: Digest,
    /// The digest without the fields that other writers' changes affect: condition transition times and an import's observed
    /// generation.
    pub content: Digest,
    /// The expected resource version; `None` creates the object, which must not exist.
    pub over: Option<String>,
    /// Whether to take over fields from other managers. Only for objects that the agent created.
    pub force: bool,
    /// Whether other managers own parts of fields that the agent must own entirely. Those are claimed first.
    pub claims: bool,
}

impl Apply {
    /// The part that the apply writes.
    #[must_use]
    pub fn target(&self) -> Target {
        (self.key.clone(), self.part)
    }
}

impl Effect {
    /// The part that the effect writes; `None` for a read or an Event.
    #[must_use]
    pub fn target(&self) -> Option<Target> {
        match self {
            Effect::Apply(apply) => Some(apply.target()),
            Effect::Delete { key, .. } => Some((key.clone(), Part::Main)),
            Effect::Look(_) | Effect::Compare(_) | Effect::Tell(_) => None,
        }
    }

    /// The content digest of an apply; `None` for other effects.
    #[must_use]
    pub fn content(&self) -> Option<Digest> {
        match self {
            Effect::Apply(apply) => Some(apply.content),
            Effect::Delete { .. } | Effect::Look(_) | Effect::Compare(_) | Effect::Tell(_) => None,
        }
    }

    /// Whether the effect depends on one of the `unwritten` parts: an Event depends on its object's status, and deleting a
    /// slice on the slices that take its endpoints.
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

/// An Event to record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Note {
    /// The object that the Event is about.
    pub about: ObjectKey,
    /// The UID of the object that the Event is about.
    pub uid: String,
    /// Whether the type is `Warning` instead of `Normal`.
    pub warning: bool,
    /// The Event's reason, in one word.
    pub reason: String,
    /// A human-readable message.
    pub message: String,
}
