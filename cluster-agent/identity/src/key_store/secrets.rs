//! The key store in Kubernetes Secrets.

mod grants;
mod kind_record;

use super::{AgentCredentials, AgentKeyStoreError, RootUpdates};
use crate::ca::{CaError, CaRoots, ClusterCa, ExternalCaDir, RotationRequest};
use crate::state_dir::ClusterMembership;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Client;
use kube::api::{Api, PostParams};
use sealane_agent_k8s::{API_REQUEST_TIMEOUT, is_conflict};
use sealane_core::labels::{MANAGED_BY, MANAGER_NAME};
use sealane_core::name::{Namespace, TrustDomain};
use sealane_trust::key::PrivateKey;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;
use zeroize::Zeroizing;

/// The Secret with the agent's federation key and certificate, its membership, the federation's roots and the record of kinds.
pub const IDENTITY_SECRET: &str = "sealane-agent-identity";
/// The name of the Secret that holds the cluster's root CA.
pub const CA_SECRET: &str = "sealane-agent-ca";
/// The Secret with the last bundle of each ForeignMesh. Its content is public, but whoever writes it decides what is trusted.
pub const FOREIGN_BUNDLES_SECRET: &str = "sealane-agent-foreign-bundles";
const FOREIGN_BUNDLES_KEY: &str = "bundles.json";

const JOINING_KEY_ENTRY: &str = "joining.key";
const AGENT_PEM_ENTRY: &str = "agent.pem";
const FEDERATION_ROOTS_ENTRY: &str = "federation.pem";
const MEMBERSHIP_ENTRY: &str = "member.json";
const CA_KEY: &str = "tls.key";
const CA_CERTIFICATE: &str = "tls.crt";
/// The Secret key that holds the full root state. A Secret from an older version lacks it: then there is only one root, and
/// the certificates that it issued are assumed to last a day.
const CLUSTER_ROOTS_ENTRY: &str = "roots.json";
/// The Secret key that holds the last root rotation request.
const ROTATION_REQUEST_ENTRY: &str = "request.json";

/// The maximum number of attempts for a Secret write that conflicts with other writers.
const MAX_WRITE_ATTEMPTS: usize = 5;

/// A Secret cannot be used. The error never includes its content.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// The API server did not answer in time.
    #[error("Secret {name}: the API server did not respond within {API_REQUEST_TIMEOUT:?}")]
    Timeout {
        /// The name of the Secret.
        name: &'static str,
    },
    /// The API server refused, or could not be reached.
    #[error("cannot {verb} Secret {name}: {}", sealane_agent_k8s::describe_api_error(.source))]
    Call {
        /// The API operation on the Secret that failed, as a verb.
        verb: &'static str,
        /// The name of the Secret.
        name: &'static str,
        /// The underlying API error.
        source: Box<kube::Error>,
    },
    /// Every attempt to write the Secret conflicted with a concurrent writer.
    #[error("cannot write Secret {name}: too many conflicts with concurrent writers")]
    Contended {
        /// The name of the Secret.
        name: &'static str,
    },
    /// Another replica joined the federation while this one was preparing to.
    #[error("Secret {name} shows that another replica has already joined")]
    Joined {
        /// The name of the Secret.
        name: &'static str,
    },
    /// The limit of pending workload tokens is reached.
    #[error(
        "Secret {name} has no room for another workload token: use the existing tokens, or wait until they expire"
    )]
    Full {
        /// The name of the Secret.
        name: &'static str,
    },
    /// The Secret's content is corrupt.
    #[error("Secret {name} is damaged: {reason}")]
    Damaged {
        /// The name of the Secret.
        name: &'static str,
        /// The parse error.
        reason: String,
    },
}

impl SecretError {
    pub(super) fn is_transient(&self) -> bool {
        !matches!(self, SecretError::Damaged { .. })
    }
}

/// The key store in the agent's Secrets.
#[derive(Debug, Clone)]
pub struct SecretKeyStore(Box<Api<Secret>>);

type KeyStoreSecretData = BTreeMap<String, ByteString>;

