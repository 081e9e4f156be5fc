//! The cluster's own root of trust. Its key never leaves the state directory, or the Secret that stands for it.

mod client_auth;
pub(crate) mod external;
mod roots;
pub mod rotation_plan;
pub(crate) mod token_mac;

pub use client_auth::Gate;
pub use external::{Given, GivenError};
pub use roots::{Done, Request, Roots};

use crate::state_dir::{StateDir, StateError};
use arc_swap::ArcSwap;
use sealane_core::identity::SpiffeId;
use sealane_core::model::trust_bundle::Bundle as BundleRecord;
use sealane_core::name::{DnsName, PodUid, TrustDomain};
use sealane_runtime::file::{self, FileError};
use sealane_runtime::key_file::{self, KeyFileError};
use sealane_trust::bundle::{Bundle, BundleError};
use sealane_trust::clock;
use sealane_trust::issue::{Authority, IssueError, Issued, Leaf, Validity};
use sealane_trust::key::{KeyError, PrivateKey, PublicKey};
use sealane_trust::tls::{Identity, IdentityError};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use token_mac::Seal;
use zeroize::Zeroizing;

/// How often importers should look for a newer bundle, in seconds. The store pushes; this is for other consumers.
const REFRESH_HINT_S: u32 = 300;
/// The largest file of a root, or of all that is kept of the roots.
const MAX_FILE: u64 = 256 * 1024;

