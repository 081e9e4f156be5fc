//! The federation's present and former roots, and the steps that replace the root (ADR 35). No I/O.
//!
//! The lineage is the PEM text of `pki/root.pem`. Its certificates are the root's chain: the root alone, or during a rotation
//! the root, its cross-certificate and the previous root. Further sections, which other parsers skip, hold the former roots.
//!
//! Invariant: only the roots of the chain authenticate a peer. A revoked root stays revoked.

use super::pki::{ADMIN_CERT_TTL, ROOT_CERT_TTL};
use sealane_core::name::TrustDomain;
use sealane_core::time::Millis;
use sealane_trust::bundle::{self, Bundle, BundleError, RootHash};
use sealane_trust::issue::{CertificateAuthority, IssueError, Validity};
use sealane_trust::key::PrivateKey;
use sealane_trust::pem::{self, PemError};
use sealane_trust::{CertificateDer, clock, sha256};
use std::time::Duration;
use zeroize::Zeroizing;

/// How long a rotation lasts at least: the longest time for which a certificate of the previous root can be in use.
pub const MIN_OVERLAP_PERIOD: Duration = ADMIN_CERT_TTL;

const ROOT_NAME: &str = "Sealane federation root";
const RETIRED_LABEL: &str = "SEALANE RETIRED ROOT";
const REVOKED_LABEL: &str = "SEALANE REVOKED ROOT";
const SALT_LABEL: &str = "SEALANE TOKEN SALT";

/// Why a lineage is invalid, or a step is refused.
#[derive(Debug, thiserror::Error)]
pub enum LineageError {
    /// The PEM text is invalid.
    #[error(transparent)]
    Pem(#[from] PemError),
    /// A root is invalid.
    #[error(transparent)]
    Bundle(#[from] BundleError),
    /// The key does not match, or a root cannot sign.
    #[error(transparent)]
    Issue(#[from] IssueError),
    /// The chain has a wrong length.
    #[error("it has {0} certificates; a root has 1, or 3 during a rotation")]
    ChainLength(usize),
    /// The root cannot cross-sign another.
    #[error("the root certificate has expired, so it cannot sign the next one: add --now")]
    Expired,
    /// A second rotation would cut off the members of the previous root.
    #[error(
        "a rotation is in progress: end it with `sealane federation-root retire`, or add --now if a key was stolen"
    )]
    InProgress,
    /// There is no previous root.
    #[error("no rotation is in progress, so there is no previous root to retire")]
    NoRotation,
    /// Certificates of the previous root may be in use.
    #[error(
        "certificates of the previous root can be in use until {}: wait until then. --force is safe seven \
         days after the servers restarted, if all contexts were created again and every join.root is updated",
        clock::rfc3339(*.0)
    )]
    TooEarly(Millis),
    /// The other lineage does not continue this one.
    #[error(
        "it does not follow from this server's root {0}: it is older, or of another federation or another rotation"
    )]
    NotASuccessor(RootHash),
}

/// What a root of the federation may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RootStatus {
    /// The root signs.
    Current,
    /// The root is being replaced, and is still trusted.
    Previous,
    /// The root was replaced as planned.
    Retired,
    /// The root's key was stolen or lost.
    Revoked,
}

/// The federation's present and former roots. It contains no secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RootLineage {
    trust_domain: TrustDomain,
    chain: Vec<CertificateDer<'static>>,
    retired: Vec<CertificateDer<'static>>,
    revoked: Vec<CertificateDer<'static>>,
    /// Random bytes from the last revocation.
    token_salt: Option<Vec<u8>>,
}

