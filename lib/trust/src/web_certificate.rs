//! Checks certificates, keys and roots that users supply for TLS with peers outside the mesh.
//!
//! Invariant: no error quotes its input. A lifetime is reported, and not checked.

use crate::crypto_provider::provider;
use crate::pem::{self, PemError};
use crate::svid::millis;
use rustls::client::verify_server_name;
use rustls::server::ParsedCertificate;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use sealane_core::time::Millis;
use zeroize::Zeroizing;

/// The maximum number of roots in one PEM text.
const MAX_ROOTS: usize = 256;

/// Why a certificate or its key cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WebCertificateError {
    /// The certificates are not PEM.
    #[error(transparent)]
    Pem(#[from] PemError),
    /// A certificate cannot be parsed.
    #[error("a certificate is not valid X.509")]
    Malformed,
    /// There is no key.
    #[error("there is no unencrypted private key in PEM format")]
    MissingKey,
    /// The key is damaged, weak, or of an unknown type.
    #[error("the private key must be RSA with 2048 to 8192 bits, ECDSA or Ed25519")]
    UnsupportedKey,
    /// The key belongs to another certificate.
    #[error("the private key does not match the first certificate")]
    KeyMismatch,
}

/// A certificate chain with its private key.
#[derive(Clone, PartialEq, Eq)]
pub struct CertifiedKey {
    /// The chain as DER, the leaf first.
    pub chain: Vec<Vec<u8>>,
    /// The key as DER: PKCS #8, PKCS #1 or SEC1.
    pub key: Zeroizing<Vec<u8>>,
    /// The start of the leaf's lifetime.
    pub not_before: Millis,
    /// The end of the leaf's lifetime.
    pub not_after: Millis,
}

impl std::fmt::Debug for CertifiedKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CertifiedKey").field("not_after", &self.not_after).finish_non_exhaustive()
    }
}

impl CertifiedKey {
    /// Parses a chain and its key.
    ///
    /// # Errors
    /// Fails unless rustls can present the chain with this key.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> Result<Self, WebCertificateError> {
        let chain = pem::certificates(chain)?;
        let (_, leaf) =
            x509_parser::parse_x509_certificate(&chain[0]).map_err(|_| WebCertificateError::Malformed)?;
        let key =
            PrivateKeyDer::from_pem_slice(&pem::decode(key)).map_err(|_| WebCertificateError::MissingKey)?;
        let parsed = CertifiedKey {
            chain: chain.iter().map(|certificate| certificate.to_vec()).collect(),
            key: Zeroizing::new(key.secret_der().to_vec()),
            not_before: millis(leaf.validity().not_before),
            not_after: millis(leaf.validity().not_after),
        };
        presentable_key(chain.clone(), key).map(|_| parsed)
    }

    /// Those of these DNS names and IP addresses for which the leaf is not valid. None if the verifier cannot read it, as
    /// with an unknown critical extension: a client may still accept it.
    #[must_use]
    pub fn missing_names<'a>(&self, mut hosts: Vec<&'a str>) -> Vec<&'a str> {
        let leaf = CertificateDer::from(self.chain.first().map_or(&[][..], Vec::as_slice));
        let Ok(leaf) = ParsedCertificate::try_from(&leaf) else { return Vec::new() };
        hosts.retain(|host| {
            !ServerName::try_from(*host).is_ok_and(|name| verify_server_name(&leaf, &name).is_ok())
        });
        hosts
    }
}

/// Joins a chain with its key. Unlike rustls, it accepts version 1 and unknown critical extensions: only peers must judge those.
///
/// # Errors
/// Fails if the key cannot sign, or does not match the first certificate.
pub fn presentable_key(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<rustls::sign::CertifiedKey, WebCertificateError> {
    let key =
        provider().key_provider.load_private_key(key).map_err(|_| WebCertificateError::UnsupportedKey)?;
    let leaf = chain.first().and_then(|leaf| x509_parser::parse_x509_certificate(leaf).ok());
    let (_, leaf) = leaf.ok_or(WebCertificateError::Malformed)?;
    if key.public_key().is_some_and(|own| *own != *leaf.public_key().raw) {
        return Err(WebCertificateError::KeyMismatch);
    }
    Ok(rustls::sign::CertifiedKey::new(chain, key))
}

/// Checks root certificates. Returns them as PEM, without any other section of the text.
///
/// # Errors
/// Fails if there is no certificate, or one is malformed.
pub fn normalize_roots(text: &[u8]) -> Result<String, WebCertificateError> {
    let roots = pem::certificates_up_to(MAX_ROOTS, text)?;
    for root in &roots {
        webpki::anchor_from_trusted_cert(root).map_err(|_| WebCertificateError::Malformed)?;
    }
    Ok(pem::encode_certificates(&roots))
}
