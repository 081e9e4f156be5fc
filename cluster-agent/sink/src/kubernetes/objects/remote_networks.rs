//! The parts of an import that are in other networks, and the gateway ports that lead to them. Pure.
//!
//! kube-proxy sends a client without a proxy to a gateway of its own cluster, which calls on its behalf. So the local
//! gateways are the backends that clients see, whichever clusters are behind them. All gateways use the same ports for an
//! import.

use super::backends::SliceBackend;
use super::instances::{self, MAX_REMOTE_INSTANCES};
use sealane_agent_model::desired::family_of;
use sealane_agent_model::gateway_ports::{
    GATEWAY_PORT_RANGE, GatewayPortKey, GatewayPortMap, OpenGatewayPorts,
};
use sealane_core::model::service::{IpFamily, Port, Protocol, ServiceType, Tier};
use sealane_core::name::{ClusterName, EndpointId, PortName};
use sealane_core::view::{CandidateRoute, Import};
use std::collections::{BTreeMap, BTreeSet};

/// The slice annotation that maps import ports to gateway ports, as `80=20001,443=20002`.
pub const GATEWAY_PORTS_ANNOTATION: &str = "sealane.dev/doors";

/// The annotation that names the single endpoint to which a slice's gateway ports lead. The slice's Service has it too.
pub const ENDPOINT_ANNOTATION: &str = "sealane.dev/endpoint";

/// The route to one cluster in another network for an import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteClusterRoute {
    /// The remote cluster.
    pub cluster: ClusterName,
    /// The remote cluster's failover tier.
    pub tier: Tier,
    /// Whether the service's pods in the remote cluster are terminating but still serving.
    pub draining: bool,
    /// The local gateway ports that lead to the remote cluster, by the import's port names.
    pub gateway_ports: BTreeMap<PortName, u16>,
    /// The IP family of the empty EndpointSlice that records the gateway port assignments while no gateway listens on those
    /// ports.
    pub family: IpFamily,
}

/// The import's TCP ports that have an entry in `shares`, a gateway's load balancing weights by port. Gateways carry only
/// TCP.
fn tcp_ports<'a>(import: &'a Import, shares: &'a BTreeMap<PortName, u32>) -> impl Iterator<Item = &'a Port> {
    import.ports.iter().filter(move |port| port.protocol == Protocol::Tcp && shares.contains_key(&port.name))
}

/// The routes to clusters in other networks for a ClusterSetIP import, over the existing gateway ports. `family` is the
/// import's first IP family.
#[must_use]
pub fn clusters(
    import: &Import,
    gateway_ports: &GatewayPortMap,
    family: IpFamily,
) -> Vec<RemoteClusterRoute> {
    let mut best: BTreeMap<(&ClusterName, &PortName), (Tier, bool, u16)> = BTreeMap::new();
    for candidate in &import.candidates {
        let CandidateRoute::Gateway { weights, .. } = &candidate.path else { continue };
        for port in tcp_ports(import, weights) {
            let key = GatewayPortKey { service: import.service.clone(), endpoint: None, port: port.port };
            let Some(gateway_port) = gateway_ports.get(&key) else { continue };
            let rank = (candidate.tier, candidate.draining, *gateway_port);
            let best_rank = best.entry((&candidate.cluster, &port.name)).or_insert(rank);
            *best_rank = rank.min(*best_rank);
        }
    }
    let mut clusters: BTreeMap<(&ClusterName, Tier, bool), BTreeMap<PortName, u16>> = BTreeMap::new();
    for ((cluster, port), (tier, draining, gateway_port)) in best {
        clusters.entry((cluster, tier, draining)).or_default().insert(port.clone(), gateway_port);
    }
    let routes = clusters.into_iter().map(|((cluster, tier, draining), gateway_ports)| {
        let cluster = cluster.clone();
        RemoteClusterRoute { cluster, tier, draining, gateway_ports, family }
    });
    routes.collect()
}

