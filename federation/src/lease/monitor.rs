//! The lease loop. Heartbeats go to the leader's lease table: in memory on the leader, otherwise in a batch every 250 ms.
//! The leader proposes the resulting lease actions.

use super::{Action, BEAT, Leases, Pulse};
use crate::replication::peers::Peers;
use crate::replication::state_machine::Machine;
use crate::replication::writer::Writer;
use crate::replication::writer::clock::{Reading, by_now, middle};
use sealane_core::command::{Action as Command, VERSION};
use sealane_core::identity::{ClusterId, ServerId, SessionId};
use sealane_core::time::{Millis, Revision};
use sealane_federation_consensus::replica::Replica;
use sealane_proto::servers::v1 as pb;
use sealane_proto::servers::v1::servers_client::ServersClient;
use sealane_proto::{Wire, service_errors, types};
use sealane_trust::clock;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::time::{MissedTickBehavior, timeout};
use tokio_util::sync::CancellationToken;

/// Timeout for one heartbeat batch to the leader.
const ANSWER: Duration = Duration::from_secs(1);
/// A follower fetches the leader's contact table once in this many ticks.
const TABLE_EVERY: u32 = 4;
/// Maximum stored size of an agent's error text, including its overflow count.
const MAX_ERROR: usize = service_errors::MOST + 96;
/// Maximum stored length of an agent's version.
const MAX_VERSION: usize = 64;
/// Maximum total size of agent errors in one message between servers. This is half the message limit.
const ERRORS: usize = 2 << 20;

/// The last contact with a cluster's agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contact {
    /// The time of the last heartbeat, by this process's clock.
    pub heard: Option<Instant>,
    /// The server that received it.
    pub server: ServerId,
    /// The view revision that the agent last applied, and its error text.
    pub applied: Option<(Revision, String)>,
    /// The agent's build version. Empty if unreported.
    pub version: String,
    /// When the agent reported `applied`, by this process's clock.
    pub said: Option<Instant>,
}

/// The last contact with each cluster's agent.
pub type Contacts = BTreeMap<ClusterId, Contact>;

/// This server is not the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this server is not the leader")]
pub struct NotLeader;

/// Tracks leases and agent contacts. Clones share it.
#[derive(Clone)]
pub struct Leasing(Arc<Inner>);

/// The dependencies of the lease loop.
#[derive(Clone)]
pub struct LeasingParts {
    /// This server's raft replica.
    pub replica: Replica<Machine>,
    /// Proposes lease commands.
    pub writer: Writer,
    /// The channels to the other servers.
    pub peers: Arc<Peers>,
}

struct Inner {
    parts: LeasingParts,
    start: Instant,
    book: Mutex<Book>,
}

#[derive(Default)]
struct Book {
    leases: Leases,
    pulse: Pulse,
    /// Contacts received by this server, directly or relayed to it as the leader.
    own: Contacts,
    /// The leader's last contact table, and since when the leader suspects itself.
    leaders: Contacts,
    suspected: Option<Instant>,
    /// Heartbeats and applied revisions to relay to the leader.
    heard: BTreeMap<ClusterId, SessionId>,
    applied: BTreeSet<ClusterId>,
    /// The term whose leader has been sent all agent reports.
    term: u64,
    beats: u32,
    /// On the leader: when each server last reported, and the command version it supports.
    servers: BTreeMap<ServerId, (Instant, u32)>,
    /// The clock readings in those reports.
    clocks: BTreeMap<ServerId, Reading>,
    /// The last time this server was the leader or got a reply from the leader.
    current: Option<Instant>,
}

impl fmt::Debug for Leasing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leasing").field("server", &self.0.parts.replica.id()).finish_non_exhaustive()
    }
}

impl Leasing {
    /// Creates a manager with no contacts.
    #[must_use]
    pub fn new(parts: LeasingParts) -> Self {
        Leasing(Arc::new(Inner { parts, start: Instant::now(), book: Mutex::default() }))
    }

    fn book(&self) -> MutexGuard<'_, Book> {
        self.0.book.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> super::Instant {
        self.0.start.elapsed()
    }

