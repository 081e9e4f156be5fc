//! The key store in two Kubernetes Secrets.

mod grants;

use super::{Credentials, Looked, VaultError};
use crate::ca::{Ca, CaError, Given, Request, Roots};
use crate::state_dir::Membership;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Client;
use kube::api::{Api, PostParams};
use sealane_agent_k8s::{REQUEST, is_overtaken};
use sealane_core::labels::{MANAGED_BY, MANAGER};
use sealane_core::name::{Namespace, TrustDomain};
use sealane_trust::key::PrivateKey;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;
use zeroize::Zeroizing;

/// The Secret with the agent's federation key and certificate, its membership and the federation's roots.
pub const IDENTITY: &str = "sealane-agent-identity";
/// The name of the Secret that holds the cluster's root CA.
pub const CA: &str = "sealane-agent-ca";

const JOINING: &str = "joining.key";
const AGENT: &str = "agent.pem";
const ROOTS: &str = "federation.pem";
const MEMBER: &str = "member.json";
const CA_KEY: &str = "tls.key";
const CA_CERTIFICATE: &str = "tls.crt";
/// The full root state. A Secret from an older version lacks it: then there is only the one root, and its certificates may
/// last a day.
const ROOTS_OF_CLUSTER: &str = "roots.json";
/// The last rotation request.
const REQUEST_OF_ROOT: &str = "request.json";

/// How often a write is tried when it conflicts with other writers.
const TRIES: usize = 5;

/// A Secret cannot be used. The error never includes its content.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// The API server did not answer in time.
    #[error("Secret {name}: the API server did not respond within {REQUEST:?}")]
    Silent {
        /// The name of the Secret.
        name: &'static str,
    },
    /// The API server refused, or could not be reached.
    #[error("cannot {verb} Secret {name}: {}", sealane_agent_k8s::why(.source))]
    Call {
        /// The operation.
        verb: &'static str,
        /// The name of the Secret.
        name: &'static str,
        /// The underlying API error.
        source: Box<kube::Error>,
    },
    /// Every write attempt conflicted.
    #[error("cannot write Secret {name}: too many conflicts with concurrent writers")]
    Contended {
        /// The name of the Secret.
        name: &'static str,
    },
    /// Another replica joined meanwhile.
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
pub struct Secrets(Box<Api<Secret>>);

type Contents = BTreeMap<String, ByteString>;

impl Secrets {
    /// Uses the Secrets in `namespace`.
    #[must_use]
    pub fn new(client: Client, namespace: &Namespace) -> Self {
        Secrets(Box::new(Api::namespaced(client, namespace.as_str())))
    }

    pub(super) async fn joining_key(&self) -> Result<PrivateKey, VaultError> {
        let contents = self
            .fill(IDENTITY, "Opaque", |contents| {
                add_joining_key(contents, || PrivateKey::generate().map_err(VaultError::from))
            })
            .await?;
        if contents.contains_key(MEMBER) {
            return Err(SecretError::Joined { name: IDENTITY }.into());
        }
        Ok(PrivateKey::from_pem(text(IDENTITY, &contents, JOINING)?)?)
    }

    pub(super) async fn returning_key(&self) -> Result<PrivateKey, VaultError> {
        let make = || PrivateKey::generate().map_err(VaultError::from);
        let contents = self.fill(IDENTITY, "Opaque", |contents| add_key(contents, make)).await?;
        Ok(PrivateKey::from_pem(text(IDENTITY, &contents, JOINING)?)?)
    }

    pub(super) async fn credentials(&self) -> Result<Option<Credentials>, VaultError> {
        match self.get(IDENTITY).await? {
            Some(secret) => Ok(credentials(&held(secret))?),
            None => Ok(None),
        }
    }

    pub(super) async fn keep(
        &self,
        before: Option<&Credentials>,
        brought: Credentials,
    ) -> Result<Credentials, VaultError> {
        let expected = before.map(|c| c.identity.clone());
        let contents = self
            .fill::<SecretError>(IDENTITY, "Opaque", |contents| {
                // Keep another replica's credentials. They are as good, and overwriting them would make the replicas
                // alternate forever.
                let known = |there: &ByteString| expected.as_ref().is_some_and(|e| e.as_slice() == there.0);
                if !contents.get(AGENT).is_none_or(known) {
                    return Ok(false);
                }
                contents.remove(JOINING);
                contents.insert(AGENT.to_owned(), ByteString(brought.identity.to_vec()));
                contents.insert(ROOTS.to_owned(), ByteString(brought.roots.clone().into_bytes()));
                contents.insert(MEMBER.to_owned(), ByteString(brought.membership.to_json().into_bytes()));
                Ok(true)
            })
            .await?;
        let missing = || damaged(IDENTITY, "the data that was just written is missing");
        Ok(credentials(&contents)?.ok_or_else(missing)?)
    }

