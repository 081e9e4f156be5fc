//! The state of endpoint discovery that connections, the discovery task and the snapshot builder share: the destinations that
//! are in use, and the endpoints that gateways list for them.

use super::snapshot::ImportPort;
use super::snapshot::destination::OutboundDestination;
use sealane_core::model::endpoint::GatewayAddress;
use sealane_core::name::{ClusterName, EndpointId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

/// How long a destination without connections stays watched.
pub(crate) const WATCH_IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long after the start of a watch connections with affinity wait for its first lists.
const FIRST_LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of watched destinations from which those without connections are evicted.
const MAX_WATCHES: usize = 4096;

/// A ready endpoint behind a gateway.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RemoteEndpoint {
    pub(crate) id: EndpointId,
    /// Without a sidecar, the gateway terminates TLS for the endpoint.
    pub(crate) has_sidecar: bool,
}

/// The ready endpoints of one service port, as one gateway knows them.
pub(crate) type EndpointList = Arc<BTreeSet<RemoteEndpoint>>;

/// A gateway of another cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RemoteGateway {
    pub(crate) cluster: ClusterName,
    pub(crate) address: GatewayAddress,
}

/// The lists of all watched ports.
pub(crate) type DiscoveredEndpoints = BTreeMap<ImportPort, BTreeMap<RemoteGateway, EndpointList>>;

/// What the discovery task hands to the snapshot builder.
#[derive(Debug)]
pub(crate) struct DiscoveryResult {
    pub(crate) endpoints: DiscoveredEndpoints,
    /// The watches that are synced once `endpoints` are in the active snapshot.
    pub(crate) synced: Vec<Arc<DestinationWatch>>,
}

/// Keeps the endpoints of a destination watched while a connection holds it.
#[derive(Debug)]
pub(crate) struct DestinationWatch {
    began: Instant,
    synced: CancellationToken,
}

impl DestinationWatch {
    /// Whether the first lists are in the active snapshot, or are known not to come.
    pub(crate) fn is_synced(&self) -> bool {
        self.synced.is_cancelled()
    }

    pub(super) fn set_synced(&self) {
        self.synced.cancel();
    }

    /// Waits until the watch is synced; `false` after [`FIRST_LIST_TIMEOUT`].
    pub(crate) async fn wait_synced(&self) -> bool {
        timeout_at(self.began + FIRST_LIST_TIMEOUT, self.synced.cancelled()).await.is_ok()
    }
}

#[derive(Debug)]
struct WatchEntry {
    watch: Arc<DestinationWatch>,
    last_used: Instant,
}

impl WatchEntry {
    fn is_held(&self) -> bool {
        Arc::strong_count(&self.watch) > 1
    }
}

#[derive(Debug, Default)]
struct WatchTable {
    is_enabled: bool,
    entries: BTreeMap<OutboundDestination, WatchEntry>,
    unapplied: Option<DiscoveryResult>,
}

/// The watched destinations, and the latest result that is not in a snapshot yet.
#[derive(Debug, Default)]
pub(crate) struct EndpointWatches {
    table: Mutex<WatchTable>,
    /// Wakes the discovery task after a new destination or a new list.
    pub(crate) changed: Notify,
    has_result: Notify,
}

impl EndpointWatches {
    fn table(&self) -> MutexGuard<'_, WatchTable> {
        // Ignore poisoning: no update under this lock can be left half done.
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a discovery task serves the watches.
    pub(crate) fn enable(&self) {
        self.table().is_enabled = true;
    }

    /// Starts or joins the watch of a destination; `None` without a discovery task.
    pub(crate) fn acquire(&self, destination: &OutboundDestination) -> Option<Arc<DestinationWatch>> {
        let (mut table, now) = (Some(self.table()).filter(|table| table.is_enabled)?, Instant::now());
        if let Some(entry) = table.entries.get_mut(destination) {
            entry.last_used = now;
            return Some(Arc::clone(&entry.watch));
        }
        if table.entries.len() >= MAX_WATCHES {
            table.entries.retain(|_, entry| entry.is_held());
        }
        let watch = Arc::new(DestinationWatch { began: now, synced: CancellationToken::new() });
        table.entries.insert(destination.clone(), WatchEntry { watch: Arc::clone(&watch), last_used: now });
        self.changed.notify_one();
        Some(watch)
    }

    /// Ends the idle watches, and returns the others.
    pub(crate) fn active(&self, now: Instant) -> Vec<(OutboundDestination, Arc<DestinationWatch>)> {
        let entries = &mut self.table().entries;
        entries.values_mut().filter(|entry| entry.is_held()).for_each(|entry| entry.last_used = now);
        entries.retain(|_, entry| now < entry.last_used + WATCH_IDLE_TIMEOUT);
        entries.iter().map(|(destination, entry)| (destination.clone(), Arc::clone(&entry.watch))).collect()
    }

    /// Replaces the result that waits for the snapshot builder.
    pub(crate) fn publish(&self, result: DiscoveryResult) {
        self.table().unapplied = Some(result);
        self.has_result.notify_one();
    }

    /// Waits for a result, and takes it. It is cancel-safe.
    pub(crate) async fn next_result(&self) -> DiscoveryResult {
        loop {
            if let Some(result) = self.table().unapplied.take() {
                return result;
            }
            self.has_result.notified().await;
        }
    }
}
