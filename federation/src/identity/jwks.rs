//! A cache of OIDC issuers' keys (JWKS). Keys are fetched when a token arrives, and again when they expire or a token names
//! an unknown key.
//!
//! Invariant: unauthenticated requests trigger at most one fetch per issuer in [`MIN_FETCH_INTERVAL`], and concurrent
//! callers share it. Responses are bounded in time and size. Only an administrator configures issuers and their CAs.

mod discovery;

use discovery::FetchError;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use sealane_core::state::IssuerKey;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How long keys are used without refetching. A key that the issuer withdrew stays trusted for this long.
const FRESH: Duration = Duration::from_secs(300);
/// How long stale keys are used while the issuer is unreachable.
const KEPT: Duration = Duration::from_secs(3_600);
/// The minimum interval between fetches from one issuer.
const PAUSE: Duration = Duration::from_secs(10);
/// Maximum number of cached issuers. The least recently fetched is evicted.
const ISSUERS: usize = 256;

/// An issuer, and the only CAs (DER) trusted for it. With none, the system roots are used.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Source {
    /// The issuer's HTTPS URL.
    pub(crate) url: String,
    /// The CA certificates that verify the issuer.
    pub(crate) authorities: Vec<Vec<u8>>,
}

/// The signing keys (JWKS) of an OIDC issuer.
pub(crate) type Keys = Arc<Vec<IssuerKey>>;

/// The issuer's keys could not be fetched. The cause is only logged, because the caller is unauthenticated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "this server cannot fetch the keys of the cluster's issuer at the moment (its log says why): try again later"
)]
pub(crate) struct Unavailable;

type Flight = Shared<BoxFuture<'static, Option<Keys>>>;

/// The cache of issuer keys. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Issuers(Arc<Mutex<BTreeMap<Source, Entry>>>);

impl std::fmt::Debug for Issuers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Issuers")
    }
}

/// The cache entry of one issuer.
#[derive(Clone, Default)]
struct Entry {
    keys: Option<(Keys, Instant)>,
    asked: Option<Instant>,
    flight: Option<Flight>,
}

/// What the cache does for a token.
enum Step {
    Use(Keys),
    Wait(Flight),
    Ask,
    GiveUp,
}

impl Entry {
    /// Decides the next action. `has_key` checks whether a key set contains the token's key.
    fn step(&self, among: impl Fn(&[IssuerKey]) -> bool, now: Instant) -> Step {
        let within = |at: Instant, span| now.saturating_duration_since(at) < span;
        let known = self.keys.as_ref();
        match known {
            Some((keys, at)) if within(*at, FRESH) && among(keys) => return Step::Use(keys.clone()),
            _ => {}
        }
        if let Some(flight) = &self.flight {
            return Step::Wait(flight.clone());
        }
        if self.asked.is_none_or(|at| !within(at, PAUSE)) {
            return Step::Ask;
        }
        match known {
            Some((keys, at)) if within(*at, KEPT) => Step::Use(keys.clone()),
            _ => Step::GiveUp,
        }
    }
}

impl Issuers {
    /// Returns an issuer's keys for a token. `has_key` checks whether a key set contains the token's key.
    ///
    /// # Errors
    /// Fails if the issuer is unreachable and no usable keys are cached.
    pub(crate) async fn keys(
        &self,
        source: &Source,
        among: impl Fn(&[IssuerKey]) -> bool,
    ) -> Result<Keys, Unavailable> {
        let flight = {
            let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let now = Instant::now();
            make_room(&mut entries, source);
            let entry = entries.entry(source.clone()).or_default();
            match entry.step(among, now) {
                Step::Use(keys) => return Ok(keys),
                Step::GiveUp => return Err(Unavailable),
                Step::Wait(flight) => flight,
                Step::Ask => {
                    let flight = self.ask(source.clone());
                    entry.asked = Some(now);
                    entry.flight = Some(flight.clone());
                    flight
                }
            }
        };
        if let Some(keys) = flight.await {
            return Ok(keys);
        }
        let entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let kept = entries.get(source).and_then(|entry| entry.keys.clone());
        kept.filter(|(_, at)| at.elapsed() < KEPT).map(|(keys, _)| keys).ok_or(Unavailable)
    }

    /// Creates a cache that already holds these keys.
    #[cfg(test)]
    pub(crate) fn knowing(source: Source, keys: Vec<IssuerKey>) -> Self {
        let now = Instant::now();
        let entry = Entry { keys: Some((Arc::new(keys), now)), asked: Some(now), flight: None };
        Issuers(Arc::new(Mutex::new(BTreeMap::from([(source, entry)]))))
    }

    /// Spawns a fetch, which completes even if the caller goes away.
    fn ask(&self, source: Source) -> Flight {
        let this = self.clone();
        let asking = tokio::spawn(async move {
            let fetched = discovery::keys(&source).await;
            this.land(&source, fetched)
        });
        asking.map(|ended| ended.ok().flatten()).boxed().shared()
    }

    fn land(&self, source: &Source, fetched: Result<Vec<IssuerKey>, FetchError>) -> Option<Keys> {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let entry = entries.entry(source.clone()).or_default();
        entry.flight = None;
        match fetched {
            Ok(keys) => {
                tracing::info!(issuer = source.url, keys = keys.len(), "fetched the keys of an issuer");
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

fn make_room(entries: &mut BTreeMap<Source, Entry>, wanted: &Source) {
    while entries.len() >= ISSUERS && !entries.contains_key(wanted) {
        let idle = entries.iter().filter(|(_, entry)| entry.flight.is_none());
        let oldest = idle.min_by_key(|(_, entry)| entry.asked).map(|(source, _)| source.clone());
        // If every entry has a fetch in flight, exceed the limit until one finishes.
        let Some(oldest) = oldest else { return };
        entries.remove(&oldest);
    }
}

#[cfg(test)]
mod tests;
