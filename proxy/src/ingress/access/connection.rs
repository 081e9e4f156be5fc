//! The decision about a connection to a TCP or TLS listener. It is repeated after each change of the configuration.

use super::report::record_violation;
use crate::authz::audit::{describe, violation};
use crate::context::ProxyContext;
use crate::telemetry::requests::EdgeRef;
use sealane_core::diagnostics::summary::ConnectionSide;
use sealane_http::{ProxyError, ProxyErrorKind};
use sealane_ingress::route_policies::GatewayAccess;
use sealane_route::access::{Denial, OutsideClient, RequestDecision};
use std::net::IpAddr;

/// Why the Gateway's policies refuse a connection.
#[derive(Debug, thiserror::Error)]
#[error("{}", describe(.0))]
pub(crate) struct AccessDenied(Vec<Denial>);

/// An admitted connection.
pub(crate) struct ConnectionAccess {
    client: OutsideClient,
    port: u16,
}

impl ConnectionAccess {
    /// Decides about a new connection, and reports a violation. The server name is already normalized, and may be empty.
    pub(crate) fn admit(
        context: &ProxyContext,
        address: IpAddr,
        port: u16,
        server_name: &str,
    ) -> Result<Self, AccessDenied> {
        let host = server_name.to_owned();
        let access = ConnectionAccess { client: OutsideClient { address: Some(address), host }, port };
        let decision = access.decide(context);
        report(context, &decision);
        if decision.denied.is_empty() { Ok(access) } else { Err(AccessDenied(decision.denied)) }
    }

    /// Waits until the policies refuse the connection, and reports that.
    pub(crate) async fn wait_revoked(&self, context: &ProxyContext) {
        context.connections.wait_access_denied(|| self.decide(context).denied.is_empty()).await;
        report(context, &self.decide(context));
    }

    fn decide(&self, context: &ProxyContext) -> RequestDecision {
        GatewayAccess::new(&context.current.load().own_access.table())
            .own
            .decide_outside_connection(&self.client, self.port)
    }
}

fn report(context: &ProxyContext, decision: &RequestDecision) {
    let Some((denials, outcome)) = violation(decision) else { return };
    record_violation(context, denials, outcome);
    if let Some((first, ingress)) = decision.denied.first().zip(context.current.load().ingress.as_ref()) {
        let requests = &context.metrics.requests;
        // The called side is what marks a denial as one of a connection, as at a pod.
        let edge = requests.edges.service(ConnectionSide::Called, &ingress.service).edge(EdgeRef::default());
        requests
            .proxy_errors
            .record(edge, &ProxyError::new(ProxyErrorKind::Denied, &describe(denials)).denied_by(first));
    }
}
