//! The effects (API server actions such as apply, delete and record an Event) that the sink plans and executes.

use super::cache::object::{ObjectKey, ObjectPart, OwnedFieldsDigest, SinkKind};
use serde_json::Value;
use std::collections::BTreeSet;

/// The target of a write: an object's key and its part (main or status).
pub type WriteTarget = (ObjectKey, ObjectPart);

/// Names a part of an object in messages.
pub(super) fn describe_target((key, part): &WriteTarget) -> String {
    match part {
        ObjectPart::Main => key.to_string(),
        ObjectPart::Status => format!("the status of {key}"),
    }
}

/// One action against the API server.
#[derive(Debug, Clone, PartialEq)]
pub enum SinkEffect {
    /// Apply an object or its status.
    Apply(ApplyRequest),
    /// Delete an object, if it is unchanged.
    Delete {
        /// The object to delete.
        key: ObjectKey,
        /// The object's UID.
        uid: String,
        /// The resource version that the object must still have. A new leader may have changed it since the delete was
        /// planned.
        version: String,
        /// Whether the slice's endpoints move to other slices that are written before this delete. If writing one of those,
        /// or their Service, fails, the delete is skipped.
        endpoints_move: bool,
    },
    /// Remove the agent's metadata from a Service that a user has adopted.
    Release(ObjectKey),
    /// Check whether a conflicting unmanaged object still exists. No watch covers it.
    CheckUnmanaged(ObjectKey),
    /// Reports how an object that another writer keeps changing differs from this pending apply. Writes nothing.
    Compare(ApplyRequest),
    /// Record an Event.
    RecordEvent(PlannedEvent),
}

/// A server-side apply request.
#[derive(Debug, Clone, PartialEq)]
pub struct ApplyRequest {
    /// The object to apply.
    pub key: ObjectKey,
    /// Which part of the object is applied: its status, or everything else.
    pub part: ObjectPart,
    /// All fields that the agent should own in that part.
    pub body: Value,
    /// The digest of the request body.
    pub digest: OwnedFieldsDigest,
    /// The digest of the request body, without the fields that other writers' changes affect: condition transition times and
    /// an import's observed generation.
    pub content: OwnedFieldsDigest,
    /// The expected resource version; `None` creates the object, which must not exist.
    pub resource_version: Option<String>,
    /// Whether to take over fields from other managers. Only for objects that the agent created.
    pub force: bool,
    /// Whether other field managers own parts of fields that the agent must own entirely. If so, the agent takes over those
    /// fields before the apply.
    pub claims_fields: bool,
}

impl ApplyRequest {
    /// The part that the apply writes.
    #[must_use]
    pub fn target(&self) -> WriteTarget {
        (self.key.clone(), self.part)
    }
}

impl SinkEffect {
    /// The part that the effect writes; `None` for a read or an Event.
    #[must_use]
    pub fn target(&self) -> Option<WriteTarget> {
        match self {
            SinkEffect::Apply(apply) => Some(apply.target()),
            SinkEffect::Delete { key, .. } | SinkEffect::Release(key) => {
                Some((key.clone(), ObjectPart::Main))
            }
            SinkEffect::CheckUnmanaged(_) | SinkEffect::Compare(_) | SinkEffect::RecordEvent(_) => None,
        }
    }

    /// The content digest of an apply; `None` for other effects.
    #[must_use]
    pub fn content(&self) -> Option<OwnedFieldsDigest> {
        match self {
            SinkEffect::Apply(apply) => Some(apply.content),
            SinkEffect::Delete { .. }
            | SinkEffect::Release(_)
            | SinkEffect::CheckUnmanaged(_)
            | SinkEffect::Compare(_)
            | SinkEffect::RecordEvent(_) => None,
        }
    }

    /// Whether the effect depends on one of the `unwritten` parts: an Event depends on its object's status, and deleting a
    /// slice depends on the slices that take over its endpoints.
    #[must_use]
    pub fn waits_for(&self, unwritten: &BTreeSet<WriteTarget>) -> bool {
        match self {
            SinkEffect::Apply(_)
            | SinkEffect::Release(_)
            | SinkEffect::CheckUnmanaged(_)
            | SinkEffect::Compare(_) => false,
            SinkEffect::Delete { endpoints_move, .. } => {
                *endpoints_move
                    && unwritten
                        .iter()
                        .any(|(key, _)| matches!(key.kind, SinkKind::Slice | SinkKind::Service))
            }
            SinkEffect::RecordEvent(note) => {
                unwritten.contains(&(note.regarding.clone(), ObjectPart::Status))
            }
        }
    }
}

/// An Event to record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedEvent {
    /// The object that the Event is about.
    pub regarding: ObjectKey,
    /// The UID of the object that the Event is about.
    pub uid: String,
    /// Whether the type is `Warning` instead of `Normal`.
    pub warning: bool,
    /// The Event's reason, in one word.
    pub reason: String,
    /// A human-readable message.
    pub message: String,
}
