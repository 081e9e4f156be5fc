//! The part of the snapshot for the role `ingress`.

use super::OutboundPort;
use crate::authz::rate_limit::RateLimit;
use crate::tls::public::ListenerTls;
use imbl::OrdMap;
use sealane_core::model::service::SessionAffinity;
use sealane_core::name::ServiceKey;
use sealane_http::RequestLimiter;
use sealane_ingress::config::{ClientValidation, Listener, ListenerProtocol};
use sealane_ingress::peer_trust::PeerTrust;
use sealane_ingress::router::{ListenerRoutes, Router};
use sealane_ingress::settings::IngressSettings;
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

/// A Gateway, prepared for use. Its access policies are the snapshot's `own_access`.
#[derive(Debug, Clone)]
pub(crate) struct IngressSnapshot {
    /// The service under which requests without a backend are counted.
    pub(crate) service: ServiceKey,
    /// The listeners and their routes. The pointer changes only with them.
    pub(crate) router: Arc<Router>,
    pub(crate) settings: IngressSettings,
    /// Counts the requests in flight. The pointer changes only with its limits.
    pub(crate) request_limiter: Arc<RequestLimiter>,
    pub(crate) trust: PeerTrust,
    /// Whether the agent serves no such Gateway.
    pub(crate) is_missing: bool,
    /// Whether the cluster is drained with `--gateways`. Only the health check depends on it.
    pub(crate) is_drained: bool,
    /// The ports to listen on.
    pub(crate) ports: OrdMap<u16, PortProtocol>,
    pub(crate) listeners: Arc<[Listener]>,
    /// The TLS configuration of each listener that has a certificate, by the listener's name.
    pub(crate) tls: OrdMap<String, Arc<ListenerTls>>,
    /// The checks of client certificates, by the listener's name. An unchanged one keeps its pointer, so comparing is cheap.
    pub(crate) client_validations: OrdMap<String, Arc<ClientValidation>>,
    /// The Services of the Gateway's own cluster that its routes name.
    pub(crate) backends: OrdMap<ServiceKey, Arc<IngressBackend>>,
    /// Whether one of them may be merged with its import.
    pub(crate) has_local_names: bool,
    pub(crate) rate_limit: Option<Arc<RateLimit>>,
}

impl IngressSnapshot {
    /// The listener that a server name selects. A load balancer that encrypts again often sends none of the Gateway's names, so a
    /// trusted one gets any HTTPS listener of the port. Its requests are then routed by their hosts.
    pub(crate) fn handshake_listener(
        &self,
        port: u16,
        server_name: &str,
        peer: IpAddr,
    ) -> Option<&ListenerRoutes> {
        self.router.listener(port, server_name).or_else(|| {
            let is_usable = |it: &&Listener| {
                it.port == port && it.protocol == ListenerProtocol::Https && self.can_serve(it)
            };
            let candidates = self.trust.forwarded_headers.contains(peer).then_some(self.listeners.iter())?;
            let listener =
                candidates.filter(is_usable).min_by_key(|listener| listener.client_validation.is_some())?;
            self.router.listener(port, listener.hostname.as_str())
        })
    }

    /// Whether a listener has the certificate that it needs.
    pub(crate) fn can_serve(&self, listener: &Listener) -> bool {
        !listener.protocol.terminates_tls() || self.tls.contains_key(&listener.name)
    }
}

/// What the connections to a port begin with. All listeners of a port agree on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PortProtocol {
    Http,
    Tls,
    Tcp,
}

impl PortProtocol {
    pub(crate) fn of(protocol: ListenerProtocol) -> Self {
        match protocol {
            ListenerProtocol::Http => Self::Http,
            ListenerProtocol::Https | ListenerProtocol::TlsPassthrough | ListenerProtocol::TlsTerminate => {
                Self::Tls
            }
            ListenerProtocol::Tcp => Self::Tcp,
        }
    }
}

impl fmt::Display for PortProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Http => "HTTP",
            Self::Tls => "TLS",
            Self::Tcp => "TCP",
        })
    }
}

/// A Service of the Gateway's own cluster. It needs no cluster IP.
#[derive(Debug)]
pub(crate) struct IngressBackend {
    /// The Service's TCP ports, with its TrafficPolicy.
    pub(crate) ports: BTreeMap<u16, Arc<OutboundPort>>,
    pub(crate) affinity: SessionAffinity,
}
