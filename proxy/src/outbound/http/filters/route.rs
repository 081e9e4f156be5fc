//! The filter that applies a port's routes and TrafficPolicy to a request: its rule, backend, edits and injected error.

use crate::config::snapshot::ConfigSnapshot;
use crate::config::snapshot::routing::PortRouting;
use crate::outbound::call::client_draw;
use crate::outbound::http::HttpClient;
use crate::outbound::http::affinity::RequestAffinity;
use crate::outbound::http::dispatch::OutboundDispatch;
use crate::outbound::http::mirror::start_mirror;
use crate::outbound::http::policy::RequestPolicy;
use crate::outbound::http::selector::RequestBackend;
use http::StatusCode;
use sealane_core::name::ServiceKey;
use sealane_http::{
    FilterAction, FilterContext, FilterStage, HeaderEdit, LazyPlan, LocalResponse, ProxyError,
    ProxyErrorKind, RequestFilter, RequestPlan,
};
use sealane_route::filter::{CorsDecision, DialledOrigin, Filters, HeaderModifier, Redirect};
use sealane_route::kind::ObjectKind;
use sealane_route::matcher::MatchedRule;
use sealane_route::matches::RouteRequest;
use sealane_route::policy::{GRPC_UNAVAILABLE, grpc_code};
use sealane_route::table::{ActivePolicy, Backend, Rule};
use std::sync::Arc;
use std::task::{Context, Poll};

pub(super) struct RouteFilter;

impl<'a> RequestFilter<OutboundDispatch<'a>> for RouteFilter {
    const STAGE: FilterStage = FilterStage::Route;

    fn poll_request(
        &mut self,
        context: &mut FilterContext<'_, impl RouteRequest, OutboundDispatch<'a>>,
        _: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        let OutboundDispatch { client, snapshot, selector, recorder, .. } = &mut *context.dispatch;
        let (Some(snapshot), Some(routing)) = (snapshot.take(), selector.routing()) else {
            return Poll::Ready(FilterAction::Continue);
        };
        let plan = std::mem::take(context.plan);
        let decision = decide(&snapshot, client, routing, context.request, plan, selector.pinning_hash);
        *context.plan = decision.plan;
        recorder.rule = decision.rule.and_then(|at| Some((routing.matcher.clone()?, at)));
        recorder.is_redirect_loop = decision.is_redirect_loop;
        selector.policy = decision.policy;
        selector.set_backend(decision.backend, decision.affinity);
        if let Some(response) = decision.response {
            selector.backend = selector.backend.take().or(decision.missing_backend);
            return Poll::Ready(FilterAction::Respond(response));
        }
        for mirror in decision.mirrors.into_iter().filter_map(|backend| start_mirror(client, backend)) {
            context.plan.edit().mirrors.push(mirror);
        }
        Poll::Ready(FilterAction::Continue)
    }
}

/// What happens to one request.
#[derive(Default)]
struct RouteDecision {
    plan: LazyPlan,
    /// The proxy's own response; `None` if the request is forwarded.
    response: Option<LocalResponse>,
    /// Whether that response redirects the client to the same request.
    is_redirect_loop: bool,
    /// The position of the rule that matched.
    rule: Option<usize>,
    /// The rule's backend; `None` if the request goes to the service that was dialled.
    backend: Option<RequestBackend>,
    /// The rule's backend, if it does not exist.
    missing_backend: Option<ServiceKey>,
    /// The mirrors that get this request; `None` for one that is invalid.
    mirrors: Vec<Option<RequestBackend>>,
    affinity: RequestAffinity,
    /// Selects the backend for a client that authenticates its connection.
    pinning_hash: Option<u64>,
    /// The timeouts, retries and waits; `None` if there are none.
    policy: Option<Box<RequestPolicy>>,
}

