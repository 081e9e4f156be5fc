//! Selects the endpoints of imports that the agent may probe, and classifies which of them an empty connection could harm.
//!
//! This module is pure: it does no I/O.

use sealane_agent_model::catalog::EXIT_ADDRESS;
use sealane_agent_model::proxy_config::{OutboundService, SharedProxyConfig};
use sealane_agent_model::view::CachedView;
use sealane_core::model::service::{Port, Protocol};
use sealane_core::name::ClusterName;
use sealane_core::view::CandidateRoute;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

const MAX_TARGETS_PER_CLUSTER: usize = 64;

/// How the process behind a port tolerates a connection that closes without sending data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ProbeTolerance {
    /// Unharmed by empty connections: an inbound proxy, or a port declared as HTTP/1.1. Browsers open such idle connections
    /// routinely, whereas a request would be logged, counted and perhaps rejected.
    Robust,
    /// Possibly harmed by empty connections. MySQL blocks a host after a few of them, and a TLS server logs an error for
    /// each.
    Delicate,
}

/// An endpoint that can be probed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProbeEndpoint {
    /// The address on which the endpoint's process listens.
    pub(super) at: SocketAddr,
    /// Whether an empty probe connection could harm the endpoint's process.
    pub(super) program: ProbeTolerance,
}

/// The endpoints to probe in each peer cluster. Robust ones, which an empty connection does not harm, come first.
pub(super) type ProbeEndpointsByCluster = BTreeMap<ClusterName, Vec<ProbeEndpoint>>;

/// Selects endpoints in the clusters that no gateway-to-gateway probe covers: at most [`MAX_TARGETS_PER_CLUSTER`] each, one
/// per IP address. Every Service contributes one endpoint before any contributes a second, so that one hung Service does not
/// look like a dead cluster. An address that several clusters export, such as an external database, proves nothing and is
/// dropped.
#[must_use]
pub(super) fn select_endpoints(
    cached_view: &CachedView,
    common: &SharedProxyConfig,
) -> ProbeEndpointsByCluster {
    let gateways = common.peers.values().any(|peer| peer.own && !peer.probes.is_empty());
    let peers =
        cached_view.peers().filter(|peer| peer.exports_to_us && (!gateways || peer.probes.is_empty()));
    let mut first: ProbeEndpointsByCluster = peers.map(|peer| (peer.name.clone(), Vec::new())).collect();
    let mut more = first.clone();
    for outbound in common.outbound.values() {
        let mut seen = BTreeSet::new();
        for (cluster, target) in endpoints(outbound).filter(|(_, target)| target.at.ip() != EXIT_ADDRESS) {
            let pool = if seen.insert(cluster) { &mut first } else { &mut more };
            if let Some(found) = pool.get_mut(cluster) {
                add(found, target);
            }
        }
        if first.values().all(|found| found.len() == MAX_TARGETS_PER_CLUSTER) {
            break;
        }
    }
    for (cluster, found) in &mut first {
        more.remove(cluster).into_iter().flatten().for_each(|target| add(found, target));
        found.sort_by_key(|target| target.program);
    }
    drop_shared(&mut first);
    first
}

fn add(found: &mut Vec<ProbeEndpoint>, target: ProbeEndpoint) {
    if found.len() == MAX_TARGETS_PER_CLUSTER {
        return;
    }
    match found.iter_mut().find(|existing| existing.at.ip() == target.at.ip()) {
        Some(existing) if target.program < existing.program => *existing = target,
        Some(_) => {}
        None => found.push(target),
    }
}

fn drop_shared(targets_by_cluster: &mut ProbeEndpointsByCluster) {
    let (mut seen, mut shared) = (BTreeSet::<IpAddr>::new(), BTreeSet::new());
    for target in targets_by_cluster.values().flatten() {
        if !seen.insert(target.at.ip()) {
            shared.insert(target.at.ip());
        }
    }
    if !shared.is_empty() {
        targets_by_cluster
            .values_mut()
            .for_each(|found| found.retain(|target| !shared.contains(&target.at.ip())));
    }
}

fn endpoints(outbound: &OutboundService) -> impl Iterator<Item = (&ClusterName, ProbeEndpoint)> {
    let import = &outbound.import;
    // Skip draining endpoints, which may close at any moment.
    import.candidates.iter().filter(|candidate| !candidate.draining).filter_map(|candidate| {
        let CandidateRoute::Direct { address, ports, inbound_port, .. } = &candidate.path else {
            return None;
        };
        let tcp = || import.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
        let robust = inbound_port.or_else(|| {
            tcp().filter(|port| speaks_http(port)).find_map(|port| ports.get(&port.name).copied())
        });
        let (number, program) = match robust {
            Some(number) => (number, ProbeTolerance::Robust),
            None => (tcp().find_map(|port| ports.get(&port.name).copied())?, ProbeTolerance::Delicate),
        };
        Some((&candidate.cluster, ProbeEndpoint { at: SocketAddr::new(*address, number), program }))
    })
}

