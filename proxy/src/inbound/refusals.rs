//! Reports whom the called proxy refuses: single requests, and whole connections.

use super::port_policy::service_of_port;
use crate::context::ProxyContext;
use crate::telemetry::requests::EdgeRef;
use sealane_core::diagnostics::requests::RequestEdge;
use sealane_core::diagnostics::summary::ConnectionSide;
use sealane_core::identity::SpiffeId;
use sealane_core::name::ServiceKey;
use sealane_http::{ProxyError, ProxyErrorKind};
use sealane_route::access::Denial;
use std::net::IpAddr;

/// A refused caller, and what it called.
#[derive(Clone, Copy)]
pub(super) enum RefusedCaller<'a> {
    Mtls { identity: &'a str, service: Option<&'a ServiceKey> },
    Plaintext { from: IpAddr, port: u16 },
}

impl RefusedCaller<'_> {
    /// `None` if no Service leads to the port. A plaintext caller's workload is its address, which the agent resolves.
    pub(super) fn edge(self, context: &ProxyContext) -> Option<RequestEdge> {
        let (snapshot, edges) = (context.current.load(), &context.metrics.requests.edges);
        match self {
            RefusedCaller::Mtls { identity, service } => {
                let id = SpiffeId::parse(identity).ok()?;
                let peer = snapshot.peer_of(&id)?;
                Some(edges.service(ConnectionSide::Called, service?).edge(EdgeRef {
                    peer_cluster: Some(&peer.name),
                    peer_workload: id.telemetry_name(peer.is_foreign),
                    is_encrypted: true,
                    ..EdgeRef::default()
                }))
            }
            RefusedCaller::Plaintext { from, port } => {
                let requests = edges.service(ConnectionSide::Called, &service_of_port(&snapshot, port)?);
                Some(RequestEdge {
                    peer_workload: from.to_canonical().to_string(),
                    ..requests.edge(EdgeRef::default())
                })
            }
        }
    }

    /// Reports a denied connection. Without `denials`, strict mTLS denied it, and the agent knows the policy.
    pub(super) fn record_connection(self, context: &ProxyContext, denials: &[Denial], why: &str) {
        let Some(edge) = self.edge(context) else { return };
        let mut error = ProxyError::new(ProxyErrorKind::Denied, why);
        if let Some(denial) = denials.first() {
            error = error.denied_by(denial);
        }
        context.metrics.requests.proxy_errors.record(edge, &error);
    }
}
