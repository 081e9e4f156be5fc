//! Publishes views to the clusters connected to this server. Views are computed item by item from applied states, and stored
//! once for all watchers.
//!
//! Invariant: a channel is always complete up to the publisher's head, and knows the view at each published head but not
//! between two. A watcher is only a position in its channel, so a slow one pins no memory and blocks no one. Views of
//! unconnected clusters are not computed, but their last change is tracked, so that an agent from another server can resume.
//! A channel without watchers is kept for a minute.
//!
//! View computation can be slow. It runs on blocking threads, apart from raft messages and streams, and holds no lock that
//! they need.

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

/// How long a cluster's view channel is kept after its last watcher disconnects.
const LINGER: Duration = Duration::from_secs(60);
/// How many published revisions are kept for resuming: at least half a minute's worth on a busy store. An idle agent gets a
/// newer revision every ten seconds.
const HEADS: usize = 16 * 1024;

/// The cluster is not a member (any more), as far as this server knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the cluster is not a member of this federation")]
pub struct NotMember;

/// The reason why a view subscription ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PullError {
    /// The watcher's cluster is not a member.
    #[error(transparent)]
    NotMember(#[from] NotMember),
    /// The watcher fell too far behind and must resync.
    #[error("the client read its stream too slowly: {0}")]
    Outrun(#[from] ResumeError),
}

/// Publishes views. Clones share it.
#[derive(Debug, Clone)]
pub struct Publisher(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// Serializes blocking computations. Waiters hold no thread, because hundreds may arrive at once.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// Held during a computation, so that advances are serial and no channel starts in the middle of one. Lock it before
    /// `inner`.
    encodings: Mutex<Encodings>,
    /// Held only briefly.
    inner: Mutex<Inner>,
}

/// Which writes trigger a progress message to an idle watcher.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum News {
    /// Writes of the watcher's own cluster, whose agent waits for a view that covers them.
    Own,
    /// Any write.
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

/// The latest revisions at which this server published. A round can skip several revisions, and a view may change and change
/// back within them. So a watcher cannot resume from a skipped revision.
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

/// The revision at which each cluster's view last changed.
#[derive(Debug)]
struct Ages {
    touched: BTreeMap<ClusterId, Revision>,
    /// The revision assumed for all other clusters.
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
    /// Since when the channel has had no watchers.
    idle: Option<Instant>,
    changed: watch::Sender<()>,
}

impl Publisher {
    /// Creates a publisher at a state.
    #[must_use]
    pub fn new(head: Machine) -> Self {
        let (ages, heads) = (Ages::new(head.revision()), Heads([head.revision()].into()));
        let inner = Inner { head, channels: BTreeMap::new(), recomputed: 0, ages, heads };
        let (turn, encodings) = (Arc::default(), Mutex::default());
        Publisher(Arc::new(Shared { turn, encodings, inner: Mutex::new(inner) }))
    }

    /// Ignores poisoning: nothing panics while holding this lock.
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ignores poisoning: a panic under this lock is a bug in `compute`, and the next advance recomputes everything.
    fn computing(&self) -> MutexGuard<'_, Encodings> {
        self.0.encodings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Advances to a newer state. CPU-heavy, so do not call it on an async thread.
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

    /// Runs `advance` on a blocking thread.
    pub async fn move_on(&self, to: Machine) {
        if to.revision() <= self.head() {
            return;
        }
        if let Err(error) = self.aside(move |publisher| publisher.advance(to)).await {
            tracing::error!(%error, "cannot compute the views of a new state: this is a bug in Sealane, please report it");
        }
    }

    /// Runs a computation on a blocking thread, one at a time.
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

    /// The latest published revision.
    #[must_use]
    pub fn head(&self) -> Revision {
        self.lock().head.revision()
    }

    /// A revision since which a cluster's view has not changed. The last real change may be older.
    #[must_use]
    pub fn settled(&self, cluster: ClusterId) -> Revision {
        self.lock().ages.of(cluster)
    }

    /// The number of watchers and of view items computed for them.
    #[must_use]
    pub fn counts(&self) -> Counts {
        let inner = self.lock();
        let watchers = inner.channels.values().map(|entry| entry.watchers).sum();
        Counts { watchers, recomputed: inner.recomputed }
    }

    /// Starts watching a cluster's view, and computes it if there is no channel yet. Do not call it on an async thread.
    ///
    /// # Errors
    /// Fails if the cluster is not a member.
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

    /// Runs `watch` on a blocking thread.
    ///
    /// # Errors
    /// Fails if the computation panicked.
    pub async fn begin(&self, cluster: ClusterId) -> Result<Result<Watcher, NotMember>, JoinError> {
        match self.join(cluster) {
            Some(watcher) => Ok(Ok(watcher)),
            None => self.aside(move |publisher| publisher.watch(cluster)).await,
        }
    }

    /// Adds a watcher to an existing channel.
    fn join(&self, cluster: ClusterId) -> Option<Watcher> {
        let mut inner = self.lock();
        let entry = inner.channels.get_mut(&cluster)?;
        entry.watchers += 1;
        entry.idle = None;
        let changed = entry.changed.subscribe();
        Some(Watcher { publisher: self.clone(), cluster, changed, cursor: None, covered: None })
    }

    /// Publishes each state that the replica applies, until the replica stops or `stop` is cancelled.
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

/// The changes to the watched views for a newer state.
enum Update {
    /// Only these items may have changed.
    Items {
        /// The clusters with a possibly changed item, watched or not.
        touched: BTreeSet<ClusterId>,
        items: Vec<(ClusterId, ViewKey, Option<Arc<Encoded>>)>,
    },
    /// Whole views to diff against the channels, because the intermediate changes are unknown.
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
            // Without watchers, skip the incremental analysis. After a journal gap, the changes are unknown.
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
    /// Drops the channels of removed members, and those without watchers for too long.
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
    /// Computes a cluster's view at the head. The view has been unchanged since `since`.
    fn compute(head: &Machine, encodings: &mut Encodings, cluster: ClusterId, since: Revision) -> Self {
        let mut channel = Channel::new(since);
        for (key, item) in &Computation::new(&head.state).view(cluster).items {
            channel.put(since, key, Some(encodings.of(item)));
        }
        channel.advance(head.revision());
        Entry { channel, watchers: 0, idle: None, changed: watch::Sender::new(()) }
    }

    /// Replaces the whole view, and notifies watchers if anything changed.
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

/// One subscription to a cluster's view.
#[derive(Debug)]
pub struct Watcher {
    publisher: Publisher,
    cluster: ClusterId,
    changed: watch::Receiver<()>,
    cursor: Option<Cursor>,
    /// The cluster's last own write that the sent view covers.
    covered: Option<Write>,
}

/// Identifies a catalog write by session and sequence number.
type Write = (SessionId, u64);

/// Whether this message brings the watcher up to `revision`.
fn reaches(kind: &Kind, revision: Revision) -> bool {
    let told = match kind {
        Kind::Delta(delta) if !delta.more => &delta.revision,
        Kind::Synced(synced) => &synced.revision,
        _ => return false,
    };
    *told == Some(revision.to_wire())
}

impl Watcher {
    /// Resumes after a revision.
    ///
    /// # Errors
    /// Fails if the cluster was removed. The inner error means that this server cannot resume from that revision.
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

    /// Starts a full resync, skipping the items whose digests the watcher already holds.
    ///
    /// # Errors
    /// Fails if the cluster was removed.
    pub fn restart(&mut self, held: BTreeMap<ViewKey, Digest>) -> Result<(), NotMember> {
        let inner = self.publisher.lock();
        let entry = inner.channels.get(&self.cluster).ok_or(NotMember)?;
        self.cursor = Some(Cursor::full(&entry.channel, held));
        Ok(())
    }

    /// The next message, or `None` when there is nothing to send now (or nothing was asked for yet).
    ///
    /// # Errors
    /// Fails if the cluster was removed, or the watcher must resync.
    pub fn pull(&mut self) -> Result<Option<Kind>, PullError> {
        self.next(None)
    }

    /// Like `pull`, but an idle watcher gets a progress message if `of` triggers one.
    ///
    /// # Errors
    /// As [`ViewSubscription::pull`].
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
    /// Fails if the cluster was removed.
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
