//! One run of the fleet benchmark at one size: the servers, the agents, and the phases.

use super::FleetArgs;
use super::agent::{self, DueChange, FleetContext};
use super::topology::{Topology, cluster_name};
use super::tracker::PhaseSamples;
use crate::agents::cost;
use crate::agents::member::Registrar;
use crate::{pages, usage};
use anyhow::{Context, Result, bail, ensure};
use sealane_demo::harness::{LocalFederation, LocalLab, inspect, wait};
use std::ffi::OsStr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

const SERVERS: usize = 3;
/// The number of agents that send their first catalog at the same time.
const LOAD_CONCURRENCY: usize = 4;
/// The changes that may wait for one agent: half an hour's at the default rate and size.
const CHANGE_QUEUE_CAPACITY: usize = 4_096;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const PHASE_TIMEOUT: Duration = Duration::from_secs(600);
const READ_PATHS: [&str; 8] = [
    "/api/v1/clusters",
    "/api/v1/services?limit=100",
    "/ui/",
    "/ui/services",
    "/ui/services/platform/popular-0",
    "/ui/clusters/cluster-0",
    "/ui/graph",
    "/ui/history",
];
const MIB: f64 = 1024.0 * 1024.0;

/// A running fleet, and the figures measured so far.
pub(super) struct FleetRun {
    lab: LocalLab,
    federation: LocalFederation,
    fleet: Arc<FleetContext>,
    tasks: JoinSet<Result<()>>,
    /// Each figure's name and value.
    pub(super) figures: Vec<(String, String)>,
}

impl FleetRun {
    pub(super) async fn measure(lab: LocalLab, topology: Topology, args: &FleetArgs) -> Result<Self> {
        let federation = LocalFederation::of(&lab, SERVERS).await?;
        let registrar = Registrar::of(&federation)?;
        let fleet = Arc::new(FleetContext {
            topology,
            servers: registrar.servers.clone(),
            tracker: Default::default(),
        });
        let mut run = FleetRun { lab, federation, fleet, tasks: JoinSet::new(), figures: Vec::new() };
        let queues = run.load(&registrar).await?;
        run.tasks.spawn(generate_changes(topology, args.rate, queues));
        let resident = run.steady(Duration::from_secs(args.seconds)).await?;
        run.reads().await?;
        run.kill_leader().await?;
        run.restart_all(resident).await?;
        run.add_server().await?;
        Ok(run)
    }

    fn record(&mut self, name: &str, value: String) {
        eprintln!("{name}: {value}");
        self.figures.push((name.to_owned(), value));
    }

    fn record_seconds(&mut self, name: &str, time: Duration) {
        self.record(&format!("{name} (s)"), format!("{:.2}", time.as_secs_f64()));
    }

    /// Ends a phase, and returns what the agents observed in it.
    fn take_phase(&self) -> PhaseSamples {
        std::mem::take(&mut self.fleet.tracker().phase)
    }

    fn record_disruption(&mut self, during: &str) -> PhaseSamples {
        let phase = self.take_phase();
        let writes = phase.write_latency();
        self.record(
            &format!("{during}: write p99; maximum (ms)"),
            format!("{}; {}", writes.millis(0.99), writes.millis(1.0)),
        );
        let counts = format!("{}; {}; {}", phase.reconnects, phase.suspect.len(), phase.withdrawn.len());
        self.record(&format!("{during}: reconnects; suspect; withdrawn"), counts);
        phase
    }

