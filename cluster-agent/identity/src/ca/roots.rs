//! The stored roots of a cluster: the signing root and the remains of the previous one. Each change yields a new value,
//! which is persisted before it takes effect.

use super::CaError;
use super::rotation_plan::Rest;
use crate::ca::token_mac::Seal;
use sealane_core::name::TrustDomain;
use sealane_core::time::Millis;
use sealane_trust::CertificateDer;
use sealane_trust::clock;
use sealane_trust::issue::{Authority, IssueError, Validity};
use sealane_trust::pem;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use zeroize::{Zeroize, Zeroizing};

/// Lifetime of a root that the agent generates.
const ROOT_TTL: Duration = Duration::from_secs(10 * 365 * 86_400);
/// The bundle sequence number of a root that carries none, as version 0647be0 created them.
const FIRST: u64 = 1;
/// The certificate lifetime to assume when none was recorded.
const LONGEST: Duration = Duration::from_secs(86_400);

/// The signing root and the rotation state.
#[derive(Debug, Clone)]
pub struct Roots {
    pub(super) authority: Authority,
    /// Incremented on every change of the roots, so that other replicas notice it.
    edition: u64,
    /// The bundle sequence number. It grows with every change of the published roots.
    sequence: u64,
    /// The longest lifetime of any issued certificate.
    life: Duration,
    pub(super) former: Option<Former>,
    /// The last completed rotation request.
    done: Option<Done>,
}

/// The root that signed before the last rotation.
#[derive(Debug, Clone)]
pub(super) struct Former {
    certificate: CertificateDer<'static>,
    /// The current root, cross-signed by this one; `None` if this one had expired.
    pub(super) word: Option<CertificateDer<'static>>,
    /// The seal on tokens created under this root.
    seal: Seal,
    rest: Rest,
}

/// A rotation request that the command stores for the agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The request ID.
    pub id: String,
    /// Whether to distrust all earlier roots immediately.
    pub now: bool,
}

/// A completed rotation request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Done {
    /// The request ID.
    pub id: String,
    /// Whether all earlier roots were distrusted. Absent in files of older versions.
    #[serde(default)]
    pub now: bool,
    /// Messages for the requester.
    pub said: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct RootsFile {
    v: u32,
    edition: u64,
    sequence: u64,
    life_ms: u64,
    certificate: String,
    key: String,
    former: Option<FormerFile>,
    done: Option<Done>,
}

#[derive(Serialize, Deserialize)]
struct FormerFile {
    certificate: String,
    word: Option<String>,
    seal: String,
    /// The root stays published at least until this time.
    until_ms: u64,
    withdrawn_ms: Option<u64>,
}

impl Roots {
    /// Generates a root. The servers reject a bundle whose sequence number does not increase, and the last number may be
    /// lost locally, so the current time is used.
    pub(super) fn make(domain: &TrustDomain) -> Result<Self, IssueError> {
        let sequence = clock::now().0;
        Ok(Roots { sequence, life: Duration::ZERO, ..Roots::of(own_root(domain, sequence)?) })
    }

    /// Adopts an external CA as the cluster's first root.
    pub(super) fn given(authority: Authority) -> Self {
        Roots { sequence: clock::now().0, life: Duration::ZERO, ..Roots::of(authority) }
    }

    /// Wraps a root that has no other stored state.
    pub(super) fn of(authority: Authority) -> Self {
        let sequence = authority.sequence().unwrap_or(FIRST);
        Roots { authority, edition: 0, sequence, life: LONGEST, former: None, done: None }
    }

    /// The version of the roots, incremented on every change.
    #[must_use]
    pub fn edition(&self) -> u64 {
        self.edition
    }

    /// The bundle sequence number.
    #[must_use]
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    /// The longest lifetime of any issued certificate.
    #[must_use]
    pub fn life(&self) -> Duration {
        self.life
    }

    /// When the current root expires.
    #[must_use]
    pub fn end(&self) -> Millis {
        self.authority.not_after()
    }

    /// Whether the only root's certificate holds all the state that must be stored.
    pub(crate) fn says_all(&self) -> bool {
        self.authority.sequence() == Some(self.sequence)
    }

