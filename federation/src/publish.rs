//! Views for the clusters that are connected here: computed from applied states, item by item, and kept once for all
//! who watch them.
//!
//! Law: a channel is complete up to the publisher's head, always, and says what a view was at every head, not between two;
//! a watcher is a place in its channel, so a slow one pins nothing and holds up nobody. Nothing is computed for clusters that
//! are not connected here; but since when a view is what it is, is known of all, so that an agent which comes from another
//! server resumes. A channel without watchers stays for a minute.
//!
//! What computes views may take long. It runs on threads of its own, not on those that carry raft's messages and the streams,
//! and holds no lock that those need.

mod channel;

pub use channel::{Channel, Cursor, Digest, Encoded, Encodings, ResumeError, Round};

use crate::metrics::Counts;
use crate::replication::state_machine::Machine;
use sealane_core::compute::{Computation, incremental};
use sealane_core::identity::{ClusterId, SessionId};
use sealane_core::time::Revision;
use sealane_core::view::ViewKey;
use sealane_federation_consensus::replica::Replica;
use sealane_proto::Wire;
use sealane_proto::federation::v1::watch_reply::Kind;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::{JoinError, spawn_blocking};
use tokio_util::sync::CancellationToken;

/// How long a channel outlives its last watcher.
const LINGER: Duration = Duration::from_secs(60);
/// How many revisions are kept of which a view may be resumed: a busy store's of half a minute or more. An idle agent is told
/// of a newer one every ten seconds.
const HEADS: usize = 16 * 1024;

/// The cluster is not a member (any more), as far as this server knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the cluster is not a member of this federation")]
pub struct NotMember;

/// Why a watcher gets no more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PullError {
    /// Its cluster is none.
    #[error(transparent)]
    NotMember(#[from] NotMember),
    /// It was so slow that it must begin anew.
    #[error("the client read its stream too slowly: {0}")]
    Outrun(#[from] ResumeError),
}

/// Publishes views. Clones share it.
#[derive(Debug, Clone)]
pub struct Publisher(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// Whose turn it is to compute away from an async thread. Who waits for it holds no thread: hundreds may come at once.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// Held by who computes: one advance follows another, and no channel begins in the middle of one. Taken before `inner`
    /// by who takes both.
    encodings: Mutex<Encodings>,
    /// Held for moments only.
    inner: Mutex<Inner>,
}

/// What an idle watcher is told of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum News {
    /// What its own cluster wrote: its agent waits for a view that covers it.
    Own,
    /// Whatever was written.
    Any,
}

#[derive(Debug)]
struct Inner {
    head: Machine,
    channels: BTreeMap<ClusterId, Entry>,
    recomputed: u64,
    ages: Ages,
    heads: Heads,
}

/// The latest revisions that this server's views were made of. One round may lead over several, and a view that was another
/// one in between is what it was before: nothing tells so to who comes with that other one.
#[derive(Debug)]
struct Heads(VecDeque<Revision>);

impl Heads {
    fn pass(&mut self, head: Revision) {
        if self.0.len() == HEADS {
            self.0.pop_front();
        }
        self.0.push_back(head);
    }

    fn has(&self, revision: Revision) -> bool {
        self.0.binary_search(&revision).is_ok()
    }
}

/// Since when each cluster's view is what it is.
#[derive(Debug)]
struct Ages {
    touched: BTreeMap<ClusterId, Revision>,
    /// Of the rest nothing older is known than this.
    rest: Revision,
}

impl Ages {
    fn new(at: Revision) -> Self {
        Ages { touched: BTreeMap::new(), rest: at }
    }

    fn touch(&mut self, to: &Machine, clusters: BTreeSet<ClusterId>) {
        self.touched.extend(clusters.into_iter().map(|cluster| (cluster, to.revision())));
        if self.touched.len() > to.state.clusters.len() {
            self.touched.retain(|cluster, _| to.state.clusters.contains_key(cluster));
        }
    }

    fn of(&self, cluster: ClusterId) -> Revision {
        self.touched.get(&cluster).copied().unwrap_or(self.rest)
    }
}

#[derive(Debug)]
struct Entry {
    channel: Channel,
    watchers: usize,
    /// Since when nobody watches.
    idle: Option<Instant>,
    changed: watch::Sender<()>,
}

