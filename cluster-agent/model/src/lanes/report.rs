//! The health of a lane (the probed path to a peer cluster) as `/status` shows it.

use super::LaneHealth;
use crate::timestamp::rfc3339;
use sealane_core::state::LaneVerdict;
use serde::Serialize;

/// The health of one lane (the probed path to a peer cluster), as `/status` shows it.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct LaneReport {
    /// The health check verdict for the lane to the peer cluster: `up`, `down` or `unknown`.
    pub verdict: &'static str,
    /// When the health check verdict (up or down) for the peer cluster last changed.
    pub since: String,
    /// The smoothed round-trip time in microseconds.
    pub rtt_us: Option<u32>,
    /// The error of the last failed probe.
    pub error: Option<String>,
}

impl LaneReport {
    /// Builds the `/status` entry for a lane (the probed path to a peer cluster).
    #[must_use]
    pub fn of(lane: &LaneHealth) -> Self {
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
