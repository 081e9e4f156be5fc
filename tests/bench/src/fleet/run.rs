//! One run of the fleet benchmark at one size: the servers, the agents, and the phases.

mod restart;

use super::FleetArgs;
use super::agent::{self, AgentVersion, DueChange, FleetContext, FleetSettings};
use super::topology::{DRAINED_CLUSTER, EndpointTemplates, Topology, cluster_name};
use super::tracker::PhaseSamples;
use crate::agents::cost;
use crate::agents::member::Registrar;
use crate::{pages, usage};
use anyhow::{Context, Result, bail, ensure};
use sealane_demo::harness::{LocalFederation, LocalLab, inspect, wait};
use sealane_lab::LEASE_TTL;
use std::ffi::OsStr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const SERVERS: usize = 3;
/// The number of agents that send their first catalog at the same time.
const LOAD_CONCURRENCY: usize = 4;
/// The changes that may wait for one agent: half an hour's at the default rate and size.
const CHANGE_QUEUE_CAPACITY: usize = 4_096;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const PHASE_TIMEOUT: Duration = Duration::from_secs(600);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// How long the fleet runs at another rate before its leader is killed.
const WARM_UP_DURATION: Duration = Duration::from_secs(5);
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
    phase_name: watch::Sender<String>,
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
            endpoints: EndpointTemplates::new(topology.endpoints)?,
            settings: watch::Sender::new(FleetSettings {
                version: AgentVersion::Current,
                rate: args.rate,
                stopped: None,
            }),
            tracker: Default::default(),
        });
        let (phase_name, phase_names) = watch::channel(String::new());
        let mut tasks = JoinSet::new();
        tasks.spawn(print_progress(fleet.clone(), phase_names));
        let mut run = FleetRun { lab, federation, fleet, tasks, phase_name, figures: Vec::new() };
        let result = run.run_phases(&registrar, args).await;
        result.with_context(|| format!("{}: {}", *run.phase_name.borrow(), run.fleet.progress()))?;
        Ok(run)
    }

    async fn run_phases(&mut self, registrar: &Registrar, args: &FleetArgs) -> Result<()> {
        let queues = self.load(registrar).await?;
        self.tasks.spawn(agent::generate_changes(self.fleet.clone(), queues));
        let resident = self.steady(Duration::from_secs(args.seconds)).await?;
        if !args.recovery_only {
            self.drain().await?;
            if args.drain_only {
                return Ok(());
            }
            self.reads().await?;
        }
        let killed = self.kill_leader("leader killed").await?;
        self.restart_one(killed).await?;
        for variant in &args.restarts {
            self.restart_all(*variant, resident).await?;
        }
        if !args.recovery_only {
            self.add_server().await?;
        }
        if let Some(rate) = args.leader_kill_rate {
            self.remove_added_server().await?;
            self.warm_up(rate).await?;
            self.kill_leader(&format!("leader killed at {rate} changes a second")).await?;
        }
        Ok(())
    }

    fn begin(&self, phase: &str) {
        eprintln!("--- {phase}");
        self.phase_name.send_replace(phase.to_owned());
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

    /// Ends a phase, and records how it disrupted the agents.
    fn end_phase(&mut self) -> PhaseSamples {
        let (name, phase) = (self.phase_name.borrow().clone(), self.take_phase());
        self.record_disruption(&name, &phase);
        phase
    }

    fn record_disruption(&mut self, during: &str, phase: &PhaseSamples) {
        let writes = phase.write_latency();
        self.record(
            &format!("{during}: write p99; maximum (ms)"),
            format!("{}; {}", writes.millis(0.99), writes.millis(1.0)),
        );
        let counts = format!("{}; {}; {}", phase.reconnects, phase.suspect.len(), phase.withdrawn.len());
        self.record(&format!("{during}: reconnects; suspect; withdrawn"), counts);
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
            let (now, agents) = (Instant::now(), self.fleet.running_agents());
            self.wait("all agents are current", async |run| run.fleet.tracker().is_current(agents, now))
                .await?;
        }
        Ok(())
    }

    /// Enrolls all clusters, and starts their agents. Returns each agent's queue of changes.
    async fn load(&mut self, registrar: &Registrar) -> Result<Vec<mpsc::Sender<DueChange>>> {
        self.begin("the clusters join and send their catalogs");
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
        self.begin("steady");
        self.take_phase();
        let (start, cpu, own_cpu) =
            (Instant::now(), cost::cpu(&self.federation)?, usage::cpu(std::process::id())?);
        self.wait("the time is over", async |_| start.elapsed() >= duration).await?;
        self.wait_current().await?;
        let (cpu, own_cpu) = (cost::cpu(&self.federation)? - cpu, usage::cpu(std::process::id())? - own_cpu);
        let phase = self.end_phase();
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

    /// Drains a cluster that every view has, and ends the drain.
    async fn drain(&mut self) -> Result<()> {
        self.begin("drain");
        let (cluster, agents) = (cluster_name(DRAINED_CLUSTER), self.fleet.running_agents());
        let start = Instant::now();
        self.federation.sealane(&["cluster", "drain", &cluster, "--yes"]).await?;
        self.record_seconds("drain: the command has exited", start.elapsed());
        self.wait("all views have the drain", async |run| run.fleet.tracker().drained_in.len() == agents)
            .await?;
        let last_arrival = self.fleet.tracker().drained_in.values().max().copied();
        self.record_seconds("drain: all views have it", last_arrival.unwrap_or(start) - start);
        self.wait_current().await?;
        self.record_seconds("drain: all agents are current", start.elapsed());
        self.federation.sealane(&["cluster", "undrain", &cluster]).await?;
        self.wait("no view has the drain", async |run| run.fleet.tracker().drained_in.is_empty()).await?;
        // A lease whose heartbeats were delayed expires only later.
        sleep(LEASE_TTL).await;
        self.wait_current().await?;
        self.end_phase();
        Ok(())
    }

    async fn reads(&mut self) -> Result<()> {
        self.begin("reads");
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
        self.record_disruption("during these reads", &self.take_phase());
        Ok(())
    }

    async fn warm_up(&mut self, rate: u32) -> Result<()> {
        self.begin(&format!("warm-up at {rate} changes a second"));
        self.fleet.settings.send_modify(|settings| settings.rate = rate);
        sleep(WARM_UP_DURATION).await;
        self.wait_current().await?;
        self.end_phase();
        Ok(())
    }

    /// Returns the killed server's position.
    async fn kill_leader(&mut self, name: &str) -> Result<usize> {
        self.begin(name);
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
        self.record_seconds(&format!("{name}: writes resume"), first_write(self).unwrap_or(killed) - killed);
        self.wait_current().await?;
        self.record_seconds(&format!("{name}: all agents are current"), killed.elapsed());
        self.end_phase();
        Ok(leader)
    }

    async fn restart_one(&mut self, server: usize) -> Result<()> {
        self.begin("one server restarts");
        let start = Instant::now();
        self.federation.spawn(server)?.ready_within(PHASE_TIMEOUT).await?;
        self.wait_caught_up(server).await?;
        self.record_seconds("one server restarts and catches up", start.elapsed());
        self.end_phase();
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

    async fn add_server(&mut self) -> Result<()> {
        self.begin("an empty server catches up");
        let (at, start) = (self.federation.admit().await?, Instant::now());
        self.federation.spawn(at)?.ready_within(PHASE_TIMEOUT).await?;
        // The first wait ends with the snapshot, the second with the writes since then.
        for _ in 0..2 {
            self.wait_caught_up(at).await?;
        }
        self.record_seconds("an empty server catches up", start.elapsed());
        self.end_phase();
        Ok(())
    }

    /// Returns to three servers, so that both leader kills have the same quorum.
    async fn remove_added_server(&mut self) -> Result<()> {
        if self.federation.servers.len() > SERVERS {
            self.begin("the added server is removed");
            self.federation.wait_for_voters(SERVERS + 1).await?;
            let id = self.federation.id_of(SERVERS).await?;
            self.federation.sealane(&["server", "remove", &id.to_string()]).await?;
            self.federation.servers.truncate(SERVERS);
        }
        Ok(())
    }
}

/// Prints a line at a fixed interval from the beginning of each phase.
async fn print_progress(fleet: Arc<FleetContext>, mut phase_name: watch::Receiver<String>) -> Result<()> {
    let mut start = Instant::now();
    loop {
        if let Ok(changed) = timeout(PROGRESS_INTERVAL, phase_name.changed()).await {
            changed?;
            start = Instant::now();
        } else {
            eprintln!("    after {} s: {}", start.elapsed().as_secs(), fleet.progress());
        }
    }
}
