//! Cluster leases, renewed by agent heartbeats. Pure: time in, actions out.
//!
//! Only the leader tracks leases, by its own monotonic clock. Invariant: silence counts only while this server could have
//! received heartbeats, so a new or stalled leader grants every lease a full TTL. If more than half of the live leases (and
//! at least two) go silent at once, the fault is more likely here. No lapse is then proposed until enough of them return or
//! an operator confirms.

mod monitor;

pub use monitor::{Contact, Contacts, Leasing, LeasingParts};

use sealane_core::identity::{ClusterId, SessionId};
use sealane_core::state::{Lease, State};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a lease lasts without a heartbeat.
pub const TTL: Duration = Duration::from_secs(5);
/// How often an agent sends a heartbeat.
pub const HEARTBEAT: Duration = Duration::from_secs(1);
/// A loop that paused for longer has missed heartbeats.
pub const STALL: Duration = Duration::from_secs(1);
/// How often the lease loop runs, and a follower relays the heartbeats it received.
const BEAT: Duration = Duration::from_millis(250);
/// Silence for this long is more than jitter, and counts towards self-suspicion.
const SILENT: Duration = Duration::from_secs(3);
/// A proposal without effect is repeated after this delay.
const REPEAT: Duration = Duration::from_secs(1);

/// A lease command to propose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// The session sent no heartbeat for a full TTL.
    Lapse(ClusterId, SessionId),
    /// The session sent no heartbeat for a full TTL while lease expiry is suspended. Another agent instance may open a
    /// session, and nothing is withdrawn.
    Close(ClusterId, SessionId),
    /// A lapsed session sent a heartbeat.
    Revive(ClusterId, SessionId),
}

/// An instant of the monotonic clock, counted from the start of the process.
pub type Instant = Duration;

/// Detects process stalls. After one, the sockets hold old heartbeats, including those of agents that have since died.
#[derive(Debug, Default)]
struct Pulse {
    last: Instant,
    /// Heartbeats are ignored until this time, while the backlog is read.
    deaf_until: Instant,
}

impl Pulse {
    fn late(&self, now: Instant) -> bool {
        now.saturating_sub(self.last) > BEAT + STALL
    }

    /// Records a loop tick. Returns whether the process stalled before it.
    fn beat(&mut self, now: Instant) -> bool {
        let late = self.late(now);
        if late {
            self.deaf_until = now + BEAT;
        }
        self.last = now;
        late
    }

