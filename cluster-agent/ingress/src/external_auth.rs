//! Turns the `ExternalAuth` filters of a route into AccessPolicies for its rules.
//!
//! Invariant: a rule whose filter cannot run gets a policy that admits nobody, so that no other spelling of its path does.

use sealane_route::access::{AccessPolicy, AccessRule, PolicyMode, RouteScope};
use sealane_route::compile::RouteCondition;
use sealane_route::object::{ObjectContent, RoutingObject, Target};
use std::borrow::Cow;
use std::sync::Arc;

/// No rule can have this name, so the filter's policy combines with no other.
const SECTION: &str = "filter ExternalAuth";

#[derive(Default)]
pub(crate) struct ExternalAuth {
    pub(crate) policies: Vec<Arc<AccessPolicy>>,
    /// The condition `ResolvedRefs` of the first authorizer that does not resolve.
    pub(crate) unresolved: Option<RouteCondition>,
}

/// The services and ports that the filters of a route's rules name.
pub(crate) fn authorizer_targets(route: &RoutingObject) -> impl Iterator<Item = (Target, u16)> {
    let authorizers = route.rules().iter().filter_map(|rule| rule.filters.external_auth.as_ref());
    authorizers.map(|authorizer| (authorizer.target(), authorizer.port))
}

/// The route without these filters, and what replaces them.
pub(crate) fn take_external_auth(
    route: &RoutingObject,
    resolve: impl Fn(&Target, u16) -> Result<(), RouteCondition>,
) -> (Cow<'_, RoutingObject>, ExternalAuth) {
    let (mut route, mut taken) = (Cow::Borrowed(route), ExternalAuth::default());
    if route.rules().iter().any(|rule| rule.filters.needs_authorizer)
        && let RoutingObject { meta, content: Ok(ObjectContent::Rules(rules)), .. } = route.to_mut()
    {
        for rule in rules.iter_mut().filter(|rule| rule.filters.needs_authorizer) {
            let mut authorizer = rule.filters.external_auth.take();
            if let Some(Err(condition)) = authorizer.as_ref().map(|it| resolve(&it.target(), it.port)) {
                rule.filters.error =
                    Some(format!("the filter ExternalAuth cannot run: {}", condition.message));
                taken.unresolved.get_or_insert(condition);
                authorizer = None;
            }
            rule.filters.needs_authorizer = false;
            let scope = RouteScope {
                route: rule.route.clone(),
                kind: meta.key.kind,
                rule: Some(rule.index),
                section: SECTION.to_owned(),
            };
            let rules = Vec::from_iter(
                authorizer.map(|it| AccessRule { authorizer: Some(it.into()), ..AccessRule::default() }),
            );
            let policy = AccessPolicy::new(format!("{SECTION} of {}", meta.key), PolicyMode::Enforce, rules);
            taken.policies.push(Arc::new(AccessPolicy { route: Some(scope), ..policy }));
        }
    }
    (route, taken)
}
