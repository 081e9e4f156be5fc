//! Schedules the probes of gateway ports. Pure.
//!
//! Invariant: a port is probed with backoff until it is open, then rarely while the pod stays the same. A gateway is
//! published only after all its ports were probed once, so a new leader does not remove a working gateway.

use super::system_pods::Ready;
use sealane_agent_model::gateway_ports::Listening;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::Instant;

/// How often an open port is probed again. A gateway with a thousand ports gets 34 probes a second.
const BELIEVED: Duration = Duration::from_secs(30);
/// The first retry delay for a closed port. A gateway learns of a new port at the same time as the prober, and needs a
/// moment to open it.
const FIRST: Duration = Duration::from_millis(100);
/// The longest retry delay. It bounds how long a port that opened late stays unused.
const LAST: Duration = Duration::from_secs(2);

/// A probe of one port of one gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Question {
    /// The gateway's address.
    pub(super) gateway: IpAddr,
    /// The gateway port.
    pub(super) door: u16,
    /// Distinguishes successive pods with the same address.
    number: u64,
}

/// The state of one probe.
#[derive(Debug, Clone, Copy)]
struct Known {
    /// The last result.
    listens: Option<bool>,
    /// The delay after the next failure.
    pause: Duration,
    /// When to probe again; `None` while a probe is in flight.
    due: Option<Instant>,
}

#[derive(Debug, Clone, PartialEq)]
struct Gateway {
    pod: Option<String>,
    number: u64,
    /// Whether every port was probed at least once.
    is_met: bool,
}

/// The probe results and the queue of due probes.
#[derive(Debug, Default)]
pub(super) struct Asking {
    gateways: BTreeMap<IpAddr, Gateway>,
    doors: BTreeSet<u16>,
    known: BTreeMap<Question, Known>,
    due: BTreeSet<(Instant, Question)>,
    /// The counter for pod incarnations.
    pods: u64,
    has_news: bool,
}

impl Asking {
    /// Sets the ready gateways and the ports to probe.
    pub(super) fn follow(&mut self, now: Instant, ready: &Ready, doors: &BTreeSet<u16>) {
        let former = std::mem::take(&mut self.gateways);
        let former_doors = std::mem::replace(&mut self.doors, doors.clone());
        for (address, gateway) in &former {
            let stays = ready.get(address) == Some(&gateway.pod);
            for door in former_doors.iter().filter(|door| !stays || !doors.contains(*door)) {
                self.forget(Question { gateway: *address, door: *door, number: gateway.number });
            }
            if stays {
                self.gateways.insert(*address, gateway.clone());
            }
        }
        for (address, pod) in ready {
            let stays = self.gateways.contains_key(address);
            if !stays {
                self.pods += 1;
                let gateway = Gateway { pod: pod.clone(), number: self.pods, is_met: false };
                self.gateways.insert(*address, gateway);
            }
            let number = self.gateways[address].number;
            for door in doors.iter().filter(|door| !stays || !former_doors.contains(*door)) {
                self.add(now, Question { gateway: *address, door: *door, number });
            }
        }
        self.has_news = true;
    }

    fn add(&mut self, now: Instant, question: Question) {
        self.known.insert(question, Known { listens: None, pause: FIRST, due: Some(now) });
        self.due.insert((now, question));
    }

    fn forget(&mut self, question: Question) {
        if let Some(due) = self.known.remove(&question).and_then(|known| known.due) {
            self.due.remove(&(due, question));
        }
    }

    /// Takes up to `limit` due probes and marks them in flight.
    pub(super) fn next(&mut self, now: Instant, most: usize) -> Vec<Question> {
        let due: Vec<(Instant, Question)> =
            self.due.iter().take_while(|(at, _)| *at <= now).take(most).copied().collect();
        for entry in &due {
            self.due.remove(entry);
            if let Some(known) = self.known.get_mut(&entry.1) {
                known.due = None;
            }
        }
        due.into_iter().map(|(_, question)| question).collect()
    }

    /// When the next probe is due.
    #[must_use]
    pub(super) fn due(&self) -> Option<Instant> {
        self.due.first().map(|(at, _)| *at)
    }

    /// Records a result. Ignores results for a removed pod or port.
    pub(super) fn answer(&mut self, now: Instant, question: Question, listens: bool) {
        let Some(known) = self.known.get_mut(&question).filter(|known| known.due.is_none()) else { return };
        self.has_news |= known.listens != Some(listens);
        known.listens = Some(listens);
        let wait = if listens { BELIEVED } else { known.pause };
        known.pause = if listens { FIRST } else { (known.pause * 2).min(LAST) };
        known.due = Some(now + wait);
        self.due.insert((now + wait, question));
    }

