//! Time in the core is a number carried by commands. The core never reads a clock.

use std::fmt;
use std::time::Duration;

/// Milliseconds since the Unix epoch, as proposed by the leader and made monotone by `apply`.
///
/// Used only for expiry and display. Ordering comes from the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Millis(pub u64);

impl Millis {
    /// This instant plus a span in milliseconds, saturating.
    #[must_use]
    pub fn plus(self, ms: u64) -> Self {
        Millis(self.0.saturating_add(ms))
    }

    /// Milliseconds from `earlier` to this instant; 0 when `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Millis) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Formats a duration in the largest unit that gives a value of at least two.
#[must_use]
pub fn humanize_seconds(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} minutes", seconds / 60),
        7_200..172_800 => format!("{} hours", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Formats a latency in microseconds, as in `1.8 ms`, `38 ms` or `2.4 s`.
#[must_use]
pub fn humanize_latency(us: u64) -> String {
    let ms = us as f64 / 1_000.0;
    match us {
        0..100 => format!("{ms:.2} ms"),
        100..10_000 => format!("{ms:.1} ms"),
        10_000..1_000_000 => format!("{ms:.0} ms"),
        _ => format!("{:.1} s", ms / 1_000.0),
    }
}

/// The error for text that is not a valid duration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a duration: write whole numbers with the units ms, s, m, h or d, as in 30s or 1h30m")]
pub struct DurationError(String);

/// Parses a duration such as `500ms`, `30s` or `1h30m`. All flags and API parameters use it; each checks its own range.
///
/// # Errors
/// Fails if a number or unit is missing or unknown, or the sum overflows.
pub fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    let parse = || {
        let (mut rest, mut total) = (text.strip_prefix('+').unwrap_or(text), Duration::ZERO);
        loop {
            let (number, after) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit())?);
            let (unit, after) =
                after.split_at(after.find(|c: char| c.is_ascii_digit()).unwrap_or(after.len()));
            let number: u64 = number.parse().ok()?;
            let part = match unit {
                "ms" => Duration::from_millis(number),
                "s" => Duration::from_secs(number),
                "m" => Duration::from_secs(number.checked_mul(60)?),
                "h" => Duration::from_secs(number.checked_mul(3_600)?),
                "d" => Duration::from_secs(number.checked_mul(86_400)?),
                _ => return None,
            };
            (rest, total) = (after, total.checked_add(part)?);
            if rest.is_empty() {
                return Some(total);
            }
        }
    };
    parse().ok_or_else(|| DurationError(text.to_owned()))
}

/// The version of every view: the raft index at which a change was committed, under the federation's generation.
///
/// A restore begins a later generation, so revisions order as (generation, index).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Revision {
    /// The federation's generation: 1 for a new federation. After a restore, the Unix time of the restore in seconds.
    pub generation: u64,
    /// The raft log index at which the change was committed.
    pub index: u64,
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.generation, self.index)
    }
}

impl std::str::FromStr for Revision {
    type Err = crate::name::NameError;
    /// Parses `generation.index`.
    fn from_str(s: &str) -> Result<Self, Self::Err> {
        let refusal = || crate::name::NameError::new("revision", s, "must be written GENERATION.INDEX");
        let (generation, index) = s.split_once('.').ok_or_else(refusal)?;
        Ok(Revision {
            generation: generation.parse().map_err(|_| refusal())?,
            index: index.parse().map_err(|_| refusal())?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_is_formatted_in_largest_fitting_unit() {
        let formatted = [0, 119, 120, 7_199, 7_200, 40 * 86_400].map(humanize_seconds);
        assert_eq!(formatted, ["0 s", "119 s", "2 minutes", "119 minutes", "2 hours", "40 days"]);
    }

    #[test]
    fn a_duration_is_whole_numbers_with_units() {
        let table = [
            ("250ms", 250),
            ("0s", 0),
            ("+05s", 5_000),
            ("2m", 120_000),
            ("1h30m", 5_400_000),
            ("1d", 86_400_000),
        ];
        for (text, ms) in table {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        assert_eq!(parse_duration("18446744073709551615s"), Ok(Duration::from_secs(u64::MAX)));
        for bad in ["", "+", "30", "s", "-1s", "1.5h", "1y", "1h30", "1 h", "1µs", "18446744073709551615m"] {
            assert_eq!(parse_duration(bad), Err(DurationError(bad.to_owned())));
        }
    }

    #[test]
    fn latency_is_rounded_to_its_magnitude() {
        let formatted = [40, 420, 1_790, 37_600, 2_390_000].map(humanize_latency);
        assert_eq!(formatted, ["0.04 ms", "0.4 ms", "1.8 ms", "38 ms", "2.4 s"]);
    }
}
