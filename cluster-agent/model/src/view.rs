//! The agent's cached view: the imports, export statuses and peer clusters that the servers computed for this cluster. It is
//! received as deltas, applied atomically, and saved to disk.
//!
//! Invariant: the revision never goes backwards and the federation never changes. A message that violates this is rejected,
//! and the last view stays. A deletion takes effect with its delta, or at the `synced` of a resync; until then nothing is
//! removed. A peer's trust bundle never rolls back, even after the servers were restored.

mod journal;
mod snapshot;

pub use journal::ViewChangeLog;
pub use snapshot::{ViewFileError, ViewSnapshotFile, advance_revision, load, save};

use imbl::OrdMap;
use prost::Message;
use sealane_core::identity::FederationId;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::time::{Millis, Revision};
use sealane_core::view::{ExportStatus, Import, Peer, ViewItem, ViewKey};
use sealane_proto::convert::field;
use sealane_proto::federation::v1 as wire;
use sealane_proto::federation::v1::watch_reply::Kind;
use sealane_proto::{InvalidMessage, Wire, hello};
use sealane_trust::clock;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The maximum number of items in one view.
const MAX_ITEMS: usize = 1_000_000;
/// The size limit of the item digests in a resync request, below the servers' 4 MiB message limit. A view with more digests
/// is resent in full.
const MAX_DIGEST_BYTES: usize = 3 * 1024 * 1024;
/// How far in the future a trust bundle's sequence number, which is its creation time, may be. A larger number came from a
/// wrong clock, and the servers let a bundle with a lower one replace it.
const MAX_SEQUENCE_SKEW_MS: u64 = 86_400_000;

/// Where the agent's cached view came from: the disk, a server, or nowhere yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ViewOrigin {
    /// There is no view yet.
    Nothing,
    /// The view was loaded from disk: no server has answered since this process started.
    Disk,
    /// The view came from a server.
    Store,
}

/// A view at one revision. Cheap to clone.
#[derive(Debug, Clone, PartialEq)]
pub struct CachedView {
    /// Where the view came from: the disk, a server, or nowhere yet.
    pub origin: ViewOrigin,
    /// The view's revision.
    pub revision: Revision,
    /// The last known revision at which the view's content changed. It is the same on all replicas with the same view.
    pub changed: Revision,
    /// The view's scope: opaque bytes from the server, which the agent sends back in its resume token to continue the view
    /// stream.
    pub scope: Vec<u8>,
    /// The view's items, by key.
    pub items: OrdMap<ViewKey, ViewItem>,
    /// The latest membership checkpoint: a signed record of the federation's members. Servers that were restored from a
    /// backup learn from it what was revoked after that backup.
    pub checkpoint: Option<Arc<wire::SignedCheckpoint>>,
}

impl CachedView {
    /// An empty view, used until the agent has loaded or received its first view (imports and peer clusters).
    #[must_use]
    pub fn empty() -> Self {
        let (revision, changed) = (Revision::default(), Revision::default());
        CachedView {
            origin: ViewOrigin::Nothing,
            revision,
            changed,
            scope: Vec::new(),
            items: OrdMap::new(),
            checkpoint: None,
        }
    }

    /// The view of a cluster that was removed from the federation at this revision. It is empty and has no scope (a part of
    /// the resume token), so no view stream resumes from it.
    #[must_use]
    pub fn after_removal(revision: Revision) -> Self {
        CachedView { origin: ViewOrigin::Store, revision, changed: revision, ..CachedView::empty() }
    }