impl SecretKeyStore {
    /// Uses the Secrets in `namespace`.
    #[must_use]
    pub fn new(client: Client, namespace: &Namespace) -> Self {
        SecretKeyStore(Box::new(Api::namespaced(client, namespace.as_str())))
    }

    pub(super) async fn joining_key(&self) -> Result<PrivateKey, AgentKeyStoreError> {
        let contents = self
            .update(IDENTITY_SECRET, "Opaque", |contents| {
                add_joining_key(contents, || PrivateKey::generate().map_err(AgentKeyStoreError::from))
            })
            .await?;
        if contents.contains_key(MEMBERSHIP_ENTRY) {
            return Err(SecretError::Joined { name: IDENTITY_SECRET }.into());
        }
        Ok(PrivateKey::from_pem(text(IDENTITY_SECRET, &contents, JOINING_KEY_ENTRY)?)?)
    }

    pub(super) async fn readmission_key(&self) -> Result<PrivateKey, AgentKeyStoreError> {
        let make = || PrivateKey::generate().map_err(AgentKeyStoreError::from);
        let contents = self.update(IDENTITY_SECRET, "Opaque", |contents| add_key(contents, make)).await?;
        Ok(PrivateKey::from_pem(text(IDENTITY_SECRET, &contents, JOINING_KEY_ENTRY)?)?)
    }

    pub(super) async fn credentials(&self) -> Result<Option<AgentCredentials>, AgentKeyStoreError> {
        match self.get(IDENTITY_SECRET).await? {
            Some(secret) => Ok(credentials(&data_of(secret))?),
            None => Ok(None),
        }
    }

    pub(super) async fn save_credentials(
        &self,
        before: Option<&AgentCredentials>,
        new_credentials: AgentCredentials,
    ) -> Result<AgentCredentials, AgentKeyStoreError> {
        let expected = before.map(|c| c.identity.clone());
        let contents = self
            .update::<SecretError>(IDENTITY_SECRET, "Opaque", |contents| {
                // If another replica stored new credentials first, keep them. They are equally valid, and overwriting them
                // would make the replicas replace each other's credentials forever.
                let is_expected =
                    |there: &ByteString| expected.as_ref().is_some_and(|e| e.as_slice() == there.0);
                if !contents.get(AGENT_PEM_ENTRY).is_none_or(is_expected) {
                    return Ok(false);
                }
                contents.remove(JOINING_KEY_ENTRY);
                contents.insert(AGENT_PEM_ENTRY.to_owned(), ByteString(new_credentials.identity.to_vec()));
                contents.insert(
                    FEDERATION_ROOTS_ENTRY.to_owned(),
                    ByteString(new_credentials.roots.clone().into_bytes()),
                );
                contents.insert(
                    MEMBERSHIP_ENTRY.to_owned(),
                    ByteString(new_credentials.membership.to_json().into_bytes()),
                );
                Ok(true)
            })
            .await?;
        let missing = || damaged(IDENTITY_SECRET, "the data that was just written is missing");
        Ok(credentials(&contents)?.ok_or_else(missing)?)
    }

    pub(super) async fn ca(
        &self,
        domain: &TrustDomain,
        external_ca: Option<&ExternalCaDir>,
        svid_ttl: Duration,
    ) -> Result<ClusterCa, AgentKeyStoreError> {
        let mut made = false;
        let contents = self
            .update(CA_SECRET, "kubernetes.io/tls", |contents| {
                made = add_ca(contents, || ClusterCa::generate(domain, external_ca))?;
                let noted = record_svid_ttl(contents, domain, svid_ttl)?;
                Ok::<_, AgentKeyStoreError>(made || noted)
            })
            .await?;
        if made {
            tracing::info!(trust_domain = %domain, secret = CA_SECRET, "stored the first root certificate of this cluster");
        }
        ca(&contents, domain)
    }

    /// The CA that an agent has stored.
    ///
    /// # Errors
    /// Fails if the root is missing, unreadable, or belongs to another cluster.
    pub async fn stored_ca(&self, domain: &TrustDomain) -> Result<ClusterCa, AgentKeyStoreError> {
        let contents = self.get(CA_SECRET).await?.map(data_of).unwrap_or_default();
        ca(&contents, domain)
    }

