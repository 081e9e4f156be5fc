//! The operator-supplied server certificate for browsers, which do not trust SPIFFE certificates. It is not an identity in
//! the federation and has no other use.

use super::{ClientAuth, server_config_with_resolver};
use crate::issue::Validity;
use crate::pem::{self, PemError};
use crate::post_quantum::PostQuantumMode;
use arc_swap::ArcSwap;
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject;
use sealane_core::time::Millis;
use std::fmt;
use std::sync::Arc;

/// The reason why a web certificate and key cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WebCertificateError {
    /// The certificate chain cannot be parsed.
    #[error("the certificate cannot be used: {0}")]
    Certificate(#[from] PemError),
    /// The private key cannot be parsed.
    #[error("the key cannot be used: provide an unencrypted private key in PEM")]
    Key,
    /// The key does not match the certificate, or rustls rejects it.
    #[error("the certificate and the key cannot be used together: {0}")]
    Pair(String),
}

/// A certificate chain with its private key, from any CA and of any key type. Clones share it, and new handshakes present
/// the latest chain.
#[derive(Clone)]
pub struct WebCertificate(Arc<ArcSwap<CertifiedKey>>);

impl WebCertificate {
    /// Parses a chain (leaf first) and the leaf's private key, both in PEM.
    ///
    /// # Errors
    /// Fails if either cannot be parsed or they do not match.
    pub fn new(chain: &[u8], key: &[u8]) -> Result<Self, WebCertificateError> {
        Ok(WebCertificate(Arc::new(ArcSwap::from_pointee(read(chain, key)?))))
    }

    /// Replaces the certificate and key for new handshakes.
    ///
    /// # Errors
    /// Fails like [`WebCertificate::new`], and then keeps the previous pair.
    pub fn replace(&self, chain: &[u8], key: &[u8]) -> Result<(), WebCertificateError> {
        self.0.store(Arc::new(read(chain, key)?));
        Ok(())
    }

    /// The leaf certificate's expiry time.
    #[must_use]
    pub fn not_after(&self) -> Option<Millis> {
        self.0.load().cert.first().and_then(Validity::of).map(|validity| validity.not_after)
    }
}

fn read(chain: &[u8], key: &[u8]) -> Result<CertifiedKey, WebCertificateError> {
    let chain = pem::certificates(chain)?;
    let key = PrivateKeyDer::from_pem_slice(&pem::decode(key)).map_err(|_| WebCertificateError::Key)?;
    crate::web_certificate::presentable_key(chain, key).map_err(|e| WebCertificateError::Pair(e.to_string()))
}

impl fmt::Debug for WebCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WebCertificate").field("not_after", &self.not_after()).finish()
    }
}

impl ResolvesServerCert for WebCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.load_full())
    }
}

/// The TLS configuration of a server for browsers. It requests no client certificate.
#[must_use]
pub fn web_server_config(certificate: &WebCertificate, alpn: &[&[u8]]) -> Arc<ServerConfig> {
    let mode = PostQuantumMode::current().for_public_listener();
    server_config_with_resolver(mode, Arc::new(certificate.clone()), ClientAuth::None, alpn)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn self_signed_pem(name: &str) -> (String, String) {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let params = rcgen::CertificateParams::new(vec![name.to_owned()]).unwrap();
        (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
    }

    #[test]
    fn mismatched_key_is_rejected_and_the_old_certificate_stays() {
        let ((chain, key), (_, other)) = (self_signed_pem("a.test"), self_signed_pem("b.test"));
        let served = WebCertificate::new(chain.as_bytes(), key.as_bytes()).unwrap();
        assert!(served.not_after().is_some());
        let refused = |chain: &str, key: &str| served.replace(chain.as_bytes(), key.as_bytes()).unwrap_err();
        assert!(matches!(refused(&chain, &other), WebCertificateError::Pair(_)));
        assert_eq!(refused(&chain, "no key"), WebCertificateError::Key);
        assert!(matches!(refused("no certificate", &key), WebCertificateError::Certificate(_)));
        assert!(served.replace(chain.as_bytes(), key.as_bytes()).is_ok());
    }
}
