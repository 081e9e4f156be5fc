//! Trust bundles: the root certificates of exactly one trust domain.

use crate::svid;
use rustls_pki_types::{CertificateDer, TrustAnchor};
use sealane_core::name::{NameError, TrustDomain};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// The maximum number of roots in a bundle.
pub const MAX_ROOTS: usize = 8;

/// The SHA-256 hash of a root certificate's DER encoding. Join tokens pin this hash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RootHash(pub [u8; 32]);

impl RootHash {
    /// The hash of a certificate.
    #[must_use]
    pub fn of(certificate: &CertificateDer<'_>) -> Self {
        RootHash(crate::sha256(certificate))
    }
}

impl fmt::Display for RootHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&data_encoding::HEXLOWER.encode(&self.0))
    }
}

impl fmt::Debug for RootHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl FromStr for RootHash {
    type Err = NameError;
    /// Parses 64 lower-case hexadecimal digits.
    fn from_str(s: &str) -> Result<Self, NameError> {
        let bytes = data_encoding::HEXLOWER.decode(s.as_bytes()).ok();
        bytes.and_then(|b| b.try_into().ok()).map(RootHash).ok_or_else(|| NameError {
            kind: "root hash",
            input: s.chars().take(80).collect(),
            rule: "must be 64 lower-case hexadecimal digits",
        })
    }
}

/// Why a set of root certificates is not a valid bundle.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BundleError {
    /// The bundle has no roots, or more than [`MAX_ROOTS`].
    #[error("the bundle has {0} roots; it must have 1 to 8")]
    Count(usize),
    /// A root is not a valid certificate.
    #[error("root {0} of the bundle is not a well-formed certificate of at most 16 KiB")]
    Malformed(usize),
    /// A root is not a CA certificate with the key usage `keyCertSign`.
    #[error("root {0} of the bundle is not a CA certificate with keyCertSign")]
    NotSigning(usize),
    /// The roots do not all name the same trust domain.
    #[error("the certificates are not the root certificates of one cluster")]
    NotOneDomain,
}

/// A trust bundle: the root certificates of one trust domain. Cheap to clone.
///
/// A root is trusted because it is in the bundle; its expiry is not checked (X509-SVID section 5). The owner withdraws a
/// root by publishing a bundle without it.
#[derive(Clone)]
pub struct Bundle(Arc<BundleInner>);

struct BundleInner {
    trust_domain: TrustDomain,
    roots: Vec<CertificateDer<'static>>,
    anchors: Vec<TrustAnchor<'static>>,
}

impl Bundle {
    /// Creates a bundle from 1 to 8 CA certificates.
    ///
    /// # Errors
    /// Fails if there are no roots or too many, or if one is not a signing certificate.
    pub fn new(trust_domain: TrustDomain, roots: Vec<CertificateDer<'static>>) -> Result<Self, BundleError> {
        if roots.is_empty() || roots.len() > MAX_ROOTS {
            return Err(BundleError::Count(roots.len()));
        }
        let mut anchors = Vec::with_capacity(roots.len());
        for (at, root) in roots.iter().enumerate() {
            let parsed = svid::x509(root).map_err(|_| BundleError::Malformed(at))?;
            let usage = parsed.key_usage().map_err(|_| BundleError::Malformed(at))?;
            if !parsed.is_ca() || !usage.is_some_and(|u| u.value.key_cert_sign()) {
                return Err(BundleError::NotSigning(at));
            }
            let anchor = webpki::anchor_from_trusted_cert(root).map_err(|_| BundleError::Malformed(at))?;
            anchors.push(anchor.to_owned());
        }
        Ok(Bundle(Arc::new(BundleInner { trust_domain, roots, anchors })))
    }

    /// Creates a bundle from roots that name their trust domain in a URI SAN, as the roots of clusters do.
    ///
    /// # Errors
    /// Fails like [`Bundle::new`], and if the roots name different trust domains.
    pub fn from_roots(roots: Vec<CertificateDer<'static>>) -> Result<Self, BundleError> {
        let first = roots.first().ok_or(BundleError::Count(0))?;
        let trust_domain = svid::root_domain(first).ok_or(BundleError::NotOneDomain)?;
        if roots.iter().any(|root| svid::root_domain(root).as_ref() != Some(&trust_domain)) {
            return Err(BundleError::NotOneDomain);
        }
        Bundle::new(trust_domain, roots)
    }

    /// The bundle's trust domain.
    #[must_use]
    pub fn trust_domain(&self) -> &TrustDomain {
        &self.0.trust_domain
    }

    /// The root certificates.
    #[must_use]
    pub fn roots(&self) -> &[CertificateDer<'static>] {
        &self.0.roots
    }

    pub(crate) fn anchors(&self) -> &[TrustAnchor<'static>] {
        &self.0.anchors
    }
}

impl PartialEq for Bundle {
    fn eq(&self, other: &Self) -> bool {
        (&self.0.trust_domain, &self.0.roots) == (&other.0.trust_domain, &other.0.roots)
    }
}

impl Eq for Bundle {}

impl fmt::Debug for Bundle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hashes: Vec<RootHash> = self.0.roots.iter().map(RootHash::of).collect();
        f.debug_struct("Bundle").field("trust_domain", &self.0.trust_domain).field("roots", &hashes).finish()
    }
}
