//! A simulated agent that survives the loss of its server: it reconnects with backoff, and compares digests.

use super::exporter::CatalogExporter;
use super::importer::ViewImporter;
use super::topology::Topology;
use super::tracker::FleetTracker;
use crate::agents::member::SimulatedMember;
use anyhow::Result;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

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
    let (mut server, mut delay) = (number, MIN_RECONNECT_DELAY);
    loop {
        let channel = member.channel(&fleet.servers[server % fleet.servers.len()])?;
        let ended = tokio::select! {
            ended = exporter.run(channel.clone()) => ended,
            ended = importer.run(channel) => ended,
        };
        let Err(error) = ended;
        if !error.is::<tonic::Status>() {
            return Err(error.context(member.name.clone()));
        }
        {
            let mut tracker = fleet.tracker();
            tracker.synced_views.remove(&number);
            if tracker.synced_catalogs.remove(&number) {
                tracker.phase.reconnects += 1;
                delay = MIN_RECONNECT_DELAY;
            }
        }
        let [jitter, step] = sealane_trust::random::<2>()?;
        tokio::time::sleep(delay.mul_f64(f64::from(jitter) / 255.0)).await;
        delay = MAX_RECONNECT_DELAY.min(delay * 2);
        server += 1 + usize::from(step) % (fleet.servers.len() - 1);
    }
}
