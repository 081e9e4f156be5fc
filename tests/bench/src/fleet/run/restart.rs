//! The phase in which all servers restart, and one cluster dies with them.

use super::{FleetRun, PHASE_TIMEOUT, SERVERS};
use crate::affinity;
use crate::agents::cost;
use crate::fleet::RestartVariant;
use crate::fleet::agent::AgentVersion;
use crate::usage;
use anyhow::Result;
use futures::future::{join_all, try_join_all};
use rustix::process::Signal;
use rustix::thread::{CpuSet, sched_getaffinity};
use sealane_demo::harness::inspect;
use sealane_demo::harness::process::ChildProcess;
use std::collections::HashMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

const WAITING_AGENTS_METRIC: &str = "sealane_federation_waiting_agents";
const SCRAPE_INTERVAL: Duration = Duration::from_secs(2);
/// How long to wait for the dead cluster's withdrawal after all other agents are current.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(90);
/// What a server logs for each session that it has written, whether or not the agent still waits for it.
const SESSION_LOG_MESSAGE: &str = "opened a session";

impl FleetRun {
    /// `resident` is the largest server's memory in the steady state.
    pub(super) async fn restart_all(&mut self, variant: RestartVariant, resident: u64) -> Result<()> {
        let (name, version) = match variant {
            RestartVariant::Plain => ("all servers restart", AgentVersion::Current),
            RestartVariant::Released => ("all servers restart, released agents", AgentVersion::Released),
            RestartVariant::OneCore => ("all servers restart, one core", AgentVersion::Current),
        };
        self.begin(name);
        self.kill_servers_and_one_cluster(version).await?;
        let start = Instant::now();
        self.start_servers(name).await?;
        let (ready, all_cpus) = (Instant::now(), sched_getaffinity(None)?);
        if variant == RestartVariant::OneCore {
            self.set_affinity(&affinity::first_cpu(&all_cpus)?)?;
        }
        self.recover(name, ready).await?;
        self.record_seconds(&format!("{name}: all agents are current"), start.elapsed());
        let mut phase = self.take_phase();
        self.record_sessions(name);
        self.record(&format!("{name}: resumed sessions"), phase.resumed_sessions.to_string());
        let peaks =
            self.processes().map(|process| usage::peak_memory(process.id())).collect::<Result<Vec<_>>>()?;
        let ratio = peaks.into_iter().max().unwrap_or(0) as f64 / resident as f64;
        self.record(&format!("{name}: peak memory"), format!("x {ratio:.2}"));
        self.wait_withdrawn(name, ready).await?;
        self.set_affinity(&all_cpus)?;
        self.restart_dead_cluster().await?;
        // The write latencies end with the recovery. A lease that expires after it still counts.
        let rest = self.take_phase();
        phase.reconnects += rest.reconnects;
        phase.suspect.extend(rest.suspect);
        phase.withdrawn.extend(rest.withdrawn);
        self.record_disruption(name, &phase);
        Ok(())
    }

    fn processes(&self) -> impl Iterator<Item = &ChildProcess> {
        self.federation.servers.iter().filter_map(|server| server.process.as_ref())
    }

    fn set_affinity(&self, cpus: &CpuSet) -> Result<()> {
        let mut processes = self.processes().map(ChildProcess::id).chain([std::process::id()]);
        processes.try_for_each(|process| affinity::set(process, cpus))
    }

    async fn kill_servers_and_one_cluster(&mut self, version: AgentVersion) -> Result<()> {
        // `kill_all` waits for each server's exit. Signal all of them first, so that no agent fails over meanwhile.
        self.processes().try_for_each(|process| process.signal(Signal::KILL))?;
        self.federation.kill_all();
        self.fleet.settings.send_modify(|settings| {
            settings.version = version;
            settings.stopped = Some(self.fleet.topology.cluster_to_stop());
        });
        let have_noticed = async |run: &Self| {
            let tracker = run.fleet.tracker();
            tracker.dead.is_some() && tracker.synced_views.is_empty() && tracker.synced_catalogs.is_empty()
        };
        self.wait("the agents notice", have_noticed).await
    }