    pub(super) async fn ca(
        &self,
        domain: &TrustDomain,
        given: Option<&Given>,
        life: Duration,
    ) -> Result<Ca, VaultError> {
        let mut made = false;
        let contents = self
            .fill(CA, "kubernetes.io/tls", |contents| {
                made = add_ca(contents, || Ca::make(domain, given))?;
                let noted = note_life(contents, domain, life)?;
                Ok::<_, VaultError>(made || noted)
            })
            .await?;
        if made {
            tracing::info!(trust_domain = %domain, secret = CA, "stored the first root certificate of this cluster");
        }
        ca(&contents, domain)
    }

    /// The CA that an agent has stored.
    ///
    /// # Errors
    /// Fails if the root is missing, unreadable, or belongs to another cluster.
    pub async fn kept_ca(&self, domain: &TrustDomain) -> Result<Ca, VaultError> {
        let contents = self.get(CA).await?.map(held).unwrap_or_default();
        ca(&contents, domain)
    }

    pub(super) async fn look(&self, known: &Roots) -> Result<Looked, VaultError> {
        let contents = self.get(CA).await?.map(held).unwrap_or_default();
        let roots = roots(&contents)?.filter(|roots| roots.edition() != known.edition());
        let request = contents.get(REQUEST_OF_ROOT).map(|text| serde_json::from_slice(&text.0));
        let request = request.transpose().map_err(|e| damaged(CA, &format!("{REQUEST_OF_ROOT}: {e}")))?;
        Ok(Looked { roots, request })
    }

    pub(super) async fn keep_roots(&self, next: &Roots) -> Result<bool, VaultError> {
        let mut kept = false;
        self.fill(CA, "kubernetes.io/tls", |contents| {
            kept = put_roots(contents, next)?;
            Ok::<_, VaultError>(kept)
        })
        .await?;
        Ok(kept)
    }

    pub(super) async fn request_root(&self, request: &Request) -> Result<(), VaultError> {
        let text = serde_json::to_vec(request).map_err(|e| damaged(CA, &e.to_string()))?;
        self.fill(CA, "kubernetes.io/tls", |contents| {
            contents.insert(REQUEST_OF_ROOT.to_owned(), ByteString(text.clone()));
            Ok::<_, VaultError>(true)
        })
        .await?;
        Ok(())
    }