    /// Whether the federation removed this cluster.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.origin != ViewOrigin::Nothing && self.scope.is_empty() && self.items.is_empty()
    }

    /// Iterates over the imports in the view.
    pub fn imports(&self) -> impl Iterator<Item = &Arc<Import>> {
        self.items.values().filter_map(|item| match item {
            ViewItem::Import(import) => Some(import),
            _ => None,
        })
    }

    /// Iterates over the peer clusters in the view, in reverse order. They sort last among the view's items, so this does
    /// not scan the imports.
    pub fn peers(&self) -> impl Iterator<Item = &Arc<Peer>> {
        self.items.values().rev().map_while(|item| match item {
            ViewItem::Peer(peer) => Some(peer),
            _ => None,
        })
    }

    /// Looks up an import by service.
    #[must_use]
    pub fn import(&self, service: &ServiceKey) -> Option<&Arc<Import>> {
        match self.items.get(&ViewKey::Import(service.clone())) {
            Some(ViewItem::Import(import)) => Some(import),
            _ => None,
        }
    }

    /// Looks up a peer cluster by name.
    #[must_use]
    pub fn peer(&self, cluster: &ClusterName) -> Option<&Arc<Peer>> {
        match self.items.get(&ViewKey::Peer(cluster.clone())) {
            Some(ViewItem::Peer(peer)) => Some(peer),
            _ => None,
        }
    }

    /// The status of one of this cluster's exports.
    #[must_use]
    pub fn export(&self, service: &ServiceKey) -> Option<&Arc<ExportStatus>> {
        match self.items.get(&ViewKey::Export(service.clone())) {
            Some(ViewItem::Export(status)) => Some(status),
            _ => None,
        }
    }
}

