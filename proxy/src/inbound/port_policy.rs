//! The access policies and the rate limit of an application's port: pure functions of the configuration.

use crate::authz::rate_limit::RateLimit;
use crate::config::snapshot::ConfigSnapshot;
use sealane_core::name::ServiceKey;
use sealane_route::access::{AccessTable, PolicyMode};
use std::net::SocketAddr;
use std::sync::Arc;

/// How a connection reached an application, which selects its rate limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PolicyScope {
    /// Through this export.
    Export(ServiceKey),
    /// As a local call.
    Local,
    /// Captured, without TLS.
    Plaintext,
}

impl PolicyScope {
    /// The scope of an inbound connection. A plaintext one names no service.
    pub(super) fn of(is_local: bool, service: Option<&ServiceKey>) -> Self {
        match service {
            _ if is_local => PolicyScope::Local,
            Some(service) => PolicyScope::Export(service.clone()),
            None => PolicyScope::Plaintext,
        }
    }

    /// Finds the rate limit of a port. If several Services lead to it, the first limit counts. If the configuration no longer has
    /// the port, `last_known` stays.
    pub(super) fn rate_limit<'a>(
        &self,
        snapshot: &'a ConfigSnapshot,
        application: SocketAddr,
        last_known: Option<&'a Arc<RateLimit>>,
    ) -> Option<&'a Arc<RateLimit>> {
        // An invalid mesh configuration has no addresses.
        let mesh = snapshot.mesh.as_ref().filter(|mesh| !mesh.addresses.is_empty());
        let (mesh, export, all_exports) = match self {
            PolicyScope::Export(service) => (None, snapshot.inbound.get(service), None),
            PolicyScope::Local => (mesh, None, None),
            // Only a sidecar captures, and all its backends are its own pod.
            PolicyScope::Plaintext => (mesh, None, Some(snapshot.inbound.values())),
        };
        let local = mesh.and_then(|mesh| mesh.ports.get(&application.port()));
        let services = local.into_iter().chain(export).chain(all_exports.into_iter().flatten());
        let mut backends = services
            .flat_map(|service| service.ports.values().flatten())
            .filter(|backend| {
                backend.app_port == application.port()
                    && (export.is_none() || backend.address == application.ip())
            })
            .peekable();
        let is_known = mesh.is_some() || backends.peek().is_some();
        if is_known { backends.find_map(|backend| backend.rate_limit.as_ref()) } else { last_known }
    }
}

/// The service under which telemetry shows a plaintext call, which names none: the first that leads to the sidecar's port.
pub(super) fn service_of_port(snapshot: &ConfigSnapshot, port: u16) -> Option<ServiceKey> {
    let local = snapshot.mesh.as_ref().and_then(|mesh| mesh.ports.get(&port));
    let services = local.into_iter().chain(snapshot.inbound.values());
    services
        .filter(|inbound| inbound.ports.values().flatten().any(|backend| backend.app_port == port))
        .find_map(|inbound| inbound.service.clone())
}

/// What applies to the requests to one port.
#[derive(Debug, Clone, Default)]
pub(super) struct PortPolicy<'a> {
    /// The policies that select the pod.
    pub(super) access: AccessTable,
    pub(super) rate_limit: Option<&'a Arc<RateLimit>>,
}

impl PortPolicy<'_> {
    /// Whether the proxy must parse the requests to this port.
    pub(super) fn needs_http(&self, port: u16) -> bool {
        self.rate_limit.is_some() || self.access.request_mode(port).is_some()
    }

    /// Whether the proxy must also refuse what it cannot parse. An audit policy refuses nothing.
    pub(super) fn accepts_only_http(&self, port: u16) -> bool {
        self.rate_limit.is_some() || self.access.request_mode(port) == Some(PolicyMode::Enforce)
    }
}
