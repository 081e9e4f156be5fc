//! An invalid field of an object, and its effect on the object.
//!
//! Invariant: code decides by the effect, never by the text.

use std::fmt;

/// An invalid field of an object.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {}", self.message())]
pub struct FieldError {
    /// The field, as a path from the object's root.
    pub field: String,
    /// Why the field is invalid.
    pub reason: String,
    /// What the error does to an object that is not rejected.
    pub effect: FieldErrorEffect,
}

/// The errors of an object that is not rejected.
pub type FieldErrors = Vec<FieldError>;

/// What an invalid field does to its object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldErrorEffect {
    /// The field is dropped, and the rest of the object applies.
    FieldDropped,
    /// The AccessPolicy admits no caller. Other policies still can.
    PolicyAdmitsNobody,
    /// The enforced AccessPolicy may hold a deny, so it denies every caller.
    PolicyDeniesAll,
    /// The EgressPolicy allows no destination.
    PolicyAllowsNothing,
}

impl FieldError {
    /// An error in `field`.
    pub fn new(field: impl Into<String>, reason: impl fmt::Display) -> Self {
        FieldError { field: field.into(), reason: reason.to_string(), effect: FieldErrorEffect::FieldDropped }
    }

    /// Whether the error makes a whole policy invalid.
    #[must_use]
    pub fn invalidates_policy(&self) -> bool {
        self.effect != FieldErrorEffect::FieldDropped
    }

    /// The reason, followed by the effect on a policy.
    #[must_use]
    pub fn message(&self) -> String {
        let effect = match self.effect {
            FieldErrorEffect::FieldDropped => "",
            FieldErrorEffect::PolicyAdmitsNobody => "; until this is corrected the policy admits nobody",
            FieldErrorEffect::PolicyDeniesAll => {
                "; the policy may hold a deny, so it overrides all other policies; until this is corrected the policy admits nobody"
            }
            FieldErrorEffect::PolicyAllowsNothing => "; until this is corrected the policy allows nothing",
        };
        format!("{}{effect}", self.reason)
    }
}
