//! Connections to the endpoints of a local Service that are no pods: reports them, and ends them when EgressPolicies refuse them.
//!
//! The snapshot has a refused endpoint as a candidate that cannot be dialled, so every way to the Service avoids it.

use super::decision::EgressError;
use crate::config::snapshot::{DialConfig, OutboundPort, UndialableReason, UpstreamRoute};
use crate::connections::{ConnectionGuard, PolicyKind, RevocationReason};
use crate::context::ProxyContext;
use crate::telemetry::metrics::ConnectionResult;
use crate::telemetry::observed_calls::OutsideCall;
use sealane_core::model::endpoint::GatewayHost;
use sealane_route::egress::ClaimSource;
use std::net::SocketAddr;

/// The address of an upstream, if it is such an endpoint.
pub(crate) fn address_of(dial: &DialConfig) -> Option<SocketAddr> {
    match dial.address.host {
        GatewayHost::Ip(ip) if dial.is_outside_endpoint => Some(SocketAddr::new(ip, dial.address.port)),
        _ => None,
    }
}

/// The first endpoint of a port, if the policies refuse all of them.
pub(crate) fn first_if_all_refused(port: &OutboundPort) -> Option<SocketAddr> {
    let UpstreamRoute::Plaintext(first) = port.choices.first()?.via else { return None };
    port.choices
        .iter()
        .all(|choice| matches!(choice.dial, Err(UndialableReason::EgressDenied)))
        .then_some(first)
}

fn report(context: &ProxyContext, to: SocketAddr) -> OutsideCall<'static> {
    OutsideCall::unnamed(to, ClaimSource::ServiceEndpoint, context.current.load().egress.decide_endpoint(to))
}

/// Attributes a new connection to the endpoint.
pub(crate) fn record(context: &ProxyContext, connection: &ConnectionGuard, to: SocketAddr) {
    connection.record_outside(report(context, to));
}

/// Ends a connection that has no other endpoint than refused ones, and returns its error.
pub(crate) fn refuse(context: &ProxyContext, connection: ConnectionGuard, to: SocketAddr) -> EgressError {
    let report = report(context, to);
    let error = EgressError::Denied {
        destination: format!("the Service's endpoint {to}"),
        policies: report.denied_by.clone(),
    };
    connection.record_outside(report);
    connection.end(ConnectionResult::Refused, error.to_string());
    error
}

/// Keeps the reported verdict of an open connection up to date, until the policies refuse its endpoint or it is revoked.
pub(crate) async fn wait_refused(
    context: &ProxyContext,
    connection: &ConnectionGuard,
    to: SocketAddr,
) -> RevocationReason {
    let (mut changes, revoked) = (context.connections.watch(PolicyKind::Egress), connection.revoked());
    while context.current.load().egress.decide_endpoint(to).refusal().is_none() {
        connection.outside_handle().update(report(context, to));
        tokio::select! {
            () = changes.changed() => {}
            reason = revoked.wait() => return reason,
        }
    }
    RevocationReason::EgressDenied
}