/// The authority could not be made, loaded or used.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    /// It could not be made, or it refused to sign.
    #[error(transparent)]
    Issue(#[from] IssueError),
    /// Its files could not be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// Its key could not be generated or parsed.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// A key file could not be read or written.
    #[error(transparent)]
    KeyFile(#[from] KeyFileError),
    /// Its certificate is no root.
    #[error(transparent)]
    Bundle(#[from] BundleError),
    /// What it issued to ourselves can not be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// Its certificate is damaged, or not its key's.
    #[error("{path} cannot be used with the key beside it: {source}", path = .path.display())]
    Damaged {
        /// The certificate.
        path: PathBuf,
        /// Why.
        source: IssueError,
    },
    /// Its key is gone, and proxies have certificates of it.
    #[error(
        "{path} is missing, and proxies have certificates that it signed: restore it from a backup; or delete serving.json \
         in the same --dir, and the agent makes a new root certificate, for which every proxy of this cluster needs a new \
         token",
        path = .0.display()
    )]
    Lost(PathBuf),
    /// What the agent kept could not be read.
    #[error(transparent)]
    State(#[from] StateError),
    /// The root that the cluster's owner gives can not be used.
    #[error("--root-dir: {0}")]
    Given(Box<GivenError>),
    /// What is kept of the roots is not what we wrote.
    #[error("what is kept of this cluster's root certificates is damaged ({0}): restore it from a backup")]
    Kept(String),
    /// The root that is kept is another cluster's.
    #[error("the stored root certificate belongs to {found}, but this cluster is {expected}")]
    Foreign {
        /// Whose root was found.
        found: TrustDomain,
        /// Who this cluster is.
        expected: TrustDomain,
    },
}

/// The cluster's authority. Its roots may be exchanged while it is in use.
#[derive(Debug)]
pub struct Ca {
    domain: TrustDomain,
    present: ArcSwap<Present>,
}

#[derive(Debug)]
struct Present {
    roots: Roots,
    members: Bundle,
}

impl Present {
    fn new(domain: &TrustDomain, roots: Roots) -> Result<Self, CaError> {
        if roots.authority.trust_domain() != domain {
            let found = roots.authority.trust_domain().clone();
            return Err(CaError::Foreign { found, expected: domain.clone() });
        }
        let members = Bundle::new(domain.clone(), roots.members())?;
        Ok(Present { roots, members })
    }
}

impl Ca {
    /// Loads the roots, or makes one at the first call, or takes the one that is given. An agent that served proxies once has a root: where its certificate was
    /// lost it is taken from what tells of that, and another one is never made.
    ///
    /// # Errors
    /// When the files can not be read or written, or hold the root of another trust domain; when the key was lost.
    pub fn open(state: &StateDir, domain: &TrustDomain, given: Option<&Given>) -> Result<Self, CaError> {
        if let Some(text) = state.roots()? {
            let ca = Ca::new(Roots::from_json(&text)?, domain)?;
            // Older versions know no other files. The last change may not have come so far.
            state.mirror_root(&ca.root_pem(), &ca.key_pem())?;
            return Ok(ca);
        }
        let (key, certificate) = (state.ca_key(), state.ca_certificate());
        let load = |chain: &[u8]| -> Result<Authority, CaError> {
            let loaded = Authority::load(chain, key_file::read(&key)?.to_pem().as_bytes());
            loaded.map_err(|source| CaError::Damaged { path: certificate.clone(), source })
        };
        let roots = if file::is_there(&certificate)? {
            Roots::of(load(&file::read(&certificate, MAX_FILE)?)?)
        } else if let Some(serving) = state.serving()? {
            if !file::is_there(&key)? {
                return Err(CaError::Lost(key));
            }
            let found = load(serving.root.as_bytes())?;
            state.mirror_root(&found.chain_pem(), &found.key().to_pem())?;
            tracing::warn!(
                path = %certificate.display(),
                "the file of the root certificate was missing: wrote it again"
            );
            Roots::of(found)
        } else {
            let made = first(domain, given)?;
            if !made.says_all() {
                state.set_roots(&made.to_json())?;
            }
            state.mirror_root(&made.authority.chain_pem(), &made.authority.key().to_pem())?;
            made
        };
        Ca::new(roots, domain)
    }

    /// Makes a root that is kept nowhere yet, or takes the one that is given.
    ///
    /// # Errors
    /// When there are no random bytes, or the given one can not be used.
    pub fn make(domain: &TrustDomain, given: Option<&Given>) -> Result<Self, CaError> {
        Ca::new(first(domain, given)?, domain)
    }

    /// Takes a root that was kept, in PEM.
    ///
    /// # Errors
    /// When it is damaged, or of another trust domain.
    pub fn load(certificate: &[u8], key: &[u8], domain: &TrustDomain) -> Result<Self, CaError> {
        Ca::new(Roots::of(Authority::load(certificate, key)?), domain)
    }

    /// Takes roots that were kept.
    ///
    /// # Errors
    /// When they are of another trust domain.
    pub fn new(roots: Roots, domain: &TrustDomain) -> Result<Self, CaError> {
        let present = ArcSwap::from_pointee(Present::new(domain, roots)?);
        Ok(Ca { domain: domain.clone(), present })
    }

    /// Exchanges the roots.
    ///
    /// # Errors
    /// When they are of another trust domain; the former ones stay then.
    pub fn replace(&self, roots: Roots) -> Result<(), CaError> {
        self.present.store(Arc::new(Present::new(&self.domain, roots)?));
        Ok(())
    }

    /// The roots as they are now.
    #[must_use]
    pub fn roots(&self) -> Roots {
        self.present.load().roots.clone()
    }

    /// The root's certificate, in PEM.
    #[must_use]
    pub fn root_pem(&self) -> String {
        self.present.load().roots.authority.chain_pem()
    }

    /// The root's key, in PEM.
    #[must_use]
    pub fn key_pem(&self) -> Zeroizing<String> {
        self.present.load().roots.authority.key().to_pem()
    }

    /// The roots that members of this cluster are verified to.
    #[must_use]
    pub fn bundle(&self) -> Bundle {
        self.present.load().members.clone()
    }

    /// The roots as other clusters learn of them.
    #[must_use]
    pub fn record(&self) -> BundleRecord {
        let present = self.present.load();
        BundleRecord {
            trust_domain: self.domain.clone(),
            sequence: present.roots.sequence(),
            refresh_hint_s: REFRESH_HINT_S,
            roots: present.roots.published().iter().map(|root| root.to_vec()).collect(),
        }
    }

    /// The seal that shows of a new token that an agent of this cluster made it.
    pub(crate) fn seal(&self) -> Seal {
        self.present.load().roots.seal()
    }

    /// Whether the secret of a token bears a seal of this cluster.
    pub(crate) fn has_sealed(&self, secret: &[u8]) -> bool {
        self.present.load().roots.seals().any(|seal| seal.is_on(secret))
    }

    /// Issues a certificate. Whoever knows only the former root is shown that one's word for the present one.
    ///
    /// # Errors
    /// When the id is of another trust domain or the root's time is over.
    pub fn issue(&self, key: &PublicKey, id: SpiffeId, ttl: Duration) -> Result<Issued, CaError> {
        self.signed(|authority| authority.issue(key, &leaf(id, ttl)))
    }

    /// Issues a certificate that states for which pod it is.
    ///
    /// # Errors
    /// As [`Ca::issue`].
    pub fn issue_to_pod(
        &self,
        key: &PublicKey,
        id: SpiffeId,
        pod: &PodUid,
        ttl: Duration,
    ) -> Result<Issued, CaError> {
        self.signed(|authority| authority.issue_to_pod(key, &leaf(id, ttl), pod))
    }

    fn signed(&self, sign: impl FnOnce(&Authority) -> Result<Issued, IssueError>) -> Result<Issued, CaError> {
        let present = self.present.load();
        let roots = &present.roots;
        let mut issued = sign(&roots.authority)?;
        if let Some(word) = roots.former.as_ref().and_then(|former| former.word.clone()) {
            issued.chain.insert(1, word);
        }
        Ok(issued)
    }

    /// A certificate for the agent itself, as its proxies see it.
    ///
    /// # Errors
    /// When it can not be issued.
    pub fn own(&self, ttl: Duration) -> Result<(Issued, PrivateKey), CaError> {
        let key = PrivateKey::generate()?;
        let id = SpiffeId::cluster_agent(&self.domain);
        Ok((self.issue(key.public(), id, ttl)?, key))
    }

    /// A certificate for the agent itself, for clients that know it by a DNS name and the published roots, as an API server does.
    ///
    /// # Errors
    /// When it can not be issued.
    pub fn named(&self, name: &DnsName, ttl: Duration) -> Result<(Issued, PrivateKey), CaError> {
        let key = PrivateKey::generate()?;
        let leaf = Leaf { dns_sans: vec![name.clone()], ..leaf(SpiffeId::cluster_agent(&self.domain), ttl) };
        Ok((self.signed(|authority| authority.issue(key.public(), &leaf))?, key))
    }

    /// The agent's identity towards its proxies.
    ///
    /// # Errors
    /// When it can not be issued.
    pub fn own_identity(&self, ttl: Duration) -> Result<Identity, CaError> {
        let (issued, key) = self.own(ttl)?;
        Ok(Identity::new(issued.chain, &key)?)
    }
}

fn leaf(spiffe_id: SpiffeId, ttl: Duration) -> Leaf {
    Leaf {
        spiffe_id,
        cluster_id: None,
        validity: Validity::starting(clock::now(), ttl),
        dns_sans: Vec::new(),
    }
}

/// The first root of a cluster.
fn first(domain: &TrustDomain, given: Option<&Given>) -> Result<Roots, CaError> {
    let given = given.map(|given| given.read(domain, None)).transpose()?.flatten();
    let is_given = given.is_some();
    let roots = match given {
        Some(authority) => Roots::given(authority),
        None => Roots::make(domain)?,
    };
    tracing::info!(trust_domain = %domain, is_given, "this cluster has its first root certificate");
    Ok(roots)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_trust::CertificateDer;
    use sealane_trust::verify::{Expiry, Usage, verify_chain};

    #[test]
    fn a_root_that_proxies_know_is_never_made_anew() {
        let directory = tempfile::tempdir().unwrap();
        let state = StateDir::create(directory.path()).unwrap();
        let east = TrustDomain::parse("east.fed").unwrap();
        let made = Ca::open(&state, &east, None).unwrap();
        let (trust_domain, root) = (east.to_string(), made.root_pem());
        let serving = crate::state_dir::Serving { agent: Vec::new(), trust_domain, root, api_server: None };
        state.set_serving(&serving).unwrap();
        std::fs::remove_file(state.ca_certificate()).unwrap();
        assert_eq!(Ca::open(&state, &east, None).unwrap().record(), made.record());
        assert!(state.ca_certificate().exists());
        std::fs::remove_file(state.ca_certificate()).unwrap();
        std::fs::remove_file(state.ca_key()).unwrap();
        let lost = Ca::open(&state, &east, None).unwrap_err();
        assert!(matches!(lost, CaError::Lost(_)), "{lost}");
    }

    #[test]
    fn a_new_root_has_a_higher_number_than_those_before_it_and_keeps_it() {
        let east = TrustDomain::parse("east.fed").unwrap();
        let validity = Validity::starting(clock::now(), Duration::from_secs(3600));
        let released = Authority::root(&east, "Sealane root of east.fed", validity).unwrap();
        let released = Ca::new(Roots::of(released), &east).unwrap();
        assert_eq!(released.record().sequence, 1);
        let second = Ca::make(&east, None).unwrap();
        std::thread::sleep(Duration::from_millis(2));
        let third = Ca::make(&east, None).unwrap();
        assert!(1 < second.record().sequence && second.record().sequence < third.record().sequence);
        let again = Ca::load(third.root_pem().as_bytes(), third.key_pem().as_bytes(), &east).unwrap();
        assert_eq!(again.record(), third.record());
        // What it signs is verified to it, whatever else its name has.
        let identity = again.own_identity(Duration::from_secs(60)).unwrap();
        let chain = identity.chain();
        let verified = verify_chain(&again.bundle(), &chain, clock::now(), Usage::Server, Expiry::Strict);
        assert_eq!(verified.unwrap().spiffe_id, SpiffeId::cluster_agent(&east));
    }

    /// Whether somebody who trusts what was published then takes the agent's certificate of now.
    fn verifies(published: &BundleRecord, now: &Ca) -> bool {
        let roots = published.roots.iter().cloned().map(CertificateDer::from).collect();
        let bundle = Bundle::new(published.trust_domain.clone(), roots).unwrap();
        let chain = now.own_identity(Duration::from_secs(60)).unwrap().chain();
        verify_chain(&bundle, &chain, clock::now(), Usage::Server, Expiry::Strict).is_ok()
    }

    #[test]
    fn whoever_trusts_a_root_that_was_published_goes_on_while_it_is_exchanged() {
        let (east, now) = (TrustDomain::parse("east.fed").unwrap(), clock::now());
        let (life, lag) = (Duration::from_secs(60), Duration::ZERO);
        let first = Roots::make(&east).unwrap();
        let second = first.replaced(None, now, life, lag).unwrap();
        let withdrawn = second.withdrawn(now);
        let steps = [first.clone(), second, withdrawn.clone(), withdrawn.forgotten()];
        let steps = steps.map(|roots| {
            // As an agent finds them that was stopped then.
            let found = Roots::from_json(&roots.to_json()).unwrap();
            assert_eq!((found.edition(), found.rest()), (roots.edition(), roots.rest()));
            Ca::new(found, &east).unwrap()
        });
        let counts = steps.each_ref().map(|ca| (ca.record().roots.len(), ca.bundle().roots().len()));
        assert_eq!(counts, [(1, 1), (2, 2), (1, 2), (1, 1)]);
        assert!(steps.windows(2).all(|pair| {
            let [one, next] = pair else { return false };
            one.record() == next.record() || one.record().sequence < next.record().sequence
        }));
        for (known, step, expected) in [
            (0, 1, true),
            (0, 2, true),
            (0, 3, false),
            (1, 0, true),
            (1, 3, true),
            (2, 1, true),
            (2, 0, false),
        ] {
            assert_eq!(verifies(&steps[known].record(), &steps[step]), expected, "{known} at {step}");
        }
        let dropped = Ca::new(first.dropped(None, now, life).unwrap(), &east).unwrap();
        assert!(!verifies(&steps[0].record(), &dropped) && dropped.bundle().roots().len() == 1);
    }

    #[test]
    fn the_root_is_made_once_and_is_one_clusters() {
        let directory = tempfile::tempdir().unwrap();
        let state = StateDir::create(directory.path()).unwrap();
        let east = TrustDomain::parse("east.fed").unwrap();
        let made = Ca::open(&state, &east, None).unwrap();
        assert_eq!(Ca::open(&state, &east, None).unwrap().record(), made.record());
        let other = Ca::open(&state, &TrustDomain::parse("west.fed").unwrap(), None).unwrap_err();
        assert!(matches!(other, CaError::Foreign { .. }), "{other}");
        let identity = made.own_identity(Duration::from_secs(60)).unwrap();
        assert_eq!(identity.current().spiffe_id, SpiffeId::cluster_agent(&east));
    }
}
