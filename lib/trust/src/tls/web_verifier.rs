//! Checks the certificates of servers outside the mesh, with webpki.

use crate::crypto_provider::EXTERNAL_SIGNATURE_ALGORITHMS as ALGORITHMS;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use std::sync::Arc;

/// Trusted certificates. A server may also present one of them as its own.
#[derive(Debug)]
pub struct WebRoots {
    store: RootCertStore,
    digests: Vec<[u8; 32]>,
}

impl WebRoots {
    /// Keeps the certificates that can be parsed; `None` if none can.
    #[must_use]
    pub fn new(roots: &[CertificateDer<'_>]) -> Option<Self> {
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(roots.iter().cloned());
        let digests = roots.iter().map(|root| crate::sha256(root)).collect();
        (!store.is_empty()).then_some(WebRoots { store, digests })
    }
}

/// `openssl req -x509` marks a self-signed certificate as a CA. webpki reports that only after it has checked the lifetime.
fn is_ca_as_leaf(error: &Error) -> bool {
    let Error::InvalidCertificate(CertificateError::Other(other)) = error else { return false };
    matches!(other.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity))
}

/// Requires a chain to the roots, and one of the alternative names. Without any, it requires the server name.
#[derive(Debug)]
pub struct WebServerVerifier {
    /// The trusted roots.
    pub roots: Arc<WebRoots>,
    /// Alternative DNS names.
    pub dns_names: Vec<String>,
    /// Alternative URIs.
    pub uris: Vec<String>,
}

impl WebServerVerifier {
    fn has_alternative_name(&self, leaf: &CertificateDer<'_>) -> bool {
        let Ok(leaf) = webpki::EndEntityCert::try_from(leaf) else { return false };
        let has_dns_name = |wanted: &String| match ServerName::try_from(wanted.as_str()) {
            Ok(name) => leaf.verify_is_valid_for_subject_name(&name).is_ok(),
            // A wildcard must be in the certificate as it is written.
            Err(_) => leaf.valid_dns_names().any(|name| name.eq_ignore_ascii_case(wanted)),
        };
        self.dns_names.iter().any(has_dns_name)
            || leaf.valid_uri_names().any(|uri| self.uris.iter().any(|wanted| wanted == uri))
    }
}

impl ServerCertVerifier for WebServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(leaf)?;
        match verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.roots.store,
            intermediates,
            now,
            ALGORITHMS.all,
        ) {
            Err(error) if is_ca_as_leaf(&error) && self.roots.digests.contains(&crate::sha256(leaf)) => {}
            result => result?,
        }
        if self.dns_names.is_empty() && self.uris.is_empty() {
            verify_server_name(&parsed, server_name)?;
        } else if !self.has_alternative_name(leaf) {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, leaf, signature, &ALGORITHMS)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, leaf, signature, &ALGORITHMS)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}
