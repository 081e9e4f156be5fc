//! TLS 1.3 configurations for mTLS. Session resumption and early data are off for clients and
//! servers, because a resumed session's certificate is not verified again.

mod client;
mod identity;
mod policy;
mod verifier;
mod web;
mod web_verifier;

pub use crate::crypto_provider::{provider, web_client_provider, web_server_provider};
pub use client::TlsClientConfig;
pub use identity::{IdentityError, TlsIdentity};
pub use policy::{AcceptAnySvid, PeerPolicy, TrustDomainPolicy};
pub use web::{WebCertificate, WebCertificateError, web_server_config};
pub use web_verifier::{WebRoots, WebServerVerifier};

use crate::crypto_provider::provider_for;
use crate::post_quantum::PostQuantumMode;
use crate::svid::Svid;
use crate::verify::VerifiedSvid;
use rustls::server::ResolvesServerCert;
use rustls::{ClientConfig, CommonState, ServerConfig};
use rustls_pki_types::CertificateDer;
use std::sync::Arc;
use verifier::ClientVerifier;

/// The ALPN ID of HTTP/2, which gRPC uses.
pub const ALPN_H2: &[u8] = b"h2";
/// The ALPN ID of HTTP/1.1.
pub const ALPN_HTTP1: &[u8] = b"http/1.1";

/// Whether a server requires client certificates.
#[derive(Debug, Clone)]
pub enum ClientAuth {
    /// The client must present a certificate that the policy accepts.
    Required(Arc<dyn PeerPolicy>),
    /// The client may omit its certificate. A rejected certificate fails the handshake.
    Optional(Arc<dyn PeerPolicy>),
    /// No client certificate is requested.
    None,
}

/// Builds a TLS server configuration for Sealane's components. The identity may be replaced while it is in use.
#[must_use]
pub fn server_config(identity: &TlsIdentity, client: ClientAuth, alpn: &[&[u8]]) -> Arc<ServerConfig> {
    server_config_with_resolver(PostQuantumMode::current(), Arc::new(identity.clone()), client, alpn)
}

/// Like [`server_config`], for a listener with clients outside Sealane. It never requires post-quantum key exchange.
#[must_use]
pub fn public_server_config(identity: &TlsIdentity, client: ClientAuth, alpn: &[&[u8]]) -> Arc<ServerConfig> {
    let mode = PostQuantumMode::current().for_public_listener();
    server_config_with_resolver(mode, Arc::new(identity.clone()), client, alpn)
}

/// The TLS settings common to all Sealane servers.
fn server_config_with_resolver(
    mode: PostQuantumMode,
    certificate: Arc<dyn ResolvesServerCert>,
    client: ClientAuth,
    alpn: &[&[u8]],
) -> Arc<ServerConfig> {
    let builder = ServerConfig::builder_with_provider(provider_for(mode))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("our provider has TLS 1.3 suites");
    let builder = match client {
        ClientAuth::Required(policy) => builder.with_client_cert_verifier(ClientVerifier::new(policy, true)),
        ClientAuth::Optional(policy) => builder.with_client_cert_verifier(ClientVerifier::new(policy, false)),
        ClientAuth::None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(certificate);
    config.alpn_protocols = alpn.iter().map(|p| p.to_vec()).collect();
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    Arc::new(config)
}

/// Builds a TLS client configuration. The identity may be replaced while it is in use. Without an identity, the client is
/// anonymous. A server of a foreign trust domain is not offered post-quantum key exchange.
#[must_use]
pub fn client_config(
    identity: Option<&TlsIdentity>,
    policy: Arc<dyn PeerPolicy>,
    alpn: &[&[u8]],
) -> Arc<TlsClientConfig> {
    TlsClientConfig::new(PostQuantumMode::current(), identity, policy, alpn)
}

/// A Web PKI client configuration: it verifies host names and has no client certificate. Used only to fetch a token issuer's
/// keys and to connect to HTTPS forward proxies.
///
/// # Errors
/// Fails if a root is invalid or there are none.
pub fn web_client(roots: &[CertificateDer<'_>]) -> Result<ClientConfig, rustls::Error> {
    let roots = WebRoots::new(roots)
        .ok_or_else(|| rustls::Error::General("no certificate authority is known".to_owned()))?;
    let verifier =
        Arc::new(WebServerVerifier { roots: Arc::new(roots), dns_names: Vec::new(), uris: Vec::new() });
    let builder = ClientConfig::builder_with_provider(Arc::new(web_client_provider()));
    Ok(builder
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth())
}

/// The peer's identity on a connection made with [`server_config`] or [`client_config`]. Returns `None` during the handshake
/// and for an anonymous client.
///
/// The chain was verified in the handshake; this only reads the leaf again.
#[must_use]
pub fn peer(connection: &CommonState) -> Option<VerifiedSvid> {
    if connection.is_handshaking() {
        return None;
    }
    let leaf = connection.peer_certificates()?.first()?;
    Svid::parse(leaf).or_else(|_| Svid::parse_foreign(leaf)).ok().map(VerifiedSvid::after_handshake)
}

#[cfg(test)]
mod tests;
