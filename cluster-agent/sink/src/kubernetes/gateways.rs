//! Which of this cluster's gateways listen on which gateway ports, as far as this replica knows. Pure.
//!
//! Only the leader probes gateways. A new leader has no results yet, so it trusts the slices for a while. That way an agent
//! restart loses no calls.

use super::cache::by_service::Scene;
use super::cache::object::Kind;
use sealane_agent_model::gateway_ports::{Doors, Listening};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a new leader trusts the slices about ready gateways: long enough to probe each gateway on many thousand ports.
const TRUST: Duration = Duration::from_secs(10);

/// The known state of the gateways.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Gateways {
    /// The ready gateways, each with the ports that were probed open.
    pub listening: Arc<Listening>,
    /// Whether the gateways recorded in slices are still trusted.
    pub trusting: bool,
}

impl Gateways {
    /// The gateways that listen on any of these ports, each with its open ones. The observed objects supply the service's
    /// slices.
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
        // An empty list may mean that readiness is not known yet either.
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

/// The gateway ports whose set of listening gateways changed.
#[must_use]
pub fn turned(before: &Listening, after: &Listening) -> BTreeSet<u16> {
    let none = BTreeSet::new();
    let gateways: BTreeSet<&IpAddr> = before.keys().chain(after.keys()).collect();
    let open = |listening: &Listening, gateway: &IpAddr| listening.get(gateway).unwrap_or(&none).clone();
    gateways.into_iter().flat_map(|gateway| &open(before, gateway) ^ &open(after, gateway)).collect()
}

/// The period in which a new leader trusts the slices.
#[derive(Debug, Default)]
pub(super) struct Trust {
    /// This replica's leadership term.
    term: Option<u32>,
    until: Option<Instant>,
}

impl Trust {
    /// Whether the slices are trusted now. A new term restarts the period.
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