impl RemoteClusterRoute {
    /// Returns one EndpointSlice backend for each local gateway that listens on this route's gateway ports, with the ports
    /// that it has open.
    pub fn backends(
        &self,
        listening: &OpenGatewayPorts,
        families: &[IpFamily],
    ) -> impl Iterator<Item = SliceBackend> {
        let matching = listening.iter().filter(move |(gateway, _)| families.contains(&family_of(**gateway)));
        matching.filter_map(move |(gateway, open)| {
            let ports = self.gateway_ports.iter().filter(|(_, gateway_port)| open.contains(*gateway_port));
            let ports: BTreeMap<PortName, u16> =
                ports.map(|(name, gateway_port)| (name.clone(), *gateway_port)).collect();
            if ports.is_empty() {
                return None;
            }
            Some(SliceBackend {
                tier: self.tier,
                draining: self.draining,
                cluster: self.cluster.clone(),
                address: *gateway,
                ports,
                zone: None,
                in_local_zone: false,
                hostname: None,
                node: None,
                is_gateway: true,
            })
        })
    }
}

/// The gateway ports that an import needs. `has_address` is that of [`instances::required_gateway_ports`].
#[must_use]
pub fn required_gateway_ports(
    import: &Import,
    has_address: impl Fn(&EndpointId) -> bool,
) -> BTreeSet<GatewayPortKey> {
    if import.service_type == ServiceType::Headless {
        return instances::required_gateway_ports(import, has_address);
    }
    let (mut wanted, service) = (BTreeSet::new(), &import.service);
    for candidate in &import.candidates {
        let CandidateRoute::Gateway { weights, .. } = &candidate.path else { continue };
        let key = |port: &Port| GatewayPortKey { service: service.clone(), endpoint: None, port: port.port };
        wanted.extend(tcp_ports(import, weights).map(key));
    }
    wanted
}

/// The advice when ports or addresses are exhausted.
const IMPORT_FEWER_ADVICE: &str = "import fewer services into this cluster, for example with the label sealane.dev/import: disabled on \
     namespaces that need none";

/// Describes what clients without a proxy cannot reach for lack of gateway ports or addresses, with advice. `address_budget`
/// is the number of endpoints that may get a local address.
#[must_use]
pub fn shortage(import: &Import, gateway_ports: &GatewayPortMap, address_budget: usize) -> Option<String> {
    let (first, last) = (*GATEWAY_PORT_RANGE.start(), *GATEWAY_PORT_RANGE.end());
    let exhausted =
        format!("this cluster's gateways have no port from {first} to {last} left; {IMPORT_FEWER_ADVICE}");
    if import.service_type == ServiceType::Headless {
        let mut all = import.remote_instances();
        all.retain(|_, instance| instance.ready.is_some());
        let without = all
            .iter()
            .filter(|(id, instance)| {
                instances::gateway_ports(import, (id, instance), gateway_ports).is_empty()
            })
            .count();
        let count = all.len();
        let why = if count > MAX_REMOTE_INSTANCES {
            format!(
                "a headless service gets {MAX_REMOTE_INSTANCES} of them at most; give the Service a cluster IP"
            )
        } else {
            format!(
                "this cluster has addresses for {address_budget} of them in all, and its gateways the ports from {first} to {last}; \
                 {IMPORT_FEWER_ADVICE}"
            )
        };
        let message =
            || format!("{without} of {count} endpoints in other networks have no address here: {why}");
        return (without > 0).then(message);
    }
    let missing =
        required_gateway_ports(import, |_| false).into_iter().filter(|key| !gateway_ports.contains_key(key));
    let missing: Vec<String> = missing.map(|key| key.port.to_string()).collect();
    let message = || {
        format!(
            "clients without a sidecar do not get to other networks at port {}: {exhausted}",
            missing.join(", ")
        )
    };
    (!missing.is_empty()).then(message)
}

/// Formats a slice's gateway ports for its annotation.
#[must_use]
pub fn format_ports_annotation(ports: &[Port], gateway_ports: &BTreeMap<PortName, u16>) -> String {
    let mappings =
        ports.iter().filter_map(|port| Some(format!("{}={}", port.port, gateway_ports.get(&port.name)?)));
    mappings.collect::<Vec<_>>().join(",")
}

