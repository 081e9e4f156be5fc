//! Describes the `spec` of a route, a TrafficPolicy or an AccessPolicy to readers outside its cluster.
//!
//! Invariant: a value is shown only if `schema` lists its field as public. So a misspelt, misplaced or new field is hidden.

mod diff;
mod schema;
#[cfg(test)]
mod tests;

pub use diff::describe_difference;

use schema::{SPEC, Schema};
use sealane_core::text::url::redact_urls;
use serde_json::Value;

/// The placeholder for a value that may be secret.
pub const HIDDEN: &str = "(hidden)";

/// How much a cluster tells the federation's readers about its routes and policies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ConfigSharing {
    /// Their names, and their fields without secret values.
    #[default]
    Details,
    /// Only their names, and the services that they concern.
    NamesOnly,
}

/// A copy of `spec` in which [`HIDDEN`] replaces every value that may be secret.
#[must_use]
pub fn redact(spec: &Value) -> Value {
    redact_as(spec, &SPEC)
}

fn redact_as(value: &Value, schema: &'static Schema) -> Value {
    match value {
        Value::Null => Value::Null,
        _ if matches!(schema, Schema::Secret) => HIDDEN.into(),
        Value::Array(items) => items.iter().map(|item| redact_as(item, schema)).collect(),
        Value::Object(fields) if schema.has_fields() => fields
            .iter()
            .map(|(name, value)| {
                let (name, schema) = schema.field(name);
                (name, redact_as(value, schema))
            })
            .collect(),
        // The `?` of a regular expression starts no query, so other text is left alone.
        Value::String(text) if schema.shows(text) && (text.contains("://") || text.contains('=')) => {
            redact_urls(text.clone()).into()
        }
        Value::String(text) if schema.shows(text) => value.clone(),
        Value::Bool(_) | Value::Number(_) if schema.shows(&value.to_string()) => value.clone(),
        _ => HIDDEN.into(),
    }
}
