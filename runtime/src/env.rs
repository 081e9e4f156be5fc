//! Environment variables.

/// An environment variable, without the byte-order mark and the line end of the file or Secret that it was filled from.
#[must_use]
pub fn env_var(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| sealane_core::text::encoding::decode_value(value.as_bytes()))
}
