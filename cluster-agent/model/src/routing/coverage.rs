//! The conditions that say for which callers an accepted object holds, in this cluster and in the importers.

use super::RoutingInputs;
use super::reason::RouteReason;
use sealane_core::diagnostics::route_coverage::{ImporterCoverage, RouteGap};
use sealane_core::name::ClusterName;
use sealane_core::text::name_list;
use sealane_route::compile::RouteCondition;
use sealane_route::object::{ObjectKey, Target, TargetKind};

/// The type of the condition that says which callers an object applies to.
pub const ENFORCED_CONDITION: &str = "sealane.dev/Enforced";
/// The type of the condition that says which callers of other clusters a travelling object misses.
pub(super) const IMPORTERS_CONDITION: &str = "sealane.dev/EnforcedInImporters";

pub(super) fn importers_condition(coverage: &ImporterCoverage) -> RouteCondition {
    let reason = match coverage.worst {
        None => RouteReason::AllCallers,
        Some(RouteGap::CallersWithoutProxy | RouteGap::Overridden) => RouteReason::SomeCallers,
        Some(RouteGap::NotReported) => RouteReason::Pending,
        Some(RouteGap::NotApplied) => RouteReason::NotApplied,
        Some(RouteGap::OutdatedProxies) => RouteReason::OutdatedProxies,
        Some(RouteGap::OutdatedAgent) => RouteReason::OutdatedAgents,
    };
    reason.condition(IMPORTERS_CONDITION, coverage.message.clone())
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
        _ if object.namespace != parent.service.namespace => (
            RouteReason::SidecarsOnly,
            format!("Applies only to {sidecars} in the namespace {}", object.namespace),
        ),
        Some(import) if in_gateways && import.clusters != import.direct_clusters => {
            let mut message =
                format!("Applies to {sidecars}, and to calls that cross this cluster's gateways");
            if !import.direct_clusters.is_empty() {
                let direct = name_list(import.direct_clusters.iter().map(ClusterName::as_str));
                message += &format!("; other pods call the endpoints in {direct} without a proxy");
            }
            (RouteReason::SidecarsAndGateways, message)
        }
        Some(import) if import.clusters != import.direct_clusters => (
            RouteReason::SidecarsOnly,
            format!("Applies only to {sidecars}: a gateway cannot forward to a backend in its own network"),
        ),
        _ => (
            RouteReason::SidecarsOnly,
            format!("Applies only to {sidecars}: calls of other pods cross no proxy"),
        ),
    };
    reason.condition(ENFORCED_CONDITION, message)
}