    /// Polls until `is_done` holds. Fails if an agent does.
    async fn wait(&mut self, what: &str, is_done: impl AsyncFn(&Self) -> bool) -> Result<()> {
        let start = Instant::now();
        while !is_done(self).await {
            if let Some(ended) = self.tasks.try_join_next() {
                ended??;
                bail!("an agent ended");
            }
            ensure!(start.elapsed() < PHASE_TIMEOUT, "timeout while waiting until {what}");
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// The leader's position among the servers. Overloaded servers may take long to name it.
    async fn leader(&self) -> Result<usize> {
        let found = wait::until("the servers name a leader", PHASE_TIMEOUT, async || {
            self.federation.leader().await.map(Some)
        });
        Ok(found.await?.0)
    }

    /// Waits until all agents are connected, and then until the changes up to that time have arrived.
    async fn wait_current(&mut self) -> Result<()> {
        for _ in 0..2 {
            let (now, agents) = (Instant::now(), self.fleet.topology.clusters);
            self.wait("all agents are current", async |run| run.fleet.tracker().is_current(agents, now))
                .await?;
        }
        Ok(())
    }

    /// Enrolls all clusters, and starts their agents. Returns each agent's queue of changes.
    async fn load(&mut self, registrar: &Registrar) -> Result<Vec<mpsc::Sender<DueChange>>> {
        let mut members = Vec::new();
        for number in 0..self.fleet.topology.clusters {
            members.push(registrar.enrol(&cluster_name(number)).await?);
        }
        let (start, mut queues) = (Instant::now(), Vec::new());
        for (number, member) in members.into_iter().enumerate() {
            let has_turn =
                async |run: &Self| run.fleet.tracker().synced_catalogs.len() + LOAD_CONCURRENCY > number;
            self.wait("the catalogs are sent", has_turn).await?;
            let (queue, changes) = mpsc::channel(CHANGE_QUEUE_CAPACITY);
            self.tasks.spawn(agent::run(self.fleet.clone(), number, member, changes));
            queues.push(queue);
        }
        self.wait_current().await?;
        self.record_seconds("all catalogs are stored", start.elapsed());
        Ok(queues)
    }

    /// Measures propagation and cost. Returns the largest server's resident memory.
    async fn steady(&mut self, duration: Duration) -> Result<u64> {
        self.take_phase();
        let (start, cpu, own_cpu) =
            (Instant::now(), cost::cpu(&self.federation)?, usage::cpu(std::process::id())?);
        self.wait("the time is over", async |_| start.elapsed() >= duration).await?;
        self.wait_current().await?;
        let (cpu, own_cpu) = (cost::cpu(&self.federation)? - cpu, usage::cpu(std::process::id())? - own_cpu);
        let phase = self.record_disruption("steady");
        let (changes, propagation) = (phase.writes.len() as f64, &phase.propagation);
        self.record(
            "acknowledged changes a second",
            format!("{:.0}", changes / start.elapsed().as_secs_f64()),
        );
        let quantiles = [0.5, 0.99, 1.0].map(|share| propagation.millis(share));
        self.record("change to last importer: p50; p99; maximum (ms)", quantiles.join("; "));
        let [servers, agents] = [cpu, own_cpu].map(|cpu| cpu.as_secs_f64() * 1000.0 / changes);
        self.record(
            "CPU for each change: all servers; all agents (ms)",
            format!("{servers:.2}; {agents:.2}"),
        );
        let resident = cost::resident(&self.federation)?.into_iter().max().unwrap_or(0);
        self.record("memory of the largest server (MiB)", format!("{:.0}", resident as f64 / MIB));
        self.record(
            "the same for each endpoint (bytes)",
            (resident / self.fleet.topology.total_endpoints()).to_string(),
        );
        Ok(resident)
    }

    async fn reads(&mut self) -> Result<()> {
        let start = Instant::now();
        self.federation.sealane(&["status"]).await?;
        self.record_seconds("`sealane status`", start.elapsed());
        let (client, server) = (pages::client(&self.federation)?, self.leader().await?);
        for path in READ_PATHS {
            let (start, url) =
                (Instant::now(), format!("https://{}{path}", self.federation.servers[server].status));
            let (status, _) = client.get(&url).await.with_context(|| url.clone())?;
            ensure!(status.is_success(), "{url}: {status}");
            self.record_seconds(&format!("`{path}`"), start.elapsed());
        }
        let (start, file) = (Instant::now(), self.lab.path().join("backup"));
        let args = [
            OsStr::new("--context"),
            self.federation.context.as_os_str(),
            "backup".as_ref(),
            file.as_os_str(),
        ];
        let mut backup = self.lab.launcher().start("backup", &args)?;
        let (exit, _) =
            wait::until("the backup is written", PHASE_TIMEOUT, async || Ok(backup.exit_status())).await?;
        ensure!(exit.success(), "the backup failed: {}", backup.log_text());
        self.record_seconds("`sealane backup`", start.elapsed());
        self.record(
            "size of the backup (MiB)",
            format!("{:.0}", std::fs::metadata(&file)?.len() as f64 / MIB),
        );
        std::fs::remove_file(file)?;
        self.wait_current().await?;
        self.record_disruption("during these reads");
        Ok(())
    }

    async fn kill_leader(&mut self) -> Result<()> {
        let leader = self.leader().await?;
        // `kill` returns when the kernel has freed the server's memory. Until then, the server may still acknowledge writes.
        let killed = Instant::now();
        self.federation.kill(leader);
        let exited = Instant::now();
        let first_write = |run: &Self| {
            run.fleet
                .tracker()
                .phase
                .writes
                .iter()
                .filter(|write| write.start > exited)
                .map(|write| write.end)
                .min()
        };
        self.wait("writes resume", async |run| first_write(run).is_some()).await?;
        self.record_seconds("leader killed: writes resume", first_write(self).unwrap_or(killed) - killed);
        self.wait_current().await?;
        self.record_seconds("leader killed: all agents are current", killed.elapsed());
        self.record_disruption("leader killed");
        let start = Instant::now();
        self.federation.spawn(leader)?.ready_within(PHASE_TIMEOUT).await?;
        self.wait_caught_up(leader).await?;
        self.record_seconds("one server restarts and catches up", start.elapsed());
        self.record_disruption("one server restarts");
        Ok(())
    }

    /// Waits until a server has applied what the leader has committed now.
    async fn wait_caught_up(&mut self, server: usize) -> Result<()> {
        let commit = async |run: &Self, at: usize, name: &str| {
            let name = format!("sealane_federation_raft_{name}_index");
            inspect::metric(run.federation.servers[at].metrics, &name, &[]).await
        };
        let target = commit(self, self.leader().await?, "commit").await?;
        ensure!(target > 0, "the leader reports no commit index");
        let has_applied =
            async |run: &Self| commit(run, server, "applied").await.is_ok_and(|index| index >= target);
        self.wait("a server has caught up", has_applied).await
    }

    async fn restart_all(&mut self, resident: u64) -> Result<()> {
        self.federation.kill_all();
        let start = Instant::now();
        for at in 0..SERVERS {
            self.federation.spawn(at)?;
        }
        self.wait("the agents notice", async |run| run.fleet.tracker().synced_views.is_empty()).await?;
        self.wait_current().await?;
        self.record_seconds("all servers restart: all agents are current", start.elapsed());
        let processes = self.federation.servers.iter().filter_map(|server| server.process.as_ref());
        let peaks = processes.map(|process| usage::peak_memory(process.id())).collect::<Result<Vec<_>>>()?;
        let ratio = peaks.into_iter().max().unwrap_or(0) as f64 / resident as f64;
        self.record("all servers restart: peak memory", format!("x {ratio:.2}"));
        self.record_disruption("all servers restart");
        Ok(())
    }

    async fn add_server(&mut self) -> Result<()> {
        let (at, start) = (self.federation.admit().await?, Instant::now());
        self.federation.spawn(at)?.ready_within(PHASE_TIMEOUT).await?;
        // The first wait ends with the snapshot, the second with the writes since then.
        for _ in 0..2 {
            self.wait_caught_up(at).await?;
        }
        self.record_seconds("an empty server catches up", start.elapsed());
        self.record_disruption("an empty server catches up");
        Ok(())
    }
}

/// Makes changes at a fixed rate, whatever the servers do. A change counts from the time at which it was due.
async fn generate_changes(topology: Topology, rate: u32, queues: Vec<mpsc::Sender<DueChange>>) -> Result<()> {
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / rate);
    for change in 0.. {
        let due = ticks.tick().await.into_std();
        let (cluster, service) = topology.changed_service(change);
        queues[cluster].try_send((service, due)).context("the servers cannot keep up: lower --rate")?;
    }
    Ok(())
}
