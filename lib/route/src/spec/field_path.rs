//! The path of an object in a policy, and the errors in its fields.

use crate::validation::SpecError;
use std::fmt::{self, Display};

/// A path such as `spec.rules[2].http`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FieldPath(String);

impl FieldPath {
    /// The path `spec`.
    #[must_use]
    pub fn spec() -> Self {
        FieldPath("spec".to_owned())
    }

    /// The path of a field. A long name is truncated.
    #[must_use]
    pub fn field(&self, name: &str) -> Self {
        FieldPath(format!("{self}.{name:.80}"))
    }

    /// The path of a list's item.
    #[must_use]
    pub fn item(&self, index: usize) -> Self {
        FieldPath(format!("{self}[{index}]"))
    }

    /// An error at this path.
    pub fn error(&self, reason: impl Display) -> SpecError {
        SpecError::new(&self.0, reason)
    }

    /// The error for a required field that is missing.
    #[must_use]
    pub fn missing(&self, name: &str, remedy: &str) -> SpecError {
        self.field(name).error(format!("is missing; {remedy}"))
    }

    /// Rejects fields that are not allowed here. Each name comes with whether the field is set.
    ///
    /// # Errors
    /// Fails at the first field that is set.
    pub fn forbid(&self, fields: &[(&str, bool)], reason: &str) -> Result<(), SpecError> {
        fields
            .iter()
            .find(|(_, is_set)| *is_set)
            .map_or(Ok(()), |(name, _)| Err(self.field(name).error(reason)))
    }

    /// Parses an optional text field.
    ///
    /// # Errors
    /// Fails at that field if `parse` does.
    pub fn parse<R, E: Display>(
        &self,
        name: &str,
        text: Option<&str>,
        parse: impl Fn(&str) -> Result<R, E>,
    ) -> Result<Option<R>, SpecError> {
        text.map(parse).transpose().map_err(|reason| self.field(name).error(reason))
    }

    /// Parses each text of a list field.
    ///
    /// # Errors
    /// Fails at the first item for which `parse` does.
    pub fn parse_each<R, E: Display>(
        &self,
        name: &str,
        texts: &[String],
        parse: impl Fn(&str) -> Result<R, E>,
    ) -> Result<Vec<R>, SpecError> {
        let items = texts.iter().enumerate();
        items
            .map(|(at, text)| parse(text).map_err(|reason| self.field(name).item(at).error(reason)))
            .collect()
    }
}

impl Display for FieldPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
