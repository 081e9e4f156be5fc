//! The policies that apply to one client's requests for one host.

use crate::authz::rate_limit::RateLimit;
use crate::config::snapshot::ConfigSnapshot;
use crate::context::ProxyContext;
use crate::enforce::{CallerPolicy, ProtectedHeaders};
use sealane_ingress::route_policies::{GatewayAccess, ProtectedRules};
use sealane_ingress::router::Router;
use sealane_route::access::{AccessTable, OutsideClient, PolicyMode};
use sealane_route::kind::ObjectKind;
use sealane_route::matcher::{MatchedRule, RouteMatcher};
use sealane_route::rule_policy::RulePolicy;
use sealane_runtime::acceptor;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use tokio::time::Instant;

/// Names a route's rule across changes of the configuration.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RuleId {
    kind: ObjectKind,
    route: String,
    index: usize,
}

impl RuleId {
    pub(crate) fn new(table: &RouteMatcher, matched: MatchedRule<'_>) -> Self {
        RuleId { kind: table.routes().kind, route: matched.rule.route.clone(), index: matched.rule.index }
    }
}

/// What applies to one address and one host under one configuration.
pub(crate) struct PolicySelection {
    pub(super) address: IpAddr,
    pub(super) client: OutsideClient,
    port: u16,
    /// The IPv4 address or the IPv6 /64.
    pub(super) source: Arc<str>,
    access_version: u64,
    router: Weak<Router>,
    access: GatewayAccess,
    /// The policies of the Gateway itself.
    pub(crate) gateway: Arc<CallerPolicy>,
    /// The host's rules that have policies of their own.
    pub(crate) protected_rules: ProtectedRules,
    /// The headers that the policies of each namespace's routes set. Its other routes may lead to the same backend.
    namespace_headers: BTreeMap<String, ProtectedHeaders>,
}

pub(super) fn gateway_rate_limit(snapshot: &ConfigSnapshot) -> Option<&Arc<RateLimit>> {
    snapshot.ingress.as_ref()?.rate_limit.as_ref()
}

fn namespace_of(route: &str) -> &str {
    route.split('/').next().unwrap_or_default()
}

fn namespace_headers(access: &GatewayAccess) -> BTreeMap<String, ProtectedHeaders> {
    let mut tables = BTreeMap::<&str, Vec<&AccessTable>>::new();
    for (scope, table) in access.route_tables() {
        tables.entry(namespace_of(&scope.route)).or_insert_with(|| vec![&access.own]).push(table);
    }
    let headers =
        |(namespace, tables): (&str, _)| Some((namespace.to_owned(), ProtectedHeaders::of_gateway(tables)?));
    tables.into_iter().filter_map(headers).collect()
}

fn caller_policy(table: &AccessTable, client: &OutsideClient, port: u16) -> CallerPolicy {
    let rules = table.outside_request_rules(client, port);
    CallerPolicy {
        // What refuses a preflight refuses the client as such, and so its tunnels too.
        connection_denials: rules.as_ref().map(|rules| rules.decide_preflight().denied).unwrap_or_default(),
        accepts_only_http: table.mode() == Some(PolicyMode::Enforce),
        rules,
        ..CallerPolicy::default()
    }
}

impl PolicySelection {
    pub(super) fn new(
        context: &ProxyContext,
        snapshot: &ConfigSnapshot,
        address: IpAddr,
        host: &str,
        port: u16,
    ) -> Self {
        let client = OutsideClient { address: Some(address), host: host.to_owned() };
        let access = GatewayAccess::new(&snapshot.own_access.table());
        let mut gateway = caller_policy(&access.own, &client, port);
        gateway.protected_headers = ProtectedHeaders::of_gateway([&access.own]);
        gateway.limiter = gateway_rate_limit(snapshot)
            .map(|limit| context.rate_limiters.of_gateway(limit, Instant::now().into_std()));
        gateway.accepts_only_http |= gateway.limiter.is_some();
        let router = snapshot.ingress.as_ref().map(|ingress| &ingress.router);
        let has_protected_rules =
            |router: &&Arc<Router>| router.has_policies() || access.route_tables().next().is_some();
        let listener = router.filter(has_protected_rules).and_then(|router| router.listener(port, host));
        PolicySelection {
            address,
            client,
            port,
            source: acceptor::source(address).to_string().into(),
            access_version: snapshot.access_version,
            router: router.map(Arc::downgrade).unwrap_or_default(),
            gateway: Arc::new(gateway),
            protected_rules: listener
                .map(|routes| ProtectedRules::new(&access, routes, host))
                .unwrap_or_default(),
            namespace_headers: namespace_headers(&access),
            access,
        }
    }

    pub(super) fn is_current(&self, snapshot: &ConfigSnapshot) -> bool {
        self.access_version == snapshot.access_version
            && self.gateway.limiter.as_ref().map(|limiter| &limiter.limit) == gateway_rate_limit(snapshot)
            && snapshot
                .ingress
                .as_ref()
                .is_some_and(|ingress| Arc::as_ptr(&ingress.router) == self.router.as_ptr())
    }

    /// The headers that a client cannot send to a route, given as namespace/name.
    pub(crate) fn protected_headers(&self, route: &str) -> Option<&ProtectedHeaders> {
        self.namespace_headers.get(namespace_of(route))
    }

    /// The AccessPolicies of these rules and their routes. A request must pass each.
    pub(crate) fn route_policies(&self, rules: &[RuleId]) -> Vec<Arc<CallerPolicy>> {
        let mut tables: Vec<(&RuleId, &AccessTable)> = Vec::new();
        for rule in rules {
            for table in self.access.rule_tables(rule.kind, &rule.route, rule.index) {
                if !tables.iter().any(|(_, known)| std::ptr::eq(*known, table)) {
                    tables.push((rule, table));
                }
            }
        }
        let policy = |(rule, table): (&RuleId, _)| CallerPolicy {
            protected_headers: self.protected_headers(&rule.route).cloned(),
            ..caller_policy(table, &self.client, self.port)
        };
        tables.into_iter().map(policy).map(Arc::new).collect()
    }

    /// The rate limit of a route's TrafficPolicy.
    pub(crate) fn rate_limit(context: &ProxyContext, policy: &RulePolicy) -> Option<Arc<CallerPolicy>> {
        let rates = policy.rate_limit?;
        let limit = Arc::new(RateLimit {
            policy: policy.name.clone(),
            requests_per_second: rates.requests_per_second.unwrap_or(0),
            per_caller: rates.per_caller.unwrap_or(0),
        });
        let limiter = Some(context.rate_limiters.of_gateway(&limit, Instant::now().into_std()));
        Some(Arc::new(CallerPolicy { limiter, ..CallerPolicy::default() }))
    }
}
