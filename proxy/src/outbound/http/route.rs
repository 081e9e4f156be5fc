//! Applies the routes and the TrafficPolicy of a port to one request: its rule, backend, filters and injected error.

use super::policy::RequestPolicy;
use crate::balance::picker::stable_hash;
use crate::config::snapshot::destination::ResolvedDestination;
use crate::config::snapshot::routing::PortRouting;
use crate::config::snapshot::{ConfigSnapshot, OutboundPort};
use crate::outbound::call::client_draw;
use http::StatusCode;
use sealane_core::model::service::SessionAffinity;
use sealane_core::name::ServiceKey;
use sealane_http::{HeaderEdit, LocalResponse, ProxyError, ProxyErrorKind, RequestPlan};
use sealane_route::filter::{Filters, HeaderModifier};
use sealane_route::matcher::MatchedRule;
use sealane_route::matches::RouteRequest;
use sealane_route::policy::{Affinity, grpc_code};
use sealane_route::table::{ActivePolicy, Backend, Rule};
use std::sync::Arc;

/// The gRPC status `UNAVAILABLE`.
const GRPC_UNAVAILABLE: u8 = 14;

/// The backend or a mirror of a request.
pub(super) struct RequestBackend {
    pub(super) service: ServiceKey,
    pub(super) port: Arc<OutboundPort>,
    pub(super) affinity: SessionAffinity,
}

impl RequestBackend {
    fn new(resolved: ResolvedDestination<'_>) -> Option<Self> {
        let ResolvedDestination { service, port, affinity } = resolved;
        Some(RequestBackend { service: service?.clone(), port, affinity })
    }
}

/// What happens to one request.
#[derive(Default)]
pub(super) struct RouteDecision {
    /// The edits, or the proxy's own response; `None` if the request passes unchanged.
    pub(super) plan: Option<Box<RequestPlan>>,
    /// The position of the rule that matched.
    pub(super) rule: Option<usize>,
    /// The rule's backend; `None` if the request goes to the service that was dialled.
    pub(super) backend: Option<RequestBackend>,
    /// The mirrors that get this request; `None` for one that is invalid.
    pub(super) mirrors: Vec<Option<RequestBackend>>,
    /// The request's hash, with the policy's affinity.
    pub(super) affinity_hash: Option<u64>,
    /// The timeouts, retries and waits; `None` if there are none.
    pub(super) policy: Option<Box<RequestPolicy>>,
}

/// Decides about one request. `client_hash` is the hash of the client's address.
pub(super) fn decide(
    snapshot: &ConfigSnapshot,
    (service, routing): (&ServiceKey, &Arc<PortRouting>),
    request: &impl RouteRequest,
    client_hash: impl Fn() -> u64,
) -> RouteDecision {
    let affinity = routing.service.policy.as_ref().and_then(|policy| policy.spec.affinity.as_ref());
    let affinity_hash = affinity.and_then(|affinity| affinity_hash(affinity, request, client_hash));
    let mut decision = RouteDecision { affinity_hash, ..RouteDecision::default() };
    let matched = match routing.matcher.as_ref().map(|matcher| matcher.find(request)) {
        Some(None) => {
            decision.reject(ProxyErrorKind::NoRoute, &format!("no rule of the routes of {service} matches"));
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
    if decision.is_answered() {
        decision.mirrors.clear();
    }
    decision
}

/// The hash of a request's affinity key; `None` if it has none.
fn affinity_hash(
    affinity: &Affinity,
    request: &impl RouteRequest,
    client_hash: impl Fn() -> u64,
) -> Option<u64> {
    match (&affinity.cookie, &affinity.header) {
        (Some(name), _) => request.header("cookie")?.split(|byte| *byte == b';').find_map(|pair| {
            pair.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"=").map(stable_hash)
        }),
        (None, Some(name)) => request.header(name).map(|value| stable_hash(&value)),
        (None, None) => Some(client_hash()),
    }
}

fn header_edits(modifier: &HeaderModifier) -> impl Iterator<Item = HeaderEdit> {
    let set = modifier.set.iter().map(|header| HeaderEdit::set(header.name.clone(), header.value.as_bytes()));
    let add = modifier.add.iter().map(|header| HeaderEdit::add(header.name.clone(), header.value.as_bytes()));
    modifier.remove.iter().cloned().map(HeaderEdit::remove).chain(set).chain(add)
}

impl RouteDecision {
    fn plan(&mut self) -> &mut RequestPlan {
        self.plan.get_or_insert_default()
    }

    fn is_answered(&self) -> bool {
        self.plan.as_ref().is_some_and(|plan| plan.response.is_some())
    }

    fn reject(&mut self, kind: ProxyErrorKind, details: &str) {
        self.plan().response = Some(LocalResponse::Error(ProxyError::new(kind, details)));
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
        self.apply_filters(snapshot, routing, (matched, &rule.filters), request);
        if self.is_answered() {
            return;
        }
        match snapshot.pick_backend(routing, rule, client_draw(self.affinity_hash, 0)) {
            Ok((at, backend)) => {
                self.backend = RequestBackend::new(backend);
                self.apply_filters(snapshot, routing, (matched, &rule.backends[at].filters), request);
            }
            Err(why) => self.reject(ProxyErrorKind::InvalidRoute, &why),
        }
    }

    fn apply_filters(
        &mut self,
        snapshot: &ConfigSnapshot,
        routing: &PortRouting,
        (MatchedRule { rule, matched, .. }, filters): (MatchedRule<'_>, &Filters<Backend>),
        request: &impl RouteRequest,
    ) {
        if let Some(error) = &filters.error {
            return self.reject(ProxyErrorKind::InvalidRoute, &format!("route {}: {error}", rule.route));
        }
        if let Some(modifier) = &filters.request_headers {
            self.plan().request_edits.extend(header_edits(modifier));
        }
        if let Some(modifier) = &filters.response_headers {
            self.plan().response_edits.extend(header_edits(modifier));
        }
        if let Some(cors) = filters.cors.as_ref().and_then(|cors| cors.decide(request)) {
            let headers = cors.headers.into_iter().map(|(name, value)| HeaderEdit::set(name, value));
            self.plan().response_edits.extend(headers.chain([HeaderEdit::add("Vary", "Origin")]));
            if cors.is_preflight {
                self.plan().response = Some(LocalResponse::Empty(StatusCode::NO_CONTENT));
                return;
            }
        }
        if let Some(redirect) = &filters.redirect {
            let status = redirect.status_code.and_then(|code| StatusCode::from_u16(code).ok());
            let location = redirect.location(&matched.path, request, routing.port);
            self.plan().response_edits.push(HeaderEdit::set("Location", location));
            self.plan().response = Some(LocalResponse::Empty(status.unwrap_or(StatusCode::FOUND)));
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

    fn inject_error(&mut self, policy: &ActivePolicy, rule: Option<&Rule<Backend>>) {
        let abort = policy
            .spec
            .faults_for(rule.and_then(|rule| rule.name.as_deref()))
            .and_then(|faults| faults.abort.as_ref());
        if let Some(abort) = abort.filter(|abort| rand::random_range(0..100) < abort.percent) {
            let status = StatusCode::from_u16(abort.status).unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
            let grpc_status = abort.grpc_code.as_deref().and_then(grpc_code).unwrap_or(GRPC_UNAVAILABLE);
            let details = format!("TrafficPolicy {} injected this error", policy.name);
            self.reject(ProxyErrorKind::Injected(status, grpc_status), &details);
        }
    }
}
