//! Decides which key sets are fetched and when, and how long their keys count. Pure.
//!
//! Invariants: a key set has at most one running fetch. A proxy's refresh request is followed by a fetch that starts after it.

use sealane_agent_model::index::policy::KeySource;
use sealane_agent_model::index::{IndexedPolicy, PolicyKey};
use sealane_agent_model::token_keys::{
    EMPTY_JWKS, FetchedKeys, KeyFetchError, KeySetStatus, KeySetStatuses, MAX_SOURCES,
    MAX_SOURCES_PER_NAMESPACE,
};
use sealane_core::time::Millis;
use sealane_jwt::KeySetError;
use sealane_runtime::backoff::{self, Jitter};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long keys count after their last successful fetch.
const KEY_LIFETIME_MS: u64 = 24 * 3_600_000;
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// Each key set is refreshed up to this much earlier, so that the namespaces that share an issuer do not all call it at once.
const REFRESH_JITTER_S: u64 = 30;
const INITIAL_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_FAST_RETRY_DELAY: Duration = Duration::from_secs(5);
/// After this many failures in a row, about ten minutes, retries slow down. Refresh requests still cause earlier fetches.
const FAST_RETRIES: u32 = 120;
const SLOW_RETRY_DELAY: Duration = Duration::from_secs(60);
/// The rate limit of the fetches that proxies request, for each key set: a burst, and then one in each interval.
const REQUEST_BURST: u32 = 3;
const REQUEST_INTERVAL: Duration = Duration::from_secs(5);
/// While there are keys, only this many failures in a row are reported.
const FAILURE_THRESHOLD: u32 = 3;

/// The state of all key sets that are not inline.
pub(super) struct FetchSchedule {
    statuses: KeySetStatuses,
    /// The key sets within the limits.
    sources: BTreeMap<String, ScheduledSource>,
    /// The key sets with a running fetch. Their policies may be gone.
    running: BTreeSet<String>,
}

struct ScheduledSource {
    source: KeySource,
    /// The time of the next periodic refresh or retry.
    timer: Instant,
    failures: u32,
    is_requested: bool,
    /// The earliest time at which the rate limit allows a requested fetch. It lags behind the present by the unused burst.
    request_allowed: Instant,
}

impl FetchSchedule {
    /// Starts with the stored keys. They stay until the policies are known.
    pub(super) fn new(stored: KeySetStatuses) -> Self {
        FetchSchedule { statuses: stored, sources: BTreeMap::new(), running: BTreeSet::new() }
    }

    pub(super) fn statuses(&self) -> &KeySetStatuses {
        &self.statuses
    }

    /// Schedules new sources, and forgets those that no policy names.
    ///
    /// Within a namespace, a new source never displaces a known one. At the cluster's limit, the namespaces with the most sources lose.
    pub(super) fn set_policies(&mut self, policies: &BTreeMap<PolicyKey, IndexedPolicy>, now: Instant) {
        let (mut statuses, mut sources) =
            (std::mem::take(&mut self.statuses), std::mem::take(&mut self.sources));
        statuses.retain(|_, status| status.error != Some(KeyFetchError::TooManySources));
        let mut by_namespace: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        for (key, policy) in policies {
            for (id, source) in &policy.key_sources {
                if !matches!(source, KeySource::Inline { .. }) {
                    let is_new = !statuses.contains_key(id);
                    by_namespace.entry(&key.namespace).or_default().insert((is_new, id), source);
                }
            }
        }
        let mut ranked: Vec<_> =
            by_namespace.into_values().flat_map(|own| own.into_iter().enumerate()).collect();
        ranked.sort_unstable();
        for (rank, ((_, id), source)) in ranked {
            let status = if rank < MAX_SOURCES_PER_NAMESPACE && self.sources.len() < MAX_SOURCES {
                let scheduled =
                    sources.remove(id).unwrap_or_else(|| ScheduledSource::new(source.clone(), now));
                self.sources.insert(id.clone(), scheduled);
                statuses.remove(id).unwrap_or_default()
            } else {
                KeySetStatus { keys: None, error: Some(KeyFetchError::TooManySources) }
            };
            self.statuses.insert(id.clone(), status);
        }
    }

