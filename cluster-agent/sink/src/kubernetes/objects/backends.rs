//! The backends of an import for clients without a proxy, and the subset that kube-proxy may use.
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

/// One backend of an import's EndpointSlices.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The backend's tier.
    pub tier: Tier,
    /// Whether its pod is terminating but still serving.
    pub draining: bool,
    /// The backend's cluster.
    pub cluster: ClusterName,
    /// The backend's IP address.
    pub address: IpAddr,
    /// The target port for each import port that its cluster serves.
    pub ports: BTreeMap<PortName, u16>,
    /// The backend's zone.
    pub zone: Option<TopologyName>,
    /// Whether this cluster has nodes in the backend's zone.
    pub near: bool,
    /// The backend's hostname.
    pub hostname: Option<Hostname>,
    /// Its node, for local endpoints only.
    pub node: Option<String>,
    /// Whether it is a local gateway, whose gateway ports lead to `cluster`.
    pub is_gateway: bool,
}

/// The sorted backends of an import that are reached without a gateway. Local ones get their node from the catalog.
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

/// The priority that kube-proxy is shown, by port and IP family.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Chosen {
    traffic: Traffic,
    /// Whether clients are restricted to their own cluster.
    bound: bool,
    turns: BTreeMap<(PortName, IpFamily), Turn>,
}

impl Chosen {
    /// Selects the best priorities. kube-proxy does not serve headless imports, and with the policy `Local` it gets only
    /// this cluster's endpoints.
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

    /// The priority of a backend; `None` if it is never used. Zones are ignored here, because hints handle them per node.
    fn turn(&self, tier: Tier, draining: bool) -> Option<Turn> {
        let kept_out = self.bound && tier != Tier::Local;
        let turn = self.traffic.turn(tier, true);
        (!kept_out).then_some(if draining { turn.of_draining() } else { turn })
    }

    /// Splits a backend's ports into the selected ones and the others.
    #[must_use]
    pub fn split(&self, place: &Place) -> [(bool, BTreeMap<PortName, u16>); 2] {
        let (family, turn) = (family_of(place.address), self.turn(place.tier, place.draining));
        let (chosen, rest) =
            place.ports.iter().map(|(name, port)| (name.clone(), *port)).partition(|(name, _)| {
                turn.is_some() && self.turns.get(&(PortName::clone(name), family)).copied() == turn
            });
        [(true, chosen), (false, rest)]
    }

    /// Splits gateway ports on which no gateway listens yet. They are selected unless another priority is, so that gateways
    /// are added to the slice where they will be used.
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