    /// Whether a heartbeat read now is fresh.
    fn hears(&self, now: Instant) -> bool {
        !self.late(now) && now >= self.deaf_until
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Kept {
    session: SessionId,
    /// The time of the last heartbeat or grant.
    fresh: Instant,
    /// The time of the last heartbeat.
    heard: Option<Instant>,
    /// Whether the replicated log records the lease as live.
    live: bool,
    /// Whether the replicated log records the session's stream as closed.
    closed: bool,
    /// The time when the lease expired, kept while the expiry counts towards the leader's self-suspicion.
    lapsed_at: Option<Instant>,
    proposed: Option<Instant>,
    /// An operator confirmed that the cluster is gone, so its silence does not count towards self-suspicion.
    confirmed: bool,
}

impl Kept {
    /// Whether the lease has had no heartbeat for a full TTL and no recent proposal.
    fn overdue(&self, now: Instant) -> bool {
        self.live && now >= self.fresh + TTL && self.proposed.is_none_or(|at| now >= at + REPEAT)
    }

    /// Whether the lease is due to be revived. If so, marks the revival as proposed.
    fn revival(&mut self, now: Instant) -> bool {
        let heard = self.heard.is_some_and(|at| now < at + TTL);
        let due = !self.live && heard && self.proposed.is_none_or(|at| now >= at + REPEAT);
        if due {
            self.proposed = Some(now);
        }
        due
    }
}

/// The leader's table of leases.
#[derive(Debug, Default)]
pub struct Leases {
    /// The term that this server leads. `None` on a follower.
    term: Option<u64>,
    last_tick: Instant,
    kept: BTreeMap<ClusterId, Kept>,
    suspected: Option<Instant>,
}

impl Leases {
    /// Starts a term as leader: every lease gets a full TTL.
    pub fn lead(&mut self, now: Instant, term: u64, state: &State) {
        *self = Leases { term: Some(term), last_tick: now, kept: BTreeMap::new(), suspected: None };
        self.reconcile(now, state);
    }

    /// Clears the table after losing leadership.
    pub fn follow(&mut self) {
        *self = Leases::default();
    }

    /// The term that this server leads.
    #[must_use]
    pub fn leads(&self) -> Option<u64> {
        self.term
    }

    /// The time when this server began to suspect that it is the one that is cut off.
    #[must_use]
    pub fn suspected(&self) -> Option<Instant> {
        self.suspected
    }

    /// Records a heartbeat. One from a lapsed session revives it.
    pub fn heard(&mut self, now: Instant, cluster: ClusterId, session: SessionId) -> Option<Action> {
        let kept = self.kept.get_mut(&cluster).filter(|k| k.session == session)?;
        kept.fresh = now;
        kept.heard = Some(now);
        kept.lapsed_at = None;
        kept.confirmed = false;
        kept.revival(now).then_some(Action::Revive(cluster, session))
    }

    /// Runs one tick: syncs with the replicated state and returns the actions that are due.
    pub fn tick(&mut self, now: Instant, state: &State) -> Vec<Action> {
        if self.term.is_none() {
            return Vec::new();
        }
        let stalled = now.saturating_sub(self.last_tick) > STALL;
        self.last_tick = now;
        self.reconcile(now, state);
        if stalled {
            self.kept.values_mut().for_each(|k| k.fresh = now);
        }
        self.judge(now);
        let mut actions = self.revivals(now);
        actions.extend(match self.suspected {
            None => self.lapses(now),
            Some(_) => self.closes(now),
        });
        actions
    }

    /// Handles an operator's confirmation that the silent clusters are gone: their leases lapse.
    pub fn confirm(&mut self, now: Instant) -> Vec<Action> {
        self.suspected = None;
        let overdue = |k: &&mut Kept| k.live && now >= k.fresh + TTL;
        self.kept.values_mut().filter(overdue).for_each(|k| k.confirmed = true);
        self.lapses(now)
    }

    fn reconcile(&mut self, now: Instant, state: &State) {
        self.kept.retain(|id, kept| {
            let session = state.clusters.get(id).and_then(|c| c.session.as_ref());
            session.is_some_and(|s| s.id == kept.session)
        });
        for cluster in state.clusters.values() {
            let Some(session) = &cluster.session else { continue };
            let live = matches!(cluster.lease, Lease::Live { .. });
            let kept = self.kept.entry(cluster.id).or_insert_with(|| Kept {
                session: session.id,
                fresh: now,
                heard: None,
                live,
                closed: session.closed,
                lapsed_at: None,
                proposed: None,
                confirmed: false,
            });
            kept.closed = session.closed;
            if kept.live != live {
                kept.proposed = None;
                kept.lapsed_at = (!live && !kept.confirmed).then_some(now);
                kept.live = live;
            }
        }
    }

    fn judge(&mut self, now: Instant) {
        let recent = |k: &Kept| k.lapsed_at.is_some_and(|at| now < at + TTL);
        let evidence = || self.kept.values().filter(|k| !k.confirmed);
        let counted = evidence().filter(|k| k.live || recent(k)).count();
        let silent = evidence().filter(|k| recent(k) || k.live && now >= k.fresh + SILENT).count();
        let overdue = evidence().any(|k| k.live && now >= k.fresh + TTL);
        let most = silent >= 2 && silent * 2 > counted;
        self.suspected = match (most, self.suspected) {
            // Self-suspicion begins when a lease would expire, not at the first late heartbeat.
            (true, None) => overdue.then_some(now),
            (true, since) => since,
            (false, _) => None,
        };
    }

    /// Revives sessions that sent a heartbeat while their lapse was being committed.
    fn revivals(&mut self, now: Instant) -> Vec<Action> {
        let due = self.kept.iter_mut().filter_map(|(id, k)| k.revival(now).then_some((id, k)));
        due.map(|(id, kept)| Action::Revive(*id, kept.session)).collect()
    }

    fn lapses(&mut self, now: Instant) -> Vec<Action> {
        let due = self.kept.iter_mut().filter(|(_, k)| k.overdue(now));
        due.map(|(id, kept)| {
            kept.proposed = Some(now);
            Action::Lapse(*id, kept.session)
        })
        .collect()
    }

    /// Closes silent sessions. Left open, they would fence every agent that restarted together with the servers.
    fn closes(&mut self, now: Instant) -> Vec<Action> {
        let due = self.kept.iter_mut().filter(|(_, k)| !k.closed && k.overdue(now));
        due.map(|(id, kept)| {
            kept.proposed = Some(now);
            Action::Close(*id, kept.session)
        })
        .collect()
    }
}

#[cfg(test)]
mod tests;
