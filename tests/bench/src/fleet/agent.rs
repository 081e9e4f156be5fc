//! A simulated agent that survives the loss of its server: it reconnects with backoff, and compares digests.
//!
//! As in the real agent, the catalog stream and the view stream each have their own connection and backoff.

use super::exporter::CatalogExporter;
use super::importer::ViewImporter;
use super::topology::Topology;
use super::tracker::FleetTracker;
use crate::agents::member::SimulatedMember;
use anyhow::Result;
use sealane_runtime::backoff::{Backoff, Jitter};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tonic::transport::Channel;

const MIN_RECONNECT_DELAY: Duration = Duration::from_millis(100);
const MAX_RECONNECT_DELAY: Duration = Duration::from_secs(5);

/// A change to make: the service's number in its cluster, and the time at which the change was due.
pub(super) type DueChange = (usize, Instant);

/// What all simulated agents share.
#[derive(Debug)]
pub(super) struct FleetContext {
    pub(super) topology: Topology,
    pub(super) servers: Vec<String>,
    pub(super) tracker: Mutex<FleetTracker>,
}

impl FleetContext {
    pub(super) fn tracker(&self) -> MutexGuard<'_, FleetTracker> {
        self.tracker.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs an agent. It ends only with an error that a reconnect cannot mend, such as a refused change.
pub(super) async fn run(
    fleet: Arc<FleetContext>,
    number: usize,
    member: SimulatedMember,
    changes: mpsc::Receiver<DueChange>,
) -> Result<()> {
    let mut exporter = CatalogExporter::new(&fleet, number, &member, changes)?;
    let mut importer = ViewImporter::new(&fleet, number, &member);
    let catalog = async {
        let mut reconnector = Reconnector::new(&fleet, &member, number);
        loop {
            let Err(error) = exporter.run(reconnector.channel()?).await;
            let was_synced = fleet.tracker().synced_catalogs.remove(&number);
            reconnector.back_off(error, was_synced).await?;
        }
    };
    let view = async {
        // Start at another server in two of three agents, like a random choice.
        let mut reconnector = Reconnector::new(&fleet, &member, number / fleet.servers.len());
        loop {
            let Err(error) = importer.run(reconnector.channel()?).await;
            let was_synced = fleet.tracker().synced_views.remove(&number);
            reconnector.back_off(error, was_synced).await?;
        }
    };
    tokio::select! {
        ended = catalog => ended,
        ended = view => ended,
    }
}

/// The server and the backoff of one stream.
struct Reconnector<'a> {
    fleet: &'a FleetContext,
    member: &'a SimulatedMember,
    server: usize,
    backoff: Backoff,
}

impl<'a> Reconnector<'a> {
    fn new(fleet: &'a FleetContext, member: &'a SimulatedMember, server: usize) -> Self {
        let backoff = Backoff::new(MIN_RECONNECT_DELAY, MAX_RECONNECT_DELAY).with_jitter(Jitter::Full);
        Reconnector { fleet, member, server, backoff }
    }

    fn channel(&self) -> Result<Channel> {
        self.member.channel(&self.fleet.servers[self.server % self.fleet.servers.len()])
    }

    /// Waits, and picks another server. Fails if a reconnect cannot mend the error.
    async fn back_off(&mut self, error: anyhow::Error, was_synced: bool) -> Result<()> {
        if !error.is::<tonic::Status>() {
            return Err(error.context(self.member.name.clone()));
        }
        if was_synced {
            self.fleet.tracker().phase.reconnects += 1;
            self.backoff.reset();
        }
        tokio::time::sleep(self.backoff.next_delay()).await;
        let [step] = sealane_trust::random::<1>()?;
        self.server += 1 + usize::from(step) % (self.fleet.servers.len() - 1);
        Ok(())
    }
}
