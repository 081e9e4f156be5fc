//! The loop around the leases: what was heard here goes to the leader's table, in memory if this is the leader, else
//! in a batch every 250 ms; the leader proposes what the leases say.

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

/// How long the leader may take to answer.
const ANSWER: Duration = Duration::from_secs(1);
/// In how many beats the leader's table is asked for once.
const TABLE_EVERY: u32 = 4;
/// The longest error of an agent that is kept: what agents say, and how many more there are.
const MAX_ERROR: usize = service_errors::MOST + 96;
/// The longest version of an agent's build that is kept.
const MAX_VERSION: usize = 64;
/// How many bytes of them servers tell each other at once: a message may have twice as many.
const ERRORS: usize = 2 << 20;

/// What is known of the contact with a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contact {
    /// When it was last heard, by this process's clock.
    pub heard: Option<Instant>,
    /// The server that heard it.
    pub server: ServerId,
    /// The view revision that its agent said it applied, and what went wrong.
    pub applied: Option<(Revision, String)>,
    /// Of which version the agent's build is; empty where it did not say.
    pub version: String,
    /// When it said so, by this process's clock.
    pub said: Option<Instant>,
}

/// The contacts with all clusters.
pub type Contacts = BTreeMap<ClusterId, Contact>;

/// This server does not lead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this server is not the leader")]
pub struct NotLeader;

/// Keeps leases and contacts. Clones share it.
#[derive(Clone)]
pub struct Leasing(Arc<Inner>);

/// What the loop works with.
#[derive(Clone)]
pub struct LeasingParts {
    /// The replica.
    pub replica: Replica<Machine>,
    /// The way of writes.
    pub writer: Writer,
    /// The way to the leader.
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
    /// Heard at this server, or told to it as the leader.
    own: Contacts,
    /// What the leader last told, and how long it suspects itself.
    leaders: Contacts,
    suspected: Option<Instant>,
    /// To be told to the leader.
    heard: BTreeMap<ClusterId, SessionId>,
    applied: BTreeSet<ClusterId>,
    /// The term whose leader was told all that agents said.
    term: u64,
    beats: u32,
    /// When each server last told something, on the leader, and the command version that it then understood.
    servers: BTreeMap<ServerId, (Instant, u32)>,
    /// What their clocks said then.
    clocks: BTreeMap<ServerId, Reading>,
    /// When this server last led, or was answered by the leader.
    current: Option<Instant>,
}

impl fmt::Debug for Leasing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leasing").field("server", &self.0.parts.replica.id()).finish_non_exhaustive()
    }
}

impl Leasing {
    /// Nothing heard yet.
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

    /// A sign of life from a session connected here.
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

    /// An agent connected here says what it applied, and what went wrong. Says whether that is news.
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

    /// What is known here of the contacts with all clusters.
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

    /// Since when the leader suspects itself, as far as this server knows.
    #[must_use]
    pub fn suspected(&self) -> Option<Instant> {
        let book = self.book();
        match book.leases.leads() {
            Some(_) => book.leases.suspected().map(|at| self.0.start + at),
            None => book.suspected,
        }
    }

    /// When this server last knew itself to be up to date: it led, or the leader answered it.
    #[must_use]
    pub fn current(&self) -> Option<Instant> {
        self.book().current
    }

    /// When this server, as the leader, was last told something by another.
    #[must_use]
    pub fn server_heard(&self, server: ServerId) -> Option<Instant> {
        let book = self.book();
        book.leases.leads().and_then(|_| book.servers.get(&server)).map(|(heard, _)| *heard)
    }

    /// The command version that all these servers understand, as they last told this one as the leader; 0 where one did
    /// not.
    pub(crate) fn understood_by(&self, servers: impl Iterator<Item = ServerId>) -> u32 {
        let book = self.book();
        servers.map(|id| book.servers.get(&id).map_or(0, |(_, version)| *version)).min().unwrap_or(VERSION)
    }

    /// An operator confirms that the silent clusters are gone. Gives how many leases lapse.
    ///
    /// # Errors
    /// When this server does not lead.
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

    /// What a follower heard, told to this server as the leader.
    ///
    /// # Errors
    /// When this server does not lead.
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
            // An older server tells it once, as soon as it hears it.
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

    /// The leader's comparison of all clocks that it knows of.
    fn compare(&self, book: &Book) {
        let others = book.clocks.values().copied().map(by_now);
        if let Some(time) = middle(others.chain([clock::now()])) {
            self.0.parts.writer.clock().agree(time);
        }
    }

    /// Runs until the token is cancelled.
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
                            // The loop has ended when nobody takes this.
                            let _ = done.send(()).await;
                        });
                    }
                }
            }
        }
    }

    /// One beat: the leader's decisions, or what a follower has to tell.
    fn beat(&self, telling: bool) -> Option<(ServerId, pb::BeatRequest)> {
        let status = self.0.parts.replica.status().borrow().clone();
        let state = self.0.parts.replica.state();
        let state = &state.1.state;
        let mut book = self.book();
        if book.pulse.beat(self.now()) {
            // Heard before it.
            book.heard.clear();
        }
        book.own.retain(|id, _| state.clusters.contains_key(id));
        if status.is_leader() {
            book.current = Some(Instant::now());
            book.servers.retain(|id, _| state.servers.contains_key(id));
            book.clocks.retain(|id, _| state.servers.contains_key(id));
            let alone = status.voters.len() == 1;
            if alone && !self.0.parts.writer.clock().is_agreed() {
                tracing::info!("the only server has no other clock to compare its own with: keep it right");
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
                // An older leader does not compare them.
                let time = reply.now_ms.map_or_else(clock::now, Millis);
                self.0.parts.writer.clock().agree(time);
                book.learn(reply);
            }
            failed => {
                tracing::debug!(%leader, ?failed, "the leader did not accept the report on which clusters were heard");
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
                    tracing::info!(%cluster, "closed a cluster's session, because the agent was silent for a whole lease");
                    Command::Close { cluster, session }
                }
                Action::Revive(cluster, session) => {
                    tracing::info!(%cluster, "a cluster's lease is live again");
                    Command::Revive { cluster, session }
                }
            };
            let Ok(command) = writer.command(None, command) else { continue };
            // Tried once: the leases propose it again while it shows no effect.
            tokio::spawn(async move {
                if let Err(error) = writer.attempt(command).await {
                    tracing::debug!(%error, "cannot write the change of a lease");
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
        (true, false) => tracing::info!("enough clusters are heard again: leases expire as usual"),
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

    /// This server leads now, and goes on with what the leader before it knew.
    fn succeed(&mut self) {
        for (cluster, theirs) in std::mem::take(&mut self.leaders) {
            add(&mut self.own, cluster, theirs);
        }
    }

    /// The leader of another term may have missed what agents said before: it is told all of it.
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
            // An older leader does not say when: it counts as said at the last sign of life.
            let said = row.applied.as_ref().and_then(|a| a.age_ms.or(row.heard_ms)).and_then(ago);
            let version = row.applied.as_ref().map(|a| a.version.clone()).unwrap_or_default();
            let applied = row.applied.and_then(|a| Some((Revision::from_wire(a.revision?).ok()?, a.error)));
            let (heard, server) = (row.heard_ms.and_then(ago), ServerId(row.server));
            (ClusterId(row.cluster), Contact { heard, server, applied, version, said })
        });
        self.leaders = rows.collect();
    }
}

/// Adds what another server knows of a cluster: the newest sign of life counts, and the newest report, whoever heard them.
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

/// What the agent of a cluster said, with so many bytes of the error at most.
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
