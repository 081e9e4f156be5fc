//! Publishes views to the clusters connected to this server. Views are computed item by item from applied states, and stored
//! once for all watchers.
//!
//! Each cluster's view is stored in a channel. Invariant: a channel is always complete up to the publisher's head (its
//! latest published revision), and knows the view at each published head but not between two. A watcher is only a position
//! in its channel, so a slow one pins no memory and blocks no one. Views of unconnected clusters are not computed, but their
//! last change is tracked, so that an agent from another server can resume. A channel without watchers is kept for a minute.
//!
//! View computation can be slow. It runs on blocking threads, apart from raft messages and streams, and holds no lock that
//! they need.

mod channel;

pub use channel::{
    EncodedViewItem, EncodingBatch, EncodingInterner, ResumeError, ViewChannel, ViewCursor, ViewItemDigest,
};

use crate::metrics::PublisherCounts;
use crate::replication::state_machine::FederationMachine;
use sealane_core::compute::{ViewComputation, incremental};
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
const IDLE_CHANNEL_TTL: Duration = Duration::from_secs(60);
/// How many published revisions are kept for resuming: at least half a minute's worth on a busy store. An idle agent gets a
/// newer revision every ten seconds.
const MAX_RESUMABLE_REVISIONS: usize = 16 * 1024;

/// The cluster is not a member (any more), as far as this server knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the cluster is not a member of this federation")]
pub struct NotMemberError;

/// The reason why a view subscription ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PullError {
    /// The watcher's cluster is not a member.
    #[error(transparent)]
    NotMember(#[from] NotMemberError),
    /// The watcher fell too far behind and must resync.
    #[error("the client read its stream too slowly: {0}")]
    Lagged(#[from] ResumeError),
}

/// Publishes views. Clones share it.
#[derive(Debug, Clone)]
pub struct ViewPublisher(Arc<PublisherShared>);

#[derive(Debug)]
struct PublisherShared {
    /// Serializes the blocking view computations. The lock is async so that waiters hold no thread, because hundreds may
    /// arrive at once.
    compute_permit: Arc<tokio::sync::Mutex<()>>,
    /// The interned encodings of view items. Locked during a view computation, so that view updates run one at a time and no
    /// cluster's view is first computed in the middle of one. Lock it before `inner`.
    encodings: Mutex<EncodingInterner>,
    /// The published state. Locked only briefly, never during a view computation.
    inner: Mutex<PublisherState>,
}

/// Which writes trigger a progress message to an idle watcher.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProgressTrigger {
    /// Only catalog writes by the watcher's own cluster trigger a progress message. Its agent waits for a view revision that
    /// includes them.
    Own,
    /// Any write to the replicated state triggers a progress message.
    Any,
}

#[derive(Debug)]
struct PublisherState {
    head: FederationMachine,
    channels: BTreeMap<ClusterId, WatchedView>,
    recomputed: u64,
    view_revisions: ViewChangeRevisions,
    heads: PublishedRevisions,
}

/// The latest revisions at which this server published views. A watcher can resume only from one of these: one publish can
/// skip several revisions, and a view may have changed and changed back within them.
#[derive(Debug)]
struct PublishedRevisions(VecDeque<Revision>);

