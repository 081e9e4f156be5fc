//! The roots of a cluster as they are kept: the one that signs, and what is left of the one before it. Each change makes a new
//! value, which is kept before it counts.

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

/// How long a root lasts that the agent makes.
const ROOT_TTL: Duration = Duration::from_secs(10 * 365 * 86_400);
/// The number of the published roots where nothing states one: 0647be0 made such.
const FIRST: u64 = 1;
/// How long certificates last at most, where nobody has noted for how long they were issued.
const LONGEST: Duration = Duration::from_secs(86_400);

/// The roots.
#[derive(Debug, Clone)]
pub struct Roots {
    pub(super) authority: Authority,
    /// Counts the changes, so that replicas notice them.
    edition: u64,
    /// The number of the published roots: higher with every change of them.
    sequence: u64,
    /// For how long certificates were issued at most.
    life: Duration,
    pub(super) former: Option<Former>,
    /// The last request that was fulfilled.
    done: Option<Done>,
}

/// What is left of the root that signed before.
#[derive(Debug, Clone)]
pub(super) struct Former {
    certificate: CertificateDer<'static>,
    /// Its word for the present root; `None` where its own time was over.
    pub(super) word: Option<CertificateDer<'static>>,
    /// What its agent's tokens bear.
    seal: Seal,
    rest: Rest,
}

/// A request for another root, as a command leaves it to the agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// Which request it is.
    pub id: String,
    /// Whether nothing that was before is trusted any more.
    pub now: bool,
}

/// A request that was fulfilled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Done {
    /// Which one.
    pub id: String,
    /// Whether nothing that was before is trusted any more. Older versions did not note it.
    #[serde(default)]
    pub now: bool,
    /// What its author should know, in sentences.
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
    /// Until when it is published at least.
    until_ms: u64,
    withdrawn_ms: Option<u64>,
}

impl Roots {
    /// A new root. The store refuses roots whose number is not higher than that of the former ones, and nothing may be left here
    /// by which to know that: the time is always higher.
    pub(super) fn make(domain: &TrustDomain) -> Result<Self, IssueError> {
        let sequence = clock::now().0;
        Ok(Roots { sequence, life: Duration::ZERO, ..Roots::of(own_root(domain, sequence)?) })
    }

    /// A root that somebody gives the cluster, as its first one.
    pub(super) fn given(authority: Authority) -> Self {
        Roots { sequence: clock::now().0, life: Duration::ZERO, ..Roots::of(authority) }
    }

    /// A root of which nothing else is kept.
    pub(super) fn of(authority: Authority) -> Self {
        let sequence = authority.sequence().unwrap_or(FIRST);
        Roots { authority, edition: 0, sequence, life: LONGEST, former: None, done: None }
    }

    /// Counts the changes.
    #[must_use]
    pub fn edition(&self) -> u64 {
        self.edition
    }

    /// The number of the published roots.
    #[must_use]
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    /// For how long certificates were issued at most.
    #[must_use]
    pub fn life(&self) -> Duration {
        self.life
    }

    /// When the present root ends.
    #[must_use]
    pub fn end(&self) -> Millis {
        self.authority.not_after()
    }

    /// Whether the certificate of the only root says all that is to be kept of it.
    pub(crate) fn says_all(&self) -> bool {
        self.authority.sequence() == Some(self.sequence)
    }

    /// The trust domain of the cluster.
    #[must_use]
    pub fn trust_domain(&self) -> &TrustDomain {
        self.authority.trust_domain()
    }

