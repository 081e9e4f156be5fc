//! What an import has in other networks, and the doors of this cluster's gateways that lead there. Pure.
//!
//! kube-proxy leads a client without a proxy to a gateway of its own cluster, which calls for it. So this cluster's gateways are
//! the places that clients see, whatever clusters are behind them: each has the same doors for an import.

use super::backends::Place;
use sealane_agent_model::desired::family_of;
use sealane_agent_model::gateway_ports::{DOORS, DoorKey, Doors, Listening};
use sealane_core::model::service::{IpFamily, Port, Protocol, ServiceType, Tier};
use sealane_core::name::{ClusterName, EndpointId, Hostname, PortName};
use sealane_core::view::{Import, Path};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The most endpoints of a headless import that get an address of this cluster: each costs one of its Service addresses, of
/// which a small cluster has a few thousand.
pub const MOST: usize = 64;

/// The annotation of a slice that records its doors, as `80=20001,443=20002`: port of the import = door.
pub const RECORD: &str = "sealane.dev/doors";

/// The annotation of a slice whose doors lead to one endpoint alone, and of the Service to which that slice belongs: the endpoint.
pub const ENDPOINT: &str = "sealane.dev/endpoint";

/// What a cluster of another network serves of an import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Far {
    /// The cluster.
    pub cluster: ClusterName,
    /// Its tier.
    pub tier: Tier,
    /// Whether its pods end and still answer.
    pub draining: bool,
    /// The doors that lead to it, by the names of the import's ports.
    pub doors: BTreeMap<PortName, u16>,
    /// The family of the slice that records them while no gateway listens there.
    pub family: IpFamily,
}

/// An endpoint of a headless import in another network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instance<'a> {
    /// Its cluster.
    pub cluster: &'a ClusterName,
    /// Its tier.
    pub tier: Tier,
    /// Its hostname.
    pub hostname: Option<&'a Hostname>,
    /// The ports of the import at which it is called.
    pub ports: BTreeMap<&'a PortName, u16>,
}

/// The ports that gateways with these shares carry: nothing but TCP.
fn carried<'a>(import: &'a Import, shares: &'a BTreeMap<PortName, u32>) -> impl Iterator<Item = &'a Port> {
    import.ports.iter().filter(move |port| port.protocol == Protocol::Tcp && shares.contains_key(&port.name))
}

/// What clusters of other networks serve of an import that has an address, of this family first, at the doors that there are.
#[must_use]
pub fn clusters(import: &Import, doors: &Doors, family: IpFamily) -> Vec<Far> {
    let mut best: BTreeMap<(&ClusterName, &PortName), (Tier, bool, u16)> = BTreeMap::new();
    for candidate in &import.candidates {
        let Path::Gateway { weights, .. } = &candidate.path else { continue };
        for port in carried(import, weights) {
            let key = DoorKey { service: import.service.clone(), endpoint: None, port: port.port };
            let Some(door) = doors.get(&key) else { continue };
            let stand = (candidate.tier, candidate.draining, *door);
            let known = best.entry((&candidate.cluster, &port.name)).or_insert(stand);
            *known = stand.min(*known);
        }
    }
    let mut clusters: BTreeMap<(&ClusterName, Tier, bool), BTreeMap<PortName, u16>> = BTreeMap::new();
    for ((cluster, port), (tier, draining, door)) in best {
        clusters.entry((cluster, tier, draining)).or_default().insert(port.clone(), door);
    }
    let far = clusters.into_iter().map(|((cluster, tier, draining), doors)| {
        let cluster = cluster.clone();
        Far { cluster, tier, draining, doors, family }
    });
    far.collect()
}

impl Far {
    /// The gateways that take calls at its doors, as places of it: each with the ports for which it does.
    pub fn places(&self, heard: &Listening, families: &[IpFamily]) -> impl Iterator<Item = Place> {
        let near = heard.iter().filter(move |(gateway, _)| families.contains(&family_of(**gateway)));
        near.filter_map(move |(gateway, open)| {
            let ports = self.doors.iter().filter(|(_, door)| open.contains(*door));
            let ports: BTreeMap<PortName, u16> = ports.map(|(name, door)| (name.clone(), *door)).collect();
            if ports.is_empty() {
                return None;
            }
            Some(Place {
                tier: self.tier,
                draining: self.draining,
                cluster: self.cluster.clone(),
                address: *gateway,
                ports,
                zone: None,
                near: false,
                hostname: None,
                node: None,
                is_gateway: true,
            })
        })
    }
}