    /// Records a heartbeat from a session connected to this server.
    pub fn heard(&self, cluster: ClusterId, session: SessionId) {
        let me = self.0.parts.replica.id();
        let action = {
            let mut book = self.book();
            if !book.pulse.hears(self.now()) {
                return;
            }
            book.contact(cluster, me).heard = Some(Instant::now());
            if book.leases.leads().is_none() {
                book.heard.insert(cluster, session);
            }
            book.leases.heard(self.now(), cluster, session)
        };
        self.propose(action);
    }

    /// Records a connected agent's applied revision and error text. Returns whether the error text changed.
    pub fn applied(
        &self,
        cluster: ClusterId,
        revision: Revision,
        mut error: String,
        mut version: String,
    ) -> bool {
        error.truncate(error.floor_char_boundary(MAX_ERROR));
        version.truncate(version.floor_char_boundary(MAX_VERSION));
        let me = self.0.parts.replica.id();
        let mut book = self.book();
        book.applied.insert(cluster);
        let contact = book.contact(cluster, me);
        let news = contact.applied.as_ref().is_none_or(|(_, before)| *before != error);
        (contact.applied, contact.said) = (Some((revision, error)), Some(Instant::now()));
        contact.version = version;
        news
    }

    /// All agent contacts known to this server.
    #[must_use]
    pub fn contacts(&self) -> Contacts {
        let book = self.book();
        let mut all = book.own.clone();
        if book.leases.leads().is_none() {
            for (cluster, theirs) in &book.leaders {
                add(&mut all, *cluster, theirs.clone());
            }
        }
        all
    }

    /// The time when the leader began to suspect that it is cut off, as far as this server knows.
    #[must_use]
    pub fn suspected(&self) -> Option<Instant> {
        let book = self.book();
        match book.leases.leads() {
            Some(_) => book.leases.suspected().map(|at| self.0.start + at),
            None => book.suspected,
        }
    }

    /// The last time this server was known to be up to date: it was the leader, or got a reply from the leader.
    #[must_use]
    pub fn current(&self) -> Option<Instant> {
        self.book().current
    }

    /// On the leader: when another server last reported.
    #[must_use]
    pub fn server_heard(&self, server: ServerId) -> Option<Instant> {
        let book = self.book();
        book.leases.leads().and_then(|_| book.servers.get(&server)).map(|(heard, _)| *heard)
    }

    /// On the leader: the highest command version that all these servers reported. 0 if one has not reported.
    pub(crate) fn understood_by(&self, servers: impl Iterator<Item = ServerId>) -> u32 {
        let book = self.book();
        servers.map(|id| book.servers.get(&id).map_or(0, |(_, version)| *version)).min().unwrap_or(VERSION)
    }

    /// Handles an operator's confirmation that the silent clusters are down. Returns the number of leases that expire.
    ///
    /// # Errors
    /// Fails if this server is not the leader.
    pub fn confirm(&self) -> Result<usize, NotLeader> {
        let actions = {
            let mut book = self.book();
            book.leases.leads().ok_or(NotLeader)?;
            book.leases.confirm(self.now())
        };
        let count = actions.len();
        self.propose(actions);
        Ok(count)
    }