    /// The certificate of the root that signs.
    #[must_use]
    pub fn certificate(&self) -> &CertificateDer<'static> {
        &self.authority.chain()[0]
    }

    /// What is left of the former root.
    #[must_use]
    pub fn rest(&self) -> Option<Rest> {
        self.former.as_ref().map(|former| former.rest)
    }

    /// The last request that was fulfilled.
    #[must_use]
    pub fn done(&self) -> Option<&Done> {
        self.done.as_ref()
    }

    /// The roots that others verify this cluster's proxies to.
    pub(super) fn published(&self) -> Vec<CertificateDer<'static>> {
        let former = self.former.as_ref().filter(|former| matches!(former.rest, Rest::Trusted(_)));
        self.with(former)
    }

    /// The roots that the agent verifies its proxies to: with an expired certificate they may come for a new one.
    pub(super) fn members(&self) -> Vec<CertificateDer<'static>> {
        self.with(self.former.as_ref())
    }

    fn with(&self, former: Option<&Former>) -> Vec<CertificateDer<'static>> {
        let present = self.authority.root_certificate().clone();
        std::iter::once(present).chain(former.map(|former| former.certificate.clone())).collect()
    }

    /// The seal that tokens bear which are made now: the former one for as long as some replica may not know the next.
    pub(super) fn seal(&self) -> Seal {
        match &self.former {
            Some(Former { seal, rest: Rest::Trusted(_), .. }) => seal.clone(),
            _ => Seal::of_key(&self.authority.key().to_pem()),
        }
    }

    /// The seals of tokens that are taken.
    pub(super) fn seals(&self) -> impl Iterator<Item = Seal> {
        let former = self.former.as_ref().map(|former| former.seal.clone());
        std::iter::once(Seal::of_key(&self.authority.key().to_pem())).chain(former)
    }

    fn changed(&self) -> Self {
        Roots { edition: self.edition + 1, ..self.clone() }
    }

    /// Notes for how long certificates are issued from now on; `None` where that is noted, or was longer.
    #[must_use]
    pub fn lasting(&self, life: Duration) -> Option<Self> {
        (life > self.life).then(|| Roots { life, ..self.changed() })
    }

    /// Another root signs from now on, which is made unless it is given, and its certificates last so long. `lag` is how long a
    /// replica may take to learn of it.
    ///
    /// # Errors
    /// When it can not be made.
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
            // Nothing that it signed is valid any more.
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

    /// The same, and nothing that was before is trusted.
    ///
    /// # Errors
    /// When it can not be made.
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

    /// The present root stays, and nothing else is trusted.
    #[must_use]
    pub fn alone(&self, now: Millis) -> Self {
        Roots { sequence: self.next_sequence(now), former: None, ..self.changed() }
    }

    /// The former root is not published any more.
    #[must_use]
    pub fn withdrawn(&self, now: Millis) -> Self {
        let former = self.former.clone().map(|former| Former { rest: Rest::Withdrawn(now), ..former });
        Roots { sequence: self.next_sequence(now), former, ..self.changed() }
    }

    /// Nothing is left of the former root.
    #[must_use]
    pub fn forgotten(&self) -> Self {
        Roots { former: None, ..self.changed() }
    }

    /// The same, with a request that was fulfilled.
    #[must_use]
    pub fn answering(self, request: Request, said: Vec<String>) -> Self {
        Roots { done: Some(Done { id: request.id, now: request.now, said }), ..self }
    }

    /// The same as a change of its own.
    #[must_use]
    pub fn renumbered(&self) -> Self {
        self.changed()
    }

    fn next_sequence(&self, now: Millis) -> u64 {
        now.0.max(self.sequence + 1)
    }

    /// The root that signs, as certificate and key in PEM: all that older versions know.
    pub(crate) fn pair(&self) -> (String, Zeroizing<String>) {
        (self.authority.chain_pem(), self.authority.key().to_pem())
    }

    /// As they are kept, with the key.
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
        // Strings and numbers: nothing in it can not be written.
        let text = Zeroizing::new(serde_json::to_vec_pretty(&file).unwrap_or_default());
        file.key.zeroize();
        text
    }

    /// What was kept.
    ///
    /// # Errors
    /// When it is damaged.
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
                seal: Seal::from_text(&former.seal).ok_or_else(|| damaged(&"its seal"))?,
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