/// Why a message on the view stream from the server was rejected. The agent's last view stays in effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ViewError {
    /// The server belongs to another federation.
    #[error("the server belongs to federation {found}, but this cluster joined federation {pinned}")]
    WrongFederation {
        /// The server's federation.
        found: String,
        /// The federation that this cluster joined.
        pinned: FederationId,
    },
    /// The server sent another cluster's view.
    #[error("the server sent the view of another cluster, {0:?}")]
    WrongCluster(String),
    /// The server's revision is older than that of the agent's cached view.
    #[error("the server is behind: it is at revision {found}, and this agent has {held} already")]
    Backwards {
        /// The server's revision.
        found: Revision,
        /// The revision of the agent's cached view.
        held: Revision,
    },
    /// The server refused to send the whole view.
    #[error("unexpected message: a resync was refused")]
    ResyncRefused,
    /// The view exceeds the limit on items.
    #[error("unexpected message: the view has too many items")]
    TooManyItems,
    /// The server has not identified itself yet.
    #[error("unexpected message: the server sent data before its hello")]
    DataBeforeHello,
    /// A message failed validation.
    #[error(transparent)]
    Invalid(#[from] InvalidMessage),
    /// The agent and the server have no protocol version in common.
    #[error(transparent)]
    Incompatible(#[from] hello::IncompatibleProtocol),
}

/// The action to take after a view stream message.
#[derive(Debug, Clone, PartialEq)]
pub enum ViewReceiverStep {
    /// Wait for more messages on the view stream.
    Wait,
    /// Publish the new view.
    Publish(Arc<CachedView>),
    /// Subscribe to the view stream again, with digests of the cached view's items, so that the server resends only the
    /// differences.
    Resubscribe(String),
    /// Send this report, with the stored checkpoint (a signed record of the federation's members), to a server that was
    /// restored from a backup.
    Report(wire::CheckpointReport),
}

/// The state machine that receives one view stream. Pure.
#[derive(Debug)]
pub struct ViewReceiver {
    federation: FederationId,
    cluster: ClusterName,
    cached_view: Arc<CachedView>,
    scope: Option<Vec<u8>>,
    /// Received changes to the view that are not applied yet, because the rest of the delta or resync has not arrived.
    upserts: BTreeMap<ViewKey, Option<ViewItem>>,
    resync: bool,
    /// Whether the server resends the whole view, because the agent sent no digests of its cached items.
    full_resync: bool,
    /// A received checkpoint (a signed record of the federation's members), to be stored with the next view.
    checkpoint: Option<Arc<wire::SignedCheckpoint>>,
    /// The start time of the view stream.
    started: Millis,
}

impl ViewReceiver {
    /// Starts a stream from the cached view.
    #[must_use]
    pub fn new(federation: FederationId, cluster: ClusterName, cached_view: Arc<CachedView>) -> Self {
        let resync = cached_view.origin == ViewOrigin::Nothing;
        let (upserts, started) = (BTreeMap::new(), clock::now());
        ViewReceiver {
            federation,
            cluster,
            cached_view,
            scope: None,
            upserts,
            resync,
            full_resync: false,
            checkpoint: None,
            started,
        }
    }

    /// Builds the `Subscribe` message that opens the view stream.
    #[must_use]
    pub fn subscribe(&self) -> wire::Subscribe {
        let resume = (!self.resync).then(|| wire::ResumeToken {
            federation: self.federation.0.to_vec(),
            revision: Some(self.cached_view.revision.to_wire()),
            scope: self.cached_view.scope.clone(),
        });
        wire::Subscribe { hello: Some(self.hello()), resume, held: Vec::new() }
    }

    fn hello(&self) -> wire::Hello {
        let mut hello = hello::hello(Some(self.federation));
        hello.features.push(hello::FEATURE_CHECKPOINTS.to_owned());
        let features = [
            hello::FEATURE_SUMMARIES,
            hello::FEATURE_SERVER_LIST,
            hello::FEATURE_ROUTES,
            hello::FEATURE_DRAINS,
        ];
        hello.features.extend(features.map(str::to_owned));
        hello
    }

    /// Builds the `Subscribe` message to send after the server refused to resume the stream. It has digests of the cached
    /// items, so that only differences are resent.
    #[must_use]
    pub fn resubscribe(&mut self) -> wire::Subscribe {
        self.resync = true;
        self.upserts.clear();
        let digest = |(key, item): (&ViewKey, &ViewItem)| wire::ItemDigest {
            key: Some(key.to_wire()),
            digest: sealane_proto::digest::view_item(item).to_vec(),
        };
        let hello = Some(self.hello());
        let held = self.cached_view.items.iter().map(digest).collect();
        let mut subscribe = wire::Subscribe { hello, resume: None, held };
        self.full_resync = subscribe.encoded_len() > MAX_DIGEST_BYTES;
        if self.full_resync {
            subscribe.held.clear();
        }
        subscribe
    }

    /// Processes a message.
    ///
    /// # Errors
    /// Fails if the message is rejected. The stream is then unusable, and the last view stays.
    pub fn on(&mut self, kind: Kind) -> Result<ViewReceiverStep, ViewError> {
        match kind {
            Kind::Subscribed(subscribed) => self.on_subscribed(subscribed),
            Kind::ResumeRefused(refused) if !self.resync => Ok(ViewReceiverStep::Resubscribe(refused.reason)),
            Kind::ResumeRefused(_) => Err(ViewError::ResyncRefused),
            Kind::Delta(delta) => self.on_delta(delta),
            Kind::Checkpoint(checkpoint) => {
                self.checkpoint = Some(Arc::new(checkpoint));
                Ok(ViewReceiverStep::Wait)
            }
            Kind::CheckpointRequest(_) => Ok(ViewReceiverStep::Report(self.checkpoint_report())),
            // Diagnostic queries and server list updates arrive on the view stream too, but do not change the view.
            Kind::Ask(_) | Kind::Servers(_) | Kind::ImporterCoverage(_) => Ok(ViewReceiverStep::Wait),
            Kind::Synced(synced) => {
                let revision: Revision = field::required(synced.revision, "synced.revision")?;
                self.check_revision(revision)?;
                self.resync = false;
                Ok(self.publish(revision))
            }
        }
    }

    /// Builds the report for a restored server: the stored checkpoint (a signed record of the federation's members), with as
    /// many of the peer clusters' trust bundles as fit into one message.
    fn checkpoint_report(&self) -> wire::CheckpointReport {
        let checkpoint = self.cached_view.checkpoint.as_deref().cloned();
        let mut bytes = checkpoint.as_ref().map_or(0, Message::encoded_len);
        let bundles = self.cached_view.peers().filter_map(|peer| Some(peer.bundle.as_deref()?.to_wire()));
        let bundles = bundles.take_while(|bundle| {
            bytes += bundle.encoded_len();
            bytes <= MAX_DIGEST_BYTES
        });
        wire::CheckpointReport { checkpoint, bundles: bundles.collect() }
    }

    /// Keeps a peer's cached bundle if the server sends an older one, which may hold a root that was revoked since.
    fn without_bundle_rollback(&self, item: ViewItem) -> ViewItem {
        let ViewItem::Peer(peer) = &item else { return item };
        let same = self.cached_view.peer(&peer.name).filter(|cached| {
            peer.is_partner() && (cached.id, &cached.trust_domain) == (peer.id, &peer.trust_domain)
        });
        let newer = same.and_then(|cached| cached.bundle.clone()).filter(|cached| {
            peer.bundle.as_ref().is_some_and(|sent| sent.sequence < cached.sequence)
                && cached.sequence <= self.started.0.saturating_add(MAX_SEQUENCE_SKEW_MS)
        });
        if newer.is_none() {
            return item;
        }
        tracing::warn!(cluster = %peer.name, "the server sent an outdated trust bundle: keeping the newer one");
        ViewItem::Peer(Arc::new(Peer { bundle: newer, ..Peer::clone(peer) }))
    }

    fn on_subscribed(&mut self, subscribed: wire::Subscribed) -> Result<ViewReceiverStep, ViewError> {
        let server_hello = subscribed.hello.unwrap_or_default();
        hello::negotiate(&hello::hello(None), &server_hello)?;
        match hello::federation(&server_hello)? {
            Some(id) if id == self.federation => {}
            other => {
                let found = other.map_or_else(|| "none".to_owned(), |id| id.to_string());
                return Err(ViewError::WrongFederation { found, pinned: self.federation });
            }
        }
        if subscribed.cluster != self.cluster.as_str() {
            return Err(ViewError::WrongCluster(subscribed.cluster));
        }
        self.scope = Some(subscribed.scope);
        Ok(ViewReceiverStep::Wait)
    }

    fn on_delta(&mut self, delta: wire::ViewDelta) -> Result<ViewReceiverStep, ViewError> {
        let revision: Revision = field::required(delta.revision, "delta.revision")?;
        self.check_revision(revision)?;
        for (at, item) in delta.upserts.into_iter().enumerate() {
            let item = ViewItem::decode(&item).map_err(|e| e.within(&format!("upserts[{at}]")))?;
            self.upserts.insert(key_of(&item), Some(item));
        }
        for (at, key) in delta.deletes.into_iter().enumerate() {
            self.upserts.insert(field::inner(key, &format!("deletes[{at}]"))?, None);
        }
        if self.upserts.len() > MAX_ITEMS {
            return Err(ViewError::TooManyItems);
        }
        if delta.more || self.resync {
            return Ok(ViewReceiverStep::Wait);
        }
        Ok(self.publish(revision))
    }

    fn check_revision(&self, found: Revision) -> Result<(), ViewError> {
        if self.scope.is_none() {
            return Err(ViewError::DataBeforeHello);
        }
        let held = self.cached_view.revision;
        if found < held { Err(ViewError::Backwards { found, held }) } else { Ok(()) }
    }

    fn publish(&mut self, revision: Revision) -> ViewReceiverStep {
        let mut next = CachedView::clone(&self.cached_view);
        next.origin = ViewOrigin::Store;
        next.revision = revision;
        if !self.upserts.is_empty() {
            next.changed = revision;
        }
        if std::mem::take(&mut self.full_resync) {
            next.items.clear();
        }
        next.checkpoint = self.checkpoint.take().or(next.checkpoint);
        next.scope = self.scope.clone().unwrap_or_default();
        for (key, item) in std::mem::take(&mut self.upserts) {
            match item {
                Some(item) => next.items.insert(key, self.without_bundle_rollback(item)),
                None => next.items.remove(&key),
            };
        }
        self.cached_view = Arc::new(next);
        ViewReceiverStep::Publish(self.cached_view.clone())
    }
}

fn key_of(item: &ViewItem) -> ViewKey {
    match item {
        ViewItem::Import(import) => ViewKey::Import(import.service.clone()),
        ViewItem::Export(export) => ViewKey::Export(export.service.clone()),
        ViewItem::Peer(peer) => ViewKey::Peer(peer.name.clone()),
    }
}

#[cfg(test)]
mod tests;
