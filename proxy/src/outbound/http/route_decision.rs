//! What a rule and a TrafficPolicy do to one request, in a sidecar and in an ingress: its backend, edits and injected error.

use super::affinity::RequestAffinity;
use super::dispatch::OutboundDispatch;
use super::mirror::start_mirror;
use super::policy::RequestPolicy;
use super::selector::{RequestBackend, ServiceSelector};
use crate::config::app_protocol::RequestProtocol;
use crate::config::snapshot::destination::ResolvedDestination;
use crate::config::snapshot::routing::PortRouting;
use crate::config::snapshot::{ConfigSnapshot, DrawPurpose};
use crate::outbound::call::client_draw;
use http::StatusCode;
use sealane_core::name::ServiceKey;
use sealane_http::{
    FilterAction, HeaderEdit, LazyPlan, LocalResponse, ProxyError, ProxyErrorKind, RequestPlan,
    UpstreamProtocol,
};
use sealane_route::filter::{CorsDecision, DialledOrigin, Filters, HeaderModifier, Redirect};
use sealane_route::kind::ObjectKind;
use sealane_route::matcher::{MatchedRule, RouteMatcher};
use sealane_route::matches::{RouteRequest, without_query_parameters};
use sealane_route::policy::{GRPC_UNAVAILABLE, grpc_code};
use sealane_route::table::{ActivePolicy, Backend, Rule};
use std::sync::Arc;

/// What a route is attached to.
#[derive(Clone, Copy)]
pub(super) enum RouteParent<'a> {
    /// A port of a Service or an import.
    Port(&'a PortRouting),
    /// A Gateway, with the kind of the route.
    Gateway(ObjectKind),
}

/// Where a rule applies.
pub(super) struct RouteScope<'a> {
    pub(super) snapshot: &'a ConfigSnapshot,
    pub(super) parent: RouteParent<'a>,
    pub(super) dialled: DialledOrigin,
}

impl RouteScope<'_> {
    fn routing(&self) -> Option<&PortRouting> {
        match self.parent {
            RouteParent::Port(routing) => Some(routing),
            RouteParent::Gateway(_) => None,
        }
    }

    /// A backend with its HTTP version. Inside the mesh, clients know which one their servers speak.
    fn backend(
        &self,
        resolved: ResolvedDestination<'_>,
        request: &impl RouteRequest,
    ) -> Option<RequestBackend> {
        let declares_http2 = resolved.port.request_protocol != RequestProtocol::Http1;
        let protocol = match self.parent {
            RouteParent::Port(_) => UpstreamProtocol::AsClient,
            RouteParent::Gateway(kind) if kind != ObjectKind::GrpcRoute && !declares_http2 => {
                UpstreamProtocol::Http1
            }
            // An upgrade stays HTTP/1, and ALPN must agree with that.
            RouteParent::Gateway(_)
                if resolved.port.backend_tls.is_some() && request.header("upgrade").is_some() =>
            {
                UpstreamProtocol::Http1
            }
            RouteParent::Gateway(_) => UpstreamProtocol::Http2,
        };
        RequestBackend::new(resolved).map(|backend| RequestBackend { protocol, ..backend })
    }
}

/// What happens to one request.
#[derive(Default)]
pub(super) struct RouteDecision {
    plan: LazyPlan,
    /// The proxy's own response; `None` if the request is forwarded.
    pub(super) response: Option<LocalResponse>,
    /// Whether that response redirects the client to the same request.
    is_redirect_loop: bool,
    /// The rules, and the position of the one that matched.
    pub(super) rule: Option<(Arc<RouteMatcher>, usize)>,
    /// The rule's backend; `None` if the request goes to the service that was dialled.
    pub(super) backend: Option<RequestBackend>,
    /// The rule's backend, if it does not exist.
    missing_backend: Option<ServiceKey>,
    /// The mirrors that get this request; `None` for one that is invalid.
    mirrors: Vec<Option<RequestBackend>>,
    pub(super) affinity: RequestAffinity,
    /// Selects the backend for a client that authenticates its connection.
    pinning_hash: Option<u64>,
    /// The timeouts, retries and waits; `None` if there are none.
    policy: Option<Box<RequestPolicy>>,
}

fn header_edits(modifier: &HeaderModifier) -> impl Iterator<Item = HeaderEdit> {
    let set = modifier.set.iter().map(|header| HeaderEdit::set(header.name.clone(), header.value.as_bytes()));
    let add = modifier.add.iter().map(|header| HeaderEdit::add(header.name.clone(), header.value.as_bytes()));
    modifier.remove.iter().cloned().map(HeaderEdit::remove).chain(set).chain(add)
}