impl Publisher {
    /// Begins at a state.
    #[must_use]
    pub fn new(head: Machine) -> Self {
        let (ages, heads) = (Ages::new(head.revision()), Heads([head.revision()].into()));
        let inner = Inner { head, channels: BTreeMap::new(), recomputed: 0, ages, heads };
        let (turn, encodings) = (Arc::default(), Mutex::default());
        Publisher(Arc::new(Shared { turn, encodings, inner: Mutex::new(inner) }))
    }

    /// Nothing panics while it holds this lock, so a poisoned one is whole.
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What panics while it holds this one is a defect in `compute`; the next one computes everything anew.
    fn computing(&self) -> MutexGuard<'_, Encodings> {
        self.0.encodings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Moves on to a newer state. Computes: not for an async thread.
    pub fn advance(&self, to: Machine) {
        let mut encodings = self.computing();
        let (head, watched) = {
            let mut inner = self.lock();
            if to.revision() <= inner.head.revision() {
                return;
            }
            inner.leave_idle(&to);
            (inner.head.clone(), inner.channels.keys().copied().collect::<BTreeSet<_>>())
        };
        let update = Update::compute(&head, &to, &watched, &mut encodings);
        self.lock().take(to, update);
    }

    /// The same, away from the caller's thread.
    pub async fn move_on(&self, to: Machine) {
        if to.revision() <= self.head() {
            return;
        }
        if let Err(error) = self.aside(move |publisher| publisher.advance(to)).await {
            tracing::error!(%error, "cannot compute the views of a new state: this is a defect in Sealane, please report it");
        }
    }

    /// Does what computes, away from the caller's thread, and when nobody else does.
    async fn aside<T: Send + 'static>(
        &self,
        act: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        let turn = self.0.turn.clone().lock_owned().await;
        let publisher = self.clone();
        let acting = spawn_blocking(move || {
            let _turn = turn;
            act(&publisher)
        });
        acting.await
    }

    /// The revision that everything is published up to.
    #[must_use]
    pub fn head(&self) -> Revision {
        self.lock().head.revision()
    }

    /// A revision since which the view of a cluster has not changed. It may be what it is for longer.
    #[must_use]
    pub fn settled(&self, cluster: ClusterId) -> Revision {
        self.lock().ages.of(cluster)
    }

    /// How many watchers there are, and what was computed for them.
    #[must_use]
    pub fn counts(&self) -> Counts {
        let inner = self.lock();
        let watchers = inner.channels.values().map(|entry| entry.watchers).sum();
        Counts { watchers, recomputed: inner.recomputed }
    }

    /// Begins to watch a cluster's view; computes it when nobody did before: not for an async thread.
    ///
    /// # Errors
    /// When the cluster is not a member.
    pub fn watch(&self, cluster: ClusterId) -> Result<Watcher, NotMember> {
        if let Some(watcher) = self.join(cluster) {
            return Ok(watcher);
        }
        let mut encodings = self.computing();
        let begun = {
            let inner = self.lock();
            if !inner.head.state.clusters.contains_key(&cluster) {
                return Err(NotMember);
            }
            let begun = inner.channels.contains_key(&cluster);
            (!begun).then(|| (inner.head.clone(), inner.ages.of(cluster)))
        };
        if let Some((head, since)) = begun {
            let entry = Entry::compute(&head, &mut encodings, cluster, since);
            self.lock().channels.insert(cluster, entry);
        }
        self.join(cluster).ok_or(NotMember)
    }

    /// The same, away from the caller's thread.
    ///
    /// # Errors
    /// When the computation panicked.
    pub async fn begin(&self, cluster: ClusterId) -> Result<Result<Watcher, NotMember>, JoinError> {
        match self.join(cluster) {
            Some(watcher) => Ok(Ok(watcher)),
            None => self.aside(move |publisher| publisher.watch(cluster)).await,
        }
    }

    /// One more watcher of a channel that is there.
    fn join(&self, cluster: ClusterId) -> Option<Watcher> {
        let mut inner = self.lock();
        let entry = inner.channels.get_mut(&cluster)?;
        entry.watchers += 1;
        entry.idle = None;
        let changed = entry.changed.subscribe();
        Some(Watcher { publisher: self.clone(), cluster, changed, cursor: None, covered: None })
    }

    /// Follows a replica until it ends or the token is cancelled.
    pub async fn follow(self, replica: Replica<Machine>, stop: CancellationToken) {
        let mut applied = replica.applied();
        loop {
            self.move_on(replica.state().1.clone()).await;
            tokio::select! {
                () = stop.cancelled() => return,
                moved = applied.changed() => if moved.is_err() { return },
            }
        }
    }
}

