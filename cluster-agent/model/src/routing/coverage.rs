//! The conditions that say for which callers an accepted object holds, in this cluster and in the importers.

use super::RoutingInputs;
use super::reason::RouteReason;
use sealane_core::diagnostics::route_coverage::{ImporterCoverage, RouteGap};
use sealane_core::name::ServiceKey;
use sealane_core::text::name_list;
use sealane_route::compile::RouteCondition;
use sealane_route::object::{ObjectKey, Target, TargetKind};
use std::collections::BTreeSet;

/// The type of the condition that says which callers an object applies to.
pub const ENFORCED_CONDITION: &str = "sealane.dev/Enforced";
/// The type of the condition that says which callers of other clusters a travelling object misses.
pub(super) const IMPORTERS_CONDITION: &str = "sealane.dev/EnforcedInImporters";
/// The type of the condition that says which pods a rate limit protects.
pub(super) const RATE_LIMITED_CONDITION: &str = "sealane.dev/RateLimited";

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
    let exporters = || import.into_iter().flat_map(|import| &import.exporters);
    let crosses_gateways = exporters().any(|(_, facts)| !facts.is_direct);
    let (reason, message) = match import {
        _ if object.namespace != parent.service.namespace => (
            RouteReason::SidecarsOnly,
            format!("Applies only to {sidecars} in the namespace {}", object.namespace),
        ),
        Some(_) if in_gateways && crosses_gateways => {
            let mut message =
                format!("Applies to {sidecars}, and to calls that cross this cluster's gateways");
            let direct =
                name_list(exporters().filter(|(_, facts)| facts.is_direct).map(|(name, _)| name.as_str()));
            if !direct.is_empty() {
                message += &format!("; other pods call the endpoints in {direct} without a proxy");
            }
            (RouteReason::SidecarsAndGateways, message)
        }
        Some(_) if crosses_gateways => (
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

/// The callers that the TrafficPolicy of a Service without a cluster IP applies to.
pub(super) fn ingress_only_condition(parent: &Target) -> RouteCondition {
    let message = format!("Applies only to ingress proxies: {parent} has no cluster IP");
    RouteReason::IngressOnly.condition(ENFORCED_CONDITION, message)
}

/// The condition of the policy whose rate limit holds for `target`. `backends` are those of the target's routes.
pub(super) fn rate_limit_condition(target: &ServiceKey, backends: &BTreeSet<ServiceKey>) -> RouteCondition {
    let holds = format!("The rate limit holds for this cluster's pods of {target}");
    let others: Vec<String> =
        backends.iter().filter(|backend| *backend != target).map(ToString::to_string).collect();
    if others.is_empty() {
        return RouteReason::TargetPods.condition(RATE_LIMITED_CONDITION, holds);
    }
    let others = name_list(others.iter().map(String::as_str));
    let message = format!(
        "{holds}. Routes send requests to {others}: a backend with other pods needs its own rateLimit. Without one, the limit \
         does not hold for those pods, and may not hold at gateways for any pod of that backend"
    );
    RouteReason::OtherBackends.condition(RATE_LIMITED_CONDITION, message)
}
