//! The error for an invalid field, and the checks that routes and policies share.

use std::fmt;

/// An invalid field.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {reason}")]
pub struct SpecError {
    /// The field, as a path from the object's root.
    pub field: String,
    /// Why it is invalid.
    pub reason: String,
    /// Whether the cause is a combination of filters, for which the standard has a reason of its own.
    pub is_incompatible: bool,
}

impl SpecError {
    /// An error in `field`.
    pub fn new(field: impl Into<String>, reason: impl fmt::Display) -> Self {
        SpecError { field: field.into(), reason: reason.to_string(), is_incompatible: false }
    }
}

/// Checks a condition on a field.
///
/// # Errors
/// Fails with `reason` unless the condition holds.
pub fn ensure(holds: bool, field: &str, reason: impl fmt::Display) -> Result<(), SpecError> {
    if holds { Ok(()) } else { Err(SpecError::new(field, reason)) }
}

/// Removes the value from serde's `invalid type: string "…", expected …`. Every reader of the federation sees these errors.
#[must_use]
pub fn without_value(reason: String) -> String {
    match reason.strip_prefix("invalid type: ").and_then(|rest| rest.rsplit_once(", expected ")) {
        Some((found, expected)) => {
            format!(
                "invalid type: {}, expected {expected}",
                found.split(['"', '`']).next().unwrap_or_default().trim_end()
            )
        }
        None => reason,
    }
}

/// Replaces the name of a Rust type at the end of serde's message with what the author of a manifest can write.
pub(crate) fn without_rust_types(reason: String) -> String {
    let Some((found, expected)) = reason.rsplit_once(", expected ") else { return reason };
    let expected = match expected {
        "u8" => "a whole number from 0 to 255",
        "u16" => "a whole number from 0 to 65535",
        "u32" => "a whole number from 0 to 4294967295",
        "u64" | "usize" => "a whole number from 0",
        "i32" | "i64" => "a whole number",
        "f32" | "f64" => "a number",
        _ if expected.starts_with("struct ") => "a map",
        _ => return reason,
    };
    format!("{found}, expected {expected}")
}

/// Checks a method, or the name of a header or query parameter. The error omits the text, which may be a pasted secret.
pub(crate) fn ensure_token(text: &str, field: &str) -> Result<(), SpecError> {
    ensure(is_token(text), field, "must be a name without spaces, colons or other separators")
}

pub(crate) fn is_token(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(is_token_byte)
}

/// Whether a method or a header name may contain this byte (RFC 9110, 5.6.2).
#[inline]
#[must_use]
pub fn is_token_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte)
}