/// The endpoints of a headless import in other networks.
#[must_use]
pub fn instances(import: &Import) -> BTreeMap<&EndpointId, Instance<'_>> {
    let mut instances: BTreeMap<&EndpointId, Instance<'_>> = BTreeMap::new();
    for candidate in &import.candidates {
        let Path::Gateway { weights, endpoints, .. } = &candidate.path else { continue };
        for (id, hostname) in endpoints {
            let (cluster, tier, hostname) = (&candidate.cluster, candidate.tier, hostname.as_ref());
            let fresh = || Instance { cluster, tier, hostname, ports: BTreeMap::new() };
            let ports = carried(import, weights).map(|port| (&port.name, port.port));
            instances.entry(id).or_insert_with(fresh).ports.extend(ports);
        }
    }
    instances
}

impl Instance<'_> {
    /// Its doors, by the names of the import's ports; none while one is missing.
    #[must_use]
    pub fn doors(&self, import: &Import, id: &EndpointId, doors: &Doors) -> BTreeMap<PortName, u16> {
        let key = |port: u16| DoorKey { service: import.service.clone(), endpoint: Some(id.clone()), port };
        let known =
            self.ports.iter().map(|(name, port)| Some((PortName::clone(name), *doors.get(&key(*port))?)));
        known.collect::<Option<_>>().unwrap_or_default()
    }

    /// The endpoint at an address that it has here.
    #[must_use]
    pub fn place(&self, address: IpAddr) -> Place {
        Place {
            tier: self.tier,
            draining: false,
            cluster: self.cluster.clone(),
            address,
            ports: self.ports.iter().map(|(name, port)| (PortName::clone(name), *port)).collect(),
            zone: None,
            near: false,
            hostname: self.hostname.cloned(),
            node: None,
            is_gateway: false,
        }
    }
}

