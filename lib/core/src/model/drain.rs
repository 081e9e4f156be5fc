//! The drain of a cluster: an administrator's decision that calls should go to other clusters.
//!
//! The servers only store it and pass it on. Each agent decides which of its imports it moves, because that depends on routes
//! and TrafficPolicies, which the servers do not parse.

use crate::name::ServiceAccount;
use crate::time::Millis;

/// The longest reason of a drain, in bytes.
pub const MAX_REASON_BYTES: usize = 256;

/// What an administrator asks for.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DrainSpec {
    /// The share of the cluster's usual traffic that stays, from 0 to 100.
    pub keep_percent: u8,
    /// How long the drain lasts; `None` until it is ended by a command.
    pub duration_ms: Option<u64>,
    /// When proxies begin to close the open connections of moved services, after the start of the drain.
    pub close_after_ms: Option<u64>,
    /// Whether the cluster's Gateways fail their health check.
    pub gateways: bool,
    /// The administrator's text; may be empty.
    pub reason: String,
}

impl DrainSpec {
    /// Why the drain is invalid. `None` if it is valid.
    #[must_use]
    pub fn validation_error(&self) -> Option<String> {
        if self.keep_percent > 100 {
            return Some(format!("the share that stays must be from 0% to 100%, not {}%", self.keep_percent));
        }
        if self.duration_ms == Some(0) {
            return Some("the drain would end at once: choose a duration above 0".to_owned());
        }
        (self.reason.len() > MAX_REASON_BYTES || self.reason.contains(char::is_control))
            .then(|| format!("the reason must be one line of at most {MAX_REASON_BYTES} bytes"))
    }
}

/// A drain that is in force.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Drain {
    /// The settings.
    pub spec: DrainSpec,
    /// When they were set, by the log's clock.
    pub since: Millis,
    /// The administrator who set them; `None` if the cluster joined drained.
    pub by: Option<ServiceAccount>,
}

impl Drain {
    /// When the servers end the drain.
    #[must_use]
    pub fn until(&self) -> Option<Millis> {
        self.spec.duration_ms.map(|duration| self.since.plus(duration))
    }
}