    async fn start_servers(&mut self, name: &str) -> Result<()> {
        let start = Instant::now();
        for at in 0..SERVERS {
            self.federation.spawn(at)?;
        }
        let processes = self.federation.servers.iter_mut().filter_map(|server| server.process.as_mut());
        let starting = processes.map(|process| async move {
            process.ready_within(PHASE_TIMEOUT).await?;
            anyhow::Ok((start.elapsed(), usage::cpu(process.id())?))
        });
        let (mut times, cpu): (Vec<Duration>, Vec<Duration>) =
            try_join_all(starting).await?.into_iter().unzip();
        times.sort();
        self.record(&format!("{name}: each server is ready (s)"), format_seconds(&times));
        self.record_seconds(&format!("{name}: CPU of all servers until ready"), cpu.into_iter().sum());
        Ok(())
    }

    /// Waits until all agents are current.
    async fn recover(&mut self, name: &str, ready: Instant) -> Result<()> {
        let (cpu, own_cpu) = (cost::cpu(&self.federation)?, usage::cpu(std::process::id())?);
        let servers: Vec<SocketAddr> = self.federation.servers.iter().map(|server| server.metrics).collect();
        let mut most_waiting = None;
        tokio::select! {
            current = self.wait_current() => current?,
            never = scrape_waiting_agents(&servers, &mut most_waiting) => match never {},
        }
        self.record_seconds(&format!("{name}: from ready until all agents are current"), ready.elapsed());
        let cpu = [cost::cpu(&self.federation)? - cpu, usage::cpu(std::process::id())? - own_cpu];
        self.record(&format!("{name}: CPU in that time: all servers; all agents (s)"), format_seconds(&cpu));
        let most_waiting = most_waiting.map_or_else(|| "no answer".to_owned(), |count| count.to_string());
        self.record(&format!("{name}: most waiting agents at one server"), most_waiting);
        Ok(())
    }

    fn record_sessions(&mut self, name: &str) {
        let logs: Vec<String> = self.processes().map(ChildProcess::log_text).collect();
        let mut sessions: HashMap<&str, usize> = HashMap::new();
        for line in logs.iter().flat_map(|log| log.lines()).filter(|line| line.contains(SESSION_LOG_MESSAGE))
        {
            // A server may still be writing its last line.
            let Some(cluster) = line.split(' ').find(|field| field.starts_with("cluster=")) else { continue };
            *sessions.entry(cluster).or_default() += 1;
        }
        let agents = self.fleet.running_agents();
        let mean = sessions.values().sum::<usize>() as f64 / agents as f64;
        let value = match sessions.values().max() {
            Some(maximum) if sessions.len() >= agents => format!("{mean:.2}; {maximum}"),
            _ => format!("unknown: the logs name {} of {agents} clusters", sessions.len()),
        };
        self.record(&format!("{name}: sessions of an agent: mean; maximum"), value);
    }

    async fn wait_withdrawn(&mut self, name: &str, ready: Instant) -> Result<()> {
        let withdrawn_at = |run: &Self| run.fleet.tracker().dead.as_ref().and_then(|dead| dead.withdrawn_at);
        let start = Instant::now();
        let is_over = async |run: &Self| withdrawn_at(run).is_some() || start.elapsed() > WITHDRAWAL_TIMEOUT;
        self.wait("the dead cluster is withdrawn", is_over).await?;
        let value = match withdrawn_at(self) {
            Some(time) => format_seconds(&[time.saturating_duration_since(ready)]),
            None => format!("not within {}", ready.elapsed().as_secs()),
        };
        self.record(&format!("{name}: from ready until the dead cluster is withdrawn (s)"), value);
        Ok(())
    }

    async fn restart_dead_cluster(&mut self) -> Result<()> {
        self.begin("the dead cluster returns");
        self.fleet.settings.send_modify(|settings| {
            settings.version = AgentVersion::Current;
            settings.stopped = None;
        });
        self.wait_current().await?;
        let is_live =
            async |run: &Self| run.fleet.tracker().dead.take_if(|dead| dead.not_live_in.is_empty()).is_some();
        self.wait("all views show the dead cluster as live again", is_live).await
    }
}

/// Keeps the highest value that any server reports. An overloaded server may miss a scrape.
async fn scrape_waiting_agents(servers: &[SocketAddr], highest: &mut Option<u64>) -> Infallible {
    loop {
        let scrapes = servers.iter().map(|server| inspect::metric(*server, WAITING_AGENTS_METRIC, &[]));
        *highest = join_all(scrapes).await.into_iter().flatten().chain(*highest).max();
        tokio::time::sleep(SCRAPE_INTERVAL).await;
    }
}

fn format_seconds(times: &[Duration]) -> String {
    times.iter().map(|time| format!("{:.2}", time.as_secs_f64())).collect::<Vec<_>>().join("; ")
}
