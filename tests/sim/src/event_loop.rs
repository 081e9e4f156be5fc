//! The simulation's event loop: one queue of events ordered by time, and their handlers.

mod clients;
mod faults;

use super::check::{FinalState, Observation, PropertySet, Violation};
use super::client::{self, ServerReply, SimClient};
use super::disk::{BackgroundJob, DiskFullMode, SimDisk, SimSnapshot};
use super::genesis;
use super::machine::ObservedMachine;
use super::network::SimNetwork;
use super::profile::FaultProfile;
use super::random::SimRng;
use super::server::{RequestTicket, RoundOutcome, SimServer, StartInfo};
use super::trace::SimTrace;
use super::{InjectedFault, SimCounts, SimOutcome};
use clients::InFlightRequest;
use sealane_core::identity::ServerId;
use sealane_federation::replication::state_machine::FederationMachine;
use sealane_federation_consensus::sim::founding;
use sealane_federation_consensus::state_machine::StateMachine;
use sealane_proto::peer::v1::RaftMessage;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// The simulated time at which all faults end, in microseconds.
const HEAL_AT_US: u64 = 9_000_000;
/// Clients start no new requests after this time.
const QUIET_AT_US: u64 = 13_000_000;
/// The simulated time, in microseconds, by which the federation must have converged.
const END_AT_US: u64 = 15_000_000;
const SERVERS: [u64; 3] = [1, 2, 3];
/// The maximum transfer time of a snapshot between servers, in microseconds.
const MAX_SNAPSHOT_DELAY_US: u64 = 2_000_000;

/// A scheduled event.
enum SimEvent {
    /// The next iteration of a server's raft driver loop is due.
    Wake(u64),
    /// A raft message arrives at a server.
    Message { from: u64, to: u64, message: Box<RaftMessage>, snapshot: Option<SimSnapshot> },
    /// The sender of a snapshot learns whether it was delivered.
    Delivered { at: u64, to: u64, delivered: bool },
    /// A message was lost, and the sender detects it.
    Unreachable { at: u64, to: u64 },
    /// A background job runs, unless its process has crashed.
    Job { server: u64, run: u64, job: BackgroundJob },
    /// A client starts a request, or its attempt times out.
    Client { client: usize, number: u64, attempt: u64 },
    /// A request arrives at a server.
    Request(Box<InFlightRequest>),
    /// A response arrives at a client.
    Answer(RequestTicket, Box<ServerReply>),
    /// The next fault is injected.
    InjectFault,
    /// A crashed server restarts.
    Restart(u64),
    /// A server's disk becomes full, or has space again.
    DiskFull(u64, Option<DiskFullMode>),
    /// The network partitions are healed.
    HealPartitions,
    /// All faults end.
    Heal,
}

/// The state of one simulation run.
pub(super) struct Simulation {
    seed: u64,
    now: u64,
    /// The `Instant` that corresponds to simulated time 0.
    base: Instant,
    count: u64,
    events: BTreeMap<(u64, u64), SimEvent>,
    random: SimRng,
    profile: FaultProfile,
    servers: BTreeMap<u64, SimServer>,
    network: SimNetwork,
    /// The mean transfer time of a snapshot.
    snapshot_delay: u64,
    clients: Vec<SimClient>,
    /// The highest revision that any client knows of.
    known: u64,
    properties: PropertySet,
    trace: SimTrace,
    counts: SimCounts,
    fault: Option<InjectedFault>,
    violation: Option<Violation>,
}

/// Creates the servers with their initial disk contents.
fn founders(profile: &FaultProfile, random: &mut SimRng) -> anyhow::Result<BTreeMap<u64, SimServer>> {
    let state = genesis::state()?;
    let voters: BTreeSet<ServerId> = SERVERS.into_iter().map(ServerId).collect();
    let (mut metadata, mut hard_state) = founding(&voters);
    (metadata.index, hard_state.commit) = (state.meta.revision.index, state.meta.revision.index);
    let records = state.records().map(|record| {
        use sealane_proto::Wire;
        Ok((sealane_proto::record_key::encode(&record.key()), record.encode()))
    });
    let machine = FederationMachine::restore(records)?;
    let disk = || SimDisk::new(&metadata, &hard_state, machine.records().collect(), profile.image_behind);
    Ok(SERVERS.into_iter().map(|id| (id, SimServer::new(id, disk(), random))).collect())
}