    /// Handles a follower's heartbeat batch on the leader.
    ///
    /// # Errors
    /// Fails if this server is not the leader.
    pub fn told(&self, by: ServerId, beat: pb::BeatRequest) -> Result<pb::BeatReply, NotLeader> {
        let (now, instant) = (self.now(), Instant::now());
        let mut book = self.book();
        let term = book.leases.leads().ok_or(NotLeader)?;
        book.servers.insert(by, (instant, beat.version));
        if let Some(time) = beat.now_ms {
            book.clocks.insert(by, (instant, Millis(time)));
        }
        self.compare(&book);
        let members = self.0.parts.replica.state();
        let member = |id: u64| members.1.state.clusters.contains_key(&ClusterId(id));
        let mut actions = Vec::new();
        let hears = book.pulse.hears(now);
        for heard in beat.heard.into_iter().filter(|h| hears && member(h.cluster)) {
            let Ok(session) = <[u8; 16]>::try_from(heard.session.as_slice()) else { continue };
            let contact = book.contact(ClusterId(heard.cluster), by);
            contact.heard = Some(instant);
            contact.server = by;
            actions.extend(book.leases.heard(now, ClusterId(heard.cluster), SessionId(session)));
        }
        for applied in beat.applied.into_iter().filter(|a| member(a.cluster)) {
            let cluster = ClusterId(applied.cluster);
            let Some(revision) = applied.revision.and_then(|r| Revision::from_wire(r).ok()) else { continue };
            // An older server sends no age, and relays each report once on receipt.
            let said = instant.checked_sub(Duration::from_millis(applied.age_ms.unwrap_or(0)));
            let (version, applied) = (applied.version, Some((revision, applied.error)));
            let told = Contact { heard: None, server: by, applied, version, said };
            add(&mut book.own, cluster, told);
        }
        let table = if beat.table {
            let most = ERRORS / book.own.len().max(1);
            book.own.iter().map(|(id, c)| row(*id, c, instant, most)).collect()
        } else {
            Vec::new()
        };
        let suspected_ms = book.leases.suspected().map(|at| clock::millis(now.saturating_sub(at)));
        drop(book);
        self.propose(actions);
        let now_ms = Some(self.0.parts.writer.clock().now().0);
        Ok(pb::BeatReply { term, table, suspected_ms, now_ms })
    }

    /// On the leader: derives the agreed time from all known server clocks.
    fn compare(&self, book: &Book) {
        let others = book.clocks.values().copied().map(by_now);
        if let Some(time) = middle(others.chain([clock::now()])) {
            self.0.parts.writer.clock().agree(time);
        }
    }

    /// Runs the lease loop until `stop` is cancelled.
    pub async fn run(self, stop: CancellationToken) {
        let mut beat = tokio::time::interval(BEAT);
        beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (done, mut returned) = tokio::sync::mpsc::channel::<()>(1);
        let mut telling = false;
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                _ = returned.recv() => telling = false,
                _ = beat.tick() => {
                    if let Some((leader, batch)) = self.beat(telling) {
                        telling = true;
                        let (me, done) = (self.clone(), done.clone());
                        tokio::spawn(async move {
                            me.tell(leader, batch).await;
                            // The send fails only if the loop has ended.
                            let _ = done.send(()).await;
                        });
                    }
                }
            }
        }
    }

    /// Runs one tick. The leader proposes lease actions; a follower returns its batch for the leader.
    fn beat(&self, telling: bool) -> Option<(ServerId, pb::BeatRequest)> {
        let status = self.0.parts.replica.status().borrow().clone();
        let state = self.0.parts.replica.state();
        let state = &state.1.state;
        let mut book = self.book();
        if book.pulse.beat(self.now()) {
            // Discard heartbeats from before the stall.
            book.heard.clear();
        }
        book.own.retain(|id, _| state.clusters.contains_key(id));
        if status.is_leader() {
            book.current = Some(Instant::now());
            book.servers.retain(|id, _| state.servers.contains_key(id));
            book.clocks.retain(|id, _| state.servers.contains_key(id));
            let alone = status.voters.len() == 1;
            if alone && !self.0.parts.writer.clock().is_agreed() {
                tracing::info!(
                    "the only server has no other clock to compare its own with: keep it synchronized"
                );
            }
            if !book.servers.is_empty() || alone {
                self.compare(&book);
            }
            if book.leases.leads() != Some(status.term) {
                book.leases.lead(self.now(), status.term, state);
                book.succeed();
            }
            let before = book.leases.suspected();
            let actions = book.leases.tick(self.now(), state);
            let after = book.leases.suspected();
            (book.heard, book.applied) = Default::default();
            drop(book);
            say_suspicion(before.is_some(), after.is_some());
            self.propose(actions);
            return None;
        }
        if book.leases.leads().is_some() {
            book.leases.follow();
        }
        book.suspected = book.suspected.filter(|_| status.leader.is_some());
        let leader = status.leader.filter(|_| !telling)?;
        book.follow(status.term);
        book.beats = book.beats.wrapping_add(1);
        let table = book.beats.is_multiple_of(TABLE_EVERY) || !self.0.parts.writer.clock().is_agreed();
        (table || !book.heard.is_empty() || !book.applied.is_empty()).then(|| (leader, book.batch(table)))
    }

    async fn tell(&self, leader: ServerId, batch: pb::BeatRequest) {
        let applied: Vec<ClusterId> = batch.applied.iter().map(|one| ClusterId(one.cluster)).collect();
        let Ok(channel) = self.0.parts.peers.channel(leader) else {
            self.book().applied.extend(applied);
            return;
        };
        let answer = timeout(ANSWER, ServersClient::new(channel).beat(batch)).await;
        let mut book = self.book();
        match answer {
            Ok(Ok(reply)) => {
                let reply = reply.into_inner();
                // An older leader sends no agreed time.
                let time = reply.now_ms.map_or_else(clock::now, Millis);
                self.0.parts.writer.clock().agree(time);
                book.learn(reply);
            }
            failed => {
                tracing::debug!(%leader, ?failed, "the leader did not accept the heartbeat report");
                book.applied.extend(applied);
            }
        }
    }

    fn propose(&self, actions: impl IntoIterator<Item = Action>) {
        for action in actions {
            let writer = self.0.parts.writer.clone();
            let command = match action {
                Action::Lapse(cluster, session) => {
                    tracing::info!(%cluster, "a cluster's lease expired");
                    Command::Lapse { cluster, session }
                }
                Action::Close(cluster, session) => {
                    tracing::info!(%cluster, "closed a cluster's session: the agent sent no heartbeat for a full lease TTL");
                    Command::Close { cluster, session }
                }
                Action::Revive(cluster, session) => {
                    tracing::info!(%cluster, "a cluster's lease is live again");
                    Command::Revive { cluster, session }
                }
            };
            let Ok(command) = writer.command(None, command) else { continue };
            // Try only once: the lease table repeats a proposal that has no effect.
            tokio::spawn(async move {
                if let Err(error) = writer.attempt(command).await {
                    tracing::debug!(%error, "cannot commit a lease change");
                }
            });
        }
    }
}