impl RouteDecision {
    /// Takes the plan, which has the edits of earlier filters.
    pub(super) fn new(plan: &mut LazyPlan, selector: &ServiceSelector<'_>) -> Self {
        RouteDecision {
            plan: std::mem::take(plan),
            pinning_hash: selector.pinning_hash,
            ..RouteDecision::default()
        }
    }

    /// Hands the decision to the plan, the selector and the recorder, and starts the mirrors.
    pub(super) fn commit(self, plan: &mut LazyPlan, dispatch: &mut OutboundDispatch<'_>) -> FilterAction {
        let OutboundDispatch { client, selector, recorder, .. } = dispatch;
        *plan = self.plan;
        recorder.rule = self.rule;
        recorder.is_redirect_loop = self.is_redirect_loop;
        selector.policy = self.policy;
        selector.set_backend(self.backend, self.affinity);
        if let Some(response) = self.response {
            selector.backend = selector.backend.take().or(self.missing_backend);
            return FilterAction::Respond(response);
        }
        let address = selector.client_address;
        for mirror in self.mirrors.into_iter().filter_map(|backend| start_mirror(client, address, backend)) {
            plan.edit().mirrors.push(mirror);
        }
        FilterAction::Continue
    }

    /// Adds timeouts, retries and faults to a request that is forwarded.
    pub(super) fn apply_policy(&mut self, routing: &Arc<PortRouting>, rule: Option<&Rule<Backend>>) {
        if !self.is_answered() {
            self.policy = RequestPolicy::new(routing, rule);
            routing.request_policy().into_iter().for_each(|policy| self.inject_error(policy, rule));
        }
    }

    fn plan(&mut self) -> &mut RequestPlan {
        self.plan.edit()
    }

    fn is_answered(&self) -> bool {
        self.response.is_some()
    }

    pub(super) fn reject(&mut self, error: ProxyError) {
        self.response = Some(LocalResponse::Error(error));
    }

    pub(super) fn apply_rule(
        &mut self,
        scope: &RouteScope<'_>,
        matched: MatchedRule<'_>,
        request: &impl RouteRequest,
    ) {
        let rule = matched.rule;
        self.apply_filters(scope, matched, &rule.filters, request);
        if self.is_answered() {
            return;
        }
        if self.pinning_hash.is_some() && self.affinity.session.is_some() && self.affinity.key().is_none() {
            // A new session's random hash would change the backend during an authentication.
            self.affinity.hash = self.pinning_hash;
        }
        let hash = self.affinity.hash.or(self.pinning_hash);
        match scope.snapshot.pick_backend(scope.routing(), rule, client_draw(hash, DrawPurpose::Backend)) {
            Ok((at, backend)) => {
                let needs_reference = rule.retry.is_some() || self.pinning_hash.is_some();
                let reference = needs_reference.then(|| Box::new(rule.backends[at].backend.clone()));
                self.backend =
                    scope.backend(backend, request).map(|backend| RequestBackend { reference, ..backend });
                self.apply_filters(scope, matched, &rule.backends[at].filters, request);
            }
            Err(error) => {
                self.missing_backend = error.missing_service().cloned();
                self.reject(ProxyError::new(ProxyErrorKind::InvalidRoute, &error.to_string()));
            }
        }
    }

    fn apply_filters(
        &mut self,
        scope: &RouteScope<'_>,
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
            let location = redirect.location(&matched.path, request, scope.dialled);
            // Clients follow the other statuses with GET, which may match another rule.
            let keeps_method = request.method() == b"GET" || matches!(redirect.status_code, Some(307 | 308));
            let unchanged =
                Redirect { scheme: None, hostname: None, port: None, path: None, status_code: None };
            self.is_redirect_loop =
                keeps_method && location == unchanged.location(&matched.path, request, scope.dialled);
            self.plan().response_edits.push(HeaderEdit::set("Location", location));
            self.response = Some(LocalResponse::Empty(status.unwrap_or(StatusCode::FOUND)));
        }
        if let Some(rewrite) = &filters.rewrite {
            let plan = self.plan();
            plan.host = rewrite.hostname.clone().or(plan.host.take());
            if let Some(target) = rewrite.path.as_ref().map(|path| path.apply(&matched.path, request)) {
                let removed = &plan.removed_parameters;
                plan.target = Some(if removed.is_empty() {
                    target
                } else {
                    without_query_parameters(&target, removed)
                });
            }
        }
        for mirror in
            filters.mirrors.iter().filter(|mirror| rand::random_range(0..1_000_000) < mirror.per_million)
        {
            let resolved = scope.snapshot.resolve_backend(scope.routing(), &mirror.backend).ok();
            self.mirrors.push(resolved.and_then(|resolved| scope.backend(resolved, request)));
        }
    }

    pub(super) fn plan_response_edits(&mut self, filters: &Filters<Backend>, cors: Option<CorsDecision>) {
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