/// What a newer state makes of the views that are watched.
enum Update {
    /// These items may be others; all else is as it was.
    Items {
        /// The clusters of which an item may be another, watched or not.
        touched: BTreeSet<ClusterId>,
        items: Vec<(ClusterId, ViewKey, Option<Arc<Encoded>>)>,
    },
    /// Whole views, of which only the differences are news: what lies between is not known.
    Views(Vec<(ClusterId, BTreeMap<ViewKey, Arc<Encoded>>)>),
}

impl Update {
    fn compute(
        from: &Machine,
        to: &Machine,
        watched: &BTreeSet<ClusterId>,
        encodings: &mut Encodings,
    ) -> Self {
        let (computation, mut round) = (Computation::new(&to.state), Round::new(encodings));
        match to.changes_since(from) {
            Some(events) if events.is_empty() => {
                Update::Items { touched: BTreeSet::new(), items: Vec::new() }
            }
            Some(events) if !watched.is_empty() => {
                let affected = incremental::affected(&from.state, &to.state, &events);
                let touched = affected.iter().map(|(cluster, _)| *cluster).collect();
                let items = affected.into_iter().filter(|(cluster, _)| watched.contains(cluster));
                let items = items.map(|(cluster, key)| {
                    let item = computation.item(cluster, &key).map(|item| round.of(&key, item));
                    (cluster, key, item)
                });
                Update::Items { touched, items: items.collect() }
            }
            // Where nobody watches nothing is looked at, and after a gap nothing is known.
            _ => {
                let views = watched.iter().map(|cluster| {
                    let items = computation.view(*cluster).items.into_iter();
                    let items = items.map(|(key, item)| {
                        let item = round.of(&key, item);
                        (key, item)
                    });
                    (*cluster, items.collect::<BTreeMap<_, _>>())
                });
                Update::Views(views.collect())
            }
        }
    }
}

impl Inner {
    /// Ends the channels of former members, and those that nobody has watched for long.
    fn leave_idle(&mut self, to: &Machine) {
        let now = Instant::now();
        self.channels.retain(|cluster, entry| {
            to.state.clusters.contains_key(cluster)
                && entry.idle.is_none_or(|since| now.saturating_duration_since(since) <= LINGER)
        });
    }

    fn take(&mut self, to: Machine, update: Update) {
        let at = to.revision();
        match update {
            Update::Items { touched, items } => {
                self.ages.touch(&to, touched);
                self.recomputed += items.len() as u64;
                for (cluster, key, item) in items {
                    if let Some(entry) = self.channels.get_mut(&cluster)
                        && entry.channel.put(at, &key, item)
                    {
                        entry.changed.send_replace(());
                    }
                }
            }
            Update::Views(views) => {
                self.ages = Ages::new(at);
                for (cluster, view) in views {
                    self.recomputed += view.len() as u64;
                    if let Some(entry) = self.channels.get_mut(&cluster) {
                        entry.replace(at, view);
                    }
                }
            }
        }
        for entry in self.channels.values_mut() {
            entry.channel.advance(at);
        }
        self.heads.pass(at);
        self.head = to;
    }

    fn last_write(&self, cluster: ClusterId) -> Option<Write> {
        let session = self.head.state.clusters.get(&cluster)?.session.as_ref()?;
        Some((session.id, session.sequence))
    }
}

impl Entry {
    /// The view at the head, which is what it is since then.
    fn compute(head: &Machine, encodings: &mut Encodings, cluster: ClusterId, since: Revision) -> Self {
        let mut channel = Channel::new(since);
        for (key, item) in &Computation::new(&head.state).view(cluster).items {
            channel.put(since, key, Some(encodings.of(item)));
        }
        channel.advance(head.revision());
        Entry { channel, watchers: 0, idle: None, changed: watch::Sender::new(()) }
    }

