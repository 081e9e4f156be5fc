//! Verification of a presented chain against the roots of one trust domain.
//!
//! Path building starts at the presented leaf and must end at a root of the [`Bundle`] for the expected trust domain. The
//! peer's other certificates are only candidate intermediates, and never become trust anchors.

use crate::bundle::Bundle;
use crate::clock;
use crate::crypto_provider::EXTERNAL_SIGNATURE_ALGORITHMS;
use crate::svid::{MAX_CERTIFICATE, Svid, SvidError};
use rustls_pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime};
use sealane_core::name::TrustDomain;
use sealane_core::time::Millis;
use std::ops::Deref;
use std::time::Duration;

/// The maximum number of certificates in a presented chain.
pub const MAX_CHAIN: usize = 6;

/// The signature algorithms allowed in a chain of the federation: ECDSA only.
const SIGNATURE_ALGORITHMS: [&dyn SignatureVerificationAlgorithm; 4] = [
    webpki::aws_lc_rs::ECDSA_P256_SHA256,
    webpki::aws_lc_rs::ECDSA_P256_SHA384,
    webpki::aws_lc_rs::ECDSA_P384_SHA256,
    webpki::aws_lc_rs::ECDSA_P384_SHA384,
];

/// The TLS role that a peer's certificate is verified for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CertificateUsage {
    /// The peer is the client.
    Client,
    /// The peer is the server.
    Server,
}

/// How long after expiry an agent's or a proxy's certificate can still be renewed. After that, a new token is needed.
pub const RENEWAL_GRACE_PERIOD: Duration = Duration::from_secs(30 * 24 * 3600);

/// The last time at which a certificate that expires at `end` can be renewed.
#[must_use]
pub fn renewal_deadline(end: Millis) -> Millis {
    end.plus(u64::try_from(RENEWAL_GRACE_PERIOD.as_millis()).unwrap_or(u64::MAX))
}

/// How an expired certificate is treated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ExpiryPolicy {
    /// Reject an expired certificate.
    #[default]
    Strict,
    /// Accept a certificate for this long after its expiry, and verify its chain as of its last valid instant. Only for
    /// certificate renewal: see `sealane_runtime::acceptor::PeerIdentity::Expired`.
    Grace(Duration),
    /// Ignore the local clock, and verify the certificate's chain as of its last valid instant. Only for fetching the peer's
    /// time: with large clock skew, each side sees the other's certificates as expired or not yet valid.
    Ignored,
}

/// Why a chain was rejected. The fault is the peer's unless noted otherwise.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VerifyError {
    /// The peer sent no certificate.
    #[error("the peer sent no certificate")]
    Empty,
    /// The chain is longer than [`MAX_CHAIN`], or a certificate in it larger than 16 KiB.
    #[error("the peer's chain has more than 6 certificates, or one that is larger than 16 KiB")]
    TooLarge,
    /// The leaf is not an SVID.
    #[error("the peer's certificate is not a valid SVID: {0}")]
    Svid(#[from] SvidError),
    /// The leaf's trust domain is not the expected one.
    #[error("the peer belongs to the trust domain {found}; {expected} was expected")]
    WrongTrustDomain {
        /// The trust domain of the bundle.
        expected: TrustDomain,
        /// The trust domain that the leaf claims.
        found: TrustDomain,
    },
    /// The chain does not lead to a root of the trust domain.
    #[error("the peer's certificate is not signed by a root that is trusted here")]
    UnknownIssuer,
    /// The certificate or one of its issuers has expired.
    #[error(
        "the peer's certificate expired at {}, and the clock here says {}: if the clock is right, the peer has to renew its \
         certificate",
        clock::rfc3339(*.not_after), clock::rfc3339(*.now)
    )]
    Expired {
        /// When the certificate expired.
        not_after: Millis,
        /// The local time of the verification.
        now: Millis,
    },
    /// The certificate or one of its issuers is not valid yet. Either side's clock may be wrong.
    #[error(
        "the peer's certificate is valid from {} on, and the clock here says {}: the clock of this machine or of the machine \
         that issued the certificate is wrong",
        clock::rfc3339(*.not_before), clock::rfc3339(*.now)
    )]
    NotYetValid {
        /// When the certificate becomes valid.
        not_before: Millis,
        /// The local time of the verification.
        now: Millis,
    },
    /// The certificate's extended key usage does not allow the peer's TLS role (client or server).
    #[error(
        "the extended key usage of the peer's certificate does not allow the peer's TLS role (client or server)"
    )]
    WrongUsage,
    /// The peer is authenticated, but the policy does not accept its identity.
    #[error("the peer is {0}, which is not accepted here")]
    WrongIdentity(sealane_core::identity::SpiffeId),
    /// The peer is authenticated, but its cluster may not issue identities of this namespace.
    #[error("the peer is {0}, whose namespace is outside its cluster's identity grant (--identities)")]
    OutsideIdentityGrant(sealane_core::identity::SpiffeId),
    /// No certificate of the chain has the root hash that the join token pins.
    #[error(
        "the peer's chain does not contain the root certificate that the join token names: the token may be of another \
         federation"
    )]
    PinNotFound,
    /// The pinned certificate is not a trust domain's root. The fault is in the join token.
    #[error("the join token pins a certificate that is not the root of a trust domain")]
    BadPin,
    /// The pinned root is not newer than the trusted roots, or the peer's chain still has one of them.
    #[error("the pinned root is not newer than the trusted roots, or its rotation is in progress")]
    PinNotAReplacement,
    /// The chain is malformed or breaks another rule of path validation.
    #[error("the peer's certificate chain is not valid: {0}")]
    Path(String),
}

