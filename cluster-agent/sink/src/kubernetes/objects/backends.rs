//! Where the connections of clients without a proxy go: the places of an import, and which of them kube-proxy may use.
//!
//! kube-proxy spreads evenly over everything that it sees and knows no priority. So for each port and family those of one turn
//! are chosen. Where callers go to their own cluster first, these are its own endpoints while there are any, else the others',
//! else what drains, else those behind a lane that is down. To whom their own zone comes first, hints say which endpoints are there.
//! What is not chosen is published all the same, for DNS and for people. What is in [another network](super::remote_networks) has the places of
//! the gateways that lead there.

use super::remote_networks::Far;
use sealane_agent_model::desired::{Sources, family_of};
use sealane_agent_model::proxy_config::Outbound;
use sealane_core::model::endpoint::Locality;
use sealane_core::model::service::{InternalTrafficPolicy, IpFamily, ServiceType, Tier, Traffic, Turn};
use sealane_core::name::{ClusterName, EndpointId, Hostname, PortName, TopologyName};
use sealane_core::view::{Candidate, Path};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// One endpoint.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// Its tier.
    pub tier: Tier,
    /// Whether its pod ends and still answers.
    pub draining: bool,
    /// Its cluster.
    pub cluster: ClusterName,
    /// Its address.
    pub address: IpAddr,
    /// The target of each port of the import that its cluster really has.
    pub ports: BTreeMap<PortName, u16>,
    /// Its zone.
    pub zone: Option<TopologyName>,
    /// Whether this cluster has nodes in that zone.
    pub near: bool,
    /// Its hostname.
    pub hostname: Option<Hostname>,
    /// Its node, in this cluster alone.
    pub node: Option<String>,
    /// Whether it is a gateway of this cluster, whose ports are doors to that cluster.
    pub is_gateway: bool,
}

/// The places of an import that are reached without a gateway, in order. Of this cluster's own the import has what the catalog
/// knows, but for the node.
#[must_use]
pub fn places(sources: &Sources, outbound: &Outbound, own: &ClusterName) -> Vec<Place> {
    let import = &outbound.import;
    let shard = sources.common.catalog.shards.get(&import.service);
    let node = |id: &EndpointId| shard.and_then(|shard| shard.backends.get(id)?.node.clone());
    let zones = &sources.common.catalog.zones;
    let made = import.candidates.iter().filter_map(|candidate| {
        let (id, place) = place(candidate, zones)?;
        let node = if candidate.cluster == *own { node(id) } else { None };
        Some(Place { node, ..place })
    });
    let mut places: Vec<Place> = made.collect();
    places.sort();
    places.dedup();
    places
}

fn place<'a>(candidate: &'a Candidate, zones: &BTreeSet<Locality>) -> Option<(&'a EndpointId, Place)> {
    match &candidate.path {
        Path::Direct { id, address, ports, locality, hostname, .. } => {
            let place = Place {
                tier: candidate.tier,
                draining: candidate.draining,
                cluster: candidate.cluster.clone(),
                address: *address,
                ports: ports.clone(),
                zone: locality.zone.clone(),
                near: zones.contains(locality),
                hostname: hostname.clone(),
                node: None,
                is_gateway: false,
            };
            Some((id, place))
        }
        Path::Gateway { .. } => None,
    }
}

/// The turn that kube-proxy is shown, by port and family.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Chosen {
    traffic: Traffic,
    /// Whether clients are kept in their own cluster.
    bound: bool,
    turns: BTreeMap<(PortName, IpFamily), Turn>,
}

impl Chosen {
    /// Chooses. Headless imports are not kube-proxy's; with the policy `Local` only this cluster's own endpoints are.
    #[must_use]
    pub fn of(outbound: &Outbound, places: &[Place]) -> Self {
        let import = &outbound.import;
        let bound = import.internal_traffic_policy == InternalTrafficPolicy::Local;
        let mut chosen = Chosen { traffic: outbound.traffic, bound, turns: BTreeMap::new() };
        if import.service_type == ServiceType::Headless {
            return chosen;
        }
        for place in places {
            let Some(turn) = chosen.turn(place.tier, place.draining) else { continue };
            for port in place.ports.keys() {
                let best = chosen.turns.entry((port.clone(), family_of(place.address))).or_insert(turn);
                *best = turn.min(*best);
            }
        }
        chosen
    }

    /// When a place has its turn, if ever. Every zone has nodes of its own: which places are near is told by hints.
    fn turn(&self, tier: Tier, draining: bool) -> Option<Turn> {
        let kept_out = self.bound && tier != Tier::Local;
        let turn = self.traffic.turn(tier, true);
        (!kept_out).then_some(if draining { turn.of_draining() } else { turn })
    }

    /// A place's ports: those for which it is chosen, and the others.
    #[must_use]
    pub fn split(&self, place: &Place) -> [(bool, BTreeMap<PortName, u16>); 2] {
        let (family, turn) = (family_of(place.address), self.turn(place.tier, place.draining));
        let (chosen, rest) =
            place.ports.iter().map(|(name, port)| (name.clone(), *port)).partition(|(name, _)| {
                turn.is_some() && self.turns.get(&(PortName::clone(name), family)).copied() == turn
            });
        [(true, chosen), (false, rest)]
    }

    /// The same for doors of another network at which no gateway listens: they are chosen where nothing else is, so that
    /// gateways come to where they are to be used.
    #[must_use]
    pub fn split_bare(
        &self,
        far: &Far,
        doors: BTreeMap<PortName, u16>,
    ) -> [(bool, BTreeMap<PortName, u16>); 2] {
        let turn = self.turn(far.tier, far.draining);
        let is_next = |name: &PortName| {
            let best = self.turns.get(&(name.clone(), far.family));
            turn.is_some_and(|turn| best.is_none_or(|best| *best == turn))
        };
        let (chosen, rest) = doors.into_iter().partition(|(name, _)| is_next(name));
        [(true, chosen), (false, rest)]
    }
}
