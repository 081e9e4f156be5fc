//! Times as suggestions show them.

use jiff::Timestamp;

/// Formats milliseconds since 1970 as RFC 3339 in UTC, to the second.
pub(crate) fn rfc3339(ms: u64) -> String {
    let seconds = i64::try_from(ms / 1_000).unwrap_or(i64::MAX);
    Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX).to_string()
}

/// The day of a time in RFC 3339. With a finer unit, two suggestions for the same traffic would differ.
pub(crate) fn date(time: &str) -> &str {
    time.split_once('T').map_or(time, |(date, _)| date)
}