/// The doors that an import needs. `has` says which endpoints have some already: where there are too many, they go first.
#[must_use]
pub fn wanted(import: &Import, has: impl Fn(&EndpointId) -> bool) -> BTreeSet<DoorKey> {
    let mut wanted = BTreeSet::new();
    let service = &import.service;
    if import.service_type == ServiceType::Headless {
        let mut instances: Vec<(&EndpointId, Instance<'_>)> = instances(import).into_iter().collect();
        instances.sort_by_key(|(id, _)| !has(id));
        for (id, instance) in instances.into_iter().take(MOST) {
            let key = |port| DoorKey { service: service.clone(), endpoint: Some(id.clone()), port };
            wanted.extend(instance.ports.into_values().map(key));
        }
        return wanted;
    }
    for candidate in &import.candidates {
        let Path::Gateway { weights, .. } = &candidate.path else { continue };
        let key = |port: &Port| DoorKey { service: service.clone(), endpoint: None, port: port.port };
        wanted.extend(carried(import, weights).map(key));
    }
    wanted
}

/// The way out where something is used up.
const FEWER: &str = "let this cluster import fewer services, for example by the label sealane.dev/import: disabled of namespaces that \
                     need none";

/// What clients without a proxy do not get to for lack of doors or addresses, and the way out. `most` is for how many endpoints this
/// cluster has addresses.
#[must_use]
pub fn shortage(import: &Import, doors: &Doors, most: usize) -> Option<String> {
    let (first, last) = (*DOORS.start(), *DOORS.end());
    let taken = format!("this cluster's gateways have no port from {first} to {last} left; {FEWER}");
    if import.service_type == ServiceType::Headless {
        let all = instances(import);
        let without =
            all.iter().filter(|(id, instance)| instance.doors(import, id, doors).is_empty()).count();
        let count = all.len();
        let why = if count > MOST {
            format!("a headless service gets {MOST} of them at most; give the Service a cluster IP")
        } else {
            format!(
                "this cluster has addresses for {most} of them in all, and its gateways the ports from {first} to {last}; \
                 {FEWER}"
            )
        };
        let told = || format!("{without} of {count} endpoints in other networks have no address here: {why}");
        return (without > 0).then(told);
    }
    let missing = wanted(import, |_| false).into_iter().filter(|key| !doors.contains_key(key));
    let missing: Vec<String> = missing.map(|key| key.port.to_string()).collect();
    let told = || {
        format!(
            "clients without a sidecar do not get to other networks at port {}: {taken}",
            missing.join(", ")
        )
    };
    (!missing.is_empty()).then(told)
}

/// The doors of a slice, as its annotation says them.
#[must_use]
pub fn write(ports: &[Port], doors: &BTreeMap<PortName, u16>) -> String {
    let known = ports.iter().filter_map(|port| Some(format!("{}={}", port.port, doors.get(&port.name)?)));
    known.collect::<Vec<_>>().join(",")
}

/// The same read back: what is no door is none.
#[must_use]
pub fn read(record: &str) -> BTreeMap<u16, u16> {
    let parse = |pair: &str| {
        let (port, door) = pair.split_once('=')?;
        Some((port.parse::<u16>().ok()?, door.parse::<u16>().ok().filter(|door| DOORS.contains(door))?))
    };
    record.split(',').filter_map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_model::catalog::endpoint_id;
    use sealane_agent_model::proxy_config::testing::{gateway_candidate, import, name, port};
    use sealane_core::view::Candidate;

    #[test]
    fn a_record_is_read_back_and_what_is_no_door_is_left_out() {
        let other = Port { name: name("other"), port: 443, ..port() };
        let doors = BTreeMap::from([(name("other"), 20_002), (name("http"), 20_001)]);
        assert_eq!(write(&[port(), other], &doors), "80=20001,443=20002");
        assert_eq!(read("80=20001,443=20002"), BTreeMap::from([(80, 20_001), (443, 20_002)]));
        assert_eq!(read("80=22,x=20001,81,82=20003,83=99999,"), BTreeMap::from([(82, 20_003)]));
        assert_eq!(read(""), BTreeMap::new());
    }

    #[test]
    fn a_port_of_udp_needs_no_door_and_several_clusters_share_those_that_there_are() {
        let candidates =
            vec![gateway_candidate("west", Tier::Remote), gateway_candidate("edge", Tier::Avoided)];
        let mut web = Import::clone(&import("shop/web", candidates));
        web.ports.push(Port { name: name("dns"), port: 53, protocol: Protocol::Udp, ..port() });
        for candidate in &mut web.candidates {
            let Path::Gateway { weights, .. } = &mut candidate.path else { unreachable!() };
            weights.insert(name("dns"), 1);
        }
        let key = DoorKey { service: name("shop/web"), endpoint: None, port: 80 };
        assert_eq!(wanted(&web, |_| false), BTreeSet::from([key.clone()]));
        assert_eq!(clusters(&web, &Doors::new(), IpFamily::V4), []);
        let far = |cluster: &str, tier| Far {
            cluster: name(cluster),
            tier,
            draining: false,
            doors: BTreeMap::from([(name("http"), 20_001)]),
            family: IpFamily::V4,
        };
        let expected = [far("edge", Tier::Avoided), far("west", Tier::Remote)];
        assert_eq!(clusters(&web, &Doors::from([(key, 20_001)]), IpFamily::V4), expected);
    }

    /// A headless import with so many endpoints in west.
    fn headless(count: usize) -> Import {
        let mut candidate: Candidate = gateway_candidate("west", Tier::Remote);
        let Path::Gateway { endpoints, .. } = &mut candidate.path else { unreachable!() };
        endpoints.extend((0..count).map(|n| (endpoint_id(&n.to_string()), None)));
        Import { service_type: ServiceType::Headless, ..Import::clone(&import("shop/db", vec![candidate])) }
    }

    #[test]
    fn endpoints_that_have_doors_keep_them_where_there_are_too_many() {
        let many = headless(MOST + 6);
        let last = instances(&many).into_keys().next_back().unwrap().clone();
        let key = DoorKey { service: name("shop/db"), endpoint: Some(last.clone()), port: 80 };
        assert!(!wanted(&many, |_| false).contains(&key));
        let chosen = wanted(&many, |id| *id == last);
        assert_eq!((chosen.len(), chosen.contains(&key)), (MOST, true));
        let doors: Doors = chosen.into_iter().zip(*DOORS.start()..).collect();
        let expected = "6 of 70 endpoints in other networks have no address here: a headless service gets 64 of them at most; \
                        give the Service a cluster IP";
        assert_eq!(shortage(&many, &doors, 512).as_deref(), Some(expected));
        assert_eq!(shortage(&headless(0), &doors, 512), None);
        let few = shortage(&headless(3), &Doors::new(), 2).unwrap();
        assert!(few.contains(": this cluster has addresses for 2 of them in all, "), "{few}");
    }

    #[test]
    fn it_is_told_when_every_door_is_taken() {
        let web = import("shop/web", vec![gateway_candidate("west", Tier::Remote)]);
        let told = shortage(&web, &Doors::new(), 0).unwrap();
        let expected = "clients without a sidecar do not get to other networks at port 80: this cluster's gateways have no port \
                        from 20000 to 32767 left; ";
        assert!(told.starts_with(expected), "{told}");
        let key = DoorKey { service: name("shop/web"), endpoint: None, port: 80 };
        assert_eq!(shortage(&web, &Doors::from([(key, 20_001)]), 0), None);
    }
}
