//! The view that the agent holds: received as deltas, applied whole, kept on disk.
//!
//! Law: a revision never goes backwards and the federation never changes under us; whoever sends otherwise is
//! refused and the last view stands. A deletion takes effect by a delta, or at the `synced` of a resync; until then
//! everything stays. The trust bundle of a peer never goes back to an older one, also after the servers were restored.

mod journal;
mod snapshot;

pub use journal::Changes;
pub use snapshot::{HeldFile, ViewFileError, load, prolong, save};

use imbl::OrdMap;
use prost::Message;
use sealane_core::identity::FederationId;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::time::{Millis, Revision};
use sealane_core::view::{ExportStatus, Import, Peer, ViewItem, ViewKey};
use sealane_proto::convert::field;
use sealane_proto::federation::v1 as wire;
use sealane_proto::federation::v1::watch_reply::Kind;
use sealane_proto::{Invalid, Wire, hello};
use sealane_trust::clock;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most items that one view may have.
const MAX_ITEMS: usize = 1_000_000;
/// The most bytes of digests that a server is told: it takes no message above 4 MiB. Of a larger view everything is sent anew.
const MAX_HELD: usize = 3 * 1024 * 1024;
/// A bundle's sequence number is the time when it was made. One that is further ahead than this came from a wrong clock, and
/// the servers let a lower one replace it.
const MAX_SEQUENCE_SKEW_MS: u64 = 86_400_000;

/// Where a view came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Origin {
    /// There is none yet.
    Nothing,
    /// From disk: the store has not been heard since this process began.
    Disk,
    /// From the store.
    Store,
}

/// A view as of a revision. A clone is cheap.
#[derive(Debug, Clone, PartialEq)]
pub struct Held {
    /// Where it came from.
    pub origin: Origin,
    /// The revision that it is of.
    pub revision: Revision,
    /// The revision at which it last changed, as far as is known: the same for all replicas that hold the same.
    pub changed: Revision,
    /// What the store said that the view covers; part of a resume token.
    pub scope: Vec<u8>,
    /// The items.
    pub items: OrdMap<ViewKey, ViewItem>,
    /// The latest membership checkpoint. Restored servers learn from it what was revoked after their backup.
    pub checkpoint: Option<Arc<wire::SignedCheckpoint>>,
}

impl Held {
    /// No view yet.
    #[must_use]
    pub fn nothing() -> Self {
        let (revision, changed) = (Revision::default(), Revision::default());
        Held {
            origin: Origin::Nothing,
            revision,
            changed,
            scope: Vec::new(),
            items: OrdMap::new(),
            checkpoint: None,
        }
    }

    /// The view of a cluster that the federation said goodbye to at this revision: it has nothing, and without a scope no
    /// stream is resumed from it.
    #[must_use]
    pub fn over(revision: Revision) -> Self {
        Held { origin: Origin::Store, revision, changed: revision, ..Held::nothing() }
    }

    /// Whether the federation said goodbye.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.origin != Origin::Nothing && self.scope.is_empty() && self.items.is_empty()
    }

    /// The imports.
    pub fn imports(&self) -> impl Iterator<Item = &Arc<Import>> {
        self.items.values().filter_map(|item| match item {
            ViewItem::Import(import) => Some(import),
            _ => None,
        })
    }

    /// The peers, the last one first. They are the last items of a view: this costs nothing where there are many imports.
    pub fn peers(&self) -> impl Iterator<Item = &Arc<Peer>> {
        self.items.values().rev().map_while(|item| match item {
            ViewItem::Peer(peer) => Some(peer),
            _ => None,
        })
    }

    /// An import.
    #[must_use]
    pub fn import(&self, service: &ServiceKey) -> Option<&Arc<Import>> {
        match self.items.get(&ViewKey::Import(service.clone())) {
            Some(ViewItem::Import(import)) => Some(import),
            _ => None,
        }
    }

    /// A peer.
    #[must_use]
    pub fn peer(&self, cluster: &ClusterName) -> Option<&Arc<Peer>> {
        match self.items.get(&ViewKey::Peer(cluster.clone())) {
            Some(ViewItem::Peer(peer)) => Some(peer),
            _ => None,
        }
    }

    /// How an export of this cluster stands.
    #[must_use]
    pub fn export(&self, service: &ServiceKey) -> Option<&Arc<ExportStatus>> {
        match self.items.get(&ViewKey::Export(service.clone())) {
            Some(ViewItem::Export(status)) => Some(status),
            _ => None,
        }
    }
}

