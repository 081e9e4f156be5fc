//! Schedules the probes of gateway ports. Pure.
//!
//! Invariant: a port is probed with backoff until it is open, then rarely while the pod stays the same. A gateway is
//! published only after all its ports were probed once, so a new leader does not remove a working gateway.

use super::system_pods::ReadyGateways;
use sealane_agent_model::gateway_ports::OpenGatewayPorts;
use sealane_runtime::backoff::{self, Jitter};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::Instant;

/// How often an open port is probed again. A gateway with a thousand ports gets 34 probes a second.
const OPEN_PORT_PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// The first retry delay for a closed port. A gateway learns of a new port at the same time as the prober, and needs a
/// moment to open it.
const INITIAL_PROBE_BACKOFF: Duration = Duration::from_millis(100);
/// The longest retry delay. It bounds how long a port that opened late stays unused.
const MAX_PROBE_BACKOFF: Duration = Duration::from_secs(2);

/// A probe of one port of one gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PortProbe {
    /// The gateway's address.
    pub(super) gateway: IpAddr,
    /// The gateway port.
    pub(super) port: u16,
    /// A number that distinguishes successive gateway pods with the same IP address.
    incarnation: u64,
}

/// The state of one probe.
#[derive(Debug, Clone, Copy)]
struct PortProbeState {
    /// Whether the port was open at the last probe; `None` before the first result.
    listens: Option<bool>,
    /// The number of consecutive failed probes of this port.
    failures: u32,
    /// When to probe again; `None` while a probe is in flight.
    due: Option<Instant>,
}

#[derive(Debug, Clone, PartialEq)]
struct ProbeTarget {
    pod: Option<String>,
    incarnation: u64,
    /// Whether every port of this gateway was probed at least once.
    is_fully_probed: bool,
}

/// The probe results and the queue of due probes.
#[derive(Debug, Default)]
pub(super) struct PortProbeSchedule {
    gateways: BTreeMap<IpAddr, ProbeTarget>,
    ports: BTreeSet<u16>,
    states: BTreeMap<PortProbe, PortProbeState>,
    due: BTreeSet<(Instant, PortProbe)>,
    /// Counts gateway pods, to give each a unique `incarnation`.
    pods: u64,
    changed: bool,
}

impl PortProbeSchedule {
    /// Sets the ready gateways and the ports to probe.
    pub(super) fn update(&mut self, now: Instant, ready: &ReadyGateways, gateway_ports: &BTreeSet<u16>) {
        let previous = std::mem::take(&mut self.gateways);
        let previous_ports = std::mem::replace(&mut self.ports, gateway_ports.clone());
        for (address, gateway) in &previous {
            let stays = ready.get(address) == Some(&gateway.pod);
            for gateway_port in
                previous_ports.iter().filter(|gateway_port| !stays || !gateway_ports.contains(*gateway_port))
            {
                self.forget(PortProbe {
                    gateway: *address,
                    port: *gateway_port,
                    incarnation: gateway.incarnation,
                });
            }
            if stays {
                self.gateways.insert(*address, gateway.clone());
            }
        }
        for (address, pod) in ready {
            let stays = self.gateways.contains_key(address);
            if !stays {
                self.pods += 1;
                let gateway =
                    ProbeTarget { pod: pod.clone(), incarnation: self.pods, is_fully_probed: false };
                self.gateways.insert(*address, gateway);
            }
            let incarnation = self.gateways[address].incarnation;
            for gateway_port in
                gateway_ports.iter().filter(|gateway_port| !stays || !previous_ports.contains(*gateway_port))
            {
                self.add(now, PortProbe { gateway: *address, port: *gateway_port, incarnation });
            }
        }
        self.changed = true;
    }

    fn add(&mut self, now: Instant, probe: PortProbe) {
        self.states.insert(probe, PortProbeState { listens: None, failures: 0, due: Some(now) });
        self.due.insert((now, probe));
    }

    fn forget(&mut self, probe: PortProbe) {
        if let Some(due) = self.states.remove(&probe).and_then(|state| state.due) {
            self.due.remove(&(due, probe));
        }
    }

