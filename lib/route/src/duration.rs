//! Durations as Gateway API writes them (GEP-2257), such as `1m30s`.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// One to four numbers of up to five digits, each with the unit `h`, `m`, `s` or `ms`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct RouteDuration {
    text: String,
    value: Duration,
}

impl RouteDuration {
    /// The duration; `None` for zero, which turns a timeout off.
    #[must_use]
    pub fn non_zero(&self) -> Option<Duration> {
        Some(self.value).filter(|value| !value.is_zero())
    }
}

impl std::fmt::Display for RouteDuration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

fn parse(mut text: &str) -> Option<Duration> {
    let mut millis = 0;
    for _ in 0..4 {
        let digits = text.find(|c: char| !c.is_ascii_digit()).filter(|digits| *digits <= 5)?;
        let (number, rest) = text.split_at(digits);
        let (rest, scale) = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000)]
            .into_iter()
            .find_map(|(unit, scale)| Some((rest.strip_prefix(unit)?, scale)))?;
        millis += number.parse::<u64>().ok()? * scale;
        if rest.is_empty() {
            return Some(Duration::from_millis(millis));
        }
        text = rest;
    }
    None
}

impl TryFrom<String> for RouteDuration {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match parse(&text) {
            Some(value) => Ok(RouteDuration { text, value }),
            None => Err(format!("{text:?} is not a duration such as 500ms, 10s or 1m30s")),
        }
    }
}

impl From<RouteDuration> for String {
    fn from(duration: RouteDuration) -> String {
        duration.text
    }
}
