//! Which gateway is to be asked now whether it listens at a door. Pure.
//!
//! Law: a gateway is asked at each door until it listens there, and then seldom: as long as its pod stays, it is believed. It is
//! shown to others once it was asked at every door, so that whoever begins to ask takes no gateway away that has long been there.

use super::system_pods::Ready;
use sealane_agent_model::gateway_ports::Listening;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::Instant;

/// How long it is believed that a gateway listens. One with a thousand doors is then asked 34 times a second.
const BELIEVED: Duration = Duration::from_secs(30);
/// How soon a gateway is asked again that does not listen at a door: it is told of a door while others are, and needs a moment.
const FIRST: Duration = Duration::from_millis(100);
/// The longest such wait: after it a door serves that a gateway could not open at first.
const LAST: Duration = Duration::from_secs(2);

/// Whether a gateway listens at a door.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Question {
    /// The gateway's address.
    pub(super) gateway: IpAddr,
    /// The door.
    pub(super) door: u16,
    /// Which of the pods that had the address one after the other.
    number: u64,
}

/// What is known of a question.
#[derive(Debug, Clone, Copy)]
struct Known {
    /// The last answer.
    listens: Option<bool>,
    /// How long it rests after the next refusal.
    pause: Duration,
    /// When it is asked again; `None` while it is under way.
    due: Option<Instant>,
}

#[derive(Debug, Clone, PartialEq)]
struct Gateway {
    pod: Option<String>,
    number: u64,
    /// Whether it was asked at every door once.
    is_met: bool,
}

/// What was asked, and what is to be.
#[derive(Debug, Default)]
pub(super) struct Asking {
    gateways: BTreeMap<IpAddr, Gateway>,
    doors: BTreeSet<u16>,
    known: BTreeMap<Question, Known>,
    due: BTreeSet<(Instant, Question)>,
    /// How many pods there were.
    pods: u64,
    has_news: bool,
}

impl Asking {
    /// Takes in which gateways are ready, and which doors there are.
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

    /// What to ask now, at most so many; each is then under way until it is answered.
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

    /// When there is something to ask again.
    #[must_use]
    pub(super) fn due(&self) -> Option<Instant> {
        self.due.first().map(|(at, _)| *at)
    }

    /// Takes in an answer. That of a pod or to a door that is gone counts for nothing.
    pub(super) fn answer(&mut self, now: Instant, question: Question, listens: bool) {
        let Some(known) = self.known.get_mut(&question).filter(|known| known.due.is_none()) else { return };
        self.has_news |= known.listens != Some(listens);
        known.listens = Some(listens);
        let wait = if listens { BELIEVED } else { known.pause };
        known.pause = if listens { FIRST } else { (known.pause * 2).min(LAST) };
        known.due = Some(now + wait);
        self.due.insert((now + wait, question));
    }

    /// Who listens where, when that may be another answer than the last one.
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

    /// Gateways and what they were asked, on a clock that is set by hand.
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

        /// Asks what is due, and says at which doors that was.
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

        // It is replaced while it is asked: its answer is not the other's.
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
