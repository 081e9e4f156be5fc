//! Rate limits repairs when another writer keeps changing a managed object, so that the two do not fight at the API server's
//! speed. New desired content is never delayed.

use crate::kubernetes::cache::object::OwnedFieldsDigest;
use crate::kubernetes::effect::WriteTarget;
use sealane_runtime::backoff::{self, Jitter};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The backoff for rewriting an object that another writer changed. The first rewrite is immediate. The delay before each
/// further one starts at the first value and doubles up to the second.
const REPAIR_BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// An object that needed no rewrite for this long no longer counts as contested by another writer. It exceeds the maximum
/// backoff, so that the backoff itself does not end the contention.
const CONTENTION_TTL: Duration = Duration::from_secs(180);
/// The number of consecutive rewrites of the same content from which an object counts as contested by another writer.
const CONTENTION_THRESHOLD: u32 = 2;
/// An object that stays unchanged this long after the agent wrote it is probably stable. When the table of recent writes is
/// full, such an object's entry is evicted if it needed no rewrite.
const SETTLE_PERIOD: Duration = Duration::from_secs(10);
/// Limit on the objects and statuses whose last write is tracked. Those that another writer keeps changing are evicted last.
const MAX_TRACKED_TARGETS: usize = 4_096;
const MIN_EVICTION_INTERVAL: Duration = Duration::from_secs(1);

/// The agent's last write to one object or status.
#[derive(Debug, Clone, PartialEq)]
struct LastWrite {
    /// The content digest; `None` if the object was deleted.
    content: Option<OwnedFieldsDigest>,
    at: Instant,
    /// How many consecutive times the same content was rewritten.
    repairs: u32,
}

impl LastWrite {
    fn is_recent(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.at) < CONTENTION_TTL
    }

    /// When the backoff for rewriting this content ends; `None` if it may be written immediately.
    fn until(&self, content: OwnedFieldsDigest, now: Instant) -> Option<Instant> {
        let again = self.content == Some(content) && self.repairs > 0 && self.is_recent(now);
        let until = self.at + repair_delay(self.repairs);
        (again && until > now).then_some(until)
    }

    fn is_contested(&self, now: Instant) -> bool {
        self.repairs >= CONTENTION_THRESHOLD && self.is_recent(now)
    }
}

/// The delay before the next rewrite of an object that was already rewritten `repairs` times.
fn repair_delay(repairs: u32) -> Duration {
    backoff::delay(REPAIR_BACKOFF.0, REPAIR_BACKOFF.1, repairs.saturating_sub(1), Jitter::None)
}

/// Tracks recent writes to detect contention.
#[derive(Debug, Default)]
pub(super) struct ContentionTracker {
    written: BTreeMap<WriteTarget, LastWrite>,
    swept: Option<Instant>,
}

impl ContentionTracker {
    /// Records a write, or a deletion (`None`). Returns whether the same content was written before, which means that
    /// another writer changed it.
    pub(super) fn record_write(
        &mut self,
        target: WriteTarget,
        content: Option<OwnedFieldsDigest>,
        now: Instant,
    ) -> bool {
        if let Some(written) = self.written.get_mut(&target) {
            let same = content.is_some() && written.content == content;
            let before = if written.is_recent(now) { written.repairs } else { 0 };
            *written = LastWrite { content, at: now, repairs: before + u32::from(same) };
            return same;
        }
        if content.is_some() && self.make_space(now) {
            self.written.insert(target, LastWrite { content, at: now, repairs: 0 });
        }
        false
    }

    fn make_space(&mut self, now: Instant) -> bool {
        let due =
            self.swept.is_none_or(|swept| now.saturating_duration_since(swept) >= MIN_EVICTION_INTERVAL);
        if self.written.len() >= MAX_TRACKED_TARGETS && due {
            self.swept = Some(now);
            self.written.retain(|_, w| w.is_recent(now) && (w.repairs > 0 || now - w.at < SETTLE_PERIOD));
            if self.written.len() > MAX_TRACKED_TARGETS / 2 {
                self.written.retain(|_, w| w.repairs > 0);
            }
        }
        self.written.len() < MAX_TRACKED_TARGETS
    }

