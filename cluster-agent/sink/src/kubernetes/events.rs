//! Records the sink's Events (`events.k8s.io/v1`), rate limited and deduplicated.
//!
//! Invariant: each distinct message gets its own Event. A repeat within the series TTL increments the count of the first
//! Event.

use super::api::{RequestError, Resources, ask};
use super::cache::object::ObjectKey;
use super::effect::Note;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::api::events::v1::{Event, EventSeries};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::{Api, Patch, PatchParams, PostParams};
use sealane_agent_k8s;
use sealane_core::labels::MANAGER;
use sealane_runtime::rate_limit::TokenBucket;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The minimum interval between repeats of the same Event.
const AGAIN: Duration = Duration::from_secs(300);
/// After this time a repeat creates a new Event instead of extending the series.
const FRESH: Duration = Duration::from_secs(900);
/// The token bucket's capacity.
const BURST: f64 = 30.0;
/// The token bucket's refill rate.
const RATE: f64 = 1.0;
/// Limit on the Events tracked for deduplication.
const KNOWN: usize = 4_096;

/// The rate limiter, shared by the planner and the recorder.
pub(super) type SharedLimiter = Arc<Mutex<Limiter>>;

/// Identifies duplicates: the object, its UID, the reason and the message.
type Said = (ObjectKey, String, String, String);

fn said(note: &Note) -> Said {
    (note.about.clone(), note.uid.clone(), note.reason.clone(), note.message.clone())
}

/// A token bucket that also suppresses recent duplicates.
#[derive(Debug)]
pub(super) struct Limiter {
    told: BTreeMap<Said, Instant>,
    bucket: TokenBucket,
}

impl Limiter {
    pub(super) fn new(now: Instant) -> Self {
        Limiter { told: BTreeMap::new(), bucket: TokenBucket::new(BURST, RATE, now.into_std()) }
    }

    /// Whether the Event was not recorded recently.
    pub(super) fn is_news(&self, note: &Note, now: Instant) -> bool {
        self.told.get(&said(note)).is_none_or(|at| now - *at >= AGAIN)
    }

    /// Takes a token and marks the Event as recorded. Call it at write time, since a planned Event may never be written.
    pub(super) fn passes(&mut self, note: &Note, now: Instant) -> bool {
        if !self.is_news(note, now) {
            return false;
        }
        if !self.bucket.try_acquire(now.into_std()) {
            return false;
        }
        remember(&mut self.told, said(note), now, |at| now - *at < AGAIN);
        true
    }

    /// Unmarks an Event whose write failed, so that it can be retried.
    fn untold(&mut self, note: &Note) {
        self.told.remove(&said(note));
    }
}

/// Inserts an entry if there is space, after evicting expired ones if needed.
fn remember<V>(known: &mut BTreeMap<Said, V>, key: Said, value: V, matters: impl Fn(&V) -> bool) {
    if known.len() >= KNOWN {
        known.retain(|_, value| matters(value));
    }
    if known.len() < KNOWN {
        known.insert(key, value);
    }
}

/// An Event that was written.
#[derive(Debug, Clone, PartialEq)]
struct Written {
    name: String,
    /// The series count.
    count: i32,
    at: Instant,
}

/// Records the sink's Kubernetes Events.
#[derive(Clone)]
pub(super) struct Teller {
    replica: String,
    resources: Resources,
    limiter: SharedLimiter,
    written: Arc<Mutex<BTreeMap<Said, Written>>>,
}

impl Teller {
    pub(super) fn new(resources: Resources, replica: &str, limiter: SharedLimiter) -> Self {
        Teller { replica: replica.to_owned(), resources, limiter, written: Arc::default() }
    }