impl Simulation {
    pub(super) fn new(seed: u64, fault: Option<InjectedFault>) -> Self {
        let mut random = SimRng::new(seed ^ 0x5ea1_a4e5_1000_0001);
        let profile = FaultProfile::draw(&mut random);
        let mut simulation = Simulation {
            seed,
            now: 0,
            base: Instant::now(),
            count: 0,
            events: BTreeMap::new(),
            servers: BTreeMap::new(),
            network: SimNetwork::new(profile.conditions),
            snapshot_delay: 50_000,
            clients: client::all(&mut random),
            known: 0,
            properties: PropertySet::all(),
            trace: SimTrace::new(),
            counts: SimCounts::default(),
            random,
            profile,
            fault,
            violation: None,
        };
        match founders(&simulation.profile, &mut simulation.random) {
            Ok(servers) => simulation.servers = servers,
            Err(error) => simulation.record_violation("servers-go-on", error.to_string()),
        }
        simulation
    }

    /// Runs the simulation to its end or to the first property violation.
    pub(super) fn run(mut self) -> SimOutcome {
        SERVERS.into_iter().for_each(|id| self.start(id));
        for client in 0..self.clients.len() {
            self.after(800_000, SimEvent::Client { client, number: 0, attempt: 0 });
        }
        self.after(1_200_000, SimEvent::InjectFault);
        self.at(HEAL_AT_US, SimEvent::Heal);
        self.plan_resource_faults();
        while self.violation.is_none()
            && let Some(((at, _), event)) = self.events.pop_first()
            && at < END_AT_US
        {
            self.now = at;
            self.dispatch(event);
        }
        if self.violation.is_none() {
            self.now = END_AT_US;
            self.end();
        }
        self.counts.simulated_ms = self.now / 1000;
        let hash = self.trace.hash();
        SimOutcome {
            seed: self.seed,
            hash,
            counts: self.counts,
            violation: self.violation,
            tail: self.trace.into_tail(),
        }
    }

    fn at(&mut self, at: u64, event: SimEvent) {
        self.count += 1;
        self.events.insert((at.max(self.now), self.count), event);
    }

    fn after(&mut self, delay: u64, event: SimEvent) {
        self.at(self.now + delay, event);
    }

    fn record_violation(&mut self, property: &'static str, what: String) {
        self.violation.get_or_insert(Violation { property, what });
    }

    fn observe(&mut self, seen: &Observation<'_>) {
        if let Err(violation) = self.properties.observe(seen) {
            self.violation.get_or_insert(violation);
        }
    }

    fn dispatch(&mut self, event: SimEvent) {
        self.trace.record(&[self.now]);
        match event {
            SimEvent::Wake(server) => self.wake(server),
            SimEvent::Message { from, to, message, snapshot } => self.message(from, to, *message, snapshot),
            SimEvent::Delivered { at, to, delivered } => {
                self.trace
                    .log(self.now, format_args!("server {at}: snapshot to {to} delivered: {delivered}"));
                self.report(at, |link| link.snapshot_sent(ServerId(to), delivered));
            }
            SimEvent::Unreachable { at, to } => self.report(at, |link| link.unreachable(ServerId(to))),
            SimEvent::Job { server, run, job } => self.job(server, run, job),
            SimEvent::Client { client, number, attempt } => self.client(client, number, attempt),
            SimEvent::Request(request) => self.request(*request),
            SimEvent::Answer(ticket, server_reply) => self.answer(ticket, &server_reply),
            SimEvent::InjectFault => self.inject_fault(),
            SimEvent::Restart(server) => self.start(server),
            SimEvent::DiskFull(server, full) => self.set_disk_full(server, full),
            SimEvent::HealPartitions => {
                self.trace.log(self.now, format_args!("the network is mended"));
                self.network.heal();
            }
            SimEvent::Heal => self.heal(),
        }
    }

