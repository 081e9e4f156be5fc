//! Invariant checks for states and views, used by tests, the simulator, the admin pages and the CLI.
//!
//! A broken invariant is reported and never panics, because the checks also run on untrusted live data.

mod state;
#[cfg(test)]
mod tests;
mod view;

use crate::compute::report::ViewExplanation;
use crate::identity::ClusterId;
use crate::state::State;
use crate::view::View;
use std::fmt;

/// One finding of an invariant check.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct InvariantViolation {
    /// Whether the finding is a warning or an error.
    pub severity: ViolationSeverity,
    /// The affected object, such as `cluster west` or `shop/cart`.
    pub subject: String,
    /// A description of the violation.
    pub message: String,
}

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ViolationSeverity {
    /// Unusual and worth investigating.
    Warning,
    /// An invariant is violated, which indicates a bug.
    Error,
}

impl fmt::Display for InvariantViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let label = match self.severity {
            ViolationSeverity::Warning => "warning",
            ViolationSeverity::Error => "error",
        };
        write!(f, "{label}: {}: {}", self.subject, self.message)
    }
}

/// Returns the invariant violations of a state.
#[must_use]
pub fn check(state: &State) -> Vec<InvariantViolation> {
    state::STATE_INVARIANTS.iter().flat_map(|property| property(state)).collect()
}

/// Returns the invariant violations of a cluster's view and report, both computed from `state`.
#[must_use]
pub fn check_view(
    state: &State,
    cluster: ClusterId,
    view: &View,
    report: &ViewExplanation,
) -> Vec<InvariantViolation> {
    let Some(own) = state.clusters.get(&cluster) else {
        return if view.items.is_empty() {
            Vec::new()
        } else {
            vec![error(format!("cluster {cluster}"), "a non-member has a view")]
        };
    };
    let seen = view::ViewCheckInput { state, own, view, report };
    view::VIEW_INVARIANTS.iter().flat_map(|property| property(&seen)).collect()
}

fn error(subject: impl fmt::Display, sentence: impl Into<String>) -> InvariantViolation {
    InvariantViolation {
        severity: ViolationSeverity::Error,
        subject: subject.to_string(),
        message: sentence.into(),
    }
}
