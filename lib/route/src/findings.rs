//! Finds the parts of routes and TrafficPolicies that have no effect, or that fail requests.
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
use sealane_core::diagnostics::findings::{ConfigFinding, FindingKind};

/// The effect of an object that is in no table.
pub const IGNORED_EFFECT: &str = "proxies behave as if this object did not exist";

/// One finding for each invalid field of an object.
#[must_use]
pub fn spec_findings(object: &RoutingObject) -> Vec<ConfigFinding> {
    let finding = |kind, what: &str, error: &SpecError, effect: &str| {
        ConfigFinding::new(kind, &object.meta.key, &error.field, &format!("{what}: {error}"), effect)
    };
    if let Err(error) = &object.content {
        return vec![finding(FindingKind::Invalid, "is invalid", error, IGNORED_EFFECT)];
    }
    let parents = object.ignored_parents.iter().map(|error| {
        finding(
            FindingKind::Invalid,
            "has an invalid parent",
            error,
            "the route does not apply to that parent",
        )
    });
    let rules = object.dropped.iter().map(|error| {
        let effect = "the rule is dropped: its traffic matches another rule, or is refused (404 for HTTP)";
        finding(FindingKind::InvalidRule, "has an invalid rule", error, effect)
    });
    parents.chain(rules).collect()
}
