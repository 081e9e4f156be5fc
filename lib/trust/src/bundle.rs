//! Trust bundles: the root certificates of exactly one trust domain.

use crate::key_parameters::KeyParameters;
use crate::svid;
use rustls_pki_types::{CertificateDer, TrustAnchor};
use sealane_core::name::{NameError, TrustDomain};
use sealane_core::time::Millis;
use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// The maximum number of roots in a bundle.
pub const MAX_ROOTS: usize = 8;
/// The maximum number of roots in the bundle of a foreign trust domain.
pub const MAX_FOREIGN_ROOTS: usize = 32;

/// The SHA-256 hash of a root certificate's DER encoding. Join tokens pin this hash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RootHash(pub [u8; 32]);

impl RootHash {
    /// The hash of a certificate.
    #[must_use]
    pub fn of(certificate: &CertificateDer<'_>) -> Self {
        RootHash(crate::sha256(certificate))
    }

    /// Whether one of `roots` has this hash.
    #[must_use]
    pub fn is_in(self, roots: &[CertificateDer<'_>]) -> bool {
        roots.iter().any(|root| RootHash::of(root) == self)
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
    /// A foreign bundle has more than [`MAX_FOREIGN_ROOTS`] roots.
    #[error("the bundle has {0} roots; the limit is 32")]
    TooManyForeign(usize),
    /// A foreign root has a weak key, or one of an unknown type.
    #[error("the key of root {0} of the bundle is not P-256, P-384, or RSA with 2,048 to 8,192 bits")]
    UnsupportedKey(usize),
    /// The roots do not all name the same trust domain.
    #[error("the certificates are not the root certificates of one cluster")]
    NotOneDomain,
}

/// A trust bundle: the root certificates of one trust domain. Cheap to clone.
///
/// A root is trusted because it is in the bundle; its expiry is not checked (X509-SVID section 5). The owner withdraws a
/// root by publishing a bundle without it. A foreign owner may be unreachable, so its roots also end by themselves.
#[derive(Clone)]
pub struct Bundle(Arc<BundleInner>);

struct BundleInner {
    trust_domain: TrustDomain,
    roots: Vec<CertificateDer<'static>>,
    anchors: Vec<TrustAnchor<'static>>,
    /// For a foreign trust domain: when the trust in each root ends.
    foreign_expiries: Option<Vec<Millis>>,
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
        let anchors = anchors(&roots)?;
        Ok(Bundle(Arc::new(BundleInner { trust_domain, roots, anchors, foreign_expiries: None })))
    }

    /// Creates the bundle of a foreign trust domain, which may be empty. Trust in a root ends with its expiry, and at the
    /// latest at `trusted_until`.
    ///
    /// # Errors
    /// Fails if there are too many roots, or if one is not a signing certificate with a supported key.
    pub fn foreign(
        trust_domain: TrustDomain,
        roots: &[Vec<u8>],
        trusted_until: Option<Millis>,
    ) -> Result<Self, BundleError> {
        let roots: Vec<_> = roots.iter().cloned().map(CertificateDer::from).collect();
        let limit = trusted_until.unwrap_or(Millis(u64::MAX));
        let expiries = foreign_expiries(&roots)?.into_iter().map(|expiry| expiry.min(limit)).collect();
        let anchors = anchors(&roots)?;
        Ok(Bundle(Arc::new(BundleInner { trust_domain, roots, anchors, foreign_expiries: Some(expiries) })))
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

    /// Whether this is the bundle of a foreign trust domain.
    #[must_use]
    pub fn is_foreign(&self) -> bool {
        self.0.foreign_expiries.is_some()
    }

    /// The root certificates that are trusted at `now`.
    pub fn roots_at(&self, now: Millis) -> impl Iterator<Item = &CertificateDer<'static>> {
        self.trusted_at(now, &self.0.roots)
    }

    pub(crate) fn anchors_at(&self, now: Millis) -> Cow<'_, [TrustAnchor<'static>]> {
        match self.is_foreign() {
            true => self.trusted_at(now, &self.0.anchors).cloned().collect(),
            false => Cow::Borrowed(&self.0.anchors),
        }
    }

    fn trusted_at<'a, T>(&'a self, now: Millis, per_root: &'a [T]) -> impl Iterator<Item = &'a T> {
        let is_trusted = move |at: usize| self.0.foreign_expiries.as_ref().is_none_or(|ends| now <= ends[at]);
        per_root.iter().enumerate().filter(move |(at, _)| is_trusted(*at)).map(|(_, item)| item)
    }
}

pub(crate) fn anchors(roots: &[CertificateDer<'_>]) -> Result<Vec<TrustAnchor<'static>>, BundleError> {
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
    Ok(anchors)
}

/// Checks the number and the keys of foreign roots, and returns their expiries.
pub(crate) fn foreign_expiries(roots: &[CertificateDer<'_>]) -> Result<Vec<Millis>, BundleError> {
    if roots.len() > MAX_FOREIGN_ROOTS {
        return Err(BundleError::TooManyForeign(roots.len()));
    }
    let expiry = |(at, root)| {
        let parsed = svid::x509(root).map_err(|_| BundleError::Malformed(at))?;
        KeyParameters::of(&parsed).ok_or(BundleError::UnsupportedKey(at))?;
        Ok(svid::millis(parsed.validity().not_after))
    };
    roots.iter().enumerate().map(expiry).collect()
}

/// When a certificate expires; `None` if it is malformed.
#[must_use]
pub fn expiry(certificate: &[u8]) -> Option<Millis> {
    let certificate = CertificateDer::from(certificate);
    svid::x509(&certificate).ok().map(|parsed| svid::millis(parsed.validity().not_after))
}

/// The SHA-256 hash of a certificate's public key; `None` if the certificate is malformed.
#[must_use]
pub fn key_hash(certificate: &[u8]) -> Option<[u8; 32]> {
    let certificate = CertificateDer::from(certificate);
    svid::x509(&certificate).ok().map(|parsed| crate::sha256(&parsed.public_key().subject_public_key.data))
}

impl PartialEq for Bundle {
    fn eq(&self, other: &Self) -> bool {
        (&self.0.trust_domain, &self.0.roots) == (&other.0.trust_domain, &other.0.roots)
            && self.0.foreign_expiries == other.0.foreign_expiries
    }
}

impl Eq for Bundle {}

impl fmt::Debug for Bundle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hashes: Vec<RootHash> = self.0.roots.iter().map(RootHash::of).collect();
        f.debug_struct("Bundle").field("trust_domain", &self.0.trust_domain).field("roots", &hashes).finish()
    }
}
