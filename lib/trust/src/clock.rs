//! The only module that reads the wall clock.

use sealane_core::time::Millis;
pub use sealane_core::time::humanize_seconds;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The current wall-clock time. A clock set before 1970 reads as 1970, so that every certificate is "not yet valid".
#[must_use]
pub fn now() -> Millis {
    of(SystemTime::now())
}

/// Converts a wall-clock time to Unix milliseconds. Times before 1970 become 0.
#[must_use]
pub fn of(time: SystemTime) -> Millis {
    let ms = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    Millis(u64::try_from(ms).unwrap_or(u64::MAX))
}

/// Formats a time as RFC 3339 in UTC.
#[must_use]
pub fn rfc3339(at: Millis) -> String {
    let ms = i64::try_from(at.0).unwrap_or(i64::MAX);
    jiff::Timestamp::from_millisecond(ms).unwrap_or(jiff::Timestamp::MAX).to_string()
}

/// Parses an RFC 3339 time with any offset. Returns `None` if it is invalid or before 1970.
#[must_use]
pub fn parse(text: &str) -> Option<Millis> {
    let at: jiff::Timestamp = text.parse().ok()?;
    u64::try_from(at.as_millisecond()).ok().map(Millis)
}

/// A duration in whole milliseconds, saturating.
#[must_use]
pub fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_rfc_3339_in_utc() {
        assert_eq!(rfc3339(Millis(0)), "1970-01-01T00:00:00Z");
        assert_eq!(rfc3339(Millis(1_795_261_234_567)), "2026-11-21T11:40:34.567Z");
        assert!(rfc3339(Millis(u64::MAX)).starts_with("9999-"));
    }

    #[test]
    fn rfc3339_round_trips() {
        for at in [0, 1_795_261_234_567].map(Millis) {
            assert_eq!(parse(&rfc3339(at)), Some(at));
        }
        assert_eq!(parse("1970-01-01T01:00:01+01:00"), Some(Millis(1_000)));
        for bad in ["", "02:50", "2026-11-21", "1969-12-31T23:59:59Z"] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }
}
