//! Points in time, as people read them.

use sealane_core::time::Millis;

/// The time in UTC, in the format of RFC 3339.
#[must_use]
pub fn rfc3339(at: Millis) -> String {
    let ms = i64::try_from(at.0).unwrap_or(i64::MAX);
    jiff::Timestamp::from_millisecond(ms).map_or_else(|_| at.0.to_string(), |t| t.to_string())
}