/// A message that was not taken; the last view stands.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ViewError {
    /// The sender is of another federation.
    #[error("the server belongs to federation {found}, but this cluster joined federation {pinned}")]
    WrongFederation {
        /// What the server said.
        found: String,
        /// What joining brought.
        pinned: FederationId,
    },
    /// The sender takes us for another cluster.
    #[error("the server sent the view of another cluster, {0:?}")]
    WrongCluster(String),
    /// The sender is behind what we have.
    #[error("the server is behind: it is at revision {found}, and this agent has {held} already")]
    Backwards {
        /// What came.
        found: Revision,
        /// What is held.
        held: Revision,
    },
    /// A message broke the protocol.
    #[error("unexpected message: {0}")]
    Protocol(&'static str),
    /// A message is not a domain value.
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// Both sides have no protocol version in common.
    #[error(transparent)]
    Incompatible(#[from] hello::Incompatible),
}

/// What to do after a message.
#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// Nothing yet.
    Wait,
    /// There is a new view.
    Publish(Arc<Held>),
    /// Subscribe again, with digests of what is held.
    Resubscribe(String),
    /// Send this to a server that was restored.
    Report(wire::CheckpointReport),
}

/// The receiving end of one stream. Pure.
#[derive(Debug)]
pub struct Receiver {
    federation: FederationId,
    cluster: ClusterName,
    held: Arc<Held>,
    scope: Option<Vec<u8>>,
    /// Not applied yet: the rest of the delta, or of the resync, is still to come.
    upserts: BTreeMap<ViewKey, Option<ViewItem>>,
    resync: bool,
    /// Whether what comes is everything, because nothing was said of what is held.
    anew: bool,
    /// Received, and stored with the next view.
    checkpoint: Option<Arc<wire::SignedCheckpoint>>,
    /// When the stream began.
    started: Millis,
}

impl Receiver {
    /// Begins a stream by what is held.
    #[must_use]
    pub fn new(federation: FederationId, cluster: ClusterName, held: Arc<Held>) -> Self {
        let resync = held.origin == Origin::Nothing;
        let (upserts, started) = (BTreeMap::new(), clock::now());
        Receiver {
            federation,
            cluster,
            held,
            scope: None,
            upserts,
            resync,
            anew: false,
            checkpoint: None,
            started,
        }
    }

    /// The first message of the stream.
    #[must_use]
    pub fn subscribe(&self) -> wire::Subscribe {
        let resume = (!self.resync).then(|| wire::ResumeToken {
            federation: self.federation.0.to_vec(),
            revision: Some(self.held.revision.to_wire()),
            scope: self.held.scope.clone(),
        });
        wire::Subscribe { hello: Some(self.hello()), resume, held: Vec::new() }
    }

    fn hello(&self) -> wire::Hello {
        let mut hello = hello::hello(Some(self.federation));
        hello.features.push(hello::CHECKPOINTS.to_owned());
        hello.features.extend([hello::SUMMARIES, hello::SERVER_LIST].map(str::to_owned));
        hello
    }

    /// The message that follows a refused resume: what is held, by digests.
    #[must_use]
    pub fn resubscribe(&mut self) -> wire::Subscribe {
        self.resync = true;
        self.upserts.clear();
        let digest = |(key, item): (&ViewKey, &ViewItem)| wire::ItemDigest {
            key: Some(key.to_wire()),
            digest: sealane_proto::digest::view_item(item).to_vec(),
        };
        let hello = Some(self.hello());
        let held = self.held.items.iter().map(digest).collect();
        let mut subscribe = wire::Subscribe { hello, resume: None, held };
        self.anew = subscribe.encoded_len() > MAX_HELD;
        if self.anew {
            subscribe.held.clear();
        }
        subscribe
    }

