//! Applies a rule of a Gateway's route. Its client has dialled no service, so the TrafficPolicy and the metrics are the backend's.

use super::affinity::RequestAffinity;
use super::dispatch::OutboundDispatch;
use super::policy::RequestPolicy;
use super::route_decision::{RouteDecision, RouteParent, RouteScope};
use crate::config::snapshot::ConfigSnapshot;
use crate::config::snapshot::routing::PortRouting;
use crate::context::ProxyContext;
use crate::outbound::call::client_hash;
use crate::telemetry::requests::ServiceRequests;
use sealane_core::diagnostics::summary::ConnectionSide;
use sealane_core::name::ServiceKey;
use sealane_http::{FilterAction, LazyPlan, LocalResponse};
use sealane_route::filter::DialledOrigin;
use sealane_route::matcher::{MatchedRule, RouteMatcher};
use sealane_route::matches::RouteRequest;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

/// The metrics of a connection's first backend. Most connections use only one, and so need no lookup for each request.
#[derive(Default)]
pub(crate) struct BackendMetricsCache(OnceLock<Arc<ServiceRequests>>);

impl BackendMetricsCache {
    fn get(&self, context: &ProxyContext, backend: &ServiceKey) -> Arc<ServiceRequests> {
        let look_up = || context.metrics.requests.edges.service(ConnectionSide::Calling, backend);
        let first = self.0.get_or_init(look_up);
        if first.service == *backend { Arc::clone(first) } else { look_up() }
    }
}

/// The rule that a request to a Gateway has matched.
pub(crate) struct GatewayRule<'a> {
    pub(crate) snapshot: &'a ConfigSnapshot,
    pub(crate) table: &'a Arc<RouteMatcher>,
    pub(crate) matched: MatchedRule<'a>,
    pub(crate) dialled: DialledOrigin,
    /// The client's address, for affinity.
    pub(crate) client: IpAddr,
}

impl GatewayRule<'_> {
    /// Whether the rule's CORS filter answers the request, so that no backend gets it.
    pub(crate) fn answers_preflight(&self, request: &impl RouteRequest) -> bool {
        let cors = self.matched.rule.filters.cors.as_ref().filter(|_| request.method() == b"OPTIONS");
        cors.and_then(|cors| cors.decide(request)).is_some_and(|cors| cors.is_preflight)
    }

    fn begin(&self, plan: &mut LazyPlan, dispatch: &OutboundDispatch<'_>) -> RouteDecision {
        let mut decision = RouteDecision::new(plan, &dispatch.selector);
        decision.rule = Some((Arc::clone(self.table), self.matched.position));
        decision
    }

    /// Sends a policy's refusal with the rule's response headers, so that a browser shows it to a cross-origin script.
    pub(crate) fn refuse(
        &self,
        response: LocalResponse,
        request: &impl RouteRequest,
        plan: &mut LazyPlan,
        dispatch: &mut OutboundDispatch<'_>,
    ) -> FilterAction {
        let (mut decision, filters) = (self.begin(plan, dispatch), &self.matched.rule.filters);
        decision.plan_response_edits(filters, filters.cors.as_ref().and_then(|cors| cors.decide(request)));
        decision.response = Some(response);
        decision.commit(plan, dispatch)
    }

    /// Among several backends, the first with affinity. Its key also selects the backend, so that a client stays with a canary.
    fn sticky_backend(&self) -> Option<Arc<PortRouting>> {
        let backends = Some(&self.matched.rule.backends).filter(|backends| backends.len() > 1)?;
        let resolved = backends.iter().filter_map(|it| self.snapshot.resolve_backend(None, &it.backend).ok());
        resolved.filter_map(|to| to.port.routing.clone()).find(|routing| routing.affinity().is_some())
    }

    /// Runs the rule's filters, and picks its backend.
    pub(crate) fn apply(
        &self,
        request: &impl RouteRequest,
        plan: &mut LazyPlan,
        dispatch: &mut OutboundDispatch<'_>,
        metrics: &BackendMetricsCache,
    ) -> FilterAction {
        let (mut decision, rule, sticky) =
            (self.begin(plan, dispatch), self.matched.rule, self.sticky_backend());
        let address_hash = || client_hash(self.client, None);
        let shared_affinity =
            rule.session_persistence.as_deref().or(sticky.as_deref().and_then(PortRouting::affinity));
        if let Some(affinity) = shared_affinity {
            decision.affinity = RequestAffinity::of(affinity, request, address_hash);
        }
        let parent = RouteParent::Gateway(self.table.routes().kind);
        decision.apply_rule(
            &RouteScope { snapshot: self.snapshot, parent, dialled: self.dialled },
            self.matched,
            request,
        );
        if let Some(port) =
            decision.backend.as_ref().filter(|_| decision.response.is_none()).map(|to| &to.port)
        {
            let without_policy =
                || RequestPolicy::is_needed_by(rule).then(|| PortRouting::without_policy(port));
            if let Some(routing) = port.routing.clone().or_else(without_policy) {
                if let Some(own) = routing
                    .affinity()
                    .filter(|own| rule.session_persistence.is_none() && Some(*own) != shared_affinity)
                {
                    decision.affinity = RequestAffinity::of(own, request, address_hash);
                }
                decision.apply_policy(&routing, Some(rule));
            }
        }
        let action = decision.commit(plan, dispatch);
        let (selector, context) = (&mut dispatch.selector, dispatch.client.context);
        selector.backend_metrics = selector.backend.as_ref().map(|backend| metrics.get(context, backend));
        action
    }
}
