//! The record of kinds: which optional kinds the agents of this cluster have listed, and which have had objects (ADR 65).
//!
//! It tells an installation that does not use a kind from one that cannot read it now. Invariant: the record only grows, so
//! replicas can write it in any order.

use sealane_core::kind::Kind;
use sealane_runtime::backoff::Backoff;
use sealane_runtime::watch_ext;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fmt::Display;
use std::time::Duration;
use tokio::sync::watch;

/// The backoff range after the record could not be read or written.
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// What is known about the kinds of a cluster. It names them as resources, so that it keeps those of newer versions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KindRecord {
    /// The kinds that were listed completely, or whose CRD was absent.
    pub listed: BTreeSet<String>,
    /// The kinds that have had an object.
    pub used: BTreeSet<String>,
}

impl KindRecord {
    /// Adds the kinds of `other`. Returns whether one was new.
    pub fn merge(&mut self, other: &KindRecord) -> bool {
        let before = (self.listed.len(), self.used.len());
        self.listed.extend(other.listed.iter().cloned());
        self.used.extend(other.used.iter().cloned());
        before != (self.listed.len(), self.used.len())
    }

    pub(super) fn was_listed(&self, kind: Kind) -> bool {
        self.listed.contains(kind.resource())
    }

    pub(super) fn was_used(&self, kind: Kind) -> bool {
        self.used.contains(kind.resource())
    }
}

/// Where the replicas share the record.
pub trait KindRecordStore: Send + Sync + 'static {
    /// Why the record cannot be read or written.
    type Error: Display + Send;

    /// Adds `observed` to the stored record, and returns the result. Writes nothing if nothing is new.
    fn merge(&self, observed: &KindRecord) -> impl Future<Output = Result<KindRecord, Self::Error>> + Send;
}

/// Publishes the stored record, and adds what this replica observes. A restored API server may have an older record.
pub(super) async fn synchronize(
    store: impl KindRecordStore,
    mut observed: watch::Receiver<KindRecord>,
    mut restored: watch::Receiver<u64>,
    stored: watch::Sender<KindRecord>,
) -> Infallible {
    // Only read at first: the initial sync must not depend on a write.
    let mut next = KindRecord::default();
    loop {
        stored.send_replace(merge_with_retries(&store, &next).await);
        tokio::select! {
            () = watch_ext::next_change(&mut observed) => {}
            () = watch_ext::next_change(&mut restored) => {}
        }
        next = observed.borrow_and_update().clone();
    }
}

async fn merge_with_retries(store: &impl KindRecordStore, observed: &KindRecord) -> KindRecord {
    let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
    loop {
        match store.merge(observed).await {
            Ok(record) => return record,
            Err(error) => tracing::warn!(%error, "cannot read or write the record of kinds"),
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}