    /// Records an Event unless it is rate limited. A failed one is dropped; the conditions carry the same information.
    pub(super) async fn tell(&self, note: &Note) {
        let passes = self.limiter.lock().unwrap_or_else(PoisonError::into_inner).passes(note, Instant::now());
        if !passes {
            return;
        }
        if let Err(error) = self.write(note).await {
            tracing::warn!(object = %note.about, error = %error, "cannot write an event");
            self.limiter.lock().unwrap_or_else(PoisonError::into_inner).untold(note);
        }
    }

    async fn write(&self, note: &Note) -> Result<(), RequestError> {
        let events: Api<Event> = Api::namespaced(self.resources.client(), note.about.namespace.as_str());
        let (key, at, now) = (said(note), Instant::now(), Timestamp::now());
        if let Some(first) = self.fresh(&key, at) {
            let (count, last) = (first.count.saturating_add(1), MicroTime(now));
            let series = json!({"series": EventSeries { count, last_observed_time: last }});
            let params = PatchParams { field_manager: Some(MANAGER.to_owned()), ..PatchParams::default() };
            match ask(events.patch(&first.name, &params, &Patch::Merge(&series))).await {
                Ok(_) => {
                    self.remember(key, Written { count, at, ..first });
                    return Ok(());
                }
                // The first Event was deleted or has expired.
                Err(RequestError::Refused(_, status)) if status.is_not_found() => {}
                Err(error) => return Err(error),
            }
        }
        let kind = &self.resources.of(note.about.kind).api_version;
        let event = event(note, kind, &self.replica, now);
        let params = PostParams { field_manager: Some(MANAGER.to_owned()), ..PostParams::default() };
        ask(events.create(&params, &event)).await?;
        self.remember(key, Written { name: event.metadata.name.unwrap_or_default(), count: 1, at });
        Ok(())
    }

    fn fresh(&self, key: &Said, now: Instant) -> Option<Written> {
        let written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        written.get(key).filter(|first| now - first.at < FRESH).cloned()
    }

    fn remember(&self, key: Said, event: Written) {
        let (mut written, now) = (self.written.lock().unwrap_or_else(PoisonError::into_inner), event.at);
        remember(&mut written, key, event, |first| now - first.at < FRESH);
    }
}

fn event(note: &Note, api_version: &str, replica: &str, now: Timestamp) -> Event {
    let regarding = ObjectReference {
        api_version: Some(api_version.to_owned()),
        kind: Some(note.about.kind.as_str().to_owned()),
        namespace: Some(note.about.namespace.to_string()),
        name: Some(note.about.name.clone()),
        uid: Some(note.uid.clone()),
        ..ObjectReference::default()
    };
    let (is_warning, reason, message) = (note.warning, note.reason.as_str(), note.message.clone());
    sealane_agent_k8s::event(sealane_agent_k8s::Said { regarding, is_warning, reason, message, replica }, now)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::cache::object::Kind;

    #[test]
    fn the_same_is_told_once_in_a_while_and_many_at_a_bounded_rate() {
        let start = Instant::now();
        let mut limiter = Limiter::new(start);
        let note = |n: u32| Note {
            about: ObjectKey {
                kind: Kind::Import,
                namespace: "shop".parse().unwrap(),
                name: format!("web-{n}"),
            },
            uid: String::new(),
            warning: true,
            reason: "Pending".to_owned(),
            message: "no".to_owned(),
        };
        assert!(limiter.passes(&note(0), start));
        assert!(!limiter.passes(&note(0), start));
        // A different message is a different Event, and does not reset the first one.
        assert!(limiter.passes(&Note { message: "other".to_owned(), ..note(0) }, start));
        assert!(!limiter.passes(&note(0), start));
        assert_eq!((1..100).filter(|n| limiter.passes(&note(*n), start)).count(), 28);
        let later = start + Duration::from_secs(3);
        assert_eq!((100..200).filter(|n| limiter.passes(&note(*n), later)).count(), 3);
        assert!(limiter.passes(&note(1), start + AGAIN + Duration::from_secs(1)));
    }
}
