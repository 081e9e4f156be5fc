//! A cache of OIDC issuers' keys (JWKS). Keys are fetched when a token arrives, and again when they expire or a token names
//! an unknown key.
//!
//! Invariant: unauthenticated requests trigger at most one fetch per issuer in [`MIN_FETCH_INTERVAL`], and concurrent
//! callers share it. Responses are bounded in time and size. Only an administrator configures issuers and their CAs.

mod discovery;

use discovery::JwksFetchError;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use sealane_trust::jws::KeySet;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How long an OIDC issuer's keys are used without refetching. A key that the issuer withdrew stays trusted for this long.
const JWKS_CACHE_TTL: Duration = Duration::from_secs(300);
/// How long stale keys are used while the issuer is unreachable.
const JWKS_MAX_STALE_AGE: Duration = Duration::from_secs(3_600);
/// The minimum interval between fetches from one issuer.
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of cached issuers. The least recently fetched is evicted.
const MAX_CACHED_ISSUERS: usize = 256;

/// An OIDC issuer, and the only CA certificates (DER) trusted for its HTTPS endpoint. If there are none, the system roots
/// are used.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct JwksSource {
    /// The issuer's HTTPS URL.
    pub(crate) url: String,
    /// The CA certificates that verify the issuer.
    pub(crate) authorities: Vec<Vec<u8>>,
}

/// The signing keys (JWKS) of an OIDC issuer.
pub(crate) type IssuerKeySet = Arc<KeySet>;

/// The issuer's keys could not be fetched. The cause is only logged, because the caller is unauthenticated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "this server cannot fetch the keys of the cluster's issuer at the moment (its log says why): try again later"
)]
pub(crate) struct JwksUnavailable;

type JwksFetchFuture = Shared<BoxFuture<'static, Option<IssuerKeySet>>>;

/// The cache of issuer keys. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct JwksCache(Arc<Mutex<BTreeMap<JwksSource, JwksCacheEntry>>>);

impl std::fmt::Debug for JwksCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Issuers")
    }
}

/// The cache entry of one issuer.
#[derive(Clone, Default)]
struct JwksCacheEntry {
    keys: Option<(IssuerKeySet, Instant)>,
    last_fetch: Option<Instant>,
    in_flight: Option<JwksFetchFuture>,
}

/// What the JWKS cache does to get the keys for a token.
enum JwksCacheAction {
    Use(IssuerKeySet),
    Wait(JwksFetchFuture),
    Fetch,
    GiveUp,
}

impl JwksCacheEntry {
    /// Decides whether to use the cached keys, wait for a running fetch, start a fetch or give up. `has_key` checks whether
    /// a key set contains the token's key.
    fn step(&self, has_key: impl Fn(&KeySet) -> bool, now: Instant) -> JwksCacheAction {
        let within = |at: Instant, span| now.saturating_duration_since(at) < span;
        let cached = self.keys.as_ref();
        match cached {
            Some((keys, at)) if within(*at, JWKS_CACHE_TTL) && has_key(keys) => {
                return JwksCacheAction::Use(keys.clone());
            }
            _ => {}
        }
        if let Some(flight) = &self.in_flight {
            return JwksCacheAction::Wait(flight.clone());
        }
        if self.last_fetch.is_none_or(|at| !within(at, MIN_FETCH_INTERVAL)) {
            return JwksCacheAction::Fetch;
        }
        match cached {
            Some((keys, at)) if within(*at, JWKS_MAX_STALE_AGE) => JwksCacheAction::Use(keys.clone()),
            _ => JwksCacheAction::GiveUp,
        }
    }
}

impl JwksCache {
    /// Returns an issuer's keys for a token. `has_key` checks whether a key set contains the token's key.
    ///
    /// # Errors
    /// Fails if the issuer is unreachable and no usable keys are cached.
    pub(crate) async fn keys(
        &self,
        source: &JwksSource,
        has_key: impl Fn(&KeySet) -> bool,
    ) -> Result<IssuerKeySet, JwksUnavailable> {
        let flight = {
            let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let now = Instant::now();
            evict_oldest(&mut entries, source);
            let entry = entries.entry(source.clone()).or_default();
            match entry.step(has_key, now) {
                JwksCacheAction::Use(keys) => return Ok(keys),
                JwksCacheAction::GiveUp => return Err(JwksUnavailable),
                JwksCacheAction::Wait(flight) => flight,
                JwksCacheAction::Fetch => {
                    let flight = self.spawn_fetch(source.clone());
                    entry.last_fetch = Some(now);
                    entry.in_flight = Some(flight.clone());
                    flight
                }
            }
        };
        if let Some(keys) = flight.await {
            return Ok(keys);
        }
        let entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let cached = entries.get(source).and_then(|entry| entry.keys.clone());
        cached
            .filter(|(_, at)| at.elapsed() < JWKS_MAX_STALE_AGE)
            .map(|(keys, _)| keys)
            .ok_or(JwksUnavailable)
    }

    /// Creates a cache that already holds these keys.
    #[cfg(test)]
    pub(crate) fn with_keys(source: JwksSource, keys: KeySet) -> Self {
        let now = Instant::now();
        let entry =
            JwksCacheEntry { keys: Some((Arc::new(keys), now)), last_fetch: Some(now), in_flight: None };
        JwksCache(Arc::new(Mutex::new(BTreeMap::from([(source, entry)]))))
    }

    /// Spawns a fetch, which completes even if the caller goes away.
    fn spawn_fetch(&self, source: JwksSource) -> JwksFetchFuture {
        let this = self.clone();
        let asking = tokio::spawn(async move {
            let fetched = discovery::keys(&source).await;
            this.finish_fetch(&source, fetched)
        });
        asking.map(|ended| ended.ok().flatten()).boxed().shared()
    }

    fn finish_fetch(
        &self,
        source: &JwksSource,
        fetched: Result<KeySet, JwksFetchError>,
    ) -> Option<IssuerKeySet> {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let entry = entries.entry(source.clone()).or_default();
        entry.in_flight = None;
        match fetched {
            Ok(keys) => {
                tracing::info!(issuer = source.url, "fetched the keys of an issuer");
                let keys = Arc::new(keys);
                entry.keys = Some((keys.clone(), Instant::now()));
                Some(keys)
            }
            Err(error) => {
                tracing::warn!(issuer = source.url, %error, "cannot fetch the keys of an issuer");
                None
            }
        }
    }
}

fn evict_oldest(entries: &mut BTreeMap<JwksSource, JwksCacheEntry>, wanted: &JwksSource) {
    while entries.len() >= MAX_CACHED_ISSUERS && !entries.contains_key(wanted) {
        let idle = entries.iter().filter(|(_, entry)| entry.in_flight.is_none());
        let oldest = idle.min_by_key(|(_, entry)| entry.last_fetch).map(|(source, _)| source.clone());
        // If every entry has a fetch in flight, let the cache exceed its size limit until a fetch finishes.
        let Some(oldest) = oldest else { return };
        entries.remove(&oldest);
    }
}

#[cfg(test)]
mod tests;