/// The roots that a holder of this CA chain trusts, the current one first.
#[must_use]
pub fn trusted_roots(ca_chain: &[CertificateDer<'static>]) -> Vec<CertificateDer<'static>> {
    match ca_chain {
        [.., current, _cross_certificate, previous] => vec![current.clone(), previous.clone()],
        _ => ca_chain.last().cloned().into_iter().collect(),
    }
}

impl RootLineage {
    /// The lineage of a root's chain, without former roots.
    ///
    /// # Errors
    /// Fails if the certificates are not a root's chain.
    pub fn new(chain: Vec<CertificateDer<'static>>) -> Result<Self, LineageError> {
        if ![1, 3].contains(&chain.len()) {
            return Err(LineageError::ChainLength(chain.len()));
        }
        let trust_domain = Bundle::from_roots(chain.clone())?.trust_domain().clone();
        Ok(RootLineage { trust_domain, chain, retired: Vec::new(), revoked: Vec::new(), token_salt: None })
    }

    /// Parses the text of [`RootLineage::to_pem`].
    ///
    /// # Errors
    /// Fails if the text is malformed or has no root.
    pub fn parse(text: &[u8]) -> Result<Self, LineageError> {
        let roots = |label| {
            Ok::<_, PemError>(pem::sections(label, text)?.into_iter().map(CertificateDer::from).collect())
        };
        Ok(RootLineage {
            retired: roots(RETIRED_LABEL)?,
            revoked: roots(REVOKED_LABEL)?,
            token_salt: pem::sections(SALT_LABEL, text)?.pop(),
            ..RootLineage::new(pem::certificates(text)?)?
        })
    }

    /// The lineage as PEM text.
    #[must_use]
    pub fn to_pem(&self) -> String {
        let mut text = pem::encode_certificates(&self.chain);
        text.extend(self.retired.iter().map(|root| pem::encode(RETIRED_LABEL, root)));
        text.extend(self.revoked.iter().map(|root| pem::encode(REVOKED_LABEL, root)));
        text.extend(self.token_salt.iter().map(|salt| pem::encode(SALT_LABEL, salt)));
        text
    }

    /// The root's chain.
    #[must_use]
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        &self.chain
    }

    /// The root that signs.
    #[must_use]
    pub fn current(&self) -> &CertificateDer<'static> {
        &self.chain[0]
    }

    /// The root that is being replaced, during a rotation.
    #[must_use]
    pub fn previous(&self) -> Option<&CertificateDer<'static>> {
        self.chain.get(2)
    }

    /// All roots, the current one first.
    pub fn roots(&self) -> impl Iterator<Item = (&CertificateDer<'static>, RootStatus)> {
        std::iter::once((self.current(), RootStatus::Current))
            .chain(self.previous().map(|root| (root, RootStatus::Previous)))
            .chain(self.retired.iter().map(|root| (root, RootStatus::Retired)))
            .chain(self.revoked.iter().map(|root| (root, RootStatus::Revoked)))
    }

    /// The status of a root; `None` if it never was one of this federation.
    #[must_use]
    pub fn status_of(&self, certificate: &CertificateDer<'_>) -> Option<RootStatus> {
        self.roots().find(|(root, _)| root.as_ref() == certificate.as_ref()).map(|(_, status)| status)
    }

    /// When the running rotation began.
    #[must_use]
    pub fn rotating_since(&self) -> Option<Millis> {
        let end = self.previous().and_then(|_| bundle::expiry(self.current()))?;
        Some(Millis(end.0.saturating_sub(clock::millis(ROOT_CERT_TTL))))
    }

    /// The key of a join token in the replicated state. A revocation changes all keys, so that no token works that the holder
    /// of the revoked root could have created.
    #[must_use]
    pub fn token_key(&self, secret_hash: [u8; 32]) -> [u8; 32] {
        self.token_salt.as_ref().map_or(secret_hash, |salt| sha256(&[&salt[..], &secret_hash[..]].concat()))
    }

    /// Checks that a server with this lineage may change to `next`.
    ///
    /// # Errors
    /// Fails if `next` lacks one of these roots, or undoes a revocation.
    pub fn check_successor(&self, next: &RootLineage) -> Result<(), LineageError> {
        let is_kept = |(root, status): (&CertificateDer<'static>, RootStatus)| match next.status_of(root) {
            Some(next) => status != RootStatus::Revoked || next == RootStatus::Revoked,
            None => false,
        };
        match self.roots().all(is_kept) {
            true => Ok(()),
            false => Err(LineageError::NotASuccessor(RootHash::of(self.current()))),
        }
    }

    /// Replaces the trusted roots at once with a new one. It needs no key. Retired roots are revoked too: their keys may have
    /// been in the same place, and could sign a backup.
    ///
    /// # Errors
    /// Fails if the operating system provides no random bytes.
    pub fn revoke(&self, now: Millis) -> Result<RootKey, LineageError> {
        let authority = self.next_root(now)?;
        let lineage = RootLineage {
            chain: authority.chain().to_vec(),
            retired: Vec::new(),
            revoked: [self.revoked.clone(), self.retired.clone(), trusted_roots(&self.chain)].concat(),
            token_salt: Some(sealane_trust::random::<32>().map_err(IssueError::from)?.to_vec()),
            ..self.clone()
        };
        Ok(RootKey { lineage, authority })
    }

    /// Each root has its number in its subject, because path building finds issuers by name.
    fn next_root(&self, now: Millis) -> Result<CertificateAuthority, IssueError> {
        let (validity, number) = (Validity::starting(now, ROOT_CERT_TTL), self.roots().count() as u64 + 1);
        CertificateAuthority::numbered_root(&self.trust_domain, ROOT_NAME, validity, number)
    }
}

