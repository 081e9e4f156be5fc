//! A simulated server: a persistent disk, and a process that can crash and restart.

use super::client::ServerReply;
use super::disk::{BackgroundJob, SimDisk, SimImage, SimLog, SimSnapshots};
use super::genesis;
use super::machine::{self, ApplyJournal, ObservedMachine};
use super::network::Outbox;
use super::profile::FaultProfile;
use super::random::SimRng;
use raft::eraftpb::SnapshotMetadata;
use sealane_core::identity::ServerId;
use sealane_federation_consensus::error::ProposeError;
use sealane_federation_consensus::sim::{
    ImageLogFit, InjectedFault, LogPosition, ProposalReceiver, RaftLog, ReadIndexReceiver, RestartImageStore,
    SimReplica, SimReplicaSetup, check_image_fit,
};
use sealane_federation_consensus::state_machine::{FatalReplicaError, StateMachine};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot::error::TryRecvError;

/// Identifies a simulated request: its client, its number, and the highest acknowledged revision when it was sent.
#[derive(Debug, Clone, Copy)]
pub(super) struct RequestTicket {
    pub(super) client: usize,
    pub(super) number: u64,
    pub(super) floor: u64,
}

/// The outcome of one iteration of a server's raft driver loop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RoundOutcome {
    Completed,
    /// The process crashed at the scheduled point.
    Crashed,
    /// The replica stopped by itself, which in the simulation is always a bug.
    Stopped(String),
}

/// The state that a simulated server process recovered at startup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StartInfo {
    /// The index of the last applied log entry.
    pub(super) index: u64,
    /// The index that the server reaches without other servers, before it serves anybody.
    pub(super) replayed: u64,
    /// Whether the state was rebuilt from a snapshot, because the restart image (the on-disk copy of the applied state) was
    /// too old or unreadable.
    pub(super) from_snapshot: bool,
}

/// A simulated federation server.
pub(super) struct SimServer {
    pub(super) id: u64,
    /// The number of times that the server's process has started.
    pub(super) run: u64,
    pub(super) disk: SimDisk,
    pub(super) replica: Option<SimReplica<ObservedMachine, SimLog>>,
    pub(super) outbox: Outbox,
    pub(super) journal: ApplyJournal,
    pub(super) paused_until: u64,
    pub(super) busy_until: u64,
    /// The duration of an fsync, in microseconds.
    pub(super) sync_latency: u64,
    pub(super) wake_at: Option<u64>,
    /// The server's last observed role, term and leader.
    pub(super) last_status: (bool, u64, Option<u64>),
    waiting: Vec<(RequestTicket, ProposalReceiver<sealane_core::reply::Reply>)>,
    reading: Vec<(RequestTicket, ReadIndexReceiver)>,
    tick: Duration,
}

pub(super) fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|s| (*s).to_owned()))
        .unwrap_or_else(|| "a panic".to_owned())
}

impl SimServer {
    pub(super) fn new(id: u64, disk: SimDisk, random: &mut SimRng) -> Self {
        SimServer {
            id,
            run: 0,
            disk,
            replica: None,
            outbox: Outbox::default(),
            journal: ApplyJournal::default(),
            paused_until: 0,
            busy_until: 0,
            sync_latency: 100,
            wake_at: None,
            last_status: (false, 0, None),
            waiting: Vec::new(),
            reading: Vec::new(),
            // Give each simulated server a slightly different raft tick interval, to simulate clock drift.
            tick: Duration::from_micros(random.between(24_000, 26_000)),
        }
    }

    /// Starts the server's process from the data on its simulated disk, as a real replica's `open` does.
    pub(super) fn start(
        &mut self,
        now: Instant,
        seed: u64,
        profile: &FaultProfile,
        fault: Option<InjectedFault>,
    ) -> Result<StartInfo, String> {
        machine::enter(&self.journal);
        let started = catch_unwind(AssertUnwindSafe(|| self.load(now, seed, profile, fault)));
        let (station, started) = match started {
            Ok(loaded) => loaded?,
            Err(panic) => return Err(panic_message(panic.as_ref())),
        };
        self.run += 1;
        self.replica = Some(station);
        self.last_status = (false, 0, None);
        Ok(started)
    }

    fn load(
        &self,
        now: Instant,
        seed: u64,
        profile: &FaultProfile,
        fault: Option<InjectedFault>,
    ) -> Result<(SimReplica<ObservedMachine, SimLog>, StartInfo), String> {
        let log = SimLog(self.disk.clone());
        let snapshot = self.disk.latest_usable(&log);
        let mut image = SimImage(self.disk.clone());
        let found = self.read_image(&image, &log)?;
        let from_snapshot = found.is_none();
        let (machine, applied) = match found {
            Some(found) => found,
            None => {
                let first = log.truncated().index + 1;
                let snapshot =
                    snapshot.as_ref().ok_or_else(|| format!("no snapshot reaches entry {first}"))?;
                let machine =
                    ObservedMachine::restore(snapshot.records.iter().cloned().map(Ok)).map_err(text)?;
                let applied = snapshot.header.metadata.clone();
                let needs = machine.min_version();
                image.replace(&mut machine.records(), &applied, needs).map_err(|e| e.to_string())?;
                (machine, applied)
            }
        };
        let replayed = applied.index.max(log.hard_state().commit);
        let started = StartInfo { index: applied.index, replayed, from_snapshot };
        let setup = SimReplicaSetup {
            id: ServerId(self.id),
            federation: genesis::FEDERATION,
            tick: self.tick,
            node: profile.node,
            log,
            machine,
            applied,
            image: Box::new(image),
            snapshot: snapshot.map(|s| s.header.metadata),
            snapshots: Arc::new(SimSnapshots::new(self.disk.clone(), self.outbox.clone())),
            seed,
            fault,
            now,
        };
        let outbox = self.outbox.clone();
        SimReplica::new(setup, |_| Arc::new(outbox)).map(|station| (station, started)).map_err(text)
    }

