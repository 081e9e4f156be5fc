//! The state machine of root rotation. Pure.
//!
//! Invariant: a peer that trusts any root the cluster published can verify every valid certificate of its proxies. The new
//! root signs immediately, and its chains include a cross-signature by the previous root. So no peer needs the new root
//! first, and a disconnected cluster keeps working. The previous root leaves the bundle once all it signed has expired and
//! every cluster with a live lease has the new one. The cross-signature stays in chains for as long as an expired
//! certificate can be renewed.

use sealane_agent_model::timestamp::rfc3339;
use sealane_core::time::Millis;
use sealane_trust::clock;
use sealane_trust::verify::RENEW_GRACE;
use std::fmt;
use std::time::Duration;

/// A server's report of which clusters lack this cluster's published roots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holders {
    /// The sequence number of the bundle.
    pub sequence: u64,
    /// The clusters with a live lease that do not have it.
    pub missing: Vec<String>,
}

const MOST: usize = 50;

/// The state of the previous root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rest {
    /// Published beside the current root. Its last certificate expires at this time.
    Trusted(Millis),
    /// Removed from the bundle at this time.
    Withdrawn(Millis),
}

/// The kind of rotation requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wish {
    /// Rotate, and keep trusting the previous root for a while.
    Another,
    /// Rotate, and distrust all earlier roots.
    Now,
}

/// The inputs that determine the next root rotation step.
#[derive(Debug, Clone, Copy)]
pub struct Facts<'a> {
    /// The current time.
    pub now: Millis,
    /// The bundle sequence number.
    pub sequence: u64,
    /// The state of the previous root.
    pub rest: Option<Rest>,
    /// When the current root expires.
    pub end: Millis,
    /// The lifetime of issued certificates.
    pub life: Duration,
    /// The pending request.
    pub wish: Option<Wish>,
    /// Whether the external CA differs from the current root.
    pub is_offered: bool,
    /// The clusters that lack the published roots; `None` until a server reports them.
    pub holders: Option<&'a Holders>,
}

/// The next step of a rotation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Nothing to do.
    Rest,
    /// The rotation is blocked.
    Wait(Awaited),
    /// Start signing with a new root.
    Replace,
    /// Start signing with a new root, and distrust all others.
    Drop,
    /// The requested rotation is already in progress.
    GoOn,
    /// Remove the previous root from the bundle.
    Withdraw,
    /// Delete the previous root.
    Forget,
}

/// The condition that blocks the next root rotation step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Awaited {
    /// The previous root's last certificate, which expires at this time.
    Expiry(Millis),
    /// The listed clusters do not have the current root yet.
    Clusters(Vec<String>),
    /// No server has reported which clusters have the current root.
    Servers,
}

impl fmt::Display for Awaited {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Awaited::Expiry(at) => {
                write!(
                    f,
                    "until {}, when the last certificates of the previous root have expired",
                    rfc3339(*at)
                )
            }
            Awaited::Clusters(names) => {
                write!(f, "until these clusters have the current root: {}", listed(names))
            }
            Awaited::Servers => f.write_str(
                "until a federation server reports which clusters have the current root; older servers do \
                 not report this",
            ),
        }
    }
}

/// Joins the first names and appends how many more there are.
#[must_use]
pub fn listed(names: &[String]) -> String {
    let said = names.iter().take(MOST).map(String::as_str).collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(MOST) {
        0 => said,
        more => format!("{said} and {more} more"),
    }
}

/// Decides the next rotation step.
#[must_use]
pub fn next(facts: &Facts<'_>) -> Step {
    let is_wanted = facts.wish.is_some() || facts.is_offered;
    match (facts.wish, facts.rest) {
        (Some(Wish::Now), _) => Step::Drop,
        // An expiring root is worse than a cluster that knows only the previous one.
        _ if is_wanted && facts.end <= facts.now.plus(clock::millis(facts.life)) => Step::Replace,
        (Some(Wish::Another), Some(Rest::Trusted(_))) => Step::GoOn,
        (None, Some(Rest::Trusted(until))) if facts.now < until => Step::Wait(Awaited::Expiry(until)),
        (None, Some(Rest::Trusted(_))) => facts.awaited().map_or(Step::Withdraw, Step::Wait),
        _ if is_wanted => facts.awaited().map_or(Step::Replace, Step::Wait),
        (_, Some(Rest::Withdrawn(since))) if facts.now >= since.plus(clock::millis(RENEW_GRACE)) => {
            Step::Forget
        }
        _ => Step::Rest,
    }
}

impl Facts<'_> {
    /// What to wait for until all live clusters have the published roots.
    fn awaited(&self) -> Option<Awaited> {
        match self.holders.filter(|holders| holders.sequence == self.sequence) {
            None => Some(Awaited::Servers),
            Some(holders) if !holders.missing.is_empty() => Some(Awaited::Clusters(holders.missing.clone())),
            Some(_) => None,
        }
    }
}

#[cfg(test)]
mod tests;
