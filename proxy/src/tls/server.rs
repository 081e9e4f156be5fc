//! The side that is dialled: the client proves an identity of a trust domain that we know, and is admitted by it,
//! within the handshake. A refusal is an alert, before any byte of the application.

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

/// Verifies a client against the roots of the trust domain that its SPIFFE ID names, and admits it.
#[derive(Debug)]
pub(crate) struct Admission {
    domains: Arc<Domains>,
    admits: Admits,
}

impl Admission {
    /// Of these clusters those who are admitted.
    pub(crate) fn new(domains: Arc<Domains>, admits: Admits) -> Arc<Self> {
        Arc::new(Admission { domains, admits })
    }

    /// The cluster that an identity belongs to.
    pub(crate) fn cluster_of(&self, id: &SpiffeId) -> Option<&Arc<Peer>> {
        self.domains.get(id.trust_domain())
    }

    /// Whether somebody would be admitted who proved this identity before.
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

/// A configuration that admits exactly these. Made once a change.
pub(crate) fn config(
    identity: &Identity,
    domains: Arc<Domains>,
    admits: Admits,
) -> Arc<rustls::ServerConfig> {
    admitting(identity, Admission::new(domains, admits), Carries::Single)
}

/// What a server chooses of what its callers offer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Carries {
    /// A session, where the caller can have one.
    #[default]
    Sessions,
    /// Each connection by itself.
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

/// A configuration that admits whom a policy does.
pub(crate) fn admitting(
    identity: &Identity,
    policy: Arc<dyn PeerPolicy>,
    carries: Carries,
) -> Arc<rustls::ServerConfig> {
    sealane_trust::tls::server_config(identity, ClientAuth::Required(policy), carries.protocols())
}

/// The same configuration for a connection that is to be by itself.
pub(crate) fn single(config: &rustls::ServerConfig) -> Arc<rustls::ServerConfig> {
    let mut config = config.clone();
    config.alpn_protocols = Carries::Single.protocols().iter().map(|protocol| protocol.to_vec()).collect();
    Arc::new(config)
}

/// The same configuration for a connection that continues a stream.
pub(crate) fn continuing(config: &rustls::ServerConfig) -> Arc<rustls::ServerConfig> {
    let mut config = config.clone();
    config.alpn_protocols = vec![ALPN_CONTINUE.to_vec()];
    Arc::new(config)
}

/// Whether a finished handshake began a session.
pub(crate) fn is_session(stream: &ServerStream) -> bool {
    stream.get_ref().1.alpn_protocol() == Some(ALPN_SESSION)
}

/// The rest of a handshake whose ClientHello was read already.
///
/// # Errors
/// When it fails, and the peer has been told by an alert; or when it takes too long, and the connection was reset: a gateway in
/// between would take an orderly end for that of one direction, and keep the other open for whoever says nothing more.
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

/// The certificate that the peer of a finished handshake showed.
pub(crate) fn svid(stream: &ServerStream) -> Option<Svid> {
    sealane_trust::tls::peer(stream.get_ref().1).map(|verified| Svid::clone(&verified))
}

/// The identity that the peer of a finished handshake proved.
pub(crate) fn peer(stream: &ServerStream) -> Option<SpiffeId> {
    sealane_trust::tls::peer(stream.get_ref().1).map(|v| v.spiffe_id.clone())
}