    fn read_image(
        &self,
        image: &SimImage,
        log: &SimLog,
    ) -> Result<Option<(ObservedMachine, SnapshotMetadata)>, String> {
        let Some((applied, records)) =
            image.load(sealane_core::command::COMMAND_VERSION).map_err(|e| e.to_string())?
        else {
            return Ok(None);
        };
        match check_image_fit(LogPosition { index: applied.index, term: applied.term }, log) {
            ImageLogFit::Good => ObservedMachine::restore(records.into_iter().map(Ok))
                .map(|m| Some((m, applied)))
                .map_err(text),
            ImageLogFit::Older => Ok(None),
            ImageLogFit::Replaced => Err(format!(
                "its image has applied entry {} of term {}, and its log holds another entry there: acknowledged \
                 entries are lost",
                applied.index, applied.term
            )),
            ImageLogFit::Beyond => Err(format!(
                "its image has applied entry {}, and its log ends at {}: acknowledged entries are lost",
                applied.index,
                log.last().index
            )),
        }
    }

    /// Runs one iteration of the simulated server's raft driver loop.
    pub(super) fn step(&mut self, now: Instant) -> RoundOutcome {
        let Some(station) = &mut self.replica else { return RoundOutcome::Completed };
        machine::enter(&self.journal);
        let disk = self.disk.clone();
        let mut before =
            |_| disk.count_operation().map_err(|_| FatalReplicaError::new("the process crashed"));
        let ended = catch_unwind(AssertUnwindSafe(|| station.step(now, &mut before)));
        match ended {
            _ if self.disk.is_dead() => RoundOutcome::Crashed,
            Ok(Ok(())) => RoundOutcome::Completed,
            Ok(Err(fatal)) => RoundOutcome::Stopped(fatal.to_string()),
            Err(panic) => RoundOutcome::Stopped(panic_message(panic.as_ref())),
        }
    }

    /// Runs a background job.
    pub(super) fn run_job(&mut self, job: BackgroundJob) {
        machine::enter(&self.journal);
        (job.0)();
    }

    /// Crashes the process. The disk may lose unsynced data.
    pub(super) fn crash(&mut self, random: &mut SimRng) {
        self.replica = None;
        self.waiting.clear();
        self.reading.clear();
        self.disk.crash(random);
        (self.wake_at, self.paused_until, self.busy_until) = (None, 0, 0);
    }

    /// Proposes a client's command. Returns a reply only if the proposal fails immediately.
    pub(super) fn propose(&mut self, ticket: RequestTicket, command: Vec<u8>) -> Option<ServerReply> {
        match self.replica.as_ref()?.propose(command.into()) {
            Ok(answer) => {
                self.waiting.push((ticket, answer));
                None
            }
            Err(_) => Some(ServerReply::Unknown),
        }
    }

    /// Starts a client's read.
    pub(super) fn read(&mut self, ticket: RequestTicket) {
        if let Some(Ok(answer)) = self.replica.as_ref().map(SimReplica::read) {
            self.reading.push((ticket, answer));
        }
    }

    /// The client replies that became ready in this iteration of the raft driver loop. A read is answered with the server's
    /// current revision.
    pub(super) fn answers(&mut self) -> Vec<(RequestTicket, ServerReply)> {
        let mut replies = Vec::new();
        self.waiting.retain_mut(|(ticket, answer)| {
            replies.push((
                *ticket,
                match answer.try_recv() {
                    Err(TryRecvError::Empty) => return true,
                    Ok(Ok((index, reply))) => ServerReply::Applied(index, reply),
                    Ok(Err(ProposeError::NotLeader { leader })) => {
                        ServerReply::NotLeader(leader.map(|l| l.0))
                    }
                    Ok(Err(_)) | Err(TryRecvError::Closed) => ServerReply::Unknown,
                },
            ));
            false
        });
        let state = self.replica.as_ref().map_or(0, |station| station.state().0);
        self.reading.retain_mut(|(ticket, answer)| {
            replies.push((
                *ticket,
                match answer.try_recv() {
                    Err(TryRecvError::Empty) => return true,
                    Ok(Ok(_)) => ServerReply::Read(state),
                    Ok(Err(_)) | Err(TryRecvError::Closed) => ServerReply::Unknown,
                },
            ));
            false
        });
        replies
    }
}

fn text(fatal: FatalReplicaError) -> String {
    fatal.to_string()
}
