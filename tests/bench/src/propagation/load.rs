//! The propagation benchmark's background load: evenly spaced changes of other services.

use super::manifests::BenchManifests;
use crate::agents::member::Registrar;
use crate::agents::session::SimulatedSession;
use crate::agents::{catalog, key};
use crate::simulated_proxy::NAMESPACE;
use anyhow::{Context, Result};
use sealane_core::name::ServiceKey;
use sealane_demo::harness::LabCluster;
use sealane_demo::topology::DemoEnvironment;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

/// The number of simulated clusters. Each has one write in flight at a time, like a real agent.
const CLUSTERS: u32 = 16;
/// The number of services per simulated cluster.
const SERVICES: usize = 4;

/// The background load during a measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BackgroundChanges {
    /// No background changes.
    Idle,
    /// Background services of the exporting cluster `west` change through their manifests, at this rate per second.
    West(u32),
    /// Services of simulated clusters change, with one write per change.
    OtherClusters(u32),
}

impl fmt::Display for BackgroundChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BackgroundChanges::Idle => f.write_str("at rest"),
            BackgroundChanges::West(rate) => write!(f, "{rate}/s in west"),
            BackgroundChanges::OtherClusters(rate) => write!(f, "{rate}/s in {CLUSTERS} other clusters"),
        }
    }
}

impl BackgroundChanges {
    /// The loads to measure: idle, each rate in cluster `west`, and the highest rate from the simulated clusters.
    pub(super) fn all(rates: &[u32]) -> Vec<BackgroundChanges> {
        let rates: Vec<u32> = rates.iter().copied().filter(|rate| *rate > 0).collect();
        let west = rates.iter().copied().map(BackgroundChanges::West);
        let elsewhere = rates.iter().copied().max().map(BackgroundChanges::OtherClusters);
        std::iter::once(BackgroundChanges::Idle).chain(west).chain(elsewhere).collect()
    }
}

/// Generates the background loads.
pub(super) struct LoadGenerator {
    /// The manifests of the services of `west`.
    pub(super) manifests: Arc<BenchManifests>,
    /// The simulated clusters. They are enrolled, share a network with the importing cluster `east`, and export into the
    /// same namespace.
    others: Vec<SimulatedExporter>,
    made: Arc<AtomicU64>,
}

impl LoadGenerator {
    /// Enrols the simulated clusters, spread over the servers.
    pub(super) async fn new(manifests: BenchManifests, world: &DemoEnvironment) -> Result<Self> {
        let registrar = Registrar::of(&world.federation)?;
        let mut others = Vec::new();
        for number in 0..CLUSTERS {
            others.push(SimulatedExporter::enrol(&registrar, number).await?);
        }
        Ok(LoadGenerator { manifests: Arc::new(manifests), others, made: Arc::default() })
    }

    /// Starts making background changes of the given kind.
    pub(super) fn begin(&self, load: BackgroundChanges, west: &LabCluster) -> Result<RunningLoad> {
        let (stop, stopped) = watch::channel(());
        let mut tasks = JoinSet::new();
        match load {
            BackgroundChanges::Idle => {}
            BackgroundChanges::West(rate) => {
                let (root, manifests) = (west.root().to_owned(), self.manifests.clone());
                let pace = ChangeSchedule { first: Instant::now(), interval: Duration::from_secs(1) / rate };
                let act = async move || manifests.next_background_change().write_at(&root);
                tasks.spawn(run_on_schedule(pace, self.made.clone(), stopped, act));
            }
            BackgroundChanges::OtherClusters(rate) => {
                let between = Duration::from_secs(1) / rate;
                for (number, other) in (0..).zip(&self.others) {
                    // Stagger the clusters, so that their changes are evenly spaced overall.
                    let pace = ChangeSchedule {
                        first: Instant::now() + between * number,
                        interval: between * CLUSTERS,
                    };
                    tasks.spawn(flapping(other.clone(), pace, self.made.clone(), stopped.clone()));
                }
            }
        }
        Ok(RunningLoad { made: self.made.clone(), stop, tasks })
    }
}

/// A simulated cluster that exports background services.
#[derive(Debug, Clone)]
struct SimulatedExporter {
    session: Arc<Mutex<SimulatedSession>>,
    services: Arc<Vec<ServiceKey>>,
}

impl SimulatedExporter {
    async fn enrol(registrar: &Registrar, number: u32) -> Result<Self> {
        let member = registrar.enrol(&format!("other-{number}")).await?;
        let server = usize::try_from(number)? % registrar.servers.len();
        let mut session =
            SimulatedSession::open(&member, member.channel(&registrar.servers[server])?).await?;
        let names = (0..SERVICES).map(|n| key(NAMESPACE, &format!("elsewhere-{number}-{n}")));
        let services = names.collect::<Result<Vec<_>>>()?;
        session.write(&catalog::full_catalog(&member, "lan", &[], &services)?).await?;
        Ok(SimulatedExporter { session: Arc::new(Mutex::new(session)), services: Arc::new(services) })
    }
}

/// Changes the endpoint address of each of a cluster's services in turn.
async fn flapping(
    other: SimulatedExporter,
    pace: ChangeSchedule,
    made: Arc<AtomicU64>,
    stopped: watch::Receiver<()>,
) -> Result<()> {
    let (mut session, services) = (other.session.lock_owned().await, other.services);
    let mut count = 0;
    let act = async move || {
        let value = if (count / SERVICES).is_multiple_of(2) { 2 } else { 1 };
        let change = catalog::endpoint(&services[count % SERVICES], value)?;
        count += 1;
        session.write(&[change]).await
    };
    run_on_schedule(pace, made, stopped, act).await
}

/// The schedule of background changes: the time of the first one, and their interval.
#[derive(Debug, Clone, Copy)]
struct ChangeSchedule {
    first: Instant,
    interval: Duration,
}

/// Repeats an action on a schedule, catching up at once on missed ticks.
async fn run_on_schedule(
    pace: ChangeSchedule,
    made: Arc<AtomicU64>,
    mut stopped: watch::Receiver<()>,
    mut act: impl AsyncFnMut() -> Result<()>,
) -> Result<()> {
    let mut ticks = interval_at(pace.first, pace.interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    loop {
        tokio::select! {
            // Dropping the sender stops the load.
            _ = stopped.changed() => return Ok(()),
            _ = ticks.tick() => {}
        }
        act().await?;
        made.fetch_add(1, Ordering::Relaxed);
    }
}

/// A running background load.
pub(super) struct RunningLoad {
    made: Arc<AtomicU64>,
    stop: watch::Sender<()>,
    tasks: JoinSet<Result<()>>,
}

impl RunningLoad {
    /// The number of background changes made so far, summed over all loads.
    pub(super) fn made(&self) -> u64 {
        self.made.load(Ordering::Relaxed)
    }

    /// Stops the load. Fails if it had already failed.
    pub(super) async fn end(self) -> Result<()> {
        drop(self.stop);
        let ended = self.tasks.join_all().await.into_iter().collect::<Result<Vec<()>>>();
        ended.map(|_| ()).context("the other changes broke off")
    }
}