fn say_suspicion(before: bool, after: bool) {
    match (before, after) {
        (false, true) => tracing::warn!(
            "most clusters fell silent at once, so the cause may be this side: no lease expires until the clusters are \
             heard again, or an administrator runs `sealane cluster expire-leases`"
        ),
        (true, false) => tracing::info!("enough clusters send heartbeats again: leases expire as usual"),
        _ => {}
    }
}

impl Book {
    fn contact(&mut self, cluster: ClusterId, server: ServerId) -> &mut Contact {
        let unheard = || Contact { heard: None, server, applied: None, version: String::new(), said: None };
        let contact = self.own.entry(cluster).or_insert_with(unheard);
        contact.server = server;
        contact
    }

    /// On becoming leader, adopts the previous leader's contact table.
    fn succeed(&mut self) {
        for (cluster, theirs) in std::mem::take(&mut self.leaders) {
            add(&mut self.own, cluster, theirs);
        }
    }

    /// On a new term, queues all agent reports again, because the new leader may have missed them.
    fn follow(&mut self, term: u64) {
        if self.term != term {
            self.term = term;
            let said = self.own.iter().filter(|(_, contact)| contact.applied.is_some());
            self.applied.extend(said.map(|(cluster, _)| *cluster));
        }
    }

    fn batch(&mut self, table: bool) -> pb::BeatRequest {
        let heard = std::mem::take(&mut self.heard).into_iter();
        let (now, most) = (Instant::now(), ERRORS / self.applied.len().max(1));
        let applied = std::mem::take(&mut self.applied).into_iter();
        pb::BeatRequest {
            heard: heard.map(|(c, s)| pb::Heard { cluster: c.0, session: s.0.to_vec() }).collect(),
            applied: applied.filter_map(|c| to_applied(c, self.own.get(&c)?, now, most)).collect(),
            table,
            now_ms: Some(clock::now().0),
            version: VERSION,
        }
    }

