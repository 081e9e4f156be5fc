//! Finds the policies of routes that a request must satisfy, besides those of its Gateway.
//!
//! Invariant: no spelling of a path escapes a rule's policies. A backend may read `/Admin;x` as `/admin`, although the router does not.
//! So a request also gets the policies of every rule that would have won if its path had been read in such a way.

use crate::router::{ListenerRoutes, is_grpc};
use sealane_route::access::{AccessPolicy, AccessTable, PathPattern, RequestPath, RouteScope};
use sealane_route::kind::ObjectKind;
use sealane_route::matcher::{MatchedRule, RouteMatcher};
use sealane_route::matches::{PathMatch, RouteRequest, ValueMatch};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The AccessPolicies that a Gateway's proxies enforce.
#[derive(Debug, Default)]
pub struct GatewayAccess {
    /// Those of the Gateway itself.
    pub own: AccessTable,
    /// Those of routes. A request must pass each table that applies to it.
    routes: BTreeMap<RouteScope, AccessTable>,
}

impl GatewayAccess {
    /// Groups the policies that the agent has sent by their scope.
    #[must_use]
    pub fn new(all: &AccessTable) -> Self {
        let mut grouped = BTreeMap::<Option<&RouteScope>, Vec<Arc<AccessPolicy>>>::new();
        for policy in all.policies() {
            grouped.entry(policy.route.as_ref()).or_default().push(Arc::clone(policy));
        }
        let own = grouped.remove(&None).into_iter().flatten().collect();
        let routes = grouped
            .into_iter()
            .filter_map(|(scope, policies)| Some((scope?.clone(), policies.into_iter().collect())));
        GatewayAccess { own, routes: routes.collect() }
    }

    /// Whether neither the Gateway nor a route has a policy.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.own.is_empty() && self.routes.is_empty()
    }

    /// The tables of all routes, with their scopes.
    pub fn route_tables(&self) -> impl Iterator<Item = (&RouteScope, &AccessTable)> {
        self.routes.iter()
    }

    /// The tables of a route's rule: that of the whole route first.
    pub fn rule_tables<'a>(
        &'a self,
        kind: ObjectKind,
        route: &str,
        rule: usize,
    ) -> impl Iterator<Item = &'a AccessTable> {
        let first = RouteScope { route: route.to_owned(), kind, rule: None, section: String::new() };
        let of_route = self
            .routes
            .range(first..)
            .take_while(move |(scope, _)| scope.route == route && scope.kind == kind);
        of_route.filter(move |(scope, _)| scope.rule.is_none_or(|own| own == rule)).map(|(_, table)| table)
    }
}

/// One match of a rule that has an AccessPolicy or a TrafficPolicy.
#[derive(Debug)]
pub struct ProtectedMatch {
    /// The table that has the rule.
    pub table: Arc<RouteMatcher>,
    rank: usize,
    /// `None` if the match has no fixed path.
    spellings: Option<PathPattern>,
}

impl ProtectedMatch {
    /// The rule.
    #[must_use]
    pub fn matched(&self) -> MatchedRule<'_> {
        self.table.at_rank(self.rank)
    }

    fn may_match(&self, request: &impl RouteRequest, path: &RequestPath<'_>) -> bool {
        let conditions = self.matched().matched;
        // Servers run the handler of GET for HEAD too.
        let is_method =
            |own: &String| own.as_bytes() == request.method() || own == "GET" && request.method() == b"HEAD";
        let may_be_path = match (&self.spellings, &conditions.path) {
            (Some(spellings), _) => spellings.may_match(path),
            (None, PathMatch::Grpc { service: None, .. }) => false,
            (None, PathMatch::Value(ValueMatch::Regex(pattern))) => {
                let reading = path.tolerant_reading();
                [request.path(), reading, &[reading, b"/"].concat()]
                    .iter()
                    .any(|path| pattern.may_match_in_any_case(path))
            }
            (None, expression) => {
                expression.matches(request.path()) || expression.matches(path.tolerant_reading())
            }
        };
        may_be_path
            && conditions.method.as_ref().is_none_or(is_method)
            && conditions.check_named(request).is_ok()
    }
}

/// The protected matches of one host name, table by table, in the order of precedence.
#[derive(Debug, Default)]
pub struct ProtectedRules(Vec<(Arc<RouteMatcher>, Vec<ProtectedMatch>)>);

impl ProtectedRules {
    /// Finds the rules of a host name that have policies.
    #[must_use]
    pub fn new(access: &GatewayAccess, listener: &ListenerRoutes, host: &str) -> Self {
        let protected_matches = |table: &Arc<RouteMatcher>| {
            let is_protected = |found: &MatchedRule<'_>| {
                !found.rule.policies.is_empty()
                    || access
                        .rule_tables(table.routes().kind, &found.rule.route, found.rule.index)
                        .next()
                        .is_some()
            };
            let protected = table.by_precedence().filter(is_protected).map(|found| ProtectedMatch {
                table: Arc::clone(table),
                rank: found.rank,
                spellings: PathPattern::of_route(&found.matched.path),
            });
            (Arc::clone(table), protected.collect())
        };
        ProtectedRules(listener.tables(host).map(protected_matches).collect())
    }

    /// The protected rules whose policies apply to a request that has matched this rule.
    #[must_use]
    pub fn applying(
        &self,
        table: &Arc<RouteMatcher>,
        found: MatchedRule<'_>,
        request: &impl RouteRequest,
    ) -> Vec<&ProtectedMatch> {
        let (path, mut applying) = (RequestPath::new(request.path()), Vec::new());
        // Rules below the winner count too if it may have won by accident: `.*\.css` matches `/admin;.css`.
        let is_certain = match &found.matched.path {
            PathMatch::Value(ValueMatch::Regex(pattern)) => {
                !request.path().iter().any(|byte| b";%".contains(byte))
                    || pattern.may_match_in_any_case(path.tolerant_reading())
            }
            PathMatch::Grpc { .. } => is_grpc(request),
            _ => true,
        };
        for (own_table, matches) in &self.0 {
            let is_own = Arc::ptr_eq(own_table, table);
            let candidates =
                matches.iter().take_while(|own| !(is_own && is_certain) || own.rank <= found.rank);
            applying.extend(
                candidates.filter(|own| is_own && own.rank == found.rank || own.may_match(request, &path)),
            );
            if is_own && is_certain {
                break;
            }
        }
        applying
    }
}

#[cfg(test)]
mod tests;
