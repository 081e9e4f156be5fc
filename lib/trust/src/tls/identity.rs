//! This process's certificate and key, which can be rotated without closing connections.

use crate::key::PrivateKey;
use crate::svid::{Svid, SvidError};
use arc_swap::ArcSwap;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::CertificateDer;
use std::fmt;
use std::sync::Arc;

/// Why a chain and key cannot be used as an identity.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// The certificate chain is empty.
    #[error("the certificate chain is empty")]
    Empty,
    /// The leaf is not an SVID.
    #[error("the local certificate is not a valid SVID: {0}")]
    Svid(#[from] SvidError),
    /// The private key does not match the certificate.
    #[error("the private key does not belong to the certificate")]
    WrongKey,
    /// rustls rejects the key.
    #[error("the private key cannot be used: {0}")]
    Key(String),
}

/// A certificate chain with its private key, shared between clones. After [`replace`](TlsIdentity::replace), new
/// handshakes present the new chain, and existing connections stay open.
#[derive(Clone)]
pub struct TlsIdentity(Arc<ArcSwap<CurrentCertificate>>);

struct CurrentCertificate {
    certified: Arc<CertifiedKey>,
    svid: Svid,
    key: PrivateKey,
}

impl CurrentCertificate {
    fn new(chain: Vec<CertificateDer<'static>>, key: &PrivateKey) -> Result<Self, IdentityError> {
        let svid = Svid::parse(chain.first().ok_or(IdentityError::Empty)?)?;
        if svid.leaf_spki_hash != key.public().hash() {
            return Err(IdentityError::WrongKey);
        }
        let signer = rustls::crypto::aws_lc_rs::sign::any_ecdsa_type(&key.to_rustls())
            .map_err(|e| IdentityError::Key(e.to_string()))?;
        Ok(CurrentCertificate {
            certified: Arc::new(CertifiedKey::new(chain, signer)),
            svid,
            key: key.clone(),
        })
    }
}

impl TlsIdentity {
    /// Creates an identity from a chain (leaf first) and the leaf's private key.
    ///
    /// # Errors
    /// Fails if the leaf is not an SVID or the key does not match it.
    pub fn new(chain: Vec<CertificateDer<'static>>, key: &PrivateKey) -> Result<Self, IdentityError> {
        Ok(TlsIdentity(Arc::new(ArcSwap::from_pointee(CurrentCertificate::new(chain, key)?))))
    }

    /// Replaces the certificate for new handshakes.
    ///
    /// # Errors
    /// Fails like [`TlsIdentity::new`], and then keeps the previous certificate.
    pub fn replace(
        &self,
        chain: Vec<CertificateDer<'static>>,
        key: &PrivateKey,
    ) -> Result<(), IdentityError> {
        self.0.store(Arc::new(CurrentCertificate::new(chain, key)?));
        Ok(())
    }

    /// The SVID of the current certificate.
    #[must_use]
    pub fn current(&self) -> Svid {
        self.0.load().svid.clone()
    }

    /// The current certificate chain.
    #[must_use]
    pub fn chain(&self) -> Vec<CertificateDer<'static>> {
        self.0.load().certified.cert.clone()
    }

    /// The current chain with its private key, for the Workload API.
    #[must_use]
    pub fn export(&self) -> (Vec<CertificateDer<'static>>, PrivateKey) {
        let current = self.0.load();
        (current.certified.cert.clone(), current.key.clone())
    }

    /// The current chain and key, for a custom certificate resolver.
    #[must_use]
    pub fn certified(&self) -> Arc<CertifiedKey> {
        Arc::clone(&self.0.load().certified)
    }
}

impl fmt::Debug for TlsIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Identity").field(&self.0.load().svid).finish()
    }
}

impl ResolvesServerCert for TlsIdentity {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.certified())
    }
}

impl ResolvesClientCert for TlsIdentity {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.certified())
    }

    fn has_certs(&self) -> bool {
        true
    }
}
