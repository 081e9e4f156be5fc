//! What happens next to the roots of a cluster. Pure.
//!
//! Law: whoever trusts the cluster by any root that it published can verify every certificate of its proxies that is valid. The
//! new root signs at once, and what it signs is shown with the former root's word for it. So nobody has to learn of the new
//! one first, and a cluster that was away finds nothing changed. The former root leaves the published ones once all that it
//! signed has expired and every cluster with a live lease has the new one. Its word is shown for as long after that as an expired
//! certificate can be renewed.

use sealane_agent_model::timestamp::rfc3339;
use sealane_core::time::Millis;
use sealane_trust::clock;
use sealane_trust::verify::RENEW_GRACE;
use std::fmt;
use std::time::Duration;

/// Who does not have the published roots of this cluster yet, as a server said.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holders {
    /// The number of these roots.
    pub sequence: u64,
    /// The clusters with a live lease that do not have them.
    pub missing: Vec<String>,
}

/// How many names are listed.
const MOST: usize = 50;

/// What is left of the root that signed before the present one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rest {
    /// It is published beside the present one; what it signed has expired at this time.
    Trusted(Millis),
    /// It is not published any more, since this time.
    Withdrawn(Millis),
}

/// What somebody asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wish {
    /// Another root.
    Another,
    /// Another root, and no trust in what was before it.
    Now,
}

/// All that the decision depends on.
#[derive(Debug, Clone, Copy)]
pub struct Facts<'a> {
    /// The time.
    pub now: Millis,
    /// The number of the published roots.
    pub sequence: u64,
    /// What is left of the former root.
    pub rest: Option<Rest>,
    /// When the present root ends.
    pub end: Millis,
    /// How long its certificates last.
    pub life: Duration,
    /// What is asked for.
    pub wish: Option<Wish>,
    /// Whether the cluster's owner gives it another root than the present one.
    pub is_offered: bool,
    /// Who does not have the published roots yet; `None` where no server has said so.
    pub holders: Option<&'a Holders>,
}

/// What to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Nothing.
    Rest,
    /// Nothing yet.
    Wait(Awaited),
    /// Another root signs from now on.
    Replace,
    /// The same, and nothing else is trusted.
    Drop,
    /// The wish is being fulfilled already.
    GoOn,
    /// The former root is not published any more.
    Withdraw,
    /// Nothing is left of the former root.
    Forget,
}

/// What a step waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Awaited {
    /// What the former root signed expires at this time.
    Expiry(Millis),
    /// These clusters do not have the present root yet.
    Clusters(Vec<String>),
    /// No server has said which clusters have it.
    Servers,
}

impl fmt::Display for Awaited {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Awaited::Expiry(at) => {
                write!(f, "until {}, when the last certificates of the former root have expired", rfc3339(*at))
            }
            Awaited::Clusters(names) => write!(f, "until these clusters have the present root: {}", listed(names)),
            Awaited::Servers => f.write_str(
                "until a federation server says which clusters have the present root; servers of older versions do not",
            ),
        }
    }
}

/// Names as people can read them: the first ones, and how many more there are.
#[must_use]
pub fn listed(names: &[String]) -> String {
    let said = names.iter().take(MOST).map(String::as_str).collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(MOST) {
        0 => said,
        more => format!("{said} and {more} more"),
    }
}

/// Decides.
#[must_use]
pub fn next(facts: &Facts<'_>) -> Step {
    let is_wanted = facts.wish.is_some() || facts.is_offered;
    match (facts.wish, facts.rest) {
        (Some(Wish::Now), _) => Step::Drop,
        // A root that is about to end is worse than a cluster that knows only the one before it.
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
    /// Who has to be waited for, so that everybody who lives has the published roots.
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