/// Decides about one request. `plan` has the edits of earlier filters.
fn decide(
    snapshot: &ConfigSnapshot,
    client: &HttpClient<'_>,
    routing: &Arc<PortRouting>,
    request: &impl RouteRequest,
    plan: LazyPlan,
    pinning_hash: Option<u64>,
) -> RouteDecision {
    let affinity = routing.service.policy.as_ref().and_then(|policy| policy.spec.affinity.as_ref());
    let affinity = affinity.map(|affinity| RequestAffinity::of(affinity, request, || client.address_hash()));
    let mut decision = RouteDecision {
        plan,
        pinning_hash,
        affinity: affinity.unwrap_or_default(),
        ..RouteDecision::default()
    };
    let matched = match routing.matcher.as_ref().map(|matcher| matcher.find(request)) {
        Some(None) => {
            decision.reject(no_route_error(&client.service, routing).for_request(request));
            return decision;
        }
        matched => matched.flatten(),
    };
    if let Some(matched) = matched {
        decision.apply_rule(snapshot, routing, matched, request);
    }
    if !decision.is_answered() {
        let rule = matched.map(|matched| matched.rule);
        decision.policy = RequestPolicy::new(routing, rule);
        routing.request_policy().into_iter().for_each(|policy| decision.inject_error(policy, rule));
    }
    decision
}

/// The error for a request that no rule matches. It names the port's route, if there is only one.
fn no_route_error(service: &ServiceKey, routing: &PortRouting) -> ProxyError {
    let error =
        ProxyError::new(ProxyErrorKind::NoRoute, &format!("no rule of the routes of {service} matches"));
    let Some(routes) = routing.matcher.as_ref().map(|matcher| matcher.routes()) else { return error };
    match &routes.rules[..] {
        [first, rest @ ..] if rest.iter().all(|rule| rule.route == first.route) => {
            error.caused_by(routes.kind.as_str(), &first.route)
        }
        _ => error,
    }
}

fn header_edits(modifier: &HeaderModifier) -> impl Iterator<Item = HeaderEdit> {
    let set = modifier.set.iter().map(|header| HeaderEdit::set(header.name.clone(), header.value.as_bytes()));
    let add = modifier.add.iter().map(|header| HeaderEdit::add(header.name.clone(), header.value.as_bytes()));
    modifier.remove.iter().cloned().map(HeaderEdit::remove).chain(set).chain(add)
}

impl RouteDecision {
    fn plan(&mut self) -> &mut RequestPlan {
        self.plan.edit()
    }

    fn is_answered(&self) -> bool {
        self.response.is_some()
    }

    fn reject(&mut self, error: ProxyError) {
        self.response = Some(LocalResponse::Error(error));
    }

    fn apply_rule(
        &mut self,
        snapshot: &ConfigSnapshot,
        routing: &PortRouting,
        matched: MatchedRule<'_>,
        request: &impl RouteRequest,
    ) {
        let rule = matched.rule;
        self.rule = Some(matched.position);
        self.apply_filters(snapshot, routing, matched, &rule.filters, request);
        if self.is_answered() {
            return;
        }
        if self.pinning_hash.is_some() && self.affinity.session.is_some() && self.affinity.key().is_none() {
            // A new session's random hash would change the backend during an authentication.
            self.affinity.hash = self.pinning_hash;
        }
        let hash = self.affinity.hash.or(self.pinning_hash);
        match snapshot.pick_backend(routing, rule, client_draw(hash, 0)) {
            Ok((at, backend)) => {
                let needs_reference = rule.retry.is_some() || self.pinning_hash.is_some();
                let reference = needs_reference.then(|| Box::new(rule.backends[at].backend.clone()));
                self.backend =
                    RequestBackend::new(backend).map(|backend| RequestBackend { reference, ..backend });
                self.apply_filters(snapshot, routing, matched, &rule.backends[at].filters, request);
            }
            Err(error) => {
                self.missing_backend = error.missing_service().cloned();
                self.reject(ProxyError::new(ProxyErrorKind::InvalidRoute, &error.to_string()));
            }
        }
    }

