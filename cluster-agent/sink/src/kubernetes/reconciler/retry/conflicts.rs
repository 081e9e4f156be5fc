//! Rate limits repairs when another writer keeps changing a managed object, so that the two do not fight at the API server's
//! speed. New desired content is never delayed.

use crate::kubernetes::cache::object::Digest;
use crate::kubernetes::effect::Target;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The first repair is immediate. The delay before each further one starts at the first value and doubles up to the second.
const REPAIRS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// A target that is unchanged for this long is no longer contested. It exceeds the maximum backoff, so that the backoff
/// itself does not end the contention.
const QUIET: Duration = Duration::from_secs(180);
/// The number of consecutive repairs from which a target counts as contested.
const FIGHT: u32 = 2;
/// A write that is unchanged for this long is probably stable. Under memory pressure it is evicted if it needed no repair.
const SETTLED: Duration = Duration::from_secs(10);
/// Limit on the targets whose last write is tracked. Contested ones are evicted last.
const KNOWN: usize = 4_096;
const SWEEP: Duration = Duration::from_secs(1);

/// The last write to one target.
#[derive(Debug, Clone, PartialEq)]
struct Written {
    /// The content digest; `None` if the object was deleted.
    content: Option<Digest>,
    at: Instant,
    /// How many consecutive times the same content was rewritten.
    repairs: u32,
}

impl Written {
    fn lasts(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.at) < QUIET
    }

    /// When this content may be written; `None` for immediately.
    fn until(&self, content: Digest, now: Instant) -> Option<Instant> {
        let again = self.content == Some(content) && self.repairs > 0 && self.lasts(now);
        let until = self.at + pause(self.repairs);
        (again && until > now).then_some(until)
    }

    fn is_fought_over(&self, now: Instant) -> bool {
        self.repairs >= FIGHT && self.lasts(now)
    }
}

/// The delay after this many repairs.
fn pause(repairs: u32) -> Duration {
    REPAIRS.0.saturating_mul(1 << repairs.saturating_sub(1).min(20)).min(REPAIRS.1)
}

/// Tracks recent writes to detect contention.
#[derive(Debug, Default)]
pub(super) struct Contests {
    written: BTreeMap<Target, Written>,
    swept: Option<Instant>,
}

impl Contests {
    /// Records a write, or a deletion (`None`). Returns whether the same content was written before, which means that
    /// another writer changed it.
    pub(super) fn wrote(&mut self, target: Target, content: Option<Digest>, now: Instant) -> bool {
        if let Some(written) = self.written.get_mut(&target) {
            let same = content.is_some() && written.content == content;
            let before = if written.lasts(now) { written.repairs } else { 0 };
            *written = Written { content, at: now, repairs: before + u32::from(same) };
            return same;
        }
        if content.is_some() && self.has_room(now) {
            self.written.insert(target, Written { content, at: now, repairs: 0 });
        }
        false
    }

    fn has_room(&mut self, now: Instant) -> bool {
        let due = self.swept.is_none_or(|swept| now.saturating_duration_since(swept) >= SWEEP);
        if self.written.len() >= KNOWN && due {
            self.swept = Some(now);
            self.written.retain(|_, w| w.lasts(now) && (w.repairs > 0 || now - w.at < SETTLED));
            if self.written.len() > KNOWN / 2 {
                self.written.retain(|_, w| w.repairs > 0);
            }
        }
        self.written.len() < KNOWN
    }

    /// When this content may be written to the target; `None` for immediately.
    pub(super) fn until(&self, target: &Target, content: Digest, now: Instant) -> Option<Instant> {
        self.written.get(target)?.until(content, now)
    }

    /// Whether another writer keeps changing the target.
    pub(super) fn is_fought_over(&self, target: &Target, now: Instant) -> bool {
        self.written.get(target).is_some_and(|w| w.is_fought_over(now))
    }

    /// Until when it is unknown whether the contention over a target has ended.
    pub(super) fn unsettled(&self, target: &Target, now: Instant) -> Option<Instant> {
        let written = self.written.get(target).filter(|w| w.is_fought_over(now))?;
        Some(written.at + SETTLED).filter(|until| *until > now)
    }

    /// All contested targets.
    pub(super) fn fought_over(&self, now: Instant) -> impl Iterator<Item = &Target> {
        self.written.iter().filter(move |(_, w)| w.is_fought_over(now)).map(|(target, _)| target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::cache::object::{Kind, ObjectKey, Part};

    fn target(name: &str) -> Target {
        let namespace = "shop".parse().unwrap();
        (ObjectKey { kind: Kind::Import, namespace, name: name.to_owned() }, Part::Main)
    }

    fn content(text: &str) -> Digest {
        Digest::of(Kind::Import, Part::Main, &serde_json::json!({ "spec": text }))
    }

    /// Another writer changes the object after every write. Returns the delay in seconds before each repair.
    fn fight(contests: &mut Contests, start: Instant, times: usize) -> Vec<u64> {
        let (web, ours) = (target("web"), content("a"));
        let mut now = start;
        let mut writes = Vec::new();
        for _ in 0..times {
            now = contests.until(&web, ours, now).unwrap_or(now);
            contests.wrote(web.clone(), Some(ours), now);
            writes.push((now - start).as_secs());
        }
        writes
    }

    #[test]
    fn a_repair_is_made_at_once_and_a_fight_slows_down() {
        let (mut contests, start) = (Contests::default(), Instant::now());
        assert_eq!(fight(&mut contests, start, 11), [0, 0, 1, 3, 7, 15, 31, 63, 123, 183, 243]);
        let last = start + Duration::from_secs(243);
        assert!(contests.is_fought_over(&target("web"), last));
        assert_eq!(contests.fought_over(last).count(), 1);
        assert_eq!(
            contests.until(&target("web"), content("b"), last),
            None,
            "what is wanted now does not wait"
        );
        assert_eq!(contests.until(&target("cart"), content("a"), last), None);

        let quiet = last + QUIET;
        assert_eq!(
            (contests.is_fought_over(&target("web"), quiet), contests.fought_over(quiet).count()),
            (false, 0)
        );
        assert_eq!(fight(&mut contests, quiet, 4), [0, 1, 3, 7], "it begins anew");
    }

    #[test]
    fn what_changes_or_goes_and_comes_is_no_fight() {
        let (mut contests, now) = (Contests::default(), Instant::now());
        for round in 0..20 {
            let wanted = content(&round.to_string());
            assert_eq!(contests.until(&target("web"), wanted, now), None);
            assert!(!contests.wrote(target("web"), Some(wanted), now));
        }
        for _ in 0..20 {
            contests.wrote(target("web"), None, now);
            assert_eq!(contests.until(&target("web"), content("a"), now), None);
            assert!(!contests.wrote(target("web"), Some(content("a")), now));
        }
        assert!(contests.wrote(target("web"), Some(content("a")), now), "and this is a repair");
    }

    #[test]
    fn a_fight_is_remembered_whatever_else_is_written() {
        let (mut contests, mut now) = (Contests::default(), Instant::now());
        fight(&mut contests, now, 3);
        for round in 0..40_000_u32 {
            now += Duration::from_millis(1);
            contests.wrote(target(&format!("n{round}")), Some(content("a")), now);
            assert!(contests.written.len() <= KNOWN);
        }
        assert!(contests.is_fought_over(&target("web"), now));
    }
}
