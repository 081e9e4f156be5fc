//! TLS for the clients of an ingress: versions 1.2 and 1.3, with certificates of any CA.
//!
//! Invariant: each listener's configuration has its own ticket key, and one that checks client certificates resumes no session. So a
//! session of another listener, or from before a change, never replaces that check.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::client::verify_server_name;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::Ticketer;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{
    ClientHello, NoServerSessionStorage, ParsedCertificate, ResolvesServerCert, VerifierBuilderError,
    WebPkiClientVerifier,
};
use rustls::sign::CertifiedKey;
use rustls::{
    DigitallySignedStruct, DistinguishedName, NamedGroup, RootCertStore, ServerConfig, SignatureAlgorithm,
    SignatureScheme,
};
use sealane_ingress::config::{ClientValidation, Listener, ListenerProtocol};
use sealane_trust::tls::{ALPN_H2, ALPN_HTTP1, web_server_provider};
use sealane_trust::web_certificate::{WebCertificateError, presentable_key};
use std::sync::{Arc, LazyLock};

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| Arc::new(web_server_provider()));
/// rustls picks P-384 over X25519 and P-256, whatever the client prefers. That is slower, and costs most clients a round trip.
static PROVIDER_WITHOUT_P384: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let mut provider = web_server_provider();
    provider.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
    Arc::new(provider)
});

/// Why a certificate or a listener cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PublicTlsError {
    #[error("the private key is not PKCS #1, PKCS #8 or SEC 1")]
    KeyFormat,
    #[error("cannot check client certificates: {0}")]
    ClientRoots(#[from] VerifierBuilderError),
    #[error(transparent)]
    Certificate(#[from] WebCertificateError),
    #[error(transparent)]
    Tls(#[from] rustls::Error),
}

/// Parses a chain and its private key, both in DER.
///
/// # Errors
/// Fails if the key is invalid, or does not match the certificate.
pub(crate) fn certified_key(chain: &[Vec<u8>], key: &[u8]) -> Result<Arc<CertifiedKey>, PublicTlsError> {
    let key = PrivateKeyDer::try_from(key).map_err(|_| PublicTlsError::KeyFormat)?.clone_key();
    let chain = chain.iter().cloned().map(CertificateDer::from).collect();
    Ok(Arc::new(presentable_key(chain, key)?))
}

/// The TLS configuration of a listener.
#[derive(Debug)]
pub(crate) struct ListenerTls {
    usual: Arc<ServerConfig>,
    with_p384: Arc<ServerConfig>,
    listener: Listener,
    resolver: Arc<CertificateResolver>,
}

impl ListenerTls {
    /// # Errors
    /// Fails if the listener requires client certificates, but has no valid root.
    pub(crate) fn new(listener: &Listener, keys: Vec<Arc<CertifiedKey>>) -> Result<Self, PublicTlsError> {
        let resolver = Arc::new(CertificateResolver(keys));
        let verifier = client_verifier(listener.client_validation.as_ref())?;
        let ticketer = listener.client_validation.is_none().then(Ticketer::new).transpose()?;
        let config = |provider: &Arc<CryptoProvider>| -> Result<_, rustls::Error> {
            let mut config = ServerConfig::builder_with_provider(Arc::clone(provider))
                .with_safe_default_protocol_versions()?
                .with_client_cert_verifier(Arc::clone(&verifier))
                .with_cert_resolver(resolver.clone());
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
            if let Some(ticketer) = &ticketer {
                (config.ticketer, config.send_tls13_tickets) = (Arc::clone(ticketer), 1);
            }
            if listener.protocol == ListenerProtocol::Https {
                config.alpn_protocols = [ALPN_H2, ALPN_HTTP1, b"http/1.0"].map(<[u8]>::to_vec).into();
            }
            Ok(Arc::new(config))
        };
        let (usual, with_p384) = (config(&PROVIDER_WITHOUT_P384)?, config(&PROVIDER)?);
        Ok(ListenerTls { usual, with_p384, listener: listener.clone(), resolver })
    }

    /// The configuration with which a client gets the classical key exchange that it prefers.
    pub(crate) fn config(&self, prefers_p384: bool) -> Arc<ServerConfig> {
        Arc::clone(if prefers_p384 { &self.with_p384 } else { &self.usual })
    }

    /// Whether it was built from the same listener and keys.
    pub(crate) fn is_for(&self, listener: &Listener, keys: &[Arc<CertifiedKey>]) -> bool {
        self.listener == *listener && self.resolver.0.iter().map(Arc::as_ptr).eq(keys.iter().map(Arc::as_ptr))
    }
}

/// Picks among the certificates that a client can verify: one with its server name, and RSA last, because it signs slowly.
#[derive(Debug)]
struct CertificateResolver(Vec<Arc<CertifiedKey>>);

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if let [only] = &self.0[..] {
            return Some(Arc::clone(only));
        }
        let name = hello.server_name().and_then(|name| ServerName::try_from(name).ok());
        let has_name = |key: &CertifiedKey| {
            let leaf = key.cert.first().and_then(|leaf| ParsedCertificate::try_from(leaf).ok());
            leaf.zip(name.as_ref()).is_some_and(|(leaf, name)| verify_server_name(&leaf, name).is_ok())
        };
        let usable = self.0.iter().filter(|key| key.key.choose_scheme(hello.signature_schemes()).is_some());
        usable.min_by_key(|key| (!has_name(key), key.key.algorithm() == SignatureAlgorithm::RSA)).cloned()
    }
}

fn client_verifier(
    validation: Option<&ClientValidation>,
) -> Result<Arc<dyn ClientCertVerifier>, VerifierBuilderError> {
    let Some(validation) = validation else { return Ok(WebPkiClientVerifier::no_client_auth()) };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(
        CertificateDer::pem_slice_iter(validation.roots.as_bytes()).map_while(Result::ok),
    );
    if validation.is_optional {
        return Ok(Arc::new(InsecureFallback { root_names: roots.subjects() }));
    }
    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&PROVIDER)).build()
}

/// `AllowInsecureFallback`: asks for a client certificate, and admits a client with any or none. Nothing reads the certificate, so
/// not even the proof of its key is checked: webpki could not parse one of version 1 for that.
#[derive(Debug)]
struct InsecureFallback {
    root_names: Vec<DistinguishedName>,
}

impl ClientCertVerifier for InsecureFallback {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.root_names
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER.signature_verification_algorithms.supported_schemes()
    }
}
