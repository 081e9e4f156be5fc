//! The cluster's certificate authority. Its key never leaves the state directory or the equivalent Secret.

mod client_auth;
pub(crate) mod external;
pub(crate) mod renewal_plan;
mod roots;
pub mod rotation_plan;
pub(crate) mod token_mac;

pub use client_auth::ProxyAuthenticator;
pub use external::{ExternalCaDir, ExternalCaError};
pub use roots::{CaRoots, CompletedRotation, RotationRequest};

use crate::state_dir::{StateDir, StateError};
use arc_swap::ArcSwap;
use sealane_core::identity::SpiffeId;
use sealane_core::model::trust_bundle::Bundle as BundleRecord;
use sealane_core::name::{DnsName, PodUid, TrustDomain};
use sealane_runtime::file::{self, FileError};
use sealane_runtime::key_file::{self, KeyFileError};
use sealane_trust::bundle::{Bundle, BundleError};
use sealane_trust::clock;
use sealane_trust::issue::{CertificateAuthority, IssueError, IssuedCertificate, LeafParams, Validity};
use sealane_trust::key::{KeyError, PrivateKey, PublicKey};
use sealane_trust::tls::{IdentityError, TlsIdentity};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use token_mac::TokenSealKey;
use zeroize::Zeroizing;

/// The trust bundle's refresh hint, in seconds. The servers push bundle updates to Sealane's components; the hint is for
/// other consumers.
const REFRESH_HINT_S: u32 = 300;
/// Size limit of a root certificate file or the stored root state.
const MAX_FILE_BYTES: u64 = 256 * 1024;

