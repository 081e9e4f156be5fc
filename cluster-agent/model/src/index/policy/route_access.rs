//! The AccessPolicies of a Gateway's routes.
//!
//! Invariant: a policy for a rule that the route does not have applies to the whole route. The rule may have been renamed, or dropped
//! as invalid, and its requests then match another one.

use super::{IndexedPolicy, PolicyKey, PolicyTarget};
use crate::index::ClusterIndex;
use sealane_agent_ingress::inputs::ObjectName;
use sealane_agent_ingress::output::Translation;
use sealane_route::access::{AccessPolicy, AccessRule, AccessTable, Authorizer, RouteScope};
use sealane_route::object::ObjectKey;
use std::sync::Arc;

impl PolicyTarget {
    /// The route, if the policy with this key applies to exactly one.
    #[must_use]
    pub fn route(&self, policy: &PolicyKey) -> Option<ObjectKey> {
        let PolicyTarget::Route { kind, name, .. } = self else { return None };
        Some(ObjectKey { kind: *kind, namespace: policy.namespace.clone(), name: name.clone() })
    }

    /// The name of the rule, if the policy applies to one.
    #[must_use]
    pub fn rule(&self) -> Option<&str> {
        if let PolicyTarget::Route { rule, .. } = self { rule.as_deref() } else { None }
    }
}

/// The routes of Sealane's Gateways that a policy applies to.
fn routes_of(translation: &Translation, key: &PolicyKey, policy: &IndexedPolicy) -> Vec<ObjectKey> {
    if !matches!(policy.target, PolicyTarget::AllGateways | PolicyTarget::PodsAndGateways) {
        return Vec::from_iter(policy.target.route(key));
    }
    let routes = translation.routes.keys();
    routes.filter(|route| route.kind.is_http() && route.namespace == key.namespace).cloned().collect()
}

impl ClusterIndex {
    /// The position of a route's only valid rule with this name.
    #[must_use]
    pub fn rule_position(&self, route: &ObjectKey, name: &str) -> Option<usize> {
        let rules = self.ingress.routes.get(route)?.object.rules();
        let mut named = rules.iter().filter(|rule| rule.name.as_deref() == Some(name));
        named.next().filter(|_| named.next().is_none()).map(|rule| rule.index)
    }

    /// A check is a call with the Gateway's identity, and the client gets a refusal's body. So it needs the same grant as a backend.
    pub(crate) fn ungranted_authorizer<'a>(
        &self,
        gateway: &ObjectName,
        route: &ObjectKey,
        policy: &'a AccessPolicy,
    ) -> Option<&'a Authorizer> {
        policy.rules.iter().filter_map(|rule| rule.authorizer.as_deref()).find(|authorizer| {
            route.namespace.as_str() != gateway.namespace
                && authorizer.service.namespace != route.namespace
                && !self.routing.is_granted(route, &authorizer.target())
        })
    }

    /// All policies that a Gateway's proxies enforce: its own, those of its routes, and their `ExternalAuth` filters.
    #[must_use]
    pub fn access_to_gateway_and_routes(
        &self,
        gateway: &ObjectName,
        translation: &Translation,
    ) -> AccessTable {
        let own =
            gateway.namespace.parse().map(|namespace| self.access_to_gateway(&namespace, &gateway.name));
        let mut policies = own.unwrap_or_default().policies().to_vec();
        let is_attached = |route: &ObjectKey| {
            let parents = translation.routes.get(route).into_iter().flat_map(|status| &status.parents);
            parents.into_iter().any(|parent| parent.gateway == *gateway && parent.conditions[0].is_true)
        };
        for (key, policy) in self.policies.iter() {
            let (Some(access), section) = (&policy.access, policy.target.rule()) else { continue };
            for route in routes_of(translation, key, policy).into_iter().filter(is_attached) {
                let scope = RouteScope {
                    route: format!("{}/{}", route.namespace, route.name),
                    kind: route.kind,
                    rule: section.and_then(|name| self.rule_position(&route, name)),
                    section: section.unwrap_or_default().to_owned(),
                };
                let mut scoped = AccessPolicy { route: Some(scope), ..AccessPolicy::clone(access) };
                if self.ungranted_authorizer(gateway, &route, access).is_some() {
                    // Another policy must not admit what this one denies.
                    scoped.rules = access
                        .rules
                        .iter()
                        .any(AccessRule::is_deny)
                        .then(AccessRule::deny_all)
                        .into_iter()
                        .collect();
                }
                policies.push(Arc::new(scoped));
            }
        }
        let of_filters = translation.external_auth.iter().filter(|(route, _)| is_attached(route));
        policies.into_iter().chain(of_filters.flat_map(|(_, policies)| policies.iter().cloned())).collect()
    }
}
