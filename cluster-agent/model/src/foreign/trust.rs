//! Follows the bundle of a foreign mesh: which fetched bundle replaces the last one, and which roots are trusted. Pure.

use crate::index::foreign::{BundleEndpoint, ForeignMeshSpec};
use crate::timestamp::rfc3339;
use data_encoding::{BASE64, HEXLOWER};
use sealane_core::diagnostics::foreign::ForeignHealth;
use sealane_core::model::foreign::ForeignRoots;
use sealane_core::name::ClusterName;
use sealane_core::time::Millis;
use sealane_trust::bundle::Bundle;
use sealane_trust::clock::millis;
use sealane_trust::spiffe_bundle::SpiffeBundle;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The version of the stored format.
const FORMAT_VERSION: u32 = 1;
const DEFAULT_REFRESH_HINT_S: u64 = 300;
const MIN_REFRESH_HINT_S: u64 = 60;
const MAX_REFRESH_HINT_S: u64 = 3_600;
/// An unchanged bundle is confirmed this often per `maxAge`. Each confirmation is stored, and makes proxies reconnect.
const CONFIRMATIONS_PER_MAX_AGE: u64 = 24;
/// Fetching is reported as failing when this many intervals have passed since the last success.
const INTERVALS_BEFORE_WARNING: u64 = 3;

/// The last bundle of a mesh that has a bundle endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BundleRecord {
    /// The hash of the trust domain, the endpoint and the roots in the object. With another hash the record starts anew.
    spec_hash: String,
    /// The roots, each in base64.
    roots: Vec<String>,
    /// The highest sequence number so far.
    sequence: Option<u64>,
    refresh_hint_s: Option<u64>,
    /// Whether a fetch has ever succeeded.
    fetched: bool,
    /// When the roots were last confirmed, or the record was created.
    confirmed_at_ms: u64,
}

/// The records of all meshes.
pub type BundleRecords = BTreeMap<ClusterName, BundleRecord>;

#[derive(Serialize, Deserialize)]
struct StoredRecords {
    version: u32,
    meshes: BTreeMap<String, BundleRecord>,
}

/// Why the stored records cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum RecordsDecodeError {
    /// They are not the expected JSON.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// A newer agent wrote them.
    #[error("format version {0} is not known to this agent")]
    UnknownVersion(u32),
}

/// Why a foreign mesh's bundle is not trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BundleRejection {
    /// One of its roots has a key of the federation or of a member.
    #[error("the bundle holds a root key of this federation")]
    OwnRootKey,
    /// It is older than a bundle that was accepted.
    #[error(
        "the bundle's sequence number fell from {last} to {new}: if that is intended, edit spec.bundle.roots"
    )]
    SequenceDecreased {
        /// The highest sequence number so far.
        last: u64,
        /// The bundle's sequence number.
        new: u64,
    },
}

/// Why the last fetch changed nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchFailure {
    /// The last error.
    pub message: String,
    /// From when on the mesh counts as degraded.
    pub warn_at: Millis,
}

/// The trust in an accepted mesh at one time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MeshTrust {
    /// The trusted roots.
    pub roots: ForeignRoots,
    /// Whether calls work, and will go on working.
    pub health: ForeignHealth,
    /// What is trusted, or why nothing is.
    pub message: String,
}

/// Encodes the records for the key store.
///
/// # Errors
/// Fails only on a bug.
pub fn encode(records: &BundleRecords) -> serde_json::Result<Vec<u8>> {
    let meshes = records.iter().map(|(name, record)| (name.to_string(), record.clone())).collect();
    serde_json::to_vec(&StoredRecords { version: FORMAT_VERSION, meshes })
}

/// Decodes stored records.
///
/// # Errors
/// Fails if they are damaged, or of a newer version.
pub fn decode(bytes: &[u8]) -> Result<BundleRecords, RecordsDecodeError> {
    let StoredRecords { version, meshes } = serde_json::from_slice(bytes)?;
    if version != FORMAT_VERSION {
        return Err(RecordsDecodeError::UnknownVersion(version));
    }
    Ok(meshes.into_iter().filter_map(|(name, record)| Some((name.parse().ok()?, record))).collect())
}

fn spec_hash(spec: &ForeignMeshSpec) -> String {
    let url = spec.endpoint.as_ref().map(|endpoint| endpoint.url.as_str()).unwrap_or_default();
    let id = spec
        .endpoint
        .as_ref()
        .and_then(|endpoint| Some(endpoint.id.as_ref()?.to_string()))
        .unwrap_or_default();
    let source = format!("{} {url} {id} ", spec.trust_domain);
    HEXLOWER.encode(&sealane_trust::sha256(&[source.as_bytes(), &spec.roots.concat()].concat()))
}

impl BundleRecord {
    /// The record before the first fetch.
    #[must_use]
    pub fn first(spec: &ForeignMeshSpec, now: Millis) -> Self {
        let roots = spec.first_roots().iter().map(|root| BASE64.encode(root)).collect();
        BundleRecord {
            spec_hash: spec_hash(spec),
            roots,
            sequence: None,
            refresh_hint_s: None,
            fetched: false,
            confirmed_at_ms: now.0,
        }
    }

