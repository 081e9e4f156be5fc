//! The condition that says for which callers of this cluster an accepted object holds.

use super::RoutingInputs;
use sealane_core::name::ClusterName;
use sealane_route::compile::RouteCondition;
use sealane_route::object::{ObjectKey, Target, TargetKind};

/// The type of the condition that says which callers an object applies to.
pub const ENFORCED_CONDITION: &str = "sealane.dev/Enforced";
/// The most clusters or proxies that a condition names.
const MAX_NAMES: usize = 10;

/// Joins the first names, and counts the others.
pub(super) fn name_list<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let names: Vec<&str> = names.into_iter().collect();
    let first = names[..names.len().min(MAX_NAMES)].join(", ");
    match names.len().saturating_sub(MAX_NAMES) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// The callers that `object` applies to. `in_gateways` says whether this cluster's gateways get it.
pub(super) fn coverage_condition(
    inputs: &RoutingInputs,
    parent: &Target,
    object: &ObjectKey,
    in_gateways: bool,
) -> RouteCondition {
    let sidecars = if parent.kind == TargetKind::Service { "meshed pods" } else { "pods with a sidecar" };
    let import = inputs.imports.get(&parent.service).filter(|_| parent.kind == TargetKind::Import);
    let (reason, message) = match import {
        _ if object.namespace != parent.service.namespace => {
            ("SidecarsOnly", format!("Applies only to {sidecars} in the namespace {}", object.namespace))
        }
        Some(import) if in_gateways && import.clusters != import.direct_clusters => {
            let mut message =
                format!("Applies to {sidecars}, and to calls that cross this cluster's gateways");
            if !import.direct_clusters.is_empty() {
                let direct = name_list(import.direct_clusters.iter().map(ClusterName::as_str));
                message += &format!("; other pods call the endpoints in {direct} without a proxy");
            }
            ("SidecarsAndGateways", message)
        }
        Some(import) if import.clusters != import.direct_clusters => (
            "SidecarsOnly",
            format!("Applies only to {sidecars}: a gateway cannot forward to a backend in its own network"),
        ),
        _ => ("SidecarsOnly", format!("Applies only to {sidecars}: calls of other pods cross no proxy")),
    };
    RouteCondition { kind: ENFORCED_CONDITION, is_true: true, reason, message }
}
