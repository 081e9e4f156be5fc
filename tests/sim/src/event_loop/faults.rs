//! The event handlers that inject and heal faults.

use super::{HEAL_AT_US, SERVERS, SimEvent, Simulation};
use crate::disk::DiskFullMode;
use crate::nemesis::NemesisFault;
use crate::profile::NetworkConditions;
use crate::random::SimRng;
use sealane_core::identity::ServerId;

/// The salt that gives resource faults (slow snapshots, full disks) their own random sequence, so that they do not change
/// the seed's other random draws.
const RESOURCE_FAULT_SALT: u64 = 0x5ea1_a4e5_1000_0002;

impl Simulation {
    /// Plans resource faults: slow snapshots in a quarter of the runs, and an intermittently full disk in a quarter.
    pub(super) fn plan_resource_faults(&mut self) {
        let mut random = SimRng::new(self.seed ^ RESOURCE_FAULT_SALT);
        if random.permille(250) {
            self.snapshot_delay = 400_000;
        }
        if !random.permille(250) {
            return;
        }
        let (server, times) = (random.pick(&SERVERS), random.between(1, 4));
        let mut at = 1_500_000;
        for _ in 0..times {
            at += random.between(100_000, 1_200_000);
            let full = random.pick(&[DiskFullMode::Writes, DiskFullMode::Syncs]);
            self.at(at, SimEvent::DiskFull(server, Some(full)));
            at += random.between(50_000, 1_200_000);
            self.at(at, SimEvent::DiskFull(server, None));
        }
    }

    /// Makes a server's disk full, or gives it space again.
    pub(super) fn set_disk_full(&mut self, id: u64, full: Option<DiskFullMode>) {
        self.trace.log(self.now, format_args!("the disk of server {id} is full: {full:?}"));
        self.counts.full_disks += u64::from(full.is_some());
        if let Some(server) = self.servers.get(&id) {
            server.disk.set_full(full);
        }
    }

    /// Injects a fault and schedules the next.
    pub(super) fn inject_fault(&mut self) {
        if self.now >= HEAL_AT_US {
            return;
        }
        let fault = NemesisFault::draw(&self.profile, &mut self.random);
        self.trace.log(self.now, format_args!("{fault:?}"));
        match fault {
            NemesisFault::PowerCut => SERVERS.into_iter().for_each(|id| self.crash(id, "in a power cut")),
            NemesisFault::Crash(id) => self.crash(id, "between rounds"),
            NemesisFault::CrashMidRound(id, effects) => {
                if let Some(server) = self.servers.get(&id).filter(|s| s.replica.is_some()) {
                    server.disk.crash_after(effects);
                }
            }
            NemesisFault::Isolate(id) => self.partition(|from, to| from == id || to == id),
            NemesisFault::OneWay(one, other) => self.partition(|from, to| (from, to) == (one, other)),
            NemesisFault::DropInbound(id) => self.partition(|_, to| to == id),
            NemesisFault::Pause(id, time) => {
                let until = self.now + time;
                if let Some(server) = self.servers.get_mut(&id).filter(|s| s.replica.is_some()) {
                    server.paused_until = until;
                }
            }
            NemesisFault::SlowDisk(id, takes) => {
                if let Some(server) = self.servers.get_mut(&id) {
                    server.sync_latency = takes;
                }
            }
            NemesisFault::Transfer(to) => self.transfer(to),
        }
        let next = self.random.exponential(self.profile.faults_every);
        self.after(next, SimEvent::InjectFault);
    }

    fn partition(&mut self, which: impl Fn(u64, u64) -> bool) {
        for from in SERVERS {
            SERVERS.into_iter().filter(|to| which(from, *to)).for_each(|to| self.network.cut(from, to));
        }
        let time = self.random.exponential(1_500_000);
        self.after(time, SimEvent::HealPartitions);
    }

    fn transfer(&mut self, to: u64) {
        let leader = self.servers.values().find(|s| s.last_status.0 && s.replica.is_some());
        let Some((id, station)) = leader.and_then(|s| Some((s.id, s.replica.as_ref()?))) else { return };
        station.transfer(ServerId(to));
        self.schedule_round(id);
    }

    /// Crashes a process and schedules its restart.
    pub(super) fn crash(&mut self, id: u64, when: &str) {
        let Some(server) = self.servers.get_mut(&id).filter(|s| s.replica.is_some()) else { return };
        self.trace.log(self.now, format_args!("server {id} crashes {when}"));
        self.counts.crashes += 1;
        server.crash(&mut self.random);
        let away = self.random.between(1_000, self.profile.max_downtime + 2_000);
        self.after(away, SimEvent::Restart(id));
    }

    /// Ends all faults.
    pub(super) fn heal(&mut self) {
        self.trace.log(self.now, format_args!("all faults are over"));
        self.network.heal();
        self.network.conditions = NetworkConditions::HEALTHY;
        let now = self.now;
        for id in SERVERS {
            if let Some(server) = self.servers.get_mut(&id) {
                server.disk.cancel_crash();
                server.disk.set_full(None);
                server.sync_latency = 100;
                server.paused_until = server.paused_until.min(now);
                server.busy_until = server.busy_until.min(now);
            }
            self.start(id);
            self.schedule_round(id);
        }
    }
}