/// Parses a slice's gateway ports annotation. Ignores entries that are not valid gateway ports.
#[must_use]
pub fn parse_ports_annotation(record: &str) -> BTreeMap<u16, u16> {
    let parse = |pair: &str| {
        let (port, gateway_port) = pair.split_once('=')?;
        Some((
            port.parse::<u16>().ok()?,
            gateway_port
                .parse::<u16>()
                .ok()
                .filter(|gateway_port| GATEWAY_PORT_RANGE.contains(gateway_port))?,
        ))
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
    fn ports_annotation_round_trips_and_ignores_invalid_entries() {
        let other = Port { name: name("other"), port: 443, ..port() };
        let gateway_ports = BTreeMap::from([(name("other"), 20_002), (name("http"), 20_001)]);
        assert_eq!(format_ports_annotation(&[port(), other], &gateway_ports), "80=20001,443=20002");
        assert_eq!(
            parse_ports_annotation("80=20001,443=20002"),
            BTreeMap::from([(80, 20_001), (443, 20_002)])
        );
        assert_eq!(
            parse_ports_annotation("80=22,x=20001,81,82=20003,83=99999,"),
            BTreeMap::from([(82, 20_003)])
        );
        assert_eq!(parse_ports_annotation(""), BTreeMap::new());
    }

    #[test]
    fn udp_needs_no_gateway_port_and_clusters_share_ports() {
        let candidates =
            vec![gateway_candidate("west", Tier::Remote), gateway_candidate("edge", Tier::Avoided)];
        let mut web = Import::clone(&import("shop/web", candidates));
        web.ports.push(Port { name: name("dns"), port: 53, protocol: Protocol::Udp, ..port() });
        for candidate in &mut web.candidates {
            let CandidateRoute::Gateway { weights, .. } = &mut candidate.path else { unreachable!() };
            weights.insert(name("dns"), 1);
        }
        let key = GatewayPortKey { service: name("shop/web"), endpoint: None, port: 80 };
        assert_eq!(required_gateway_ports(&web, |_| false), BTreeSet::from([key.clone()]));
        assert_eq!(clusters(&web, &GatewayPortMap::new(), IpFamily::V4), []);
        let routes = |cluster: &str, tier| RemoteClusterRoute {
            cluster: name(cluster),
            tier,
            draining: false,
            gateway_ports: BTreeMap::from([(name("http"), 20_001)]),
            family: IpFamily::V4,
        };
        let expected = [routes("edge", Tier::Avoided), routes("west", Tier::Remote)];
        assert_eq!(clusters(&web, &GatewayPortMap::from([(key, 20_001)]), IpFamily::V4), expected);
    }

    /// Builds a headless import with `count` endpoints in the cluster `west`.
    fn headless(count: usize) -> Import {
        let mut candidate: Candidate = gateway_candidate("west", Tier::Remote);
        let CandidateRoute::Gateway { endpoints, .. } = &mut candidate.path else { unreachable!() };
        endpoints.extend((0..count).map(|n| (endpoint_id(&n.to_string()), None)));
        Import { service_type: ServiceType::Headless, ..Import::clone(&import("shop/db", vec![candidate])) }
    }

    #[test]
    fn endpoints_keep_their_gateway_ports_at_the_limit() {
        let many = headless(MAX_REMOTE_INSTANCES + 6);
        let last = many.remote_instances().into_keys().next_back().unwrap().clone();
        let key = GatewayPortKey { service: name("shop/db"), endpoint: Some(last.clone()), port: 80 };
        assert!(!required_gateway_ports(&many, |_| false).contains(&key));
        let chosen = required_gateway_ports(&many, |id| *id == last);
        assert_eq!((chosen.len(), chosen.contains(&key)), (MAX_REMOTE_INSTANCES, true));
        let gateway_ports: GatewayPortMap = chosen.into_iter().zip(*GATEWAY_PORT_RANGE.start()..).collect();
        let expected = "6 of 70 endpoints in other networks have no address here: a headless service gets 64 of them at most; \
                        give the Service a cluster IP";
        assert_eq!(shortage(&many, &gateway_ports, 512).as_deref(), Some(expected));
        assert_eq!(shortage(&headless(0), &gateway_ports, 512), None);
        let few = shortage(&headless(3), &GatewayPortMap::new(), 2).unwrap();
        assert!(few.contains(": this cluster has addresses for 2 of them in all, "), "{few}");
    }

    #[test]
    fn gateway_port_exhaustion_is_reported() {
        let web = import("shop/web", vec![gateway_candidate("west", Tier::Remote)]);
        let message = shortage(&web, &GatewayPortMap::new(), 0).unwrap();
        let expected = "clients without a sidecar do not get to other networks at port 80: this cluster's gateways have no port \
                        from 20000 to 32767 left; ";
        assert!(message.starts_with(expected), "{message}");
        let key = GatewayPortKey { service: name("shop/web"), endpoint: None, port: 80 };
        assert_eq!(shortage(&web, &GatewayPortMap::from([(key, 20_001)]), 0), None);
    }
}
