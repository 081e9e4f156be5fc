//! Environment variables.

/// Reads an environment variable. Strips the byte-order mark and line ending that a source file or Secret may have added.
#[must_use]
pub fn env_var(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| sealane_core::text::encoding::decode_value(value.as_bytes()))
}