    /// Whether the record descends from this spec's trust domain, endpoint and roots.
    #[must_use]
    pub fn is_of(&self, spec: &ForeignMeshSpec) -> bool {
        self.spec_hash == spec_hash(spec)
    }

    fn roots(&self) -> Vec<Vec<u8>> {
        self.roots.iter().filter_map(|root| BASE64.decode(root.as_bytes()).ok()).collect()
    }

    /// The roots that verify an `https_spiffe` endpoint: the newest ones if it is in the mesh's own trust domain. They outlast
    /// `maxAge`, so that the mesh can recover.
    #[must_use]
    pub fn endpoint_roots(&self, spec: &ForeignMeshSpec) -> Vec<Vec<u8>> {
        if spec.first_roots().is_empty() { spec.roots.clone() } else { self.roots() }
    }

    /// The time between two fetches.
    #[must_use]
    pub fn refresh_interval(&self, endpoint: &BundleEndpoint) -> Duration {
        let hint = self
            .refresh_hint_s
            .unwrap_or(DEFAULT_REFRESH_HINT_S)
            .clamp(MIN_REFRESH_HINT_S, MAX_REFRESH_HINT_S);
        Duration::from_secs(hint).min(endpoint.max_age / 4)
    }

    /// Applies a fetched bundle. `has_own_key` says whether it holds a root key of the federation.
    ///
    /// # Errors
    /// Fails if the bundle is refused. The record then stays.
    pub fn update(
        &mut self,
        endpoint: &BundleEndpoint,
        fetched: &SpiffeBundle,
        has_own_key: bool,
        now: Millis,
    ) -> Result<(), BundleRejection> {
        if has_own_key {
            return Err(BundleRejection::OwnRootKey);
        }
        if let Some((last, new)) = self.sequence.zip(fetched.sequence).filter(|(last, new)| new < last) {
            return Err(BundleRejection::SequenceDecreased { last, new });
        }
        let roots: Vec<String> = fetched.roots.iter().map(|root| BASE64.encode(root)).collect();
        let is_due =
            now.0.abs_diff(self.confirmed_at_ms) >= millis(endpoint.max_age) / CONFIRMATIONS_PER_MAX_AGE;
        if is_due || !self.fetched || roots != self.roots {
            self.confirmed_at_ms = now.0;
        }
        (self.roots, self.fetched) = (roots, true);
        (self.sequence, self.refresh_hint_s) = (fetched.sequence.or(self.sequence), fetched.refresh_hint_s);
        Ok(())
    }

    /// From when on a failure that began at `now` is a problem. The last success was one interval ago.
    #[must_use]
    pub fn warning_time(&self, endpoint: &BundleEndpoint, now: Millis) -> Millis {
        let delay = (INTERVALS_BEFORE_WARNING - 1) * millis(self.refresh_interval(endpoint));
        if self.fetched { now.plus(delay) } else { now }
    }

    /// The trust that the record gives at `now`.
    #[must_use]
    pub fn trust(
        &self,
        spec: &ForeignMeshSpec,
        endpoint: &BundleEndpoint,
        failure: Option<&FetchFailure>,
        now: Millis,
    ) -> MeshTrust {
        let until = Millis(self.confirmed_at_ms).plus(millis(endpoint.max_age));
        let mut trust = MeshTrust::of(spec, &self.roots(), Some(until), now);
        if self.roots.is_empty() {
            let reason =
                if self.fetched { "the fetched bundle is empty" } else { "no bundle was fetched yet" };
            trust.message = format!("{reason}, so nobody is trusted");
        } else if until < now {
            trust.message = format!("trust ended at {}: no fetch succeeded within maxAge", rfc3339(until));
        }
        if let Some(FetchFailure { message, warn_at }) = failure {
            trust.message = format!("{}; cannot update from {}: {message}", trust.message, endpoint.url);
            trust.health = trust.health.max(if *warn_at <= now {
                ForeignHealth::Degraded
            } else {
                ForeignHealth::Ready
            });
        }
        trust
    }
}

impl MeshTrust {
    /// The trust in those of `roots` that have not ended at `now`.
    #[must_use]
    pub fn of(spec: &ForeignMeshSpec, roots: &[Vec<u8>], trusted_until: Option<Millis>, now: Millis) -> Self {
        let bundle = Bundle::foreign(spec.trust_domain.clone(), roots, trusted_until);
        let roots: Vec<Vec<u8>> =
            bundle.iter().flat_map(|bundle| bundle.roots_at(now)).map(|root| root.to_vec()).collect();
        let message = match roots.len() {
            0 => {
                return MeshTrust::none(
                    "all roots have expired: put current ones into spec.bundle.roots".to_owned(),
                );
            }
            1 => format!("trusts 1 root of {}", spec.trust_domain),
            count => format!("trusts {count} roots of {}", spec.trust_domain),
        };
        MeshTrust { roots: ForeignRoots { roots, trusted_until }, health: ForeignHealth::Ready, message }
    }

    /// No trust, for this reason.
    #[must_use]
    pub fn none(message: String) -> Self {
        MeshTrust { roots: ForeignRoots::default(), health: ForeignHealth::Untrusted, message }
    }
}
