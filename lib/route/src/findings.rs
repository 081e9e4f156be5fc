//! Finds the parts of routes and TrafficPolicies that have no effect, or that fail requests. Each is one [`ObjectReport`].
//!
//! Invariant: a consequence is read from the compiled table, so it is what a proxy does.

mod policy;
mod rules;
mod shadowing;

pub use policy::policy_findings;
pub use rules::route_findings;
pub use shadowing::shadowing_rules;

use crate::object::RoutingObject;
use crate::validation::SpecError;
use sealane_core::diagnostics::findings::ConfigFinding;
use sealane_core::diagnostics::report::{ObjectReport, ReportEffect, ReportReason};

/// One finding for each invalid field of an object.
#[must_use]
pub fn spec_findings(object: &RoutingObject) -> Vec<ConfigFinding> {
    let finding = |reason, effect, error: &SpecError| {
        ObjectReport::new(&object.meta.key.to_string(), &error.field, reason, effect, error.to_string())
            .finding()
    };
    if let Err(error) = &object.content {
        return Vec::from_iter(finding(ReportReason::InvalidSpec, ReportEffect::ObjectIgnored, error));
    }
    let parents = object
        .ignored_parents
        .iter()
        .filter_map(|error| finding(ReportReason::InvalidParent, ReportEffect::ParentIgnored, error));
    let rules = object
        .dropped
        .iter()
        .filter_map(|error| finding(ReportReason::InvalidRule, ReportEffect::RuleDropped, error));
    parents.chain(rules).collect()
}
