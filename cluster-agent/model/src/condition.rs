//! Status conditions with a stable `lastTransitionTime`.

use crate::timestamp::rfc3339;
use sealane_core::text::one_line;
use sealane_core::time::Millis;
use serde::{Deserialize, Serialize};

/// A Kubernetes status condition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Condition {
    /// The condition type.
    #[serde(rename = "type")]
    pub kind: String,
    /// The condition's status: `True`, `False` or `Unknown`.
    pub status: String,
    /// The object generation that the condition reflects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// When the status last changed.
    pub last_transition_time: String,
    /// The condition's reason: one word, or several joined by commas.
    pub reason: String,
    /// A human-readable message.
    pub message: String,
}

/// A condition without its transition time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConditionDraft {
    /// The condition type.
    pub kind: &'static str,
    /// The condition's status: `True`, `False` or `Unknown`.
    pub status: &'static str,
    /// The condition's reason: one word, or several joined by commas.
    pub reason: String,
    /// A human-readable message.
    pub message: String,
}

impl ConditionDraft {
    /// Creates a draft: a status condition that has no transition time yet.
    #[must_use]
    pub fn new(kind: &'static str, status: &'static str, reason: &str, message: String) -> Self {
        ConditionDraft { kind, status, reason: reason.to_owned(), message }
    }

    /// Turns the draft into a full status condition. Keeps the previous transition time if the status is unchanged, and uses
    /// `now` otherwise.
    #[must_use]
    pub fn stamp(self, before: &[Condition], observed_generation: Option<i64>, now: Millis) -> Condition {
        let before = before.iter().find(|c| c.kind == self.kind && c.status == self.status);
        let since = before.map(|b| b.last_transition_time.clone());
        Condition {
            kind: self.kind.to_owned(),
            status: self.status.to_owned(),
            observed_generation,
            last_transition_time: since.unwrap_or_else(|| rfc3339(Millis(now.0 / 1000 * 1000))),
            reason: self.reason,
            // Sanitize the condition message: other clusters influence it, and users read it in a terminal.
            message: one_line(self.message),
        }
    }
}

/// Appends notes to a message and truncates it.
pub fn with_notes(mut message: String, notes: &[String]) -> String {
    for note in notes {
        message.push_str("; ");
        message.push_str(note);
    }
    shorten(message)
}

/// Truncates a condition message. The Kubernetes API accepts up to 32768 bytes.
pub fn shorten(message: String) -> String {
    const MAX_MESSAGE_BYTES: usize = 4096;
    sealane_core::text::truncate_with_ellipsis(message, MAX_MESSAGE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn condition_message_has_no_control_characters() {
        let draft = ConditionDraft::new(
            "Conflict",
            "True",
            "PortConflict",
            "appProtocol a\u{1b}]0;\u{202e}b".to_owned(),
        );
        let condition = draft.stamp(&[], None, Millis(0));
        assert_eq!(condition.message, "appProtocol a\\u001b]0;\\u202eb");
    }
}