    /// Takes a message in.
    ///
    /// # Errors
    /// When it is refused: the stream is of no use then, and the last view stands.
    pub fn on(&mut self, kind: Kind) -> Result<Step, ViewError> {
        match kind {
            Kind::Subscribed(subscribed) => self.on_subscribed(subscribed),
            Kind::ResumeRefused(refused) if !self.resync => Ok(Step::Resubscribe(refused.reason)),
            Kind::ResumeRefused(_) => Err(ViewError::Protocol("a resync was refused")),
            Kind::Delta(delta) => self.on_delta(delta),
            Kind::Checkpoint(checkpoint) => {
                self.checkpoint = Some(Arc::new(checkpoint));
                Ok(Step::Wait)
            }
            Kind::CheckpointRequest(_) => Ok(Step::Report(self.checkpoint_report())),
            // It is not about the view.
            Kind::Ask(_) | Kind::Servers(_) => Ok(Step::Wait),
            Kind::Synced(synced) => {
                let revision: Revision = field::present(synced.revision, "synced.revision")?;
                self.forward(revision)?;
                self.resync = false;
                Ok(self.publish(revision))
            }
        }
    }

    /// The stored checkpoint, with as many of the peers' bundles as fit into one message.
    fn checkpoint_report(&self) -> wire::CheckpointReport {
        let checkpoint = self.held.checkpoint.as_deref().cloned();
        let mut bytes = checkpoint.as_ref().map_or(0, Message::encoded_len);
        let bundles = self.held.peers().filter_map(|peer| Some(peer.bundle.as_deref()?.to_wire()));
        let bundles = bundles.take_while(|bundle| {
            bytes += bundle.encoded_len();
            bytes <= MAX_HELD
        });
        wire::CheckpointReport { checkpoint, bundles: bundles.collect() }
    }

    /// Keeps the held bundle of a peer if the server sends an older one: that may hold a root that was revoked since.
    fn without_bundle_rollback(&self, item: ViewItem) -> ViewItem {
        let ViewItem::Peer(peer) = &item else { return item };
        let same = self.held.peer(&peer.name).filter(|held| {
            peer.is_partner() && (held.id, &held.trust_domain) == (peer.id, &peer.trust_domain)
        });
        let newer = same.and_then(|held| held.bundle.clone()).filter(|held| {
            peer.bundle.as_ref().is_some_and(|sent| sent.sequence < held.sequence)
                && held.sequence <= self.started.0.saturating_add(MAX_SEQUENCE_SKEW_MS)
        });
        if newer.is_none() {
            return item;
        }
        tracing::warn!(cluster = %peer.name, "the server sent an outdated trust bundle: keeping the newer one");
        ViewItem::Peer(Arc::new(Peer { bundle: newer, ..Peer::clone(peer) }))
    }

    fn on_subscribed(&mut self, subscribed: wire::Subscribed) -> Result<Step, ViewError> {
        let theirs = subscribed.hello.unwrap_or_default();
        hello::negotiate(&hello::hello(None), &theirs)?;
        match hello::federation(&theirs)? {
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
        Ok(Step::Wait)
    }

    fn on_delta(&mut self, delta: wire::ViewDelta) -> Result<Step, ViewError> {
        let revision: Revision = field::present(delta.revision, "delta.revision")?;
        self.forward(revision)?;
        for (at, item) in delta.upserts.into_iter().enumerate() {
            let item = ViewItem::decode(&item).map_err(|e| e.within(&format!("upserts[{at}]")))?;
            self.upserts.insert(key_of(&item), Some(item));
        }
        for (at, key) in delta.deletes.into_iter().enumerate() {
            self.upserts.insert(field::inner(key, &format!("deletes[{at}]"))?, None);
        }
        if self.upserts.len() > MAX_ITEMS {
            return Err(ViewError::Protocol("a view of more items than are taken"));
        }
        if delta.more || self.resync {
            return Ok(Step::Wait);
        }
        Ok(self.publish(revision))
    }

    fn forward(&self, found: Revision) -> Result<(), ViewError> {
        if self.scope.is_none() {
            return Err(ViewError::Protocol("the server did not say who it is"));
        }
        let held = self.held.revision;
        if found < held { Err(ViewError::Backwards { found, held }) } else { Ok(()) }
    }

    fn publish(&mut self, revision: Revision) -> Step {
        let mut next = Held::clone(&self.held);
        next.origin = Origin::Store;
        next.revision = revision;
        if !self.upserts.is_empty() {
            next.changed = revision;
        }
        if std::mem::take(&mut self.anew) {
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
        self.held = Arc::new(next);
        Step::Publish(self.held.clone())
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