    /// Updates or creates a Secret by read-modify-write, and retries on conflict. Skips the write if `change` returns false.
    /// Returns the effective content.
    async fn fill<E: From<SecretError>>(
        &self,
        name: &'static str,
        kind: &str,
        mut change: impl FnMut(&mut Contents) -> Result<bool, E>,
    ) -> Result<Contents, E> {
        for _ in 0..TRIES {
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
                true => bounded("update", name, self.0.replace(name, &params, &secret)).await,
                false => bounded("create", name, self.0.create(&params, &secret)).await,
            };
            match written {
                Ok(secret) => return Ok(held(secret)),
                Err(SecretError::Call { source, .. }) if is_overtaken(&source) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(SecretError::Contended { name }.into())
    }

    async fn get(&self, name: &'static str) -> Result<Option<Secret>, SecretError> {
        bounded("get", name, self.0.get_opt(name)).await
    }
}

async fn bounded<T>(
    verb: &'static str,
    name: &'static str,
    request: impl Future<Output = kube::Result<T>>,
) -> Result<T, SecretError> {
    match timeout(REQUEST, request).await {
        Ok(Ok(done)) => Ok(done),
        Ok(Err(error)) => Err(SecretError::Call { verb, name, source: Box::new(error) }),
        Err(_) => Err(SecretError::Silent { name }),
    }
}

fn new(name: &str, kind: &str) -> Secret {
    let label = (MANAGED_BY.to_owned(), MANAGER.to_owned());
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

fn held(secret: Secret) -> Contents {
    secret.data.unwrap_or_default()
}

/// Adds a joining key, unless there is one or the cluster has joined.
fn add_joining_key<E>(
    contents: &mut Contents,
    make: impl FnOnce() -> Result<PrivateKey, E>,
) -> Result<bool, E> {
    if contents.contains_key(MEMBER) { Ok(false) } else { add_key(contents, make) }
}

/// Adds a joining key unless there is one, even if the cluster has joined.
fn add_key<E>(contents: &mut Contents, make: impl FnOnce() -> Result<PrivateKey, E>) -> Result<bool, E> {
    if contents.contains_key(JOINING) {
        return Ok(false);
    }
    contents.insert(JOINING.to_owned(), ByteString(make()?.to_pem().as_bytes().to_vec()));
    Ok(true)
}

fn roots(contents: &Contents) -> Result<Option<Roots>, CaError> {
    contents.get(ROOTS_OF_CLUSTER).map(|text| Roots::from_json(&text.0)).transpose()
}

fn ca(contents: &Contents, domain: &TrustDomain) -> Result<Ca, VaultError> {
    if let Some(roots) = roots(contents)? {
        return Ok(Ca::new(roots, domain)?);
    }
    let (certificate, key) = (text(CA, contents, CA_CERTIFICATE)?, text(CA, contents, CA_KEY)?);
    Ok(Ca::load(certificate, key, domain)?)
}

/// Records the certificate lifetime before any is issued, unless the recorded one is at least as long.
fn note_life(contents: &mut Contents, domain: &TrustDomain, life: Duration) -> Result<bool, VaultError> {
    match ca(contents, domain)?.roots().lasting(life) {
        Some(next) => Ok(put_roots(contents, &next)?),
        None => Ok(false),
    }
}

/// Stores roots, but only if they are the next edition after the stored ones.
fn put_roots(contents: &mut Contents, next: &Roots) -> Result<bool, CaError> {
    let before = roots(contents)?.map_or(0, |roots| roots.edition());
    if before + 1 != next.edition() {
        return Ok(false);
    }
    let (certificate, key) = next.pair();
    contents.insert(ROOTS_OF_CLUSTER.to_owned(), ByteString(next.to_json().to_vec()));
    contents.insert(CA_KEY.to_owned(), ByteString(key.as_bytes().to_vec()));
    contents.insert(CA_CERTIFICATE.to_owned(), ByteString(certificate.into_bytes()));
    Ok(true)
}

/// Adds a root if there is none. Half a key pair is an error: replacing it would invalidate all existing certificates.
fn add_ca(contents: &mut Contents, make: impl FnOnce() -> Result<Ca, CaError>) -> Result<bool, VaultError> {
    let has = |key| contents.get(key).is_some_and(|b: &ByteString| !b.0.is_empty());
    if has(ROOTS_OF_CLUSTER) {
        return Ok(false);
    }
    match (has(CA_KEY), has(CA_CERTIFICATE)) {
        (true, true) => Ok(false),
        (false, false) => {
            let ca = make()?;
            // The certificate alone does not record the lifetime of issued certificates.
            contents.insert(ROOTS_OF_CLUSTER.to_owned(), ByteString(ca.roots().to_json().to_vec()));
            contents.insert(CA_KEY.to_owned(), ByteString(ca.key_pem().as_bytes().to_vec()));
            contents.insert(CA_CERTIFICATE.to_owned(), ByteString(ca.root_pem().into_bytes()));
            Ok(true)
        }
        _ => Err(damaged(
            CA,
            "it holds only one of tls.key and tls.crt: restore it from a backup, or delete it. A new root \
             is then created, and every proxy of this cluster needs a new token",
        )
        .into()),
    }
}

fn credentials(contents: &Contents) -> Result<Option<Credentials>, SecretError> {
    if !contents.contains_key(MEMBER) {
        return Ok(None);
    }
    let member = String::from_utf8_lossy(text(IDENTITY, contents, MEMBER)?);
    Ok(Some(Credentials {
        membership: Membership::from_json(&member)
            .map_err(|e| damaged(IDENTITY, &format!("{MEMBER}: {e}")))?,
        identity: Zeroizing::new(text(IDENTITY, contents, AGENT)?.to_vec()),
        roots: String::from_utf8_lossy(text(IDENTITY, contents, ROOTS)?).into_owned(),
    }))
}

fn text<'a>(name: &'static str, contents: &'a Contents, key: &str) -> Result<&'a [u8], SecretError> {
    let found = contents.get(key).map(|bytes| bytes.0.as_slice());
    found.ok_or_else(|| damaged(name, &format!("it has no {key}")))
}

fn damaged(name: &'static str, reason: &str) -> SecretError {
    SecretError::Damaged { name, reason: reason.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ca::rotation_plan::Rest;
    use sealane_core::time::Millis;
    use sealane_trust::clock;
    use sealane_trust::issue::{Authority, Validity};

    fn bytes(text: &str) -> ByteString {
        ByteString(text.as_bytes().to_vec())
    }

    #[test]
    fn no_key_is_made_where_there_is_one() {
        let never = || -> Result<PrivateKey, VaultError> { panic!("a key was made for nothing") };
        for kept in [JOINING, MEMBER] {
            let mut contents = Contents::from([(kept.to_owned(), bytes("kept"))]);
            assert!(!add_joining_key(&mut contents, never).unwrap(), "{kept}");
            assert_eq!(contents, Contents::from([(kept.to_owned(), bytes("kept"))]));
        }
        let mut contents = Contents::new();
        assert!(add_joining_key(&mut contents, PrivateKey::generate).unwrap());
        assert!(PrivateKey::from_pem(&contents[JOINING].0).is_ok());
        // A rejoining member needs a key besides its current one.
        let mut contents = Contents::from([(MEMBER.to_owned(), bytes("kept"))]);
        assert!(add_key(&mut contents, PrivateKey::generate).unwrap());
        assert!(!add_key(&mut contents, never).unwrap());
        assert_eq!(contents.len(), 2);
    }

    #[test]
    fn roots_are_written_over_those_that_they_follow_and_are_found_whole() {
        let (east, now) = (TrustDomain::parse("east.fed").unwrap(), Millis(1));
        let mut contents = Contents::new();
        add_ca(&mut contents, || Ca::make(&east, None)).unwrap();
        let first = ca(&contents, &east).unwrap();
        let second = first.roots().replaced(None, now, Duration::ZERO, Duration::ZERO).unwrap();
        let other = first.roots().replaced(None, now, Duration::ZERO, Duration::ZERO).unwrap();
        assert!(put_roots(&mut contents, &second).unwrap());
        assert!(!put_roots(&mut contents, &other).unwrap(), "another replica was faster");
        let found = ca(&contents, &east).unwrap();
        assert_eq!(
            (found.record(), found.record().roots.len()),
            (Ca::new(second, &east).unwrap().record(), 2)
        );
        // The entries that an older version reads.
        let older = Ca::load(&contents[CA_CERTIFICATE].0, &contents[CA_KEY].0, &east).unwrap();
        assert_eq!(older.record().roots[0], found.record().roots[0]);
        assert!(!add_ca(&mut contents, || panic!("a root was made for nothing")).unwrap());
    }

    #[test]
    fn a_former_root_stays_for_as_long_as_certificates_last_and_for_a_day_where_nobody_noted_that() {
        let (east, now, hour) =
            (TrustDomain::parse("east.fed").unwrap(), clock::now(), Duration::from_secs(3600));
        // An agent that issues one-hour certificates opens the Secret and rotates the root.
        let kept_for = |contents: &Contents| {
            let mut contents = contents.clone();
            assert!(!add_ca(&mut contents, || panic!("a root was made for nothing")).unwrap());
            note_life(&mut contents, &east, hour).unwrap();
            assert!(!note_life(&mut contents, &east, hour).unwrap(), "another replica has nothing to write");
            let noted = ca(&contents, &east).unwrap().roots();
            let next = noted.replaced(None, now, hour, Duration::ZERO).unwrap();
            assert!(put_roots(&mut contents, &next).unwrap());
            let Some(Rest::Trusted(until)) = ca(&contents, &east).unwrap().roots().rest() else {
                panic!("the former root is not trusted")
            };
            Duration::from_millis(until.since(now))
        };
        let mut made = Contents::new();
        add_ca(&mut made, || Ca::make(&east, None)).unwrap();
        assert_eq!(kept_for(&made), hour);

        // Older versions stored only the key pair, and the released one did not number its root.
        made.remove(ROOTS_OF_CLUSTER);
        assert_eq!(kept_for(&made), hour * 24);
        let validity = Validity::starting(now, hour * 48);
        let released = Authority::root(&east, "Sealane root of east.fed", validity).unwrap();
        let released = Contents::from([
            (CA_KEY.to_owned(), bytes(&released.key().to_pem())),
            (CA_CERTIFICATE.to_owned(), bytes(&released.chain_pem())),
        ]);
        assert_eq!(kept_for(&released), hour * 24);
    }

    #[test]
    fn a_root_is_made_where_there_is_none_and_half_of_one_is_refused() {
        let never = || -> Result<Ca, CaError> { panic!("a root was made for nothing") };
        let east = TrustDomain::parse("east.fed").unwrap();
        let mut contents = Contents::from([CA_KEY, CA_CERTIFICATE].map(|key| (key.to_owned(), bytes(""))));
        assert!(add_ca(&mut contents, || Ca::make(&east, None)).unwrap());
        let whole = contents.clone();
        assert!(!add_ca(&mut contents, never).unwrap());
        assert_eq!(contents, whole);
        assert!(Ca::load(&contents[CA_CERTIFICATE].0, &contents[CA_KEY].0, &east).is_ok());
        for lost in [CA_KEY, CA_CERTIFICATE] {
            let mut half = whole.clone();
            half.remove(ROOTS_OF_CLUSTER);
            half.insert(lost.to_owned(), bytes(""));
            assert!(add_ca(&mut half, never).unwrap_err().to_string().contains("only one of"), "{lost}");
        }
    }
}
