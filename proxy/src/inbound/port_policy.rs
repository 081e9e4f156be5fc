//! Finds the access policies and the rate limit of an application's port: a pure function of the configuration.

use crate::authz::rate_limit::RateLimit;
use crate::config::snapshot::{Backend, ConfigSnapshot};
use sealane_core::name::ServiceKey;
use sealane_route::access::{AccessTable, PolicyMode};
use std::net::SocketAddr;
use std::sync::Arc;

/// How a connection reached an application, which selects the part of the configuration that applies to it.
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
}

/// What applies to the requests to one port.
#[derive(Debug, Clone, Default)]
pub(super) struct PortPolicy<'a> {
    /// The policies that select the pod.
    pub(super) access: AccessTable,
    pub(super) rate_limit: Option<&'a Arc<RateLimit>>,
}

impl<'a> PortPolicy<'a> {
    pub(super) fn of(backend: &'a Backend) -> Self {
        PortPolicy { access: backend.access.clone(), rate_limit: backend.rate_limit.as_ref() }
    }

    /// Looks a port up; `None` if the configuration does not have it, which does not mean that its policies are gone.
    pub(super) fn find(
        snapshot: &'a ConfigSnapshot,
        scope: &PolicyScope,
        application: SocketAddr,
    ) -> Option<Self> {
        let has_port = |backend: &&Arc<Backend>| backend.app_port == application.port();
        let local = || {
            // An invalid mesh configuration has neither addresses nor policies.
            let mesh = snapshot
                .mesh
                .as_ref()
                .filter(|mesh| !mesh.addresses.is_empty() || !mesh.access.is_empty())?;
            let backends = mesh
                .ports
                .get(&application.port())
                .into_iter()
                .flat_map(|port| port.ports.values().flatten());
            let rate_limit = backends.filter(has_port).find_map(|backend| backend.rate_limit.as_ref());
            Some(PortPolicy { access: mesh.access.clone(), rate_limit })
        };
        match scope {
            PolicyScope::Local => local(),
            PolicyScope::Export(service) => {
                let backends = snapshot.inbound.get(service)?.ports.values().flatten();
                Self::merge(
                    backends.filter(|backend| backend.application() == application).map(|b| Self::of(b)),
                )
            }
            // Only a sidecar captures, and all its backends are its own pod.
            PolicyScope::Plaintext => {
                let backends = snapshot.inbound.values().flat_map(|inbound| inbound.ports.values().flatten());
                Self::merge(local().into_iter().chain(backends.filter(has_port).map(|b| Self::of(b))))
            }
        }
    }

    /// Merges the entries of one application port. They have the same policies, and the first rate limit counts.
    fn merge(entries: impl Iterator<Item = Self>) -> Option<Self> {
        entries.reduce(|first, next| PortPolicy { rate_limit: first.rate_limit.or(next.rate_limit), ..first })
    }

    /// Whether the proxy must parse the requests to this port.
    pub(super) fn needs_http(&self, port: u16) -> bool {
        self.rate_limit.is_some() || self.access.request_mode(port).is_some()
    }

    /// Whether the proxy must also refuse what it cannot parse. An audit policy refuses nothing.
    pub(super) fn accepts_only_http(&self, port: u16) -> bool {
        self.rate_limit.is_some() || self.access.request_mode(port) == Some(PolicyMode::Enforce)
    }
}
