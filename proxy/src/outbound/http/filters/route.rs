//! The filter that applies the routes and the TrafficPolicy of the port that a client has dialled.

use crate::config::snapshot::routing::PortRouting;
use crate::outbound::http::affinity::RequestAffinity;
use crate::outbound::http::dispatch::OutboundDispatch;
use crate::outbound::http::route_decision::{RouteDecision, RouteParent, RouteScope};
use sealane_core::name::ServiceKey;
use sealane_http::{FilterAction, FilterContext, FilterStage, ProxyError, ProxyErrorKind, RequestFilter};
use sealane_route::filter::DialledOrigin;
use sealane_route::matches::RouteRequest;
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
        let OutboundDispatch { client, snapshot, selector, .. } = &mut *context.dispatch;
        let (Some(snapshot), Some(routing)) = (snapshot.take(), selector.routing()) else {
            selector.follow_drain();
            return Poll::Ready(FilterAction::Continue);
        };
        let (mut decision, request) = (RouteDecision::new(context.plan, selector), context.request);
        let found = routing.matcher.as_ref().map(|matcher| (matcher, matcher.find(request)));
        let of_rule = found.and_then(|(_, matched)| matched?.rule.session_persistence.as_deref());
        if let Some(affinity) = of_rule.or(routing.affinity()) {
            decision.affinity = RequestAffinity::of(affinity, request, || client.address_hash());
        }
        match found {
            None => decision.apply_policy(routing, None),
            Some((_, None)) => decision.reject(no_route_error(&client.service, routing).for_request(request)),
            Some((matcher, Some(matched))) => {
                let dialled = DialledOrigin { scheme: "http", port: routing.port };
                let scope = RouteScope { snapshot: &snapshot, parent: RouteParent::Port(routing), dialled };
                decision.rule = Some((Arc::clone(matcher), matched.position));
                decision.apply_rule(&scope, matched, request);
                decision.apply_policy(routing, Some(matched.rule));
            }
        }
        Poll::Ready(decision.commit(context.plan, context.dispatch))
    }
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