/// An SVID whose chain was verified to a root of its trust domain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedSvid(Svid);

impl VerifiedSvid {
    /// Wraps an SVID that a Sealane verifier already accepted in a handshake.
    pub(crate) fn after_handshake(svid: Svid) -> Self {
        VerifiedSvid(svid)
    }
}

impl Deref for VerifiedSvid {
    type Target = Svid;
    fn deref(&self) -> &Svid {
        &self.0
    }
}

impl From<VerifiedSvid> for Svid {
    fn from(verified: VerifiedSvid) -> Svid {
        verified.0
    }
}

/// Verifies a presented chain (leaf first) to the roots of one trust domain.
///
/// # Errors
/// Fails unless the chain proves an SVID of that trust domain, for this usage and time.
pub fn verify_chain(
    bundle: &Bundle,
    presented: &[CertificateDer<'_>],
    now: Millis,
    usage: CertificateUsage,
    expiry: ExpiryPolicy,
) -> Result<VerifiedSvid, VerifyError> {
    let (leaf, intermediates) = presented.split_first().ok_or(VerifyError::Empty)?;
    if presented.len() > MAX_CHAIN || presented.iter().any(|c| c.len() > MAX_CERTIFICATE) {
        return Err(VerifyError::TooLarge);
    }
    let svid = if bundle.is_foreign() { Svid::parse_foreign(leaf) } else { Svid::parse(leaf) }?;
    if svid.spiffe_id.trust_domain() != bundle.trust_domain() {
        return Err(VerifyError::WrongTrustDomain {
            expected: bundle.trust_domain().clone(),
            found: svid.spiffe_id.trust_domain().clone(),
        });
    }
    let time = match expiry {
        ExpiryPolicy::Grace(grace) if in_grace(&svid, now, grace) => svid.not_after,
        ExpiryPolicy::Ignored => svid.not_after,
        _ => now,
    };
    build_path(bundle, leaf, intermediates, time, usage).map_err(|e| to_verify_error(e, now))?;
    Ok(VerifiedSvid(svid))
}

fn in_grace(svid: &Svid, now: Millis, grace: Duration) -> bool {
    svid.is_expired(now) && now <= svid.not_after.plus(clock::millis(grace))
}

fn build_path(
    bundle: &Bundle,
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    time: Millis,
    usage: CertificateUsage,
) -> Result<(), webpki::Error> {
    let usage = match usage {
        CertificateUsage::Client => webpki::KeyUsage::client_auth(),
        CertificateUsage::Server => webpki::KeyUsage::server_auth(),
    };
    let algorithms =
        if bundle.is_foreign() { EXTERNAL_SIGNATURE_ALGORITHMS.all } else { &SIGNATURE_ALGORITHMS };
    let anchors = bundle.anchors_at(time);
    let time = UnixTime::since_unix_epoch(Duration::from_millis(time.0));
    let leaf = webpki::EndEntityCert::try_from(leaf)?;
    leaf.verify_for_usage(algorithms, &anchors, intermediates, time, usage, None, None)?;
    Ok(())
}

fn to_verify_error(error: webpki::Error, now: Millis) -> VerifyError {
    let millis = |t: UnixTime| Millis(t.as_secs().saturating_mul(1000));
    match error {
        webpki::Error::CertExpired { not_after, .. } => {
            VerifyError::Expired { not_after: millis(not_after), now }
        }
        webpki::Error::CertNotValidYet { not_before, .. } => {
            VerifyError::NotYetValid { not_before: millis(not_before), now }
        }
        webpki::Error::UnknownIssuer | webpki::Error::InvalidSignatureForPublicKey => {
            VerifyError::UnknownIssuer
        }
        webpki::Error::CaUsedAsEndEntity => VerifyError::Svid(SvidError::Signing),
        webpki::Error::RequiredEkuNotFoundContext(_) => VerifyError::WrongUsage,
        other => VerifyError::Path(other.to_string()),
    }
}

#[cfg(test)]
mod tests;