    fn learn(&mut self, reply: pb::BeatReply) {
        let now = Instant::now();
        self.current = Some(now);
        let ago = |ms: u64| now.checked_sub(Duration::from_millis(ms));
        self.suspected = reply.suspected_ms.map(|ms| ago(ms).unwrap_or(now));
        if reply.table.is_empty() {
            return;
        }
        let rows = reply.table.into_iter().map(|row| {
            // An older leader sends no report age, so use the last heartbeat's.
            let said = row.applied.as_ref().and_then(|a| a.age_ms.or(row.heard_ms)).and_then(ago);
            let version = row.applied.as_ref().map(|a| a.version.clone()).unwrap_or_default();
            let applied = row.applied.and_then(|a| Some((Revision::from_wire(a.revision?).ok()?, a.error)));
            let (heard, server) = (row.heard_ms.and_then(ago), ServerId(row.server));
            (ClusterId(row.cluster), Contact { heard, server, applied, version, said })
        });
        self.leaders = rows.collect();
    }
}

/// Merges another server's contact with a cluster. The newest heartbeat and the newest report win, whichever server received
/// them.
fn add(contacts: &mut Contacts, cluster: ClusterId, theirs: Contact) {
    let Some(known) = contacts.get_mut(&cluster) else {
        contacts.insert(cluster, theirs);
        return;
    };
    if known.heard <= theirs.heard {
        (known.heard, known.server) = (theirs.heard, theirs.server);
    }
    if theirs.applied.is_some() && known.said <= theirs.said {
        (known.applied, known.version, known.said) = (theirs.applied, theirs.version, theirs.said);
    }
}

/// Converts an agent's report for the wire, truncating its error to `max` bytes.
fn to_applied(cluster: ClusterId, contact: &Contact, now: Instant, most: usize) -> Option<pb::Applied> {
    let (revision, error) = contact.applied.as_ref()?;
    let revision: types::v1::Revision = revision.to_wire();
    let error = error[..error.floor_char_boundary(most)].to_owned();
    let age_ms = contact.said.map(|at| clock::millis(now.saturating_duration_since(at)));
    let version = contact.version.clone();
    Some(pb::Applied { cluster: cluster.0, revision: Some(revision), error, age_ms, version })
}

fn row(cluster: ClusterId, contact: &Contact, now: Instant, most: usize) -> pb::ContactRow {
    pb::ContactRow {
        cluster: cluster.0,
        heard_ms: contact.heard.map(|at| clock::millis(now.saturating_duration_since(at))),
        server: contact.server.0,
        applied: to_applied(cluster, contact, now, most),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EAST: ClusterId = ClusterId(1);

    fn contact(server: u64, heard: Instant, error: &str, said: Instant) -> Contact {
        let applied = Some((Revision::default(), error.to_owned()));
        let version = format!("0.{server}.0");
        Contact { heard: Some(heard), server: ServerId(server), applied, version, said: Some(said) }
    }

    #[test]
    fn the_newest_report_counts_whoever_was_heard_last() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let old = contact(1, at(9), "a.yaml is cut off", at(1));
        let new = contact(2, at(8), "b.yaml is cut off", at(7));
        for (first, second) in [(&old, &new), (&new, &old)] {
            let mut contacts = Contacts::from([(EAST, first.clone())]);
            add(&mut contacts, EAST, second.clone());
            let newest =
                Contact { version: "0.2.0".to_owned(), ..contact(1, at(9), "b.yaml is cut off", at(7)) };
            assert_eq!(contacts[&EAST], newest);
        }
        let silent = Contact { applied: None, said: None, ..contact(3, at(10), "", at(10)) };
        let mut contacts = Contacts::from([(EAST, new)]);
        add(&mut contacts, EAST, silent);
        let newest =
            Contact { version: "0.2.0".to_owned(), ..contact(3, at(10), "b.yaml is cut off", at(7)) };
        assert_eq!(contacts[&EAST], newest);
    }

    #[test]
    fn each_new_leader_is_told_once_what_agents_said_before() {
        let now = Instant::now();
        let mut book =
            Book { own: [(EAST, contact(1, now, "a.yaml is cut off", now))].into(), ..Book::default() };
        let mut told = |term| {
            book.follow(term);
            let applied = book.batch(false).applied.into_iter();
            applied.map(|one| (one.cluster, one.error, one.age_ms.is_some())).collect::<Vec<_>>()
        };
        let report = [(EAST.0, "a.yaml is cut off".to_owned(), true)];
        assert_eq!(told(1), report);
        assert!(told(1).is_empty());
        assert_eq!(told(2), report);
    }
}