    /// Takes up to `limit` due probes and marks them in flight.
    pub(super) fn next(&mut self, now: Instant, limit: usize) -> Vec<PortProbe> {
        let due: Vec<(Instant, PortProbe)> =
            self.due.iter().take_while(|(at, _)| *at <= now).take(limit).copied().collect();
        for entry in &due {
            self.due.remove(entry);
            if let Some(state) = self.states.get_mut(&entry.1) {
                state.due = None;
            }
        }
        due.into_iter().map(|(_, probe)| probe).collect()
    }

    /// When the next probe is due.
    #[must_use]
    pub(super) fn due(&self) -> Option<Instant> {
        self.due.first().map(|(at, _)| *at)
    }

    /// Records a result. Ignores results for a removed pod or port.
    pub(super) fn record_result(&mut self, now: Instant, probe: PortProbe, listens: bool) {
        let Some(state) = self.states.get_mut(&probe).filter(|state| state.due.is_none()) else { return };
        self.changed |= state.listens != Some(listens);
        state.listens = Some(listens);
        let wait = if listens {
            OPEN_PORT_PROBE_INTERVAL
        } else {
            backoff::delay(INITIAL_PROBE_BACKOFF, MAX_PROBE_BACKOFF, state.failures, Jitter::None)
        };
        state.failures = if listens { 0 } else { state.failures.saturating_add(1) };
        state.due = Some(now + wait);
        self.due.insert((now + wait, probe));
    }

