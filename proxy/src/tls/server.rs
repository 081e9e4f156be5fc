//! The TLS server. The client must prove an identity of a known trust domain, and is authorized within the handshake. A
//! refusal is an alert, sent before any application data.

use crate::authz::peer::Peer;
use crate::authz::{Admits, Domains, authorize};
use crate::io::linger::{end_on_drop, reset_on_drop};
use crate::io::tcp_stream::{Filled, ServerStream, Wire};
use crate::timeouts::HANDSHAKE;
use crate::tls::read_hello::part;
use crate::tls::{ALPN, ALPN_CONTINUE, ALPN_SESSION};
use rustls::pki_types::CertificateDer;
use sealane_core::identity::SpiffeId;
use sealane_core::time::Millis;
use sealane_trust::svid::Svid;
use sealane_trust::tls::{ClientAuth, Identity, PeerPolicy};
use sealane_trust::verify::{Expiry, Usage, Verified, VerifyError, verify_chain};
use std::io;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Verifies a client against the roots of the trust domain in its SPIFFE ID, and authorizes it.
#[derive(Debug)]
pub(crate) struct Admission {
    domains: Arc<Domains>,
    admits: Admits,
}

impl Admission {
    /// Creates a verifier for the callers of these clusters that pass the filter.
    pub(crate) fn new(domains: Arc<Domains>, admits: Admits) -> Arc<Self> {
        Arc::new(Admission { domains, admits })
    }

    /// The cluster that an identity belongs to.
    pub(crate) fn cluster_of(&self, id: &SpiffeId) -> Option<&Arc<Peer>> {
        self.domains.get(id.trust_domain())
    }

    /// Whether an already verified identity is authorized.
    pub(crate) fn admits(&self, id: &SpiffeId) -> bool {
        authorize(&self.domains, &self.admits, id).is_ok()
    }
}

impl PeerPolicy for Admission {
    fn check(
        &self,
        chain: &[CertificateDer<'_>],
        now: Millis,
        usage: Usage,
    ) -> Result<Verified, VerifyError> {
        let claimed = Svid::parse(chain.first().ok_or(VerifyError::Empty)?)?;
        let refused = |_| VerifyError::WrongIdentity(claimed.spiffe_id.clone());
        let peer = authorize(&self.domains, &self.admits, &claimed.spiffe_id).map_err(refused)?;
        let bundle = peer.bundle.as_ref().ok_or(VerifyError::UnknownIssuer)?;
        verify_chain(bundle, chain, now, usage, Expiry::Strict)
    }
}

/// A server configuration for exactly these callers. Built once per config change.
pub(crate) fn config(
    identity: &Identity,
    domains: Arc<Domains>,
    admits: Admits,
) -> Arc<rustls::ServerConfig> {
    admitting(identity, Admission::new(domains, admits), Carries::Single)
}

/// Whether connections may be multiplexed in sessions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Carries {
    /// Use a session if the caller supports it.
    #[default]
    Sessions,
    /// Use a dedicated connection for each.
    Single,
}

impl Carries {
    fn protocols(self) -> &'static [&'static [u8]] {
        match self {
            Carries::Sessions => &[ALPN_SESSION, ALPN],
            Carries::Single => &[ALPN],
        }
    }
}

/// A server configuration that verifies callers with this policy.
pub(crate) fn admitting(
    identity: &Identity,
    policy: Arc<dyn PeerPolicy>,
    carries: Carries,
) -> Arc<rustls::ServerConfig> {
    sealane_trust::tls::server_config(identity, ClientAuth::Required(policy), carries.protocols())
}

/// The same configuration for a dedicated connection.
pub(crate) fn single(config: &rustls::ServerConfig) -> Arc<rustls::ServerConfig> {
    let mut config = config.clone();
    config.alpn_protocols = Carries::Single.protocols().iter().map(|protocol| protocol.to_vec()).collect();
    Arc::new(config)
}

/// The same configuration for a stream migration.
pub(crate) fn continuing(config: &rustls::ServerConfig) -> Arc<rustls::ServerConfig> {
    let mut config = config.clone();
    config.alpn_protocols = vec![ALPN_CONTINUE.to_vec()];
    Arc::new(config)
}

/// Whether the handshake negotiated a session.
pub(crate) fn is_session(stream: &ServerStream) -> bool {
    stream.get_ref().1.alpn_protocol() == Some(ALPN_SESSION)
}

/// Finishes a handshake whose ClientHello was already read.
///
/// # Errors
/// On failure the peer gets an alert. On a timeout the connection is reset: a gateway on the path would treat a FIN as a
/// half-close, and keep the other direction open for a silent peer.
pub(crate) async fn finish(
    stream: TcpStream,
    hello: Filled,
    config: Arc<rustls::ServerConfig>,
) -> io::Result<ServerStream> {
    reset_on_drop(&stream);
    let wire = Wire::replaying(stream, hello);
    let accepting = tokio_rustls::TlsAcceptor::from(config).accept(wire).into_fallible();
    match timeout(HANDSHAKE, accepting).await? {
        Ok(stream) => {
            end_on_drop(stream.get_ref().0.socket());
            Ok(stream)
        }
        Err((error, wire)) => {
            part(wire.into_socket()).await;
            Err(error)
        }
    }
}

/// The peer's verified certificate.
pub(crate) fn svid(stream: &ServerStream) -> Option<Svid> {
    sealane_trust::tls::peer(stream.get_ref().1).map(|verified| Svid::clone(&verified))
}

/// The peer's verified identity.
pub(crate) fn peer(stream: &ServerStream) -> Option<SpiffeId> {
    sealane_trust::tls::peer(stream.get_ref().1).map(|v| v.spiffe_id.clone())
}
