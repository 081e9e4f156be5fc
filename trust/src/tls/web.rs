//! The certificate that an operator gives a server for browsers, which do not believe SPIFFE certificates. It says nothing of who
//! the server is in the federation, and is used nowhere else.

use super::{ClientAuth, presenting, provider};
use crate::issue::Validity;
use crate::pem::{self, PemError};
use arc_swap::ArcSwap;
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject;
use sealane_core::time::Millis;
use std::fmt;
use std::sync::Arc;

/// A certificate and key that can not be served.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WebCertificateError {
    /// The certificates can not be read.
    #[error("the certificate cannot be used: {0}")]
    Certificate(#[from] PemError),
    /// The key can not be read.
    #[error("the key cannot be used: give an unencrypted private key in PEM")]
    Key,
    /// They do not fit, or the TLS library does not take the key.
    #[error("the certificate and the key cannot be used together: {0}")]
    Pair(String),
}

/// A certificate chain with its key, of any authority and kind. Clones share it, and new handshakes present what was set last.
#[derive(Clone)]
pub struct WebCertificate(Arc<ArcSwap<CertifiedKey>>);

impl WebCertificate {
    /// A chain (leaf first) and the leaf's key, both in PEM.
    ///
    /// # Errors
    /// When one of them can not be read, or they do not belong together.
    pub fn new(chain: &[u8], key: &[u8]) -> Result<Self, WebCertificateError> {
        Ok(WebCertificate(Arc::new(ArcSwap::from_pointee(read(chain, key)?))))
    }

    /// Exchanges both for new handshakes.
    ///
    /// # Errors
    /// As [`WebCertificate::new`]; the former ones stay then.
    pub fn replace(&self, chain: &[u8], key: &[u8]) -> Result<(), WebCertificateError> {
        self.0.store(Arc::new(read(chain, key)?));
        Ok(())
    }

    /// When the certificate expires.
    #[must_use]
    pub fn not_after(&self) -> Option<Millis> {
        self.0.load().cert.first().and_then(Validity::of).map(|validity| validity.not_after)
    }
}

fn read(chain: &[u8], key: &[u8]) -> Result<CertifiedKey, WebCertificateError> {
    let chain = pem::certificates(chain)?;
    let key = PrivateKeyDer::from_pem_slice(&pem::decode(key)).map_err(|_| WebCertificateError::Key)?;
    CertifiedKey::from_der(chain, key, &provider()).map_err(|e| WebCertificateError::Pair(e.to_string()))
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

/// The configuration of a server that browsers connect to. It asks nobody for a certificate.
#[must_use]
pub fn web_server_config(certificate: &WebCertificate, alpn: &[&[u8]]) -> Arc<ServerConfig> {
    presenting(Arc::new(certificate.clone()), ClientAuth::None, alpn)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn made(name: &str) -> (String, String) {
        let key = rcgen::KeyPair::generate().unwrap();
        let params = rcgen::CertificateParams::new(vec![name.to_owned()]).unwrap();
        (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
    }

    #[test]
    fn a_certificate_needs_its_own_key_and_a_bad_one_does_not_take_its_place() {
        let ((chain, key), (_, other)) = (made("a.test"), made("b.test"));
        let served = WebCertificate::new(chain.as_bytes(), key.as_bytes()).unwrap();
        assert!(served.not_after().is_some());
        let refused = |chain: &str, key: &str| served.replace(chain.as_bytes(), key.as_bytes()).unwrap_err();
        assert!(matches!(refused(&chain, &other), WebCertificateError::Pair(_)));
        assert_eq!(refused(&chain, "no key"), WebCertificateError::Key);
        assert!(matches!(refused("no certificate", &key), WebCertificateError::Certificate(_)));
        assert!(served.replace(chain.as_bytes(), key.as_bytes()).is_ok());
    }
}
