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

    /// The condition `Accepted` of a valid TrafficPolicy for a Gateway or a route; `None` for any other object.
    #[must_use]
    pub fn gateway_policy_condition(&self, object: &RoutingObject) -> Option<RouteCondition> {
        if let Some((target, _)) = object.rule_policy() {
            return Some(match self.lacks_target(&object.meta.key) {
                true => RouteReason::NoMatchingParent.rejected(format!("No Gateway has the {target}")),
                false => {
                    RouteCondition::holds("Accepted", format!("Applies to the {target} at its Gateways"))
                }
            });
        }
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

#[cfg(test)]
mod tests {
    use crate::index::{ClusterIndex, IndexChange, IndexedObject, IndexedRoute};
    use sealane_agent_ingress::inputs::IngressKind;
    use sealane_route::kind::ObjectKind;
    use serde_json::{from_value, json};

    #[test]
    fn the_oldest_policy_limits_a_gateway_of_our_class() {
        let mut index = ClusterIndex::default();
        for (name, created) in [("a", "2026-02-01T00:00:00Z"), ("b", "2026-01-01T00:00:00Z")] {
            let metadata =
                from_value(json!({"namespace": "shop", "name": name, "creationTimestamp": created})).unwrap();
            let spec =
                json!({"targetRef": {"kind": "Gateway", "name": "public"}, "rateLimit": {"perCaller": 5}});
            let policy =
                IndexedRoute::reduce(ObjectKind::TrafficPolicy, &metadata, &spec, None).unwrap().unwrap();
            index.apply(IndexChange::Put(IndexedObject::Route(policy)));
        }
        for (class, expected) in [("sealane", ["Conflicted", "Accepted"]), ("nginx", ["NoMatchingParent"; 2])]
        {
            let gateway = json!({"metadata": {"namespace": "shop", "name": "public"}, "spec": {"gatewayClassName": class}});
            index.apply(IndexChange::Put(IndexedObject::of_ingress(IngressKind::Gateway, &gateway).unwrap()));
            let conditions =
                index.routing.all().filter_map(|policy| index.routing.gateway_policy_condition(policy));
            assert_eq!(Vec::from_iter(conditions.map(|condition| condition.reason)), expected);
        }
        let limit =
            |gateway| index.gateway_rate_limit(&"shop".parse().unwrap(), gateway).map(|limit| limit.policy);
        assert_eq!(["public", "other"].map(limit), [Some("shop/b".to_owned()), None]);
    }

    #[test]
    fn a_policy_for_a_rule_is_accepted_while_a_route_of_a_gateway_has_that_rule() {
        let mut index = ClusterIndex::default();
        let route = |rule: &str| json!({"parentRefs": [{"name": "public"}], "rules": [{"name": rule}]});
        let policy = json!({"targetRef": {"kind": "HTTPRoute", "name": "site", "sectionName": "upload"}, "maxBodyBytes": 5});
        for (kind, spec, expected) in [
            (ObjectKind::TrafficPolicy, policy, "NoMatchingParent"),
            (ObjectKind::HttpRoute, route("upload"), "Accepted"),
            (ObjectKind::HttpRoute, route("uploads"), "NoMatchingParent"),
        ] {
            let metadata = from_value(json!({"namespace": "shop", "name": "site"})).unwrap();
            let object = IndexedObject::of_route(kind, &metadata, &spec, None).unwrap().unwrap();
            index.apply(IndexChange::Put(object));
            let condition =
                index.routing.all().find_map(|policy| index.routing.gateway_policy_condition(policy));
            assert_eq!(condition.unwrap().reason, expected);
        }
    }
}