/// The current root's private key with the lineage: the content of a root key file.
#[derive(Debug, Clone)]
pub struct RootKey {
    lineage: RootLineage,
    authority: CertificateAuthority,
}

impl RootKey {
    /// Creates the first root of a federation.
    ///
    /// # Errors
    /// Fails if the operating system provides no random bytes.
    pub fn generate(trust_domain: &TrustDomain) -> Result<Self, LineageError> {
        let validity = Validity::starting(clock::now(), ROOT_CERT_TTL);
        let authority = CertificateAuthority::root(trust_domain, ROOT_NAME, validity)?;
        Ok(RootKey { lineage: RootLineage::new(authority.chain().to_vec())?, authority })
    }

    /// Combines a lineage with the key of its current root, in PEM.
    ///
    /// # Errors
    /// Fails if the key is invalid or belongs to another root.
    pub fn new(lineage: RootLineage, key_pem: &[u8]) -> Result<Self, LineageError> {
        let key = PrivateKey::from_pem(key_pem).map_err(IssueError::from)?;
        Ok(RootKey { authority: CertificateAuthority::new(lineage.chain.clone(), key)?, lineage })
    }

    /// Parses the text of [`RootKey::to_pem`].
    ///
    /// # Errors
    /// Fails if the key or the lineage is missing or invalid.
    pub fn parse(text: &[u8]) -> Result<Self, LineageError> {
        RootKey::new(RootLineage::parse(text)?, text)
    }

    /// The key and the lineage as PEM text.
    #[must_use]
    pub fn to_pem(&self) -> Zeroizing<String> {
        Zeroizing::new([self.authority.key().to_pem().as_str(), &self.lineage.to_pem()].concat())
    }

    /// The lineage.
    #[must_use]
    pub fn lineage(&self) -> &RootLineage {
        &self.lineage
    }

    /// The current root as a CA. What it signs carries the cross-certificate, if there is one.
    #[must_use]
    pub fn authority(&self) -> &CertificateAuthority {
        &self.authority
    }

    /// Begins a planned rotation: creates a new root, which this one cross-signs.
    ///
    /// # Errors
    /// Fails during a rotation, or if this root has expired.
    pub fn rotate(&self, now: Millis) -> Result<Self, LineageError> {
        if self.lineage.previous().is_some() {
            return Err(LineageError::InProgress);
        }
        if self.authority.not_after() <= now {
            return Err(LineageError::Expired);
        }
        let next = self.lineage.next_root(now)?;
        let cross_certificate = self.authority.cross_sign_delegating(&next)?;
        let chain = vec![next.root_certificate().clone(), cross_certificate, self.lineage.current().clone()];
        let authority = CertificateAuthority::new(chain.clone(), next.key().clone())?;
        Ok(RootKey { lineage: RootLineage { chain, ..self.lineage.clone() }, authority })
    }

    /// Ends a planned rotation that has lasted for `overlap`: the previous root is no longer trusted.
    ///
    /// # Errors
    /// Fails if no rotation is in progress, or it is younger.
    pub fn retire(&self, now: Millis, overlap: Duration) -> Result<Self, LineageError> {
        let since = self.lineage.rotating_since().ok_or(LineageError::NoRotation)?;
        if now.since(since) < clock::millis(overlap) {
            return Err(LineageError::TooEarly(since.plus(clock::millis(overlap))));
        }
        let mut lineage = self.lineage.clone();
        lineage.retired.extend(self.lineage.previous().cloned());
        lineage.chain.truncate(1);
        let authority = CertificateAuthority::new(lineage.chain.clone(), self.authority.key().clone())?;
        Ok(RootKey { lineage, authority })
    }
}

#[cfg(test)]
mod tests;