    /// The trust domain of the cluster.
    #[must_use]
    pub fn trust_domain(&self) -> &TrustDomain {
        self.authority.trust_domain()
    }

    /// The certificate of the signing root.
    #[must_use]
    pub fn certificate(&self) -> &CertificateDer<'static> {
        &self.authority.chain()[0]
    }

    /// The state of the previous root.
    #[must_use]
    pub fn rest(&self) -> Option<Rest> {
        self.former.as_ref().map(|former| former.rest)
    }

    /// The last completed rotation request.
    #[must_use]
    pub fn done(&self) -> Option<&Done> {
        self.done.as_ref()
    }

    /// The roots with which other clusters verify this cluster's proxies.
    pub(super) fn published(&self) -> Vec<CertificateDer<'static>> {
        let former = self.former.as_ref().filter(|former| matches!(former.rest, Rest::Trusted(_)));
        self.with(former)
    }

    /// The roots with which the agent verifies its proxies. Includes a withdrawn root, since proxies may renew an expired
    /// certificate.
    pub(super) fn members(&self) -> Vec<CertificateDer<'static>> {
        self.with(self.former.as_ref())
    }

    fn with(&self, former: Option<&Former>) -> Vec<CertificateDer<'static>> {
        let present = self.authority.root_certificate().clone();
        std::iter::once(present).chain(former.map(|former| former.certificate.clone())).collect()
    }

    /// The seal for new tokens. Uses the previous seal while a replica may not know the new one.
    pub(super) fn seal(&self) -> Seal {
        match &self.former {
            Some(Former { seal, rest: Rest::Trusted(_), .. }) => seal.clone(),
            _ => Seal::of_key(&self.authority.key().to_pem()),
        }
    }

    /// The seals of acceptable tokens.
    pub(super) fn seals(&self) -> impl Iterator<Item = Seal> {
        let former = self.former.as_ref().map(|former| former.seal.clone());
        std::iter::once(Seal::of_key(&self.authority.key().to_pem())).chain(former)
    }

    fn changed(&self) -> Self {
        Roots { edition: self.edition + 1, ..self.clone() }
    }

    /// Records a longer certificate lifetime; `None` if the recorded one is at least as long.
    #[must_use]
    pub fn lasting(&self, life: Duration) -> Option<Self> {
        (life > self.life).then(|| Roots { life, ..self.changed() })
    }

    /// Rotates to a new root, generated unless an external CA is passed, whose certificates last `svid_ttl`. `lag` is how
    /// long a replica may take to see the change.
    ///
    /// # Errors
    /// Fails if the root cannot be generated or cross-signed.
    pub fn replaced(
        &self,
        given: Option<Authority>,
        now: Millis,
        life: Duration,
        lag: Duration,
    ) -> Result<Self, CaError> {
        let sequence = self.next_sequence(now);
        let authority = self.next_authority(given, sequence)?;
        let word = match self.authority.vouch_for(&authority) {
            // Everything that the previous root signed has expired.
            Err(IssueError::IssuerExpired) => None,
            word => Some(word?),
        };
        let former = Former {
            certificate: self.authority.root_certificate().clone(),
            word,
            seal: Seal::of_key(&self.authority.key().to_pem()),
            rest: Rest::Trusted(now.plus(clock::millis(self.life.max(life).saturating_add(lag)))),
        };
        Ok(Roots { authority, sequence, life, former: Some(former), ..self.changed() })
    }

    /// Rotates to a new root and distrusts all earlier ones.
    ///
    /// # Errors
    /// Fails if the root cannot be generated.
    pub fn dropped(&self, given: Option<Authority>, now: Millis, life: Duration) -> Result<Self, CaError> {
        let sequence = self.next_sequence(now);
        let authority = self.next_authority(given, sequence)?;
        Ok(Roots { authority, sequence, life, former: None, ..self.changed() })
    }

    fn next_authority(&self, given: Option<Authority>, sequence: u64) -> Result<Authority, CaError> {
        match given {
            Some(authority) => Ok(authority),
            None => Ok(own_root(self.authority.trust_domain(), sequence)?),
        }
    }

    /// Keeps the current root and distrusts the previous one.
    #[must_use]
    pub fn alone(&self, now: Millis) -> Self {
        Roots { sequence: self.next_sequence(now), former: None, ..self.changed() }
    }

    /// Removes the previous root from the published bundle.
    #[must_use]
    pub fn withdrawn(&self, now: Millis) -> Self {
        let former = self.former.clone().map(|former| Former { rest: Rest::Withdrawn(now), ..former });
        Roots { sequence: self.next_sequence(now), former, ..self.changed() }
    }

    /// Deletes the previous root.
    #[must_use]
    pub fn forgotten(&self) -> Self {
        Roots { former: None, ..self.changed() }
    }

    /// Records a completed rotation request.
    #[must_use]
    pub fn answering(self, request: Request, said: Vec<String>) -> Self {
        Roots { done: Some(Done { id: request.id, now: request.now, said }), ..self }
    }

    /// The same roots with the next edition number.
    #[must_use]
    pub fn renumbered(&self) -> Self {
        self.changed()
    }

    fn next_sequence(&self, now: Millis) -> u64 {
        now.0.max(self.sequence + 1)
    }

    /// The signing root's certificate and key in PEM, the only format that older versions read.
    pub(crate) fn pair(&self) -> (String, Zeroizing<String>) {
        (self.authority.chain_pem(), self.authority.key().to_pem())
    }

    /// Serializes the stored form, including the key.
    pub(crate) fn to_json(&self) -> Zeroizing<Vec<u8>> {
        let certificate = |der: &CertificateDer<'static>| pem::encode_certificates(std::slice::from_ref(der));
        let former = self.former.as_ref().map(|former| {
            let (until_ms, withdrawn_ms) = match former.rest {
                Rest::Trusted(until) => (until.0, None),
                Rest::Withdrawn(since) => (since.0, Some(since.0)),
            };
            FormerFile {
                certificate: certificate(&former.certificate),
                word: former.word.as_ref().map(certificate),
                seal: former.seal.to_text(),
                until_ms,
                withdrawn_ms,
            }
        });
        let mut file = RootsFile {
            v: 1,
            edition: self.edition,
            sequence: self.sequence,
            life_ms: clock::millis(self.life),
            certificate: self.authority.chain_pem(),
            key: self.authority.key().to_pem().to_string(),
            former,
            done: self.done.clone(),
        };
        // Serializing strings and numbers cannot fail.
        let text = Zeroizing::new(serde_json::to_vec_pretty(&file).unwrap_or_default());
        file.key.zeroize();
        text
    }

    /// Parses the stored form.
    ///
    /// # Errors
    /// Fails if the data is corrupt.
    pub(crate) fn from_json(text: &[u8]) -> Result<Self, CaError> {
        let damaged = |why: &dyn std::fmt::Display| CaError::Kept(why.to_string());
        let mut file: RootsFile = serde_json::from_slice(text).map_err(|e| damaged(&e))?;
        let authority = Authority::load(file.certificate.as_bytes(), file.key.as_bytes());
        file.key.zeroize();
        let certificate = |text: &str| {
            let mut found = pem::certificates(text.as_bytes()).map_err(|e| damaged(&e))?;
            Ok::<_, CaError>(found.swap_remove(0))
        };
        let former = file.former.map(|former| {
            Ok::<_, CaError>(Former {
                certificate: certificate(&former.certificate)?,
                word: former.word.as_deref().map(certificate).transpose()?,
                seal: Seal::from_text(&former.seal).ok_or_else(|| damaged(&"invalid seal"))?,
                rest: match former.withdrawn_ms {
                    Some(since) => Rest::Withdrawn(Millis(since)),
                    None => Rest::Trusted(Millis(former.until_ms)),
                },
            })
        });
        Ok(Roots {
            authority: authority.map_err(|e| damaged(&e))?,
            edition: file.edition,
            sequence: file.sequence,
            life: Duration::from_millis(file.life_ms),
            former: former.transpose()?,
            done: file.done,
        })
    }
}

fn own_root(domain: &TrustDomain, sequence: u64) -> Result<Authority, IssueError> {
    let validity = Validity::starting(clock::now(), ROOT_TTL);
    Authority::numbered_root(domain, &format!("Sealane root of {domain}"), validity, sequence)
}