/// The CA could not be created, loaded or used.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    /// Creating the CA or signing failed.
    #[error(transparent)]
    Issue(#[from] IssueError),
    /// The CA's files could not be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The CA's key could not be generated or parsed.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// A key file could not be read or written.
    #[error(transparent)]
    KeyFile(#[from] KeyFileError),
    /// The CA's certificate is not a root certificate.
    #[error(transparent)]
    Bundle(#[from] BundleError),
    /// The agent's own certificate is unusable.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The CA's certificate is corrupt or does not match its key.
    #[error("{path} cannot be used with the key beside it: {source}", path = .path.display())]
    Damaged {
        /// The path of the certificate file.
        path: PathBuf,
        /// Why the CA could not be loaded from this certificate file and its key.
        source: IssueError,
    },
    /// The CA's key is missing, but proxies hold certificates that it signed.
    #[error(
        "{path} is missing, but proxies hold certificates that it signed: restore it from a backup, or \
         delete serving.json in the same --dir. The agent then creates a new root certificate, and every \
         proxy of this cluster needs a new token",
        path = .0.display()
    )]
    KeyLost(PathBuf),
    /// The agent's state could not be read.
    #[error(transparent)]
    State(#[from] StateError),
    /// The external CA is unusable.
    #[error("--root-dir: {0}")]
    ExternalCa(Box<ExternalCaError>),
    /// The stored root state is corrupt.
    #[error("the stored root certificates of this cluster are damaged ({0}): restore them from a backup")]
    CorruptState(String),
    /// The stored root belongs to another cluster.
    #[error("the stored root certificate belongs to {found}, but this cluster is {expected}")]
    WrongTrustDomain {
        /// The trust domain of the stored root.
        found: TrustDomain,
        /// The trust domain of this cluster.
        expected: TrustDomain,
    },
}

/// The cluster's CA. Its roots can be rotated while it is in use.
#[derive(Debug)]
pub struct ClusterCa {
    domain: TrustDomain,
    current: ArcSwap<CaSnapshot>,
}

#[derive(Debug)]
struct CaSnapshot {
    roots: CaRoots,
    members: Bundle,
}

impl CaSnapshot {
    fn new(domain: &TrustDomain, roots: CaRoots) -> Result<Self, CaError> {
        if roots.authority.trust_domain() != domain {
            let found = roots.authority.trust_domain().clone();
            return Err(CaError::WrongTrustDomain { found, expected: domain.clone() });
        }
        let members = Bundle::new(domain.clone(), roots.proxy_roots())?;
        Ok(CaSnapshot { roots, members })
    }
}

impl ClusterCa {
    /// Loads the roots. On the first start, generates one or adopts the external CA. An agent that has served proxies never
    /// generates another root: it restores a lost certificate from `serving.json`.
    ///
    /// # Errors
    /// Fails if the files cannot be read or written, the root belongs to another trust domain, or the key is lost.
    pub fn open(
        state: &StateDir,
        domain: &TrustDomain,
        external_ca: Option<&ExternalCaDir>,
    ) -> Result<Self, CaError> {
        if let Some(text) = state.roots()? {
            let ca = ClusterCa::new(CaRoots::from_json(&text)?, domain)?;
            // Mirror the root to the separate certificate and key files: older versions read only those, and the last
            // rotation may not have reached them.
            repair_root_files(state, &ca.root_pem(), &ca.key_pem())?;
            return Ok(ca);
        }
        let (key, certificate) = (state.ca_key(), state.ca_certificate());
        let load = |chain: &[u8]| -> Result<CertificateAuthority, CaError> {
            let loaded = CertificateAuthority::load(chain, key_file::read(&key)?.to_pem().as_bytes());
            loaded.map_err(|source| CaError::Damaged { path: certificate.clone(), source })
        };
        let roots = if file::exists(&certificate)? {
            CaRoots::from_authority(load(&file::read(&certificate, MAX_FILE_BYTES)?)?)
        } else if let Some(serving) = state.serving()? {
            if !file::exists(&key)? {
                return Err(CaError::KeyLost(key));
            }
            let found = load(serving.root.as_bytes())?;
            repair_root_files(state, &found.chain_pem(), &found.key().to_pem())?;
            tracing::warn!(
                path = %certificate.display(),
                "the root certificate file was missing: using the copy in serving.json"
            );
            CaRoots::from_authority(found)
        } else {
            let made = initial_roots(domain, external_ca)?;
            if !made.certificate_is_sufficient() {
                state.set_roots(&made.to_json())?;
            }
            state.mirror_root(&made.authority.chain_pem(), &made.authority.key().to_pem())?;
            made
        };
        ClusterCa::new(roots, domain)
    }

    /// Generates a root or adopts the external CA, without storing it.
    ///
    /// # Errors
    /// Fails if randomness is unavailable or the external CA is unusable.
    pub fn generate(domain: &TrustDomain, external_ca: Option<&ExternalCaDir>) -> Result<Self, CaError> {
        ClusterCa::new(initial_roots(domain, external_ca)?, domain)
    }

    /// Loads a stored root from PEM.
    ///
    /// # Errors
    /// Fails if the root is corrupt or belongs to another trust domain.
    pub fn load(certificate: &[u8], key: &[u8], domain: &TrustDomain) -> Result<Self, CaError> {
        ClusterCa::new(CaRoots::from_authority(CertificateAuthority::load(certificate, key)?), domain)
    }

    /// Creates the CA from stored roots.
    ///
    /// # Errors
    /// Fails if the roots belong to another trust domain.
    pub fn new(roots: CaRoots, domain: &TrustDomain) -> Result<Self, CaError> {
        let current = ArcSwap::from_pointee(CaSnapshot::new(domain, roots)?);
        Ok(ClusterCa { domain: domain.clone(), current })
    }

    /// Replaces the roots.
    ///
    /// # Errors
    /// Fails, keeping the current roots, if the new ones belong to another trust domain.
    pub fn replace(&self, roots: CaRoots) -> Result<(), CaError> {
        self.current.store(Arc::new(CaSnapshot::new(&self.domain, roots)?));
        Ok(())
    }

    /// The current roots.
    #[must_use]
    pub fn roots(&self) -> CaRoots {
        self.current.load().roots.clone()
    }

    /// The root's certificate, in PEM.
    #[must_use]
    pub fn root_pem(&self) -> String {
        self.current.load().roots.authority.chain_pem()
    }

    /// The root's key, in PEM.
    #[must_use]
    pub fn key_pem(&self) -> Zeroizing<String> {
        self.current.load().roots.authority.key().to_pem()
    }

    /// The bundle that verifies members of this cluster.
    #[must_use]
    pub fn bundle(&self) -> Bundle {
        self.current.load().members.clone()
    }

    /// The bundle that is published to other clusters.
    #[must_use]
    pub fn record(&self) -> BundleRecord {
        let current = self.current.load();
        BundleRecord {
            trust_domain: self.domain.clone(),
            sequence: current.roots.sequence(),
            refresh_hint_s: REFRESH_HINT_S,
            roots: current.roots.published().iter().map(|root| root.to_vec()).collect(),
        }
    }

    /// The key that seals (authenticates) new workload tokens. A seal proves that an agent of this cluster created the
    /// token.
    pub(crate) fn seal(&self) -> TokenSealKey {
        self.current.load().roots.seal()
    }

    /// Whether a workload token's secret carries a valid seal, which proves that an agent of this cluster created it.
    pub(crate) fn verify_seal(&self, secret: &[u8]) -> bool {
        self.current.load().roots.seals().any(|seal| seal.verify(secret))
    }

    /// Issues a certificate. The chain includes the cross-signed root for peers that trust only the previous root.
    ///
    /// # Errors
    /// Fails if the ID belongs to another trust domain or the root has expired.
    pub fn issue(&self, key: &PublicKey, id: SpiffeId, ttl: Duration) -> Result<IssuedCertificate, CaError> {
        self.sign_with(|authority| authority.issue(key, &leaf(id, ttl)))
    }

    /// Issues a certificate that is bound to a pod UID.
    ///
    /// # Errors
    /// Fails like [`ClusterCa::issue`].
    pub fn issue_to_pod(
        &self,
        key: &PublicKey,
        id: SpiffeId,
        pod: &PodUid,
        ttl: Duration,
    ) -> Result<IssuedCertificate, CaError> {
        self.sign_with(|authority| authority.issue_to_pod(key, &leaf(id, ttl), pod))
    }

    fn sign_with(
        &self,
        sign: impl FnOnce(&CertificateAuthority) -> Result<IssuedCertificate, IssueError>,
    ) -> Result<IssuedCertificate, CaError> {
        let current = self.current.load();
        let roots = &current.roots;
        let mut issued = sign(&roots.authority)?;
        if let Some(cross_cert) = roots.previous.as_ref().and_then(|previous| previous.cross_cert.clone()) {
            issued.chain.insert(1, cross_cert);
        }
        Ok(issued)
    }

    /// Issues the certificate that the agent presents to its proxies.
    ///
    /// # Errors
    /// Fails if key generation or signing fails.
    pub fn issue_own(&self, ttl: Duration) -> Result<(IssuedCertificate, PrivateKey), CaError> {
        self.issue_to_agent(Vec::new(), ttl)
    }

    /// Issues a certificate for the agent with a DNS name, for clients such as the API server that verify by name and the
    /// published roots.
    ///
    /// # Errors
    /// Fails if key generation or signing fails.
    pub fn issue_for_dns_name(
        &self,
        name: &DnsName,
        ttl: Duration,
    ) -> Result<(IssuedCertificate, PrivateKey), CaError> {
        self.issue_to_agent(vec![name.clone()], ttl)
    }

    /// An expired root gives an expired certificate instead of an error, because the agent must start to rotate that root.
    fn issue_to_agent(
        &self,
        dns_sans: Vec<DnsName>,
        ttl: Duration,
    ) -> Result<(IssuedCertificate, PrivateKey), CaError> {
        let key = PrivateKey::generate()?;
        let issued = self.sign_with(|authority| {
            let validity = Validity::starting(clock::now().min(authority.not_after()), ttl);
            let spiffe_id = SpiffeId::cluster_agent(&self.domain);
            authority.issue(key.public(), &LeafParams { spiffe_id, cluster_id: None, validity, dns_sans })
        })?;
        Ok((issued, key))
    }

    /// Issues the serving identity that the agent presents to its proxies.
    ///
    /// # Errors
    /// Fails if key generation or signing fails.
    pub fn own_identity(&self, ttl: Duration) -> Result<TlsIdentity, CaError> {
        let (issued, key) = self.issue_own(ttl)?;
        Ok(TlsIdentity::new(issued.chain, &key)?)
    }
}

fn leaf(spiffe_id: SpiffeId, ttl: Duration) -> LeafParams {
    LeafParams {
        spiffe_id,
        cluster_id: None,
        validity: Validity::starting(clock::now(), ttl),
        dns_sans: Vec::new(),
    }
}

/// Rewrites `ca/root.key` and `ca/root.pem` from a root that is stored elsewhere, so a full disk can leave that to the next start.
fn repair_root_files(state: &StateDir, certificate: &str, key: &str) -> Result<(), FileError> {
    match state.mirror_root(certificate, key) {
        Err(error) if error.is_disk_full() => {
            tracing::warn!(%error, "cannot update ca/root.pem and ca/root.key: the next start tries again");
            Ok(())
        }
        mirrored => mirrored,
    }
}

/// Creates the initial root of a cluster, or loads it from the external CA.
fn initial_roots(domain: &TrustDomain, external_ca: Option<&ExternalCaDir>) -> Result<CaRoots, CaError> {
    let external_ca = external_ca.map(|external_ca| external_ca.read(domain, None)).transpose()?.flatten();
    let is_given = external_ca.is_some();
    let roots = match external_ca {
        Some(authority) => CaRoots::from_external(authority),
        None => CaRoots::generate(domain)?,
    };
    tracing::info!(trust_domain = %domain, is_given, "initialized this cluster's root certificate");
    Ok(roots)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_trust::CertificateDer;
    use sealane_trust::verify::{CertificateUsage, ExpiryPolicy, verify_chain};

    #[test]
    fn root_known_to_proxies_is_never_regenerated() {
        let directory = tempfile::tempdir().unwrap();
        let state = StateDir::create(directory.path()).unwrap();
        let east = TrustDomain::parse("east.fed").unwrap();
        let made = ClusterCa::open(&state, &east, None).unwrap();
        let (trust_domain, root) = (east.to_string(), made.root_pem());
        let serving =
            crate::state_dir::ServingInfo { agent: Vec::new(), trust_domain, root, api_server: None };
        state.set_serving(&serving).unwrap();
        std::fs::remove_file(state.ca_certificate()).unwrap();
        assert_eq!(ClusterCa::open(&state, &east, None).unwrap().record(), made.record());
        assert!(state.ca_certificate().exists());
        std::fs::remove_file(state.ca_certificate()).unwrap();
        std::fs::remove_file(state.ca_key()).unwrap();
        let lost = ClusterCa::open(&state, &east, None).unwrap_err();
        assert!(matches!(lost, CaError::KeyLost(_)), "{lost}");
    }

    #[test]
    fn new_root_has_higher_and_stable_sequence() {
        let east = TrustDomain::parse("east.fed").unwrap();
        let validity = Validity::starting(clock::now(), Duration::from_secs(3600));
        let released = CertificateAuthority::root(&east, "Sealane root of east.fed", validity).unwrap();
        let released = ClusterCa::new(CaRoots::from_authority(released), &east).unwrap();
        assert_eq!(released.record().sequence, 1);
        let second = ClusterCa::generate(&east, None).unwrap();
        std::thread::sleep(Duration::from_millis(2));
        let third = ClusterCa::generate(&east, None).unwrap();
        assert!(1 < second.record().sequence && second.record().sequence < third.record().sequence);
        let again = ClusterCa::load(third.root_pem().as_bytes(), third.key_pem().as_bytes(), &east).unwrap();
        assert_eq!(again.record(), third.record());
        // Issued certificates verify against the root, whatever else the root's subject name contains.
        let identity = again.own_identity(Duration::from_secs(60)).unwrap();
        let chain = identity.chain();
        let verified = verify_chain(
            &again.bundle(),
            &chain,
            clock::now(),
            CertificateUsage::Server,
            ExpiryPolicy::Strict,
        );
        assert_eq!(verified.unwrap().spiffe_id, SpiffeId::cluster_agent(&east));
    }

    /// Whether a peer that trusts only the `published` trust bundle accepts the agent's current certificate.
    fn verifies(published: &BundleRecord, now: &ClusterCa) -> bool {
        let roots = published.roots.iter().cloned().map(CertificateDer::from).collect();
        let bundle = Bundle::new(published.trust_domain.clone(), roots).unwrap();
        let chain = now.own_identity(Duration::from_secs(60)).unwrap().chain();
        verify_chain(&bundle, &chain, clock::now(), CertificateUsage::Server, ExpiryPolicy::Strict).is_ok()
    }

    #[test]
    fn published_roots_keep_verifying_during_rotation() {
        let (east, now) = (TrustDomain::parse("east.fed").unwrap(), clock::now());
        let (life, lag) = (Duration::from_secs(60), Duration::ZERO);
        let first = CaRoots::generate(&east).unwrap();
        let second = first.rotate(None, now, life, lag).unwrap();
        let withdrawn = second.withdraw_previous(now);
        let steps = [first.clone(), second, withdrawn.clone(), withdrawn.delete_previous()];
        let steps = steps.map(|roots| {
            // Reload the roots as a restarted agent would.
            let found = CaRoots::from_json(&roots.to_json()).unwrap();
            assert_eq!((found.edition(), found.previous_state()), (roots.edition(), roots.previous_state()));
            ClusterCa::new(found, &east).unwrap()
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
        let dropped = ClusterCa::new(first.rotate_and_distrust(None, now, life).unwrap(), &east).unwrap();
        assert!(!verifies(&steps[0].record(), &dropped) && dropped.bundle().roots().len() == 1);
    }

    #[test]
    fn root_is_generated_once_per_trust_domain() {
        let directory = tempfile::tempdir().unwrap();
        let state = StateDir::create(directory.path()).unwrap();
        let east = TrustDomain::parse("east.fed").unwrap();
        let made = ClusterCa::open(&state, &east, None).unwrap();
        assert_eq!(ClusterCa::open(&state, &east, None).unwrap().record(), made.record());
        let other = ClusterCa::open(&state, &TrustDomain::parse("west.fed").unwrap(), None).unwrap_err();
        assert!(matches!(other, CaError::WrongTrustDomain { .. }), "{other}");
        let identity = made.own_identity(Duration::from_secs(60)).unwrap();
        assert_eq!(identity.current().spiffe_id, SpiffeId::cluster_agent(&east));
    }
}