    fn instant(&self) -> Instant {
        self.base + Duration::from_micros(self.now)
    }

    fn start(&mut self, id: u64) {
        let (now, seed) = (self.instant(), self.random.next());
        let Some(server) = self.servers.get_mut(&id).filter(|s| s.replica.is_none()) else { return };
        match server.start(now, seed, &self.profile, self.fault) {
            Ok(StartInfo { index, replayed, from_snapshot }) => {
                let from = if from_snapshot { "a snapshot" } else { "its image" };
                self.trace.log(self.now, format_args!("server {id} starts at {index}, from {from}"));
                self.counts.snapshot_restarts += u64::from(from_snapshot && server.run > 1);
                self.observe(&Observation::Started { server: id, index, replayed });
                self.schedule_round(id);
            }
            Err(why) => self.record_violation("servers-go-on", format!("server {id} does not start: {why}")),
        }
    }

    /// Schedules the next iteration of a server's raft driver loop as early as possible.
    fn schedule_round(&mut self, id: u64) {
        let now = self.now;
        let Some(server) = self.servers.get_mut(&id).filter(|s| s.replica.is_some()) else { return };
        let at = now.max(server.paused_until).max(server.busy_until);
        if server.wake_at.is_none_or(|due| at < due) {
            server.wake_at = Some(at);
            self.at(at, SimEvent::Wake(id));
        }
    }

    fn wake(&mut self, id: u64) {
        let (now, instant) = (self.now, self.instant());
        let Some(server) = self.servers.get_mut(&id).filter(|s| s.wake_at == Some(now)) else { return };
        server.wake_at = None;
        if server.paused_until > now || server.busy_until > now {
            return self.schedule_round(id);
        }
        let ended = server.step(instant);
        self.process_round_output(id);
        match ended {
            RoundOutcome::Completed => self.next_round(id),
            RoundOutcome::Crashed => self.crash(id, "in the middle of a round"),
            RoundOutcome::Stopped(why) => {
                self.record_violation("servers-go-on", format!("server {id} stopped: {why}"))
            }
        }
    }

    /// Processes the output of one iteration of a server's raft driver loop: applied commands, messages, replies and
    /// background jobs.
    fn process_round_output(&mut self, id: u64) {
        let now = self.now;
        let Some(server) = self.servers.get_mut(&id) else { return };
        let run = server.run;
        let syncs = server.disk.take_syncs();
        let cost = 20 + syncs * self.random.exponential(server.sync_latency);
        server.busy_until = now + cost;
        let (noted, sent, server_reply) = (server.journal.take(), server.outbox.take(), server.answers());
        let jobs = server.disk.take_jobs();
        let state = server.replica.as_ref().map(|station| station.state().0);
        for noted in &noted {
            self.trace.record(&[id, noted.index, noted.term, noted.digest, noted.hash]);
            self.observe(&Observation::Applied { server: id, noted });
        }
        if let Some(index) = state {
            self.observe(&Observation::State { server: id, index });
        }
        for outgoing in sent {
            self.observe(&Observation::Sent { from: id, message: &outgoing.message });
            self.send(id, outgoing.to, outgoing.message, outgoing.snapshot, cost);
        }
        for (ticket, server_reply) in server_reply {
            self.reply(ticket, server_reply, cost);
        }
        for job in jobs {
            let delay = self.random.exponential(30_000);
            self.after(delay, SimEvent::Job { server: id, run, job });
        }
    }

