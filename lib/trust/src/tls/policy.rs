//! Policies that decide which TLS peers are accepted.

use crate::bundle::Bundle;
use crate::svid::Svid;
use crate::verify::{CertificateUsage, ExpiryPolicy, VerifiedSvid, VerifyError, verify_chain};
use arc_swap::ArcSwap;
use rustls_pki_types::CertificateDer;
use sealane_core::identity::{Principal, SpiffeId};
use sealane_core::time::Millis;
use std::fmt;
use std::sync::Arc;

/// Verifies a peer's certificate chain and authorizes its identity.
pub trait PeerPolicy: Send + Sync + fmt::Debug {
    /// Verifies a certificate chain (leaf first) at the time `now`.
    ///
    /// # Errors
    /// Fails if the chain is invalid or its identity is not accepted. The handshake then fails.
    fn check(
        &self,
        chain: &[CertificateDer<'_>],
        now: Millis,
        usage: CertificateUsage,
    ) -> Result<VerifiedSvid, VerifyError>;

    /// Whether the peer may be of a foreign trust domain, and so may sign with other keys than P-256.
    fn accepts_foreign_keys(&self) -> bool {
        false
    }
}

type SvidPredicate = Box<dyn Fn(&Svid) -> bool + Send + Sync>;

/// Accepts peers of one trust domain. The roots can be replaced while the policy is in use.
pub struct TrustDomainPolicy {
    bundle: ArcSwap<Bundle>,
    accept: SvidPredicate,
    expiry: ExpiryPolicy,
}

impl TrustDomainPolicy {
    /// Accepts members of the bundle's trust domain that match the predicate.
    #[must_use]
    pub fn matching(bundle: Bundle, accept: impl Fn(&Svid) -> bool + Send + Sync + 'static) -> Self {
        TrustDomainPolicy {
            bundle: ArcSwap::from_pointee(bundle),
            accept: Box::new(accept),
            expiry: ExpiryPolicy::Strict,
        }
    }

    /// Accepts federation principals that match the predicate.
    #[must_use]
    pub fn principals(bundle: Bundle, accept: impl Fn(&Principal) -> bool + Send + Sync + 'static) -> Self {
        let domain = bundle.trust_domain().clone();
        Self::matching(bundle, move |svid| svid.spiffe_id.principal(&domain).is_some_and(|p| accept(&p)))
    }

    /// Accepts only federation servers.
    #[must_use]
    pub fn servers(bundle: Bundle) -> Self {
        Self::principals(bundle, |p| matches!(p, Principal::Server(_)))
    }

    /// Accepts only the given SPIFFE ID.
    #[must_use]
    pub fn exactly(bundle: Bundle, id: SpiffeId) -> Self {
        Self::matching(bundle, move |svid| svid.spiffe_id == id)
    }

    /// Sets how expired certificates are treated.
    #[must_use]
    pub fn with_expiry(mut self, expiry: ExpiryPolicy) -> Self {
        self.expiry = expiry;
        self
    }

    /// Replaces the roots for new handshakes. Returns false and does nothing if the bundle is of another trust domain.
    pub fn replace(&self, bundle: Bundle) -> bool {
        let same = bundle.trust_domain() == self.bundle.load().trust_domain();
        if same {
            self.bundle.store(Arc::new(bundle));
        }
        same
    }

    /// The current trust bundle.
    #[must_use]
    pub fn bundle(&self) -> Bundle {
        Bundle::clone(&self.bundle.load())
    }
}

impl fmt::Debug for TrustDomainPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FederationPeers")
            .field("bundle", &self.bundle.load())
            .field("expiry", &self.expiry)
            .finish_non_exhaustive()
    }
}

impl PeerPolicy for TrustDomainPolicy {
    fn check(
        &self,
        chain: &[CertificateDer<'_>],
        now: Millis,
        usage: CertificateUsage,
    ) -> Result<VerifiedSvid, VerifyError> {
        let verified = verify_chain(&self.bundle.load(), chain, now, usage, self.expiry)?;
        if (self.accept)(&verified) {
            Ok(verified)
        } else {
            Err(VerifyError::WrongIdentity(verified.spiffe_id.clone()))
        }
    }

    fn accepts_foreign_keys(&self) -> bool {
        self.bundle.load().is_foreign()
    }
}

/// Accepts any SVID without verifying its chain.
///
/// The peer is not authenticated. Use this policy only for diagnostics, and send no secret over the connection.
#[derive(Debug)]
pub struct AcceptAnySvid;

impl PeerPolicy for AcceptAnySvid {
    fn check(
        &self,
        chain: &[CertificateDer<'_>],
        _: Millis,
        _: CertificateUsage,
    ) -> Result<VerifiedSvid, VerifyError> {
        let leaf = chain.first().ok_or(VerifyError::Empty)?;
        Ok(VerifiedSvid::after_handshake(Svid::parse(leaf)?))
    }
}
