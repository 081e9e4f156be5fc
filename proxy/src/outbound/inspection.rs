//! Decides which outbound ports are parsed, and on which the bytes pass unchanged. Sidecars and gateway ports ask for each
//! connection, and an HTTP connection asks again for each request.

use crate::config::app_protocol::AppProtocol;
use crate::config::snapshot::OutboundPort;
use sealane_route::kind::ObjectKind;

/// How the proxy reads the bytes that a client sends to a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Inspection {
    /// As HTTP requests. A connection whose first bytes are not HTTP is relayed as opaque TCP.
    Http,
    /// As opaque TCP, after a TLS ClientHello whose server name selects a TLSRoute.
    ClientHello,
    /// As opaque TCP. The port declares no protocol, so a sidecar reports HTTP on it.
    Undeclared,
    /// As opaque TCP.
    Opaque,
}

impl Inspection {
    pub(crate) fn of(port: &OutboundPort) -> Self {
        let route_kind = || Some(port.routing.as_ref()?.matcher.as_ref()?.routes().kind);
        match port.protocol {
            AppProtocol::Http => Inspection::Http,
            _ if route_kind() == Some(ObjectKind::TlsRoute) => Inspection::ClientHello,
            AppProtocol::Undeclared => Inspection::Undeclared,
            AppProtocol::Opaque => Inspection::Opaque,
        }
    }
}