    /// When the backoff for rewriting this content to the object or status ends; `None` if it may be written immediately.
    pub(super) fn until(
        &self,
        target: &WriteTarget,
        content: OwnedFieldsDigest,
        now: Instant,
    ) -> Option<Instant> {
        self.written.get(target)?.until(content, now)
    }

    /// Whether another writer keeps changing this object or status.
    pub(super) fn is_contested(&self, target: &WriteTarget, now: Instant) -> bool {
        self.written.get(target).is_some_and(|w| w.is_contested(now))
    }

    /// When an object or status that another writer keeps changing will count as stable: `SETTLE_PERIOD` after the agent's
    /// last write. `None` if no such wait is running.
    pub(super) fn unsettled_until(&self, target: &WriteTarget, now: Instant) -> Option<Instant> {
        let written = self.written.get(target).filter(|w| w.is_contested(now))?;
        Some(written.at + SETTLE_PERIOD).filter(|until| *until > now)
    }

    /// All objects and statuses that another writer keeps changing.
    pub(super) fn contested_targets(&self, now: Instant) -> impl Iterator<Item = &WriteTarget> {
        self.written.iter().filter(move |(_, w)| w.is_contested(now)).map(|(target, _)| target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::cache::object::{ObjectKey, ObjectPart, SinkKind};

    fn target(name: &str) -> WriteTarget {
        let namespace = "shop".parse().unwrap();
        (ObjectKey { kind: SinkKind::Import, namespace, name: name.to_owned() }, ObjectPart::Main)
    }

    fn content(text: &str) -> OwnedFieldsDigest {
        OwnedFieldsDigest::of(SinkKind::Import, ObjectPart::Main, &serde_json::json!({ "spec": text }))
    }

    /// Another writer changes the object after every write. Returns the delay in seconds before each repair.
    fn contend(tracker: &mut ContentionTracker, start: Instant, times: usize) -> Vec<u64> {
        let (web, ours) = (target("web"), content("a"));
        let mut now = start;
        let mut writes = Vec::new();
        for _ in 0..times {
            now = tracker.until(&web, ours, now).unwrap_or(now);
            tracker.record_write(web.clone(), Some(ours), now);
            writes.push((now - start).as_secs());
        }
        writes
    }

    #[test]
    fn first_repair_is_immediate_and_later_ones_back_off() {
        let (mut tracker, start) = (ContentionTracker::default(), Instant::now());
        assert_eq!(contend(&mut tracker, start, 11), [0, 0, 1, 3, 7, 15, 31, 63, 123, 183, 243]);
        let last = start + Duration::from_secs(243);
        assert!(tracker.is_contested(&target("web"), last));
        assert_eq!(tracker.contested_targets(last).count(), 1);
        assert_eq!(
            tracker.until(&target("web"), content("b"), last),
            None,
            "what is wanted now does not wait"
        );
        assert_eq!(tracker.until(&target("cart"), content("a"), last), None);

        let quiet = last + CONTENTION_TTL;
        assert_eq!(
            (tracker.is_contested(&target("web"), quiet), tracker.contested_targets(quiet).count()),
            (false, 0)
        );
        assert_eq!(contend(&mut tracker, quiet, 4), [0, 1, 3, 7], "it begins anew");
    }

    #[test]
    fn changed_or_recreated_content_is_not_contention() {
        let (mut tracker, now) = (ContentionTracker::default(), Instant::now());
        for round in 0..20 {
            let wanted = content(&round.to_string());
            assert_eq!(tracker.until(&target("web"), wanted, now), None);
            assert!(!tracker.record_write(target("web"), Some(wanted), now));
        }
        for _ in 0..20 {
            tracker.record_write(target("web"), None, now);
            assert_eq!(tracker.until(&target("web"), content("a"), now), None);
            assert!(!tracker.record_write(target("web"), Some(content("a")), now));
        }
        assert!(tracker.record_write(target("web"), Some(content("a")), now), "and this is a repair");
    }

    #[test]
    fn contested_target_survives_eviction() {
        let (mut tracker, mut now) = (ContentionTracker::default(), Instant::now());
        contend(&mut tracker, now, 3);
        for round in 0..40_000_u32 {
            now += Duration::from_millis(1);
            tracker.record_write(target(&format!("n{round}")), Some(content("a")), now);
            assert!(tracker.written.len() <= MAX_TRACKED_TARGETS);
        }
        assert!(tracker.is_contested(&target("web"), now));
    }
}