    pub(super) fn request_refresh(&mut self, id: &str) {
        if let Some(source) = self.sources.get_mut(id) {
            source.is_requested = true;
        }
    }

    /// When [`Self::start_due`] has the next fetch.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.sources
            .iter()
            .filter(|(id, _)| !self.running.contains(*id))
            .map(|(_, source)| source.due())
            .min()
    }

    /// The fetches to start now. The caller must [finish](Self::finish) each.
    pub(super) fn start_due(&mut self, now: Instant) -> Vec<(String, KeySource)> {
        let mut started = Vec::new();
        for (id, source) in &mut self.sources {
            if source.due() <= now && self.running.insert(id.clone()) {
                if std::mem::take(&mut source.is_requested) && source.request_allowed <= now {
                    source.request_allowed = source.request_allowed.max(full_burst(now)) + REQUEST_INTERVAL;
                }
                started.push((id.clone(), source.source.clone()));
            }
        }
        started
    }

    /// Records the result of a fetch.
    pub(super) fn finish(
        &mut self,
        id: &str,
        result: Result<String, KeyFetchError>,
        now: Instant,
        wall_clock: Millis,
    ) {
        self.running.remove(id);
        let (Some(source), Some(status)) = (self.sources.get_mut(id), self.statuses.get_mut(id)) else {
            return;
        };
        status.keys.take_if(|keys| keys.expires_ms <= wall_clock.0);
        match result {
            Ok(jwks) => {
                replace_keys(status, jwks, wall_clock);
                let jitter = Duration::from_secs(id.bytes().map(u64::from).sum::<u64>() % REFRESH_JITTER_S);
                (source.timer, source.failures, status.error) = (now + (REFRESH_INTERVAL - jitter), 0, None);
            }
            Err(error) => {
                // A valid key set without a usable key is no outage: the issuer has withdrawn the old keys.
                let is_withdrawn = status.keys.as_ref().is_some_and(|keys| keys.jwks == EMPTY_JWKS);
                if error == KeyFetchError::KeySet(KeySetError::NoUsableKey) && !is_withdrawn {
                    replace_keys(status, EMPTY_JWKS.to_owned(), wall_clock);
                }
                source.timer = now + retry_delay(source.failures);
                source.failures = source.failures.saturating_add(1);
                let is_reported = status.usable_keys().is_none() || source.failures >= FAILURE_THRESHOLD;
                status.error = is_reported.then_some(error);
            }
        }
    }
}

impl ScheduledSource {
    fn new(source: KeySource, now: Instant) -> Self {
        ScheduledSource {
            source,
            timer: now,
            failures: 0,
            is_requested: false,
            request_allowed: full_burst(now),
        }
    }

    fn due(&self) -> Instant {
        if self.is_requested { self.timer.min(self.request_allowed) } else { self.timer }
    }
}

/// The value of `request_allowed` that allows a whole burst now.
fn full_burst(now: Instant) -> Instant {
    now.checked_sub(REQUEST_INTERVAL * (REQUEST_BURST - 1)).unwrap_or(now)
}

fn retry_delay(earlier_failures: u32) -> Duration {
    if earlier_failures >= FAST_RETRIES {
        return SLOW_RETRY_DELAY;
    }
    backoff::delay(INITIAL_RETRY_DELAY, MAX_FAST_RETRY_DELAY, earlier_failures, Jitter::None)
}

/// Proxies recognize newer keys by a later expiry, so it grows even if the clock is set back.
fn replace_keys(status: &mut KeySetStatus, jwks: String, now: Millis) {
    let earliest = status.keys.as_ref().map_or(0, |keys| keys.expires_ms.saturating_add(1));
    status.keys = Some(Arc::new(FetchedKeys { jwks, expires_ms: now.plus(KEY_LIFETIME_MS).0.max(earliest) }));
}

#[cfg(test)]
mod tests;