    fn next_round(&mut self, id: u64) {
        let (now, base) = (self.now, self.base);
        let Some(server) = self.servers.get_mut(&id) else { return };
        let Some(station) = &server.replica else { return };
        let status = station.status();
        let seen = (status.is_leader(), status.term, status.leader.map(|l| l.0));
        let due = u64::try_from(station.next_tick().saturating_duration_since(base).as_micros());
        let at = due.unwrap_or(u64::MAX).max(server.busy_until).max(now + 1);
        server.wake_at = Some(at);
        let turned = seen != server.last_status;
        server.last_status = seen;
        self.at(at, SimEvent::Wake(id));
        if turned {
            let part = if seen.0 { "leads" } else { "follows" };
            self.counts.leaders += u64::from(seen.0);
            self.trace.log(now, format_args!("server {id} {part} in term {}, leader {:?}", seen.1, seen.2));
        }
    }

    fn send(&mut self, from: u64, to: u64, message: RaftMessage, snapshot: Option<SimSnapshot>, cost: u64) {
        let kind = u64::try_from(message.r#type).unwrap_or(0);
        self.trace.record(&[from, to, kind, message.term, message.index, message.commit]);
        let copies = self.network.carry(from, to, &mut self.random);
        self.counts.messages += copies.len() as u64;
        if copies.is_empty() {
            if snapshot.is_some() {
                self.after(cost + 100_000, SimEvent::Delivered { at: from, to, delivered: false });
            } else if self.random.permille(300) {
                self.after(cost + 10_000, SimEvent::Unreachable { at: from, to });
            }
            return;
        }
        let large = match snapshot {
            Some(_) => self.random.exponential(self.snapshot_delay).min(MAX_SNAPSHOT_DELAY_US),
            None => 0,
        };
        for delay in copies {
            let message = Box::new(message.clone());
            let snapshot = snapshot.clone();
            self.after(cost + delay + large, SimEvent::Message { from, to, message, snapshot });
        }
    }

    fn message(&mut self, from: u64, to: u64, message: RaftMessage, snapshot: Option<SimSnapshot>) {
        let with_snapshot = snapshot.is_some();
        let Some(server) = self.servers.get_mut(&to) else { return };
        let accepted = match (&server.replica, snapshot) {
            (None, _) => false,
            (Some(station), Some(snapshot)) => {
                self.trace.log(
                    self.now,
                    format_args!("server {to} has snapshot {} of {from}", snapshot.header.metadata.index),
                );
                self.counts.installs += 1;
                server.disk.store_snapshot(snapshot);
                station.installed(ServerId(from), message).is_ok()
            }
            (Some(station), None) => {
                match station.link().deliver(ServerId(from), &genesis::FEDERATION.0, vec![message]) {
                    Ok(()) => true,
                    Err(error) => {
                        return self.record_violation(
                            "servers-go-on",
                            format!("server {to} refuses a message: {error}"),
                        );
                    }
                }
            }
        };
        if with_snapshot {
            self.after(1_000, SimEvent::Delivered { at: from, to, delivered: accepted });
        }
        if accepted {
            self.schedule_round(to);
        }
    }

    fn report(
        &mut self,
        at: u64,
        report: impl FnOnce(&sealane_federation_consensus::transport::ReplicaLink),
    ) {
        if let Some(station) = self.servers.get(&at).and_then(|s| s.replica.as_ref()) {
            report(station.link());
            self.schedule_round(at);
        }
    }

    fn job(&mut self, id: u64, run: u64, job: BackgroundJob) {
        let Some(server) = self.servers.get_mut(&id).filter(|s| s.run == run && s.replica.is_some()) else {
            return;
        };
        server.run_job(job);
        if server.disk.is_dead() {
            return self.crash(id, "while it wrote a snapshot");
        }
        self.schedule_round(id);
    }

    fn end(&mut self) {
        let running = self.servers.values();
        let finals: Vec<FinalState> = running
            .filter_map(|s| Some(FinalState { server: s.id, state: s.replica.as_ref()?.state() }))
            .collect();
        for FinalState { server, state } in &finals {
            let hash = super::machine::hash_of(ObservedMachine::records(&state.1));
            self.trace.record(&[*server, state.0, hash]);
        }
        let clients = std::mem::take(&mut self.clients);
        self.observe(&Observation::End { finals: &finals, clients: &clients, healed: HEAL_AT_US });
    }
}