/// Whether a port is declared as plaintext HTTP/1.1: by its `appProtocol`, or else by the name `http` or `http-SOMETHING`,
/// as service meshes read it. HTTP/2 does not count, because its servers expect a client preface.
fn speaks_http(port: &Port) -> bool {
    let name = port.name.as_str();
    match port.app_protocol.as_deref() {
        Some(protocol) => protocol.eq_ignore_ascii_case("http") || protocol == "kubernetes.io/ws",
        None => name == "http" || name.starts_with("http-"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_model::proxy_config::{TrustedPeer, testing};
    use sealane_core::model::endpoint::{GatewayAddress, GatewayHost};
    use sealane_core::model::service::Tier;
    use sealane_core::view::{Candidate, Import, ViewItem};
    use std::sync::Arc;

    fn common(cached_view: &CachedView) -> SharedProxyConfig {
        let mut world = testing::ConfigTestState::new(cached_view.clone(), testing::catalog(&[]));
        world.build(&SharedProxyConfig::default())
    }

    #[test]
    fn agent_probes_endpoints_unless_both_sides_have_gateways() {
        let gateway = GatewayAddress { host: GatewayHost::Ip([10, 9, 0, 1].into()), port: 15443 };
        let asks = |ours: bool, theirs: bool| {
            let web = testing::import("shop/web", vec![testing::direct("west", Tier::Remote)]);
            let ViewItem::Peer(mut peer) = testing::peer("west") else { panic!() };
            Arc::make_mut(&mut peer).probes = Arc::new(theirs.then(|| gateway.clone()).into_iter().collect());
            let cached_view = testing::held(1, vec![ViewItem::Import(web), ViewItem::Peer(peer)]);
            let mut common = common(&cached_view);
            let mut own = TrustedPeer::clone(&common.peers[&testing::own().cluster]);
            own.probes.extend(ours.then(|| gateway.clone()));
            common.peers.insert(own.name.clone(), Arc::new(own));
            select_endpoints(&cached_view, &common).contains_key(&testing::name("west"))
        };
        assert_eq!(
            [asks(false, false), asks(true, false), asks(false, true), asks(true, true)],
            [true, true, true, false]
        );
    }

    /// An endpoint without an inbound proxy, at this address.
    fn endpoint_without_proxy(cluster: &str, address: &str) -> Candidate {
        let mut candidate = testing::direct(cluster, Tier::Remote);
        if let CandidateRoute::Direct { address: own, inbound_port, .. } = &mut candidate.path {
            (*own, *inbound_port) = (address.parse().unwrap(), None);
        }
        candidate
    }

    /// An import whose only port has this name and `appProtocol`.
    fn declared(service: &str, name: &str, protocol: Option<&str>, candidates: Vec<Candidate>) -> ViewItem {
        let mut import = Import::clone(&testing::import(service, candidates));
        import.ports[0].name = testing::name(name);
        import.ports[0].app_protocol = protocol.map(str::to_owned);
        for candidate in &mut import.candidates {
            if let CandidateRoute::Direct { ports, .. } = &mut candidate.path {
                *ports = BTreeMap::from([(testing::name(name), 8080)]);
            }
        }
        ViewItem::Import(Arc::new(import))
    }

    fn of(cached_view: &CachedView, cluster: &str) -> Vec<(String, ProbeTolerance)> {
        let targets_by_cluster = select_endpoints(cached_view, &common(cached_view));
        let offered = targets_by_cluster[&testing::name::<ClusterName>(cluster)].iter();
        offered.map(|target| (target.at.to_string(), target.program)).collect()
    }

    #[test]
    fn only_inbound_proxies_and_declared_http_count_as_robust() {
        let program = |name: &str, protocol: Option<&str>| {
            let import =
                declared("data/one", name, protocol, vec![endpoint_without_proxy("west", "10.0.0.1")]);
            of(&testing::held(1, vec![import, testing::peer("west")]), "west")[0].1
        };
        for (name, protocol) in [
            ("http", None),
            ("http-web", None),
            ("web", Some("http")),
            ("web", Some("HTTP")),
            ("web", Some("kubernetes.io/ws")),
        ] {
            assert_eq!(program(name, protocol), ProbeTolerance::Robust, "{name} {protocol:?}");
        }
        for (name, protocol) in [
            ("", None),
            ("mysql", None),
            ("https", None),
            ("httpd", None),
            ("http", Some("mysql")),
            ("http", Some("https")),
            ("http", Some("kubernetes.io/h2c")),
            ("http", Some("example.com/http")),
        ] {
            assert_eq!(program(name, protocol), ProbeTolerance::Delicate, "{name} {protocol:?}");
        }
        let proxied = declared("data/one", "mysql", None, vec![testing::direct("west", Tier::Remote)]);
        let cached_view = testing::held(1, vec![proxied, testing::peer("west")]);
        assert_eq!(of(&cached_view, "west"), [("10.0.0.1:15008".to_owned(), ProbeTolerance::Robust)]);
    }

    #[test]
    fn address_is_selected_once_by_most_robust_port_and_not_if_shared() {
        let at = |addresses: &[&str]| {
            addresses.iter().map(|address| endpoint_without_proxy("west", address)).collect::<Vec<_>>()
        };
        let mut mysql = at(&["10.0.0.1", "10.0.0.2", "10.0.0.3"]);
        mysql.push(endpoint_without_proxy("edge", "10.0.0.3"));
        let cached_view = testing::held(
            1,
            vec![
                declared("data/mysql", "mysql", None, mysql),
                declared("shop/web", "http", None, at(&["10.0.0.2"])),
                testing::peer("west"),
                testing::peer("edge"),
            ],
        );
        let expected =
            [("10.0.0.2:8080", ProbeTolerance::Robust), ("10.0.0.1:8080", ProbeTolerance::Delicate)];
        assert_eq!(of(&cached_view, "west"), expected.map(|(at, program)| (at.to_owned(), program)));
        assert!(of(&cached_view, "edge").is_empty());
    }

    #[test]
    fn non_tcp_ports_are_not_probed() {
        let mut import =
            Import::clone(&testing::import("shop/dns", vec![endpoint_without_proxy("west", "10.0.0.1")]));
        import.ports[0].protocol = Protocol::Udp;
        let cached_view = testing::held(1, vec![ViewItem::Import(Arc::new(import)), testing::peer("west")]);
        assert!(of(&cached_view, "west").is_empty());
    }
}