    /// The open ports of each gateway, if they may have changed since the last call.
    pub(super) fn news(&mut self) -> Option<Listening> {
        if !std::mem::take(&mut self.has_news) {
            return None;
        }
        let mut listening = Listening::new();
        for (address, gateway) in &mut self.gateways {
            let at = |door| Question { gateway: *address, door, number: gateway.number };
            let answers = || self.known.range(at(0)..=at(u16::MAX));
            gateway.is_met |= !self.doors.is_empty() && answers().all(|(_, known)| known.listens.is_some());
            if gateway.is_met {
                let open = answers().filter(|(_, known)| known.listens == Some(true));
                listening.insert(*address, open.map(|(question, _)| question.door).collect());
            }
        }
        Some(listening)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A probe schedule on a manual clock.
    struct World {
        begun: Instant,
        asking: Asking,
    }

    fn ready(gateways: &[(&str, &str)]) -> Ready {
        gateways.iter().map(|(ip, pod)| (ip.parse().unwrap(), Some((*pod).to_owned()))).collect()
    }

    impl World {
        fn new() -> Self {
            World { begun: Instant::now(), asking: Asking::default() }
        }

        fn at(&self, ms: u64) -> Instant {
            self.begun + Duration::from_millis(ms)
        }

        fn follow(&mut self, ms: u64, gateways: &[(&str, &str)], doors: &[u16]) {
            let now = self.at(ms);
            self.asking.follow(now, &ready(gateways), &doors.iter().copied().collect());
        }

        fn next(&mut self, ms: u64) -> Vec<Question> {
            let now = self.at(ms);
            self.asking.next(now, 32)
        }

        /// Runs the due probes and returns their ports.
        fn ask(&mut self, ms: u64, listens: impl Fn(u16) -> bool) -> Vec<u16> {
            let (now, questions) = (self.at(ms), self.next(ms));
            questions.iter().for_each(|asked| self.asking.answer(now, *asked, listens(asked.door)));
            questions.into_iter().map(|asked| asked.door).collect()
        }

        fn news(&mut self) -> Option<Vec<(String, Vec<u16>)>> {
            let listening = self.asking.news()?;
            let shown = |(ip, doors): (IpAddr, BTreeSet<u16>)| (ip.to_string(), doors.into_iter().collect());
            Some(listening.into_iter().map(shown).collect())
        }
    }

    fn at(gateway: &str, doors: &[u16]) -> (String, Vec<u16>) {
        (gateway.to_owned(), doors.to_vec())
    }

    const ONE: (&str, &str) = ("10.0.0.1", "a");

    #[test]
    fn a_gateway_that_listens_is_believed_for_a_while_and_one_that_does_not_is_asked_again_soon() {
        let mut world = World::new();
        world.follow(0, &[ONE], &[20_000, 20_001]);
        assert_eq!(world.news(), Some(vec![]), "it was not asked yet");
        assert_eq!(world.ask(0, |door| door == 20_000), [20_000, 20_001]);
        assert_eq!(world.news(), Some(vec![at("10.0.0.1", &[20_000])]));
        let mut asked = Vec::new();
        for ms in (0..8_000).step_by(100) {
            if !world.ask(ms, |_| false).is_empty() {
                asked.push(ms);
            }
        }
        assert_eq!(asked, [100, 300, 700, 1_500, 3_100, 5_100, 7_100]);
        assert_eq!(world.news(), None, "nothing changed");
        assert_eq!(world.ask(9_100, |_| true), [20_001]);
        assert_eq!(world.news(), Some(vec![at("10.0.0.1", &[20_000, 20_001])]));
        assert_eq!(world.asking.due(), Some(world.at(30_000)));
        assert_eq!(world.ask(30_000, |_| false), [20_000]);
        assert_eq!(world.news(), Some(vec![at("10.0.0.1", &[20_001])]));
    }

    #[test]
    fn a_gateway_that_is_not_ready_leaves_at_once_and_a_new_pod_at_its_address_is_asked_anew() {
        let mut world = World::new();
        let other = ("10.0.0.2", "b");
        world.follow(0, &[ONE, other], &[20_000]);
        world.ask(0, |_| true);
        assert_eq!(world.news(), Some(vec![at("10.0.0.1", &[20_000]), at("10.0.0.2", &[20_000])]));
        world.follow(1, &[ONE], &[20_000]);
        assert_eq!(world.news(), Some(vec![at("10.0.0.1", &[20_000])]));

        // The pod is replaced during a probe: the result must not apply to the new pod.
        let late = world.next(30_000);
        world.follow(30_000, &[("10.0.0.1", "c")], &[20_000]);
        assert_eq!((late.len(), world.news()), (1, Some(vec![])));
        let now = world.at(30_001);
        world.asking.answer(now, late[0], true);
        assert_eq!(world.news(), None);
        assert_eq!(world.ask(30_001, |_| true), [20_000]);
        assert_eq!(world.news(), Some(vec![at("10.0.0.1", &[20_000])]));
    }

    #[test]
    fn a_gateway_is_shown_once_it_was_asked_at_every_door_and_stays_when_another_one_comes() {
        let mut world = World::new();
        world.follow(0, &[ONE], &[]);
        assert_eq!(world.news(), Some(vec![]), "which doors there are is not known yet");
        let doors: Vec<u16> = (20_000..20_040).collect();
        world.follow(0, &[ONE], &doors);
        assert_eq!(world.ask(0, |_| true).len(), 32);
        assert_eq!(world.news(), Some(vec![]));
        assert_eq!(world.ask(0, |_| true).len(), 8);
        assert_eq!(world.news(), Some(vec![at("10.0.0.1", &doors)]));
        world.follow(1, &[ONE], &[20_000, 20_050]);
        assert_eq!(world.news(), Some(vec![at("10.0.0.1", &[20_000])]));
        assert_eq!(world.ask(1, |_| true), [20_050]);
        assert_eq!(world.news(), Some(vec![at("10.0.0.1", &[20_000, 20_050])]));
    }
}
