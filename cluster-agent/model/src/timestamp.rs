//! Formats timestamps.

use sealane_core::time::Millis;

/// Formats a timestamp as RFC 3339 in UTC.
#[must_use]
pub fn rfc3339(at: Millis) -> String {
    let ms = i64::try_from(at.0).unwrap_or(i64::MAX);
    jiff::Timestamp::from_millisecond(ms).map_or_else(|_| at.0.to_string(), |t| t.to_string())
}