    pub(super) async fn poll_roots(&self, current: &CaRoots) -> Result<RootUpdates, AgentKeyStoreError> {
        let contents = self.get(CA_SECRET).await?.map(data_of).unwrap_or_default();
        let roots = roots(&contents)?.filter(|roots| roots.edition() != current.edition());
        let request = contents.get(ROTATION_REQUEST_ENTRY).map(|text| serde_json::from_slice(&text.0));
        let request =
            request.transpose().map_err(|e| damaged(CA_SECRET, &format!("{ROTATION_REQUEST_ENTRY}: {e}")))?;
        Ok(RootUpdates { roots, request })
    }

    pub(super) async fn save_roots(&self, next: &CaRoots) -> Result<bool, AgentKeyStoreError> {
        let mut saved = false;
        self.update(CA_SECRET, "kubernetes.io/tls", |contents| {
            saved = put_roots(contents, next)?;
            Ok::<_, AgentKeyStoreError>(saved)
        })
        .await?;
        Ok(saved)
    }

    pub(super) async fn request_rotation(&self, request: &RotationRequest) -> Result<(), AgentKeyStoreError> {
        let text = serde_json::to_vec(request).map_err(|e| damaged(CA_SECRET, &e.to_string()))?;
        self.update(CA_SECRET, "kubernetes.io/tls", |contents| {
            contents.insert(ROTATION_REQUEST_ENTRY.to_owned(), ByteString(text.clone()));
            Ok::<_, AgentKeyStoreError>(true)
        })
        .await?;
        Ok(())
    }

    pub(super) async fn foreign_bundles(&self) -> Result<Option<Vec<u8>>, SecretError> {
        let mut contents = self.get(FOREIGN_BUNDLES_SECRET).await?.map(data_of).unwrap_or_default();
        Ok(contents.remove(FOREIGN_BUNDLES_KEY).map(|bytes| bytes.0))
    }

    pub(super) async fn save_foreign_bundles(&self, bytes: &[u8]) -> Result<(), SecretError> {
        let replace = |contents: &mut KeyStoreSecretData| {
            let before = contents.insert(FOREIGN_BUNDLES_KEY.to_owned(), ByteString(bytes.to_vec()));
            Ok(before.is_none_or(|before| before.0 != bytes))
        };
        self.update(FOREIGN_BUNDLES_SECRET, "Opaque", replace).await.map(drop)
    }