    /// The whole view is this now.
    fn replace(&mut self, at: Revision, view: BTreeMap<ViewKey, Arc<Encoded>>) {
        let gone: Vec<ViewKey> = self.channel.keys().filter(|key| !view.contains_key(key)).cloned().collect();
        let mut news = false;
        for key in gone {
            news |= self.channel.put(at, &key, None);
        }
        for (key, item) in view {
            news |= self.channel.put(at, &key, Some(item));
        }
        if news {
            self.changed.send_replace(());
        }
    }
}

/// One who watches a cluster's view.
#[derive(Debug)]
pub struct Watcher {
    publisher: Publisher,
    cluster: ClusterId,
    changed: watch::Receiver<()>,
    cursor: Option<Cursor>,
    /// The last write of its own cluster that what it was told covers.
    covered: Option<Write>,
}

/// A write of a cluster's catalog.
type Write = (SessionId, u64);

/// Whether who takes this message in is as far as the revision.
fn reaches(kind: &Kind, revision: Revision) -> bool {
    let told = match kind {
        Kind::Delta(delta) if !delta.more => &delta.revision,
        Kind::Synced(synced) => &synced.revision,
        _ => return false,
    };
    *told == Some(revision.to_wire())
}

impl Watcher {
    /// Goes on after a revision.
    ///
    /// # Errors
    /// When this server can not serve from there; or the cluster was removed.
    pub fn resume(&mut self, after: Revision) -> Result<Result<(), ResumeError>, NotMember> {
        let inner = self.publisher.lock();
        let entry = inner.channels.get(&self.cluster).ok_or(NotMember)?;
        let cursor = Cursor::resume(&entry.channel, after);
        let cursor = cursor.and_then(|cursor| match inner.heads.has(after) {
            true => Ok(cursor),
            false => Err(ResumeError::Between { asked: after }),
        });
        Ok(cursor.map(|cursor| self.cursor = Some(cursor)))
    }

    /// Begins anew, without what the watcher proves to hold.
    ///
    /// # Errors
    /// When the cluster was removed.
    pub fn restart(&mut self, held: BTreeMap<ViewKey, Digest>) -> Result<(), NotMember> {
        let inner = self.publisher.lock();
        let entry = inner.channels.get(&self.cluster).ok_or(NotMember)?;
        self.cursor = Some(Cursor::full(&entry.channel, held));
        Ok(())
    }

    /// The next message, or `None` when there is nothing to send now (or nothing was asked for yet).
    ///
    /// # Errors
    /// When the cluster was removed, or the watcher must begin anew.
    pub fn pull(&mut self) -> Result<Option<Kind>, PullError> {
        self.next(None)
    }

    /// The same, and an idle watcher is told how far it is, if there is such news.
    ///
    /// # Errors
    /// As [`Watcher::pull`].
    pub fn progress(&mut self, of: News) -> Result<Option<Kind>, PullError> {
        self.next(Some(of))
    }

    fn next(&mut self, idle: Option<News>) -> Result<Option<Kind>, PullError> {
        self.changed.mark_unchanged();
        let inner = self.publisher.lock();
        let entry = inner.channels.get(&self.cluster).ok_or(NotMember)?;
        let Some(cursor) = &mut self.cursor else { return Ok(None) };
        let wrote = inner.last_write(self.cluster);
        let next = cursor.next(&entry.channel)?.or_else(|| {
            let due = idle.is_some_and(|of| of == News::Any || self.covered != wrote);
            due.then(|| cursor.progress()).flatten()
        });
        if next.as_ref().is_some_and(|kind| reaches(kind, inner.head.revision())) {
            self.covered = wrote;
        }
        Ok(next)
    }

    /// Waits for a change of the view.
    ///
    /// # Errors
    /// When the cluster was removed.
    pub async fn changed(&mut self) -> Result<(), NotMember> {
        self.changed.changed().await.map_err(|_| NotMember)
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        if let Some(entry) = self.publisher.lock().channels.get_mut(&self.cluster) {
            entry.watchers = entry.watchers.saturating_sub(1);
            if entry.watchers == 0 {
                entry.idle = Some(Instant::now());
            }
        }
    }
}

#[cfg(test)]
mod tests;
