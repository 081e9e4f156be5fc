//! Selects how the caller of a ClientHello is authenticated: as a member if it offers a Sealane protocol, and otherwise as a
//! caller from a foreign mesh. Neither verifier accepts the other's callers.

use super::handshake_authz::HandshakeAuthorizer;
use crate::config::snapshot::{Backend, InboundConfig};
use crate::context::ProxyContext;
use crate::tls::ALPN_H2;
use crate::tls::client_hello::ClientHello;
use crate::tls::server::{self, CallerVerifier};
use sealane_core::net::sni::ServerName;
use sealane_trust::tls::PeerPolicy;
use std::sync::Arc;

/// The settings of one inbound handshake.
pub(super) struct HandshakeConfig<'a> {
    pub(super) verifier: &'a CallerVerifier,
    /// Set if a backend has access policies.
    pub(super) authorizer: Option<Arc<HandshakeAuthorizer>>,
    pub(super) tls: Arc<rustls::ServerConfig>,
}

impl<'a> HandshakeConfig<'a> {
    pub(super) fn select(
        context: &ProxyContext,
        service: &'a InboundConfig,
        backends: &[Arc<Backend>],
        hello: &ClientHello,
    ) -> Self {
        let foreign = service.foreign.as_ref().filter(|_| !hello.offers_sealane_protocol());
        let verifier = foreign.map_or(&service.verifier, |foreign| &foreign.verifier);
        let authorizer = HandshakeAuthorizer::new(verifier, backends);
        let policy = authorizer.clone().map(|authorizer| authorizer as Arc<dyn PeerPolicy>);
        if let Some(foreign) = foreign {
            let is_http2 = matches!(hello.server_name.as_deref().map(ServerName::parse),
                Some(Ok(ServerName::Service(target))) if foreign.http2_ports.contains(&target.port));
            let policy = policy.unwrap_or_else(|| verifier.clone());
            let tls =
                server::for_foreign_caller(&context.identity, policy, is_http2 && hello.offers(ALPN_H2));
            return HandshakeConfig { verifier, authorizer, tls };
        }
        let tls = match policy {
            Some(policy) => server::config_with_policy(&context.identity, policy, service.multiplex_mode),
            None => Arc::clone(&service.tls),
        };
        let tls = if context.memory_budget.under_pressure() { server::without_sessions(&tls) } else { tls };
        HandshakeConfig { verifier, authorizer, tls }
    }
}