    /// Updates or creates a Secret by read-modify-write, and retries on conflict. Skips the write if `change` returns false.
    /// Returns the effective content.
    async fn update<E: From<SecretError>>(
        &self,
        name: &'static str,
        kind: &str,
        mut change: impl FnMut(&mut KeyStoreSecretData) -> Result<bool, E>,
    ) -> Result<KeyStoreSecretData, E> {
        for _ in 0..MAX_WRITE_ATTEMPTS {
            let found = self.get(name).await?;
            let exists = found.is_some();
            let mut secret = found.unwrap_or_else(|| new(name, kind));
            let mut contents = secret.data.take().unwrap_or_default();
            if !change(&mut contents)? {
                return Ok(contents);
            }
            secret.data = Some(contents);
            let params = PostParams::default();
            let written = match exists {
                true => with_timeout("update", name, self.0.replace(name, &params, &secret)).await,
                false => with_timeout("create", name, self.0.create(&params, &secret)).await,
            };
            match written {
                Ok(secret) => return Ok(data_of(secret)),
                Err(SecretError::Call { source, .. }) if is_conflict(&source) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(SecretError::Contended { name }.into())
    }

    async fn get(&self, name: &'static str) -> Result<Option<Secret>, SecretError> {
        with_timeout("get", name, self.0.get_opt(name)).await
    }
}

async fn with_timeout<T>(
    verb: &'static str,
    name: &'static str,
    request: impl Future<Output = kube::Result<T>>,
) -> Result<T, SecretError> {
    match timeout(API_REQUEST_TIMEOUT, request).await {
        Ok(Ok(done)) => Ok(done),
        Ok(Err(error)) => Err(SecretError::Call { verb, name, source: Box::new(error) }),
        Err(_) => Err(SecretError::Timeout { name }),
    }
}

fn new(name: &str, kind: &str) -> Secret {
    let label = (MANAGED_BY.to_owned(), MANAGER_NAME.to_owned());
    Secret {
        metadata: ObjectMeta {
            name: Some(name.to_owned()),
            labels: Some(BTreeMap::from([label])),
            ..ObjectMeta::default()
        },
        type_: Some(kind.to_owned()),
        ..Secret::default()
    }
}

fn data_of(secret: Secret) -> KeyStoreSecretData {
    secret.data.unwrap_or_default()
}

/// Adds the private key for a pending join to the Secret's data, unless there is one already or the cluster has joined.
fn add_joining_key<E>(
    contents: &mut KeyStoreSecretData,
    make: impl FnOnce() -> Result<PrivateKey, E>,
) -> Result<bool, E> {
    if contents.contains_key(MEMBERSHIP_ENTRY) { Ok(false) } else { add_key(contents, make) }
}

/// Adds the private key for a pending join to the Secret's data unless there is one already, even if the cluster has joined.
fn add_key<E>(
    contents: &mut KeyStoreSecretData,
    make: impl FnOnce() -> Result<PrivateKey, E>,
) -> Result<bool, E> {
    if contents.contains_key(JOINING_KEY_ENTRY) {
        return Ok(false);
    }
    contents.insert(JOINING_KEY_ENTRY.to_owned(), ByteString(make()?.to_pem().as_bytes().to_vec()));
    Ok(true)
}

fn roots(contents: &KeyStoreSecretData) -> Result<Option<CaRoots>, CaError> {
    contents.get(CLUSTER_ROOTS_ENTRY).map(|text| CaRoots::from_json(&text.0)).transpose()
}

fn ca(contents: &KeyStoreSecretData, domain: &TrustDomain) -> Result<ClusterCa, AgentKeyStoreError> {
    if let Some(roots) = roots(contents)? {
        return Ok(ClusterCa::new(roots, domain)?);
    }
    let (certificate, key) = (text(CA_SECRET, contents, CA_CERTIFICATE)?, text(CA_SECRET, contents, CA_KEY)?);
    Ok(ClusterCa::load(certificate, key, domain)?)
}

/// Records the lifetime of issued certificates (SVIDs) in the root state before any is issued, unless the recorded lifetime
/// is at least as long.
fn record_svid_ttl(
    contents: &mut KeyStoreSecretData,
    domain: &TrustDomain,
    svid_ttl: Duration,
) -> Result<bool, AgentKeyStoreError> {
    match ca(contents, domain)?.roots().with_svid_ttl(svid_ttl) {
        Some(next) => Ok(put_roots(contents, &next)?),
        None => Ok(false),
    }
}

/// Stores the roots in the Secret's data, but only if their edition (change counter) is exactly one higher than that of the
/// stored roots.
fn put_roots(contents: &mut KeyStoreSecretData, next: &CaRoots) -> Result<bool, CaError> {
    let before = roots(contents)?.map_or(0, |roots| roots.edition());
    if before + 1 != next.edition() {
        return Ok(false);
    }
    let (certificate, key) = next.pem_pair();
    contents.insert(CLUSTER_ROOTS_ENTRY.to_owned(), ByteString(next.to_json().to_vec()));
    contents.insert(CA_KEY.to_owned(), ByteString(key.as_bytes().to_vec()));
    contents.insert(CA_CERTIFICATE.to_owned(), ByteString(certificate.into_bytes()));
    Ok(true)
}

/// Adds a root CA to the Secret's data if it has none. A certificate without its key, or the reverse, is an error: replacing
/// it would invalidate all existing certificates.
fn add_ca(
    contents: &mut KeyStoreSecretData,
    make: impl FnOnce() -> Result<ClusterCa, CaError>,
) -> Result<bool, AgentKeyStoreError> {
    let has = |key| contents.get(key).is_some_and(|b: &ByteString| !b.0.is_empty());
    if has(CLUSTER_ROOTS_ENTRY) {
        return Ok(false);
    }
    match (has(CA_KEY), has(CA_CERTIFICATE)) {
        (true, true) => Ok(false),
        (false, false) => {
            let ca = make()?;
            // Also store the full root state: the root certificate alone does not record the lifetime of issued
            // certificates.
            contents.insert(CLUSTER_ROOTS_ENTRY.to_owned(), ByteString(ca.roots().to_json().to_vec()));
            contents.insert(CA_KEY.to_owned(), ByteString(ca.key_pem().as_bytes().to_vec()));
            contents.insert(CA_CERTIFICATE.to_owned(), ByteString(ca.root_pem().into_bytes()));
            Ok(true)
        }
        _ => Err(damaged(
            CA_SECRET,
            "it holds only one of tls.key and tls.crt: restore it from a backup, or delete it. A new root \
             is then created, and every proxy of this cluster needs a new token",
        )
        .into()),
    }
}

fn credentials(contents: &KeyStoreSecretData) -> Result<Option<AgentCredentials>, SecretError> {
    if !contents.contains_key(MEMBERSHIP_ENTRY) {
        return Ok(None);
    }
    let member = String::from_utf8_lossy(text(IDENTITY_SECRET, contents, MEMBERSHIP_ENTRY)?);
    Ok(Some(AgentCredentials {
        membership: ClusterMembership::from_json(&member)
            .map_err(|e| damaged(IDENTITY_SECRET, &format!("{MEMBERSHIP_ENTRY}: {e}")))?,
        identity: Zeroizing::new(text(IDENTITY_SECRET, contents, AGENT_PEM_ENTRY)?.to_vec()),
        roots: String::from_utf8_lossy(text(IDENTITY_SECRET, contents, FEDERATION_ROOTS_ENTRY)?).into_owned(),
    }))
}

fn text<'a>(
    name: &'static str,
    contents: &'a KeyStoreSecretData,
    key: &str,
) -> Result<&'a [u8], SecretError> {
    let found = contents.get(key).map(|bytes| bytes.0.as_slice());
    found.ok_or_else(|| damaged(name, &format!("it has no {key}")))
}

