//! The parts of an import that are in other networks, and the gateway ports that lead to them. Pure.
//!
//! kube-proxy sends a client without a proxy to a gateway of its own cluster, which calls on its behalf. So the local
//! gateways are the backends that clients see, whichever clusters are behind them. All gateways use the same ports for an
//! import.

use super::backends::Place;
use sealane_agent_model::desired::family_of;
use sealane_agent_model::gateway_ports::{DOORS, DoorKey, Doors, Listening};
use sealane_core::model::service::{IpFamily, Port, Protocol, ServiceType, Tier};
use sealane_core::name::{ClusterName, EndpointId, Hostname, PortName};
use sealane_core::view::{Import, Path};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// Limit on a headless import's endpoints that get a local address. Each uses a Service address, and a small cluster has
/// only a few thousand.
pub const MOST: usize = 64;

/// The slice annotation that maps import ports to gateway ports, as `80=20001,443=20002`.
pub const RECORD: &str = "sealane.dev/doors";

/// The annotation that names the single endpoint to which a slice's gateway ports lead. The slice's Service has it too.
pub const ENDPOINT: &str = "sealane.dev/endpoint";

/// The route to one cluster in another network for an import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Far {
    /// The remote cluster.
    pub cluster: ClusterName,
    /// The remote cluster's tier.
    pub tier: Tier,
    /// Whether its pods are terminating but still serving.
    pub draining: bool,
    /// The gateway ports that lead to it, by the import's port names.
    pub doors: BTreeMap<PortName, u16>,
    /// The IP family of the slice that records the ports while no gateway listens on them.
    pub family: IpFamily,
}

/// An endpoint of a headless import in another network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instance<'a> {
    /// The endpoint's cluster.
    pub cluster: &'a ClusterName,
    /// The endpoint's tier.
    pub tier: Tier,
    /// The endpoint's hostname.
    pub hostname: Option<&'a Hostname>,
    /// The import's ports at which the endpoint is called.
    pub ports: BTreeMap<&'a PortName, u16>,
}

/// The import's ports that gateways with these weights carry. They carry only TCP.
fn carried<'a>(import: &'a Import, shares: &'a BTreeMap<PortName, u32>) -> impl Iterator<Item = &'a Port> {
    import.ports.iter().filter(move |port| port.protocol == Protocol::Tcp && shares.contains_key(&port.name))
}

/// The routes to clusters in other networks for a ClusterSetIP import, over the existing gateway ports. `family` is the
/// import's first IP family.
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
    /// The gateways that listen on this route's ports, as backends, each with its open ports.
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
    /// The endpoint's gateway ports, by the import's port names; empty while any is missing.
    #[must_use]
    pub fn doors(&self, import: &Import, id: &EndpointId, doors: &Doors) -> BTreeMap<PortName, u16> {
        let key = |port: u16| DoorKey { service: import.service.clone(), endpoint: Some(id.clone()), port };
        let known =
            self.ports.iter().map(|(name, port)| Some((PortName::clone(name), *doors.get(&key(*port))?)));
        known.collect::<Option<_>>().unwrap_or_default()
    }

    /// The endpoint as a backend at its local address.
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

/// The gateway ports that an import needs. `has` says which endpoints already have ports; they are preferred at the limit.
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

/// The advice when ports or addresses are exhausted.
const FEWER: &str = "import fewer services into this cluster, for example with the label sealane.dev/import: disabled on \
     namespaces that need none";

/// Describes what clients without a proxy cannot reach for lack of gateway ports or addresses, with advice. `address_budget`
/// is the number of endpoints that may get a local address.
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

/// Formats a slice's gateway ports for its annotation.
#[must_use]
pub fn write(ports: &[Port], doors: &BTreeMap<PortName, u16>) -> String {
    let known = ports.iter().filter_map(|port| Some(format!("{}={}", port.port, doors.get(&port.name)?)));
    known.collect::<Vec<_>>().join(",")
}

/// Parses the annotation. Ignores entries that are not valid gateway ports.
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

    /// Builds a headless import with `count` endpoints in the cluster `west`.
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
