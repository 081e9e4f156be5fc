//! The TrafficPolicies that target a Gateway. They hold only a rate limit, and the oldest valid one wins.

use super::reason::RouteReason;
use super::wire::rate_limit_to_wire;
use crate::index::{ClusterIndex, RoutingObjects};
use sealane_core::name::Namespace;
use sealane_proto::agent::v1 as wire;
use sealane_route::compile::RouteCondition;
use sealane_route::kind::ObjectKind;
use sealane_route::object::{ObjectContent, ObjectKey, RoutingObject};
use sealane_route::policy::RateLimit;

/// The name of the Gateway that a TrafficPolicy targets.
pub(super) fn target_gateway(object: &RoutingObject) -> Option<&str> {
    let target =
        object.gateway_parents.first().filter(|_| object.meta.key.kind == ObjectKind::TrafficPolicy)?;
    Some(&target.name)
}

fn rate_limit(object: &RoutingObject) -> Option<RateLimit> {
    if let Ok(ObjectContent::Policy(spec)) = &object.content { spec.rate_limit } else { None }
}

impl RoutingObjects {
    fn winning_policy<'a>(&'a self, namespace: &'a Namespace, gateway: &str) -> Option<&'a RoutingObject> {
        let policies = self
            .traffic_policies(namespace)
            .filter(|object| target_gateway(object) == Some(gateway) && rate_limit(object).is_some());
        policies.min_by_key(|object| object.meta.created).map(AsRef::as_ref)
    }

    /// The condition `Accepted` of a valid TrafficPolicy for a Gateway; `None` for any other object.
    #[must_use]
    pub fn gateway_policy_condition(&self, object: &RoutingObject) -> Option<RouteCondition> {
        let name = target_gateway(object).filter(|_| object.content.is_ok())?;
        let namespace = &object.meta.key.namespace;
        Some(match self.winning_policy(namespace, name) {
            _ if rate_limit(object).is_none() => {
                RouteReason::UnsupportedValue.rejected("A policy for a Gateway needs spec.rateLimit")
            }
            _ if !self.has_gateway(namespace, name) => RouteReason::NoMatchingParent
                .rejected(format!("Sealane serves no Gateway {namespace}/{name}")),
            Some(winner) if winner.meta.key != object.meta.key => RouteReason::Conflicted
                .rejected(format!("{} has the same target, and takes precedence", winner.meta.key)),
            _ => RouteCondition::holds(
                "Accepted",
                format!("Limits the requests to each replica of the Gateway {name}"),
            ),
        })
    }
}

impl ClusterIndex {
    /// The rate limit that each proxy of a Gateway enforces.
    #[must_use]
    pub fn gateway_rate_limit(&self, namespace: &Namespace, gateway: &str) -> Option<wire::RateLimit> {
        let policy = self.routing.winning_policy(namespace, gateway)?;
        let ObjectKey { namespace, name, .. } = &policy.meta.key;
        Some(rate_limit_to_wire(format!("{namespace}/{name}"), rate_limit(policy)?))
    }
}
