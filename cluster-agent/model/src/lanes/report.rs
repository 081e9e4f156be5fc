//! A lane as `/status` shows it.

use super::Lane;
use crate::timestamp::rfc3339;
use sealane_core::state::LaneVerdict;
use serde::Serialize;

/// One lane.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct LaneReport {
    /// `up`, `down` or `unknown`.
    pub verdict: &'static str,
    /// Since when.
    pub since: String,
    /// The smoothed round-trip time in microseconds.
    pub rtt_us: Option<u32>,
    /// Why the last failed probe failed.
    pub error: Option<String>,
}

impl LaneReport {
    /// Describes a lane.
    #[must_use]
    pub fn of(lane: &Lane) -> Self {
        LaneReport {
            verdict: match lane.verdict {
                None => "unknown",
                Some(LaneVerdict::Up) => "up",
                Some(LaneVerdict::Down) => "down",
            },
            since: rfc3339(lane.since),
            rtt_us: lane.rtt_us,
            error: lane.error.clone(),
        }
    }
}
