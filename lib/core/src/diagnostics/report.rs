//! The one record of what is wrong with an object. An agent derives from it the object's conditions, its
//! [findings](super::findings), and the entries of its summary.
//!
//! Invariant: code decides by `reason` and `effect`, never by `message`. Only `wire_text` reads texts, because released agents and
//! servers exchange nothing else.

mod effect;
mod reason;
mod wire_text;

pub use effect::ReportEffect;
pub use reason::{ConditionType, ReasonCondition, ReportReason};
pub use wire_text::{ErrorLine, ReportText};

use super::findings::ConfigFinding;

/// One way in which an object is invalid, cannot be read, or does not do what it says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectReport {
    /// The object, such as `AccessPolicy shop/cart`. If it cannot be identified: its file, or its API resource.
    pub object: String,
    /// The field, as a path from the object's root. Empty for the whole object, and in a decoded report, whose message begins with it.
    pub field: String,
    /// What is wrong.
    pub reason: ReportReason,
    /// What agents and proxies do because of it.
    pub effect: ReportEffect,
    /// What the effect's text names instead of `field`, such as another route or a share of the requests.
    pub effect_subject: Option<String>,
    /// The details, for people.
    pub message: String,
    /// The name in `field` that refers to nothing, if that is the reason.
    pub name: Option<String>,
    /// The manifest file or the API resource that has the object, if the source rejects it or a part of it.
    pub file: Option<String>,
}

impl ObjectReport {
    /// Creates a report without a name and a file.
    #[must_use]
    pub fn new(
        object: &str,
        field: &str,
        reason: ReportReason,
        effect: ReportEffect,
        message: String,
    ) -> Self {
        let (object, field) = (object.to_owned(), field.to_owned());
        ObjectReport { object, field, reason, effect, effect_subject: None, message, name: None, file: None }
    }

    /// Sets what the effect's text names.
    #[must_use]
    pub fn with_effect_subject(self, subject: String) -> Self {
        ObjectReport { effect_subject: Some(subject), ..self }
    }

    /// The kind of the object, such as `AccessPolicy`; `None` for a file or an API resource.
    #[must_use]
    pub fn object_kind(&self) -> Option<&str> {
        self.object.split_once(' ').map(|(kind, _)| kind)
    }

    /// The finding for `sealane status`; `None` if only a condition or the source reports this reason.
    #[must_use]
    pub fn finding(&self) -> Option<ConfigFinding> {
        let (kind, lead) = self.reason.finding()?;
        let cause = format!("{lead}{}", self.message);
        let effect = self.effect.describe(self.effect_subject.as_ref().unwrap_or(&self.field));
        let finding = ConfigFinding::new(kind, &self.object, &self.field, &cause, &effect);
        Some(finding.with_name(self.name.as_deref().unwrap_or_default()))
    }

    /// The bytes of all texts.
    #[must_use]
    pub fn text_bytes(&self) -> usize {
        let optional = self.name.iter().chain(&self.file).chain(&self.effect_subject);
        [&self.object, &self.field, &self.message].into_iter().chain(optional).map(String::len).sum()
    }
}