fn damaged(name: &'static str, reason: &str) -> SecretError {
    SecretError::Damaged { name, reason: reason.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ca::rotation_plan::PreviousRootState;
    use sealane_core::time::Millis;
    use sealane_trust::clock;
    use sealane_trust::issue::{CertificateAuthority, Validity};

    fn bytes(text: &str) -> ByteString {
        ByteString(text.as_bytes().to_vec())
    }

    #[test]
    fn existing_key_is_not_regenerated() {
        let never = || -> Result<PrivateKey, AgentKeyStoreError> { panic!("a key was made for nothing") };
        for saved in [JOINING_KEY_ENTRY, MEMBERSHIP_ENTRY] {
            let mut contents = KeyStoreSecretData::from([(saved.to_owned(), bytes("kept"))]);
            assert!(!add_joining_key(&mut contents, never).unwrap(), "{saved}");
            assert_eq!(contents, KeyStoreSecretData::from([(saved.to_owned(), bytes("kept"))]));
        }
        let mut contents = KeyStoreSecretData::new();
        assert!(add_joining_key(&mut contents, PrivateKey::generate).unwrap());
        assert!(PrivateKey::from_pem(&contents[JOINING_KEY_ENTRY].0).is_ok());
        // A member cluster that rejoins needs a new private key for the join, in addition to its current key.
        let mut contents = KeyStoreSecretData::from([(MEMBERSHIP_ENTRY.to_owned(), bytes("kept"))]);
        assert!(add_key(&mut contents, PrivateKey::generate).unwrap());
        assert!(!add_key(&mut contents, never).unwrap());
        assert_eq!(contents.len(), 2);
    }

    #[test]
    fn roots_replace_only_the_previous_edition_and_round_trip() {
        let (east, now) = (TrustDomain::parse("east.fed").unwrap(), Millis(1));
        let mut contents = KeyStoreSecretData::new();
        add_ca(&mut contents, || ClusterCa::generate(&east, None)).unwrap();
        let first = ca(&contents, &east).unwrap();
        let second = first.roots().rotate(None, now, Duration::ZERO, Duration::ZERO).unwrap();
        let other = first.roots().rotate(None, now, Duration::ZERO, Duration::ZERO).unwrap();
        assert!(put_roots(&mut contents, &second).unwrap());
        assert!(!put_roots(&mut contents, &other).unwrap(), "another replica was faster");
        let found = ca(&contents, &east).unwrap();
        assert_eq!(
            (found.record(), found.record().roots.len()),
            (ClusterCa::new(second, &east).unwrap().record(), 2)
        );
        // The Secret's certificate and key entries, which are all that an older version reads, hold the current root too.
        let older = ClusterCa::load(&contents[CA_CERTIFICATE].0, &contents[CA_KEY].0, &east).unwrap();
        assert_eq!(older.record().roots[0], found.record().roots[0]);
        assert!(!add_ca(&mut contents, || panic!("a root was made for nothing")).unwrap());
    }

    #[test]
    fn previous_root_is_trusted_for_svid_ttl_or_a_day_if_unrecorded() {
        let (east, now, hour) =
            (TrustDomain::parse("east.fed").unwrap(), clock::now(), Duration::from_secs(3600));
        // An agent that issues one-hour certificates opens the Secret and rotates the root.
        let trusted_for = |contents: &KeyStoreSecretData| {
            let mut contents = contents.clone();
            assert!(!add_ca(&mut contents, || panic!("a root was made for nothing")).unwrap());
            record_svid_ttl(&mut contents, &east, hour).unwrap();
            assert!(
                !record_svid_ttl(&mut contents, &east, hour).unwrap(),
                "another replica has nothing to write"
            );
            let noted = ca(&contents, &east).unwrap().roots();
            let next = noted.rotate(None, now, hour, Duration::ZERO).unwrap();
            assert!(put_roots(&mut contents, &next).unwrap());
            let Some(PreviousRootState::Trusted(until)) =
                ca(&contents, &east).unwrap().roots().previous_state()
            else {
                panic!("the former root is not trusted")
            };
            Duration::from_millis(until.since(now))
        };
        let mut made = KeyStoreSecretData::new();
        add_ca(&mut made, || ClusterCa::generate(&east, None)).unwrap();
        assert_eq!(trusted_for(&made), hour);

        // Simulate a Secret from an older version, which has only the key pair and a root without a sequence number.
        made.remove(CLUSTER_ROOTS_ENTRY);
        assert_eq!(trusted_for(&made), hour * 24);
        let validity = Validity::starting(now, hour * 48);
        let released = CertificateAuthority::root(&east, "Sealane root of east.fed", validity).unwrap();
        let released = KeyStoreSecretData::from([
            (CA_KEY.to_owned(), bytes(&released.key().to_pem())),
            (CA_CERTIFICATE.to_owned(), bytes(&released.chain_pem())),
        ]);
        assert_eq!(trusted_for(&released), hour * 24);
    }

    #[test]
    fn missing_root_is_generated_and_half_a_pair_is_rejected() {
        let never = || -> Result<ClusterCa, CaError> { panic!("a root was made for nothing") };
        let east = TrustDomain::parse("east.fed").unwrap();
        let mut contents =
            KeyStoreSecretData::from([CA_KEY, CA_CERTIFICATE].map(|key| (key.to_owned(), bytes(""))));
        assert!(add_ca(&mut contents, || ClusterCa::generate(&east, None)).unwrap());
        let whole = contents.clone();
        assert!(!add_ca(&mut contents, never).unwrap());
        assert_eq!(contents, whole);
        assert!(ClusterCa::load(&contents[CA_CERTIFICATE].0, &contents[CA_KEY].0, &east).is_ok());
        for lost in [CA_KEY, CA_CERTIFICATE] {
            let mut half = whole.clone();
            half.remove(CLUSTER_ROOTS_ENTRY);
            half.insert(lost.to_owned(), bytes(""));
            assert!(add_ca(&mut half, never).unwrap_err().to_string().contains("only one of"), "{lost}");
        }
    }
}