    fn apply_filters(
        &mut self,
        snapshot: &ConfigSnapshot,
        routing: &PortRouting,
        MatchedRule { rule, matched, .. }: MatchedRule<'_>,
        filters: &Filters<Backend>,
        request: &impl RouteRequest,
    ) {
        let cors = filters.cors.as_ref().and_then(|cors| cors.decide(request));
        let is_preflight = cors.as_ref().is_some_and(|cors| cors.is_preflight);
        self.plan_response_edits(filters, cors);
        if let Some(error) = &filters.error {
            let details = format!("route {}: {error}", rule.route);
            return self.reject(ProxyError::new(ProxyErrorKind::InvalidRoute, &details));
        }
        if let Some(modifier) = &filters.request_headers {
            self.plan().request_edits.extend(header_edits(modifier));
        }
        if is_preflight {
            self.response = Some(LocalResponse::Empty(StatusCode::NO_CONTENT));
            return;
        }
        if let Some(redirect) = &filters.redirect {
            let status = redirect.status_code.and_then(|code| StatusCode::from_u16(code).ok());
            let dialled = DialledOrigin { scheme: "http", port: routing.port };
            let location = redirect.location(&matched.path, request, dialled);
            // Clients follow the other statuses with GET, which may match another rule.
            let keeps_method = request.method() == b"GET" || matches!(redirect.status_code, Some(307 | 308));
            let unchanged =
                Redirect { scheme: None, hostname: None, port: None, path: None, status_code: None };
            self.is_redirect_loop =
                keeps_method && location == unchanged.location(&matched.path, request, dialled);
            self.plan().response_edits.push(HeaderEdit::set("Location", location));
            self.response = Some(LocalResponse::Empty(status.unwrap_or(StatusCode::FOUND)));
        }
        if let Some(rewrite) = &filters.rewrite {
            let plan = self.plan();
            plan.host = rewrite.hostname.clone().or(plan.host.take());
            plan.target =
                rewrite.path.as_ref().map(|path| path.apply(&matched.path, request)).or(plan.target.take());
        }
        for mirror in
            filters.mirrors.iter().filter(|mirror| rand::random_range(0..1_000_000) < mirror.per_million)
        {
            self.mirrors
                .push(snapshot.resolve_backend(routing, &mirror.backend).ok().and_then(RequestBackend::new));
        }
    }

    fn plan_response_edits(&mut self, filters: &Filters<Backend>, cors: Option<CorsDecision>) {
        if cors.is_some() {
            // The application's own headers must not allow an origin, or credentials, that the filter does not allow.
            let names = ["Access-Control-Allow-Origin", "Access-Control-Allow-Credentials"];
            self.plan().response_edits.extend(names.map(HeaderEdit::remove));
        }
        if let Some(modifier) = &filters.response_headers {
            self.plan().response_edits.extend(header_edits(modifier));
        }
        if let Some(cors) = cors {
            let edits = &mut self.plan().response_edits;
            edits.extend(cors.headers.into_iter().map(|(name, value)| HeaderEdit::set(name, value)));
            if cors.exposes_each_header {
                edits.push(HeaderEdit::set_to_header_names("Access-Control-Expose-Headers"));
            }
        }
        if filters.cors.is_some() {
            // A request without `Origin` needs it too, or a cache would reuse its response for cross-origin requests.
            self.plan().response_edits.push(HeaderEdit::add("Vary", "Origin"));
        }
    }

    fn inject_error(&mut self, policy: &ActivePolicy, rule: Option<&Rule<Backend>>) {
        let abort = policy
            .spec
            .faults_for(rule.and_then(|rule| rule.name.as_deref()))
            .and_then(|faults| faults.abort.as_ref());
        if let Some(abort) = abort.filter(|abort| rand::random_range(0..100) < abort.percent) {
            let status = StatusCode::from_u16(abort.status).unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
            let grpc_status = abort.grpc_code.as_deref().and_then(grpc_code).unwrap_or(GRPC_UNAVAILABLE);
            let details = format!("TrafficPolicy {} injected this error", policy.name);
            let error = ProxyError::new(ProxyErrorKind::Injected(status, grpc_status), &details);
            self.reject(error.caused_by(ObjectKind::TrafficPolicy.as_str(), &policy.name));
        }
    }
}