impl PublishedRevisions {
    fn push(&mut self, head: Revision) {
        if self.0.len() == MAX_RESUMABLE_REVISIONS {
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
struct ViewChangeRevisions {
    touched: BTreeMap<ClusterId, Revision>,
    /// For clusters without an entry in `touched`: the revision at which their view is assumed to have last changed.
    rest: Revision,
}

impl ViewChangeRevisions {
    fn new(at: Revision) -> Self {
        ViewChangeRevisions { touched: BTreeMap::new(), rest: at }
    }

    fn touch(&mut self, to: &FederationMachine, clusters: BTreeSet<ClusterId>) {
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
struct WatchedView {
    channel: ViewChannel,
    watchers: usize,
    /// Since when this cluster's view has had no watchers.
    idle: Option<Instant>,
    changed: watch::Sender<()>,
}

impl ViewPublisher {
    /// Creates a publisher that starts at the state `head`.
    #[must_use]
    pub fn new(head: FederationMachine) -> Self {
        let (view_revisions, heads) =
            (ViewChangeRevisions::new(head.revision()), PublishedRevisions([head.revision()].into()));
        let inner = PublisherState { head, channels: BTreeMap::new(), recomputed: 0, view_revisions, heads };
        let (compute_permit, encodings) = (Arc::default(), Mutex::default());
        ViewPublisher(Arc::new(PublisherShared { compute_permit, encodings, inner: Mutex::new(inner) }))
    }

    /// Ignores poisoning: nothing panics while holding this lock.
    fn lock(&self) -> MutexGuard<'_, PublisherState> {
        self.0.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ignores lock poisoning: a panic under this lock is a bug in `compute`, and the next view update recomputes
    /// everything.
    fn lock_encodings(&self) -> MutexGuard<'_, EncodingInterner> {
        self.0.encodings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Updates the watched views to a newer replicated state. CPU-heavy, so do not call it on an async thread.
    pub fn advance(&self, to: FederationMachine) {
        let mut encodings = self.lock_encodings();
        let (head, watched) = {
            let mut inner = self.lock();
            if to.revision() <= inner.head.revision() {
                return;
            }
            inner.drop_idle_channels(&to);
            (inner.head.clone(), inner.channels.keys().copied().collect::<BTreeSet<_>>())
        };
        let update = ViewUpdate::compute(&head, &to, &watched, &mut encodings);
        self.lock().apply_update(to, update);
    }

    /// Publishes the state that `latest` returns, on a blocking thread.
    ///
    /// `latest` is called after the wait for the permit. The journal may no longer tell an older state's changes from later
    /// ones, and then every view is computed in full.
    pub async fn advance_async(&self, latest: impl Fn() -> FederationMachine + Send + 'static) {
        if latest().revision() <= self.head() {
            return;
        }
        if let Err(error) = self.run_blocking(move |publisher| publisher.advance(latest())).await {
            tracing::error!(%error, "cannot compute the views of a new state: this is a bug in Sealane, please report it");
        }
    }

    /// Runs a computation on a blocking thread, one at a time.
    async fn run_blocking<T: Send + 'static>(
        &self,
        act: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        let turn = self.0.compute_permit.clone().lock_owned().await;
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
    pub fn unchanged_since(&self, cluster: ClusterId) -> Revision {
        self.lock().view_revisions.of(cluster)
    }

    /// The number of watchers and of view items computed for them.
    #[must_use]
    pub fn counts(&self) -> PublisherCounts {
        let inner = self.lock();
        let watchers = inner.channels.values().map(|entry| entry.watchers).sum();
        PublisherCounts { watchers, recomputed: inner.recomputed }
    }

    /// Starts watching a cluster's view, and computes it if there is no channel yet. Do not call it on an async thread.
    ///
    /// # Errors
    /// Fails if the cluster is not a member.
    pub fn watch(&self, cluster: ClusterId) -> Result<ViewSubscription, NotMemberError> {
        if let Some(watcher) = self.join(cluster) {
            return Ok(watcher);
        }
        let mut encodings = self.lock_encodings();
        let begun = {
            let inner = self.lock();
            if !inner.head.state.clusters.contains_key(&cluster) {
                return Err(NotMemberError);
            }
            let begun = inner.channels.contains_key(&cluster);
            (!begun).then(|| (inner.head.clone(), inner.view_revisions.of(cluster)))
        };
        if let Some((head, since)) = begun {
            let entry = WatchedView::compute(&head, &mut encodings, cluster, since);
            self.lock().channels.insert(cluster, entry);
        }
        self.join(cluster).ok_or(NotMemberError)
    }

    /// Publishes the state that `latest` returns, and runs `watch`, on a blocking thread. So the watched views keep advancing
    /// while hundreds of agents connect.
    ///
    /// # Errors
    /// Fails if the computation panicked.
    pub async fn watch_async(
        &self,
        cluster: ClusterId,
        latest: impl Fn() -> FederationMachine + Send + 'static,
    ) -> Result<Result<ViewSubscription, NotMemberError>, JoinError> {
        let watching = self.run_blocking(move |publisher| {
            publisher.advance(latest());
            publisher.watch(cluster)
        });
        watching.await
    }

    /// Adds a watcher to a cluster's view if that view is already computed.
    fn join(&self, cluster: ClusterId) -> Option<ViewSubscription> {
        let mut inner = self.lock();
        let entry = inner.channels.get_mut(&cluster)?;
        entry.watchers += 1;
        entry.idle = None;
        let changed = entry.changed.subscribe();
        Some(ViewSubscription { publisher: self.clone(), cluster, changed, cursor: None, covered: None })
    }

    /// Publishes each state that the replica applies, until the replica stops or `stop` is cancelled.
    pub async fn follow(self, replica: Replica<FederationMachine>, stop: CancellationToken) {
        let mut applied = replica.applied();
        loop {
            self.advance_async(latest_state(&replica)).await;
            tokio::select! {
                () = stop.cancelled() => return,
                moved = applied.changed() => if moved.is_err() { return },
            }
        }
    }
}

/// A function that returns the replica's state at the time of the call.
pub(crate) fn latest_state(
    replica: &Replica<FederationMachine>,
) -> impl Fn() -> FederationMachine + Send + use<> {
    let replica = replica.clone();
    move || replica.state().1.clone()
}

/// The changes to apply to the watched clusters' views to bring them up to a newer replicated state.
enum ViewUpdate {
    /// An incremental update: only the listed view items may have changed.
    Items {
        /// The clusters whose view may have changed, whether or not they have a watcher.
        touched: BTreeSet<ClusterId>,
        items: Vec<(ClusterId, ViewKey, Option<Arc<EncodedViewItem>>)>,
    },
    /// Whole recomputed views to diff against the stored ones, because the intermediate changes are unknown.
    Views(Vec<(ClusterId, BTreeMap<ViewKey, Arc<EncodedViewItem>>)>),
}

impl ViewUpdate {
    fn compute(
        from: &FederationMachine,
        to: &FederationMachine,
        watched: &BTreeSet<ClusterId>,
        encodings: &mut EncodingInterner,
    ) -> Self {
        let (computation, mut round) = (ViewComputation::new(&to.state), EncodingBatch::new(encodings));
        match to.changes_since(from) {
            Some(events) if events.is_empty() => {
                ViewUpdate::Items { touched: BTreeSet::new(), items: Vec::new() }
            }
            Some(events) if !watched.is_empty() => {
                let affected = incremental::affected(&from.state, &to.state, &events);
                let touched = affected.iter().map(|(cluster, _)| *cluster).collect();
                let items = affected.into_iter().filter(|(cluster, _)| watched.contains(cluster));
                let items = items.map(|(cluster, key)| {
                    let item = computation.item(cluster, &key).map(|item| round.of(&key, item));
                    (cluster, key, item)
                });
                ViewUpdate::Items { touched, items: items.collect() }
            }
            // Recompute the watched views in full if the change journal has a gap, because the changes are then unknown.
            // Also take this path if no view is watched, because it skips the incremental analysis.
            _ => {
                let views = watched.iter().map(|cluster| {
                    let items = computation.view(*cluster).items.into_iter();
                    let items = items.map(|(key, item)| {
                        let item = round.of(&key, item);
                        (key, item)
                    });
                    (*cluster, items.collect::<BTreeMap<_, _>>())
                });
                ViewUpdate::Views(views.collect())
            }
        }
    }
}

impl PublisherState {
    /// Drops the stored views of removed clusters, and those that have had no watchers for too long.
    fn drop_idle_channels(&mut self, to: &FederationMachine) {
        let now = Instant::now();
        let has_same_members = to.state.by_name.ptr_eq(&self.head.state.by_name);
        self.channels.retain(|cluster, entry| {
            (has_same_members || to.state.clusters.contains_key(cluster))
                && entry.idle.is_none_or(|since| now.saturating_duration_since(since) <= IDLE_CHANNEL_TTL)
        });
    }

    fn apply_update(&mut self, to: FederationMachine, update: ViewUpdate) {
        let at = to.revision();
        match update {
            ViewUpdate::Items { touched, items } => {
                self.view_revisions.touch(&to, touched);
                self.recomputed += items.len() as u64;
                for (cluster, key, item) in items {
                    if let Some(entry) = self.channels.get_mut(&cluster)
                        && entry.channel.put(at, &key, item)
                    {
                        entry.changed.send_replace(());
                    }
                }
            }
            ViewUpdate::Views(views) => {
                self.view_revisions = ViewChangeRevisions::new(at);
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
        self.heads.push(at);
        self.head = to;
    }

    fn last_write(&self, cluster: ClusterId) -> Option<CatalogWriteId> {
        let session = self.head.state.clusters.get(&cluster)?.session.as_ref()?;
        Some((session.id, session.sequence))
    }
}

impl WatchedView {
    /// Computes a cluster's view from the latest published state. The view has been unchanged since revision `since`.
    fn compute(
        head: &FederationMachine,
        encodings: &mut EncodingInterner,
        cluster: ClusterId,
        since: Revision,
    ) -> Self {
        let mut channel = ViewChannel::new(since);
        for (key, item) in &ViewComputation::new(&head.state).view(cluster).items {
            channel.put(since, key, Some(encodings.of(item)));
        }
        channel.advance(head.revision());
        WatchedView { channel, watchers: 0, idle: None, changed: watch::Sender::new(()) }
    }

    /// Replaces the whole view, and notifies watchers if anything changed.
    fn replace(&mut self, at: Revision, view: BTreeMap<ViewKey, Arc<EncodedViewItem>>) {
        let gone: Vec<ViewKey> = self.channel.keys().filter(|key| !view.contains_key(key)).cloned().collect();
        let mut changed = false;
        for key in gone {
            changed |= self.channel.put(at, &key, None);
        }
        for (key, item) in view {
            changed |= self.channel.put(at, &key, Some(item));
        }
        if changed {
            self.changed.send_replace(());
        }
    }
}

/// One subscription to a cluster's view.
#[derive(Debug)]
pub struct ViewSubscription {
    publisher: ViewPublisher,
    cluster: ClusterId,
    changed: watch::Receiver<()>,
    cursor: Option<ViewCursor>,
    /// The latest catalog write by the watcher's own cluster that is reflected in the view sent so far.
    covered: Option<CatalogWriteId>,
}

/// Identifies a catalog write by session and sequence number.
type CatalogWriteId = (SessionId, u64);

/// Whether this message brings the watcher up to `revision`.
fn reaches(kind: &Kind, revision: Revision) -> bool {
    let sent = match kind {
        Kind::Delta(delta) if !delta.more => &delta.revision,
        Kind::Synced(synced) => &synced.revision,
        _ => return false,
    };
    *sent == Some(revision.to_wire())
}

impl ViewSubscription {
    /// Resumes after a revision.
    ///
    /// # Errors
    /// Fails if the cluster was removed. The inner error means that this server cannot resume from that revision.
    pub fn resume(&mut self, after: Revision) -> Result<Result<(), ResumeError>, NotMemberError> {
        let inner = self.publisher.lock();
        let entry = inner.channels.get(&self.cluster).ok_or(NotMemberError)?;
        let cursor = ViewCursor::resume(&entry.channel, after);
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
    pub fn restart(&mut self, digests: BTreeMap<ViewKey, ViewItemDigest>) -> Result<(), NotMemberError> {
        let inner = self.publisher.lock();
        let entry = inner.channels.get(&self.cluster).ok_or(NotMemberError)?;
        self.cursor = Some(ViewCursor::full(&entry.channel, digests));
        Ok(())
    }

    /// The next message, or `None` when there is nothing to send now (or nothing was asked for yet).
    ///
    /// # Errors
    /// Fails if the cluster was removed, or the watcher must resync.
    pub fn pull(&mut self) -> Result<Option<Kind>, PullError> {
        self.next(None)
    }

    /// Like `pull`, but an idle watcher gets a progress message if there was a write of the kind that `of` selects.
    ///
    /// # Errors
    /// Fails in the same cases as [`ViewSubscription::pull`].
    pub fn progress(&mut self, of: ProgressTrigger) -> Result<Option<Kind>, PullError> {
        self.next(Some(of))
    }

    fn next(&mut self, idle: Option<ProgressTrigger>) -> Result<Option<Kind>, PullError> {
        self.changed.mark_unchanged();
        let inner = self.publisher.lock();
        let entry = inner.channels.get(&self.cluster).ok_or(NotMemberError)?;
        let Some(cursor) = &mut self.cursor else { return Ok(None) };
        let wrote = inner.last_write(self.cluster);
        let next = cursor.next(&entry.channel)?.or_else(|| {
            let due = idle.is_some_and(|of| of == ProgressTrigger::Any || self.covered != wrote);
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
    pub async fn changed(&mut self) -> Result<(), NotMemberError> {
        self.changed.changed().await.map_err(|_| NotMemberError)
    }
}

impl Drop for ViewSubscription {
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
