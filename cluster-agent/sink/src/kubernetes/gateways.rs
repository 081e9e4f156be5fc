//! Which of this cluster's gateways take calls at which doors, as far as this replica knows. Pure.
//!
//! Only the replica that writes connects to gateways. When it begins to, it knows nothing of them, and what the slices say goes
//! on to hold for a while: no call is lost because the agent restarts.

use super::cache::by_service::Scene;
use super::cache::object::Kind;
use sealane_agent_model::gateway_ports::{Doors, Listening};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a replica that has begun to write believes what slices say of gateways that are ready: long enough to connect to each
/// of them at each of many thousand doors.
const TRUST: Duration = Duration::from_secs(10);

/// What is known of the gateways.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Gateways {
    /// Those that are ready, with the doors at which each was seen to listen.
    pub listening: Arc<Listening>,
    /// Whether those that slices have still count.
    pub trusting: bool,
}

impl Gateways {
    /// The gateways that listen at any of these doors, with those. `scene` has the slices of the same service.
    #[must_use]
    pub fn heard(&self, doors: &Doors, scene: &Scene) -> Listening {
        let doors: BTreeSet<u16> = doors.values().copied().collect();
        let mut heard: Listening = Listening::new();
        if doors.is_empty() {
            return heard;
        }
        for (gateway, open) in self.listening.iter() {
            heard.insert(*gateway, doors.intersection(open).copied().collect());
        }
        // Which gateways are ready may not be known yet, either.
        let is_ready = |gateway: &IpAddr| self.listening.is_empty() || self.listening.contains_key(gateway);
        for (_, seen) in scene.of(Kind::Slice).filter(|_| self.trusting) {
            let written: BTreeSet<u16> = seen.doors.values().copied().filter(|d| doors.contains(d)).collect();
            for gateway in seen.addresses.iter().filter(|gateway| is_ready(gateway)) {
                heard.entry(*gateway).or_default().extend(&written);
            }
        }
        heard.retain(|_, open| !open.is_empty());
        heard
    }
}

/// The doors at which another set of gateways listens than before.
#[must_use]
pub fn turned(before: &Listening, after: &Listening) -> BTreeSet<u16> {
    let none = BTreeSet::new();
    let gateways: BTreeSet<&IpAddr> = before.keys().chain(after.keys()).collect();
    let open = |listening: &Listening, gateway: &IpAddr| listening.get(gateway).unwrap_or(&none).clone();
    gateways.into_iter().flat_map(|gateway| &open(before, gateway) ^ &open(after, gateway)).collect()
}

/// How long slices are believed.
#[derive(Debug, Default)]
pub(super) struct Trust {
    /// The term in which this replica writes.
    term: Option<u32>,
    until: Option<Instant>,
}

impl Trust {
    /// Whether they are now, in this term.
    pub(super) fn lasts(&mut self, term: Option<u32>, now: Instant) -> bool {
        if self.term != term {
            (self.term, self.until) = (term, term.map(|_| now + TRUST));
        }
        self.until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listening(gateways: &[(u8, &[u16])]) -> Listening {
        let gateway =
            |(host, open): &(u8, &[u16])| (IpAddr::from([10, 0, 0, *host]), open.iter().copied().collect());
        gateways.iter().map(gateway).collect()
    }

    #[test]
    fn only_doors_that_opened_or_closed_somewhere_have_turned() {
        let before = listening(&[(1, &[20_001, 20_002]), (2, &[20_001])]);
        let after = listening(&[(1, &[20_001, 20_003]), (3, &[20_004])]);
        assert_eq!(turned(&before, &after), [20_001, 20_002, 20_003, 20_004].into());
        assert_eq!(turned(&before, &before), [].into());
    }

    #[test]
    fn slices_are_believed_when_a_replica_begins_to_write_and_not_for_long() {
        let (mut trust, start) = (Trust::default(), Instant::now());
        assert!(!trust.lasts(None, start), "another replica writes");
        assert!(trust.lasts(Some(1), start) && trust.lasts(Some(1), start + TRUST / 2));
        assert!(!trust.lasts(Some(1), start + TRUST));
        assert!(trust.lasts(Some(2), start + TRUST), "somebody else wrote meanwhile");
    }
}