    /// The open ports of each gateway, if they may have changed since the last call.
    pub(super) fn take_changes(&mut self) -> Option<OpenGatewayPorts> {
        if !std::mem::take(&mut self.changed) {
            return None;
        }
        let mut listening = OpenGatewayPorts::new();
        for (address, gateway) in &mut self.gateways {
            let at = |gateway_port| PortProbe {
                gateway: *address,
                port: gateway_port,
                incarnation: gateway.incarnation,
            };
            let answers = || self.states.range(at(0)..=at(u16::MAX));
            gateway.is_fully_probed |=
                !self.ports.is_empty() && answers().all(|(_, state)| state.listens.is_some());
            if gateway.is_fully_probed {
                let open = answers().filter(|(_, state)| state.listens == Some(true));
                listening.insert(*address, open.map(|(probe, _)| probe.port).collect());
            }
        }
        Some(listening)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A probe schedule on a manual clock.
    struct ScheduleFixture {
        start: Instant,
        schedule: PortProbeSchedule,
    }

    fn ready(gateways: &[(&str, &str)]) -> ReadyGateways {
        gateways.iter().map(|(ip, pod)| (ip.parse().unwrap(), Some((*pod).to_owned()))).collect()
    }

    impl ScheduleFixture {
        fn new() -> Self {
            ScheduleFixture { start: Instant::now(), schedule: PortProbeSchedule::default() }
        }

        fn at(&self, ms: u64) -> Instant {
            self.start + Duration::from_millis(ms)
        }

        fn update(&mut self, ms: u64, gateways: &[(&str, &str)], gateway_ports: &[u16]) {
            let now = self.at(ms);
            self.schedule.update(now, &ready(gateways), &gateway_ports.iter().copied().collect());
        }

        fn next(&mut self, ms: u64) -> Vec<PortProbe> {
            let now = self.at(ms);
            self.schedule.next(now, 32)
        }

        /// Runs the due probes and returns their ports.
        fn probe(&mut self, ms: u64, listens: impl Fn(u16) -> bool) -> Vec<u16> {
            let (now, probes) = (self.at(ms), self.next(ms));
            probes.iter().for_each(|probe| self.schedule.record_result(now, *probe, listens(probe.port)));
            probes.into_iter().map(|probe| probe.port).collect()
        }

        fn take_changes(&mut self) -> Option<Vec<(String, Vec<u16>)>> {
            let listening = self.schedule.take_changes()?;
            let to_row = |(ip, gateway_ports): (IpAddr, BTreeSet<u16>)| {
                (ip.to_string(), gateway_ports.into_iter().collect())
            };
            Some(listening.into_iter().map(to_row).collect())
        }
    }

    fn at(gateway: &str, gateway_ports: &[u16]) -> (String, Vec<u16>) {
        (gateway.to_owned(), gateway_ports.to_vec())
    }

    const ONE: (&str, &str) = ("10.0.0.1", "a");

    #[test]
    fn open_port_is_probed_rarely_and_closed_port_with_backoff() {
        let mut fixture = ScheduleFixture::new();
        fixture.update(0, &[ONE], &[20_000, 20_001]);
        assert_eq!(fixture.take_changes(), Some(vec![]), "it was not asked yet");
        assert_eq!(fixture.probe(0, |gateway_port| gateway_port == 20_000), [20_000, 20_001]);
        assert_eq!(fixture.take_changes(), Some(vec![at("10.0.0.1", &[20_000])]));
        let mut probe = Vec::new();
        for ms in (0..8_000).step_by(100) {
            if !fixture.probe(ms, |_| false).is_empty() {
                probe.push(ms);
            }
        }
        assert_eq!(probe, [100, 300, 700, 1_500, 3_100, 5_100, 7_100]);
        assert_eq!(fixture.take_changes(), None, "nothing changed");
        assert_eq!(fixture.probe(9_100, |_| true), [20_001]);
        assert_eq!(fixture.take_changes(), Some(vec![at("10.0.0.1", &[20_000, 20_001])]));
        assert_eq!(fixture.schedule.due(), Some(fixture.at(30_000)));
        assert_eq!(fixture.probe(30_000, |_| false), [20_000]);
        assert_eq!(fixture.take_changes(), Some(vec![at("10.0.0.1", &[20_001])]));
    }

    #[test]
    fn unready_gateway_is_removed_and_its_replacement_is_probed_again() {
        let mut fixture = ScheduleFixture::new();
        let other = ("10.0.0.2", "b");
        fixture.update(0, &[ONE, other], &[20_000]);
        fixture.probe(0, |_| true);
        assert_eq!(fixture.take_changes(), Some(vec![at("10.0.0.1", &[20_000]), at("10.0.0.2", &[20_000])]));
        fixture.update(1, &[ONE], &[20_000]);
        assert_eq!(fixture.take_changes(), Some(vec![at("10.0.0.1", &[20_000])]));

        // The pod is replaced during a probe: the result must not apply to the new pod.
        let late = fixture.next(30_000);
        fixture.update(30_000, &[("10.0.0.1", "c")], &[20_000]);
        assert_eq!((late.len(), fixture.take_changes()), (1, Some(vec![])));
        let now = fixture.at(30_001);
        fixture.schedule.record_result(now, late[0], true);
        assert_eq!(fixture.take_changes(), None);
        assert_eq!(fixture.probe(30_001, |_| true), [20_000]);
        assert_eq!(fixture.take_changes(), Some(vec![at("10.0.0.1", &[20_000])]));
    }

    #[test]
    fn gateway_is_published_after_first_full_probe_and_stays_on_new_port() {
        let mut fixture = ScheduleFixture::new();
        fixture.update(0, &[ONE], &[]);
        assert_eq!(fixture.take_changes(), Some(vec![]), "which doors there are is not known yet");
        let gateway_ports: Vec<u16> = (20_000..20_040).collect();
        fixture.update(0, &[ONE], &gateway_ports);
        assert_eq!(fixture.probe(0, |_| true).len(), 32);
        assert_eq!(fixture.take_changes(), Some(vec![]));
        assert_eq!(fixture.probe(0, |_| true).len(), 8);
        assert_eq!(fixture.take_changes(), Some(vec![at("10.0.0.1", &gateway_ports)]));
        fixture.update(1, &[ONE], &[20_000, 20_050]);
        assert_eq!(fixture.take_changes(), Some(vec![at("10.0.0.1", &[20_000])]));
        assert_eq!(fixture.probe(1, |_| true), [20_050]);
        assert_eq!(fixture.take_changes(), Some(vec![at("10.0.0.1", &[20_000, 20_050])]));
    }
}
