//! Tests of the reachability messages for unreachable endpoints and for partly affected clients.

use super::*;
use crate::command::CatalogChange;
use crate::compute::explain;
use crate::compute::report::{RejectionReason, SelectionOutcome, ServiceReport, TargetDecision};
use crate::model::endpoint::{Endpoint, Gateway, GatewayAddress, GatewayHost, Locality};
use crate::model::service::{Export, ExportSpec};
use crate::name::{ClusterUid, NetworkName, PortName};
use crate::state::LaneVerdict;
use crate::testing::{
    TestFederation, address, endpoint, export, gateway, http, key, lanes, name, port, put, put_endpoints,
    spec,
};
use std::sync::Arc;

/// East imports `shop/cart`, which west exports from another network.
fn world(export: Export, weight: u32) -> TestFederation {
    let mut world = TestFederation::of(&["east", "edge", "west"]);
    let put_gateways = CatalogChange::PutGateways { gateways: vec![gateway("west", 1, weight)] };
    world.put(
        "west",
        vec![put("shop/cart", export), put_endpoints("shop/cart", vec![endpoint("west", 1)]), put_gateways],
    );
    world
}

fn report(world: &TestFederation) -> ServiceReport {
    explain(&world.state, world.id("east"), &key("shop/cart")).unwrap()
}

fn unreachable(world: &TestFederation) -> Option<UnreachableImport> {
    report(world).reach.unwrap().err()
}

#[test]
fn missing_gateway_and_missing_port_are_reported_with_remedy() {
    assert_eq!(unreachable(&world(http(), 1)), None, "the gateway leads there");
    let mut world = world(http(), 0);
    let gateway = "west: in another network, and without a ready gateway; give it a gateway with an address that \
         this cluster can reach, or put both clusters in one network";
    let expected = UnreachableImport {
        reason: "NoGateway".to_owned(),
        message: format!("no ready endpoint is reached from this cluster. {gateway}"),
    };
    assert_eq!(unreachable(&world), Some(expected));

    let other = export(spec(vec![port("http", 81)]));
    world.put("edge", vec![put("shop/cart", other), put_endpoints("shop/cart", vec![endpoint("edge", 1)])]);
    let port = "edge: its endpoints serve none of the import's ports (http 80/TCP); add one of them (same \
         protocol and number) to its Service, expose the target port on its pods, and use the same port \
         name in the Service and its EndpointSlices";
    let expected = UnreachableImport {
        reason: "NoGateway,NoPort".to_owned(),
        message: format!("no ready endpoint is reached from this cluster. {gateway}. {port}"),
    };
    assert_eq!(unreachable(&world), Some(expected));
    let import = world.import("east", "shop/cart").unwrap();
    assert_eq!(
        import.unreached,
        [(name("edge"), UnreachableReason::NoPort), (name("west"), UnreachableReason::NoGateway)].into()
    );
}

#[test]
fn one_endpoint_that_is_reached_is_enough() {
    let mut world = world(http(), 0);
    world.put("east", vec![put("shop/cart", http()), put_endpoints("shop/cart", vec![endpoint("east", 1)])]);
    let import = world.import("east", "shop/cart").unwrap();
    assert_eq!(
        (import.candidates.len(), &import.unreached),
        (1, &[(name("west"), UnreachableReason::NoGateway)].into())
    );
    let gaps = report(&world).reach.unwrap().unwrap();
    assert_eq!(gaps.sentences(), ["no client gets to west: in another network, and without a ready gateway"]);
}

#[test]
fn a_service_without_a_ready_endpoint_is_not_reached() {
    let mut world = world(http(), 1);
    let mut tired = endpoint("west", 1);
    tired.ready = false;
    world.put("west", vec![put_endpoints("shop/cart", vec![tired])]);
    let message = "no endpoint is ready in west".to_owned();
    assert_eq!(
        unreachable(&world),
        Some(UnreachableImport { reason: NO_READY_ENDPOINT.to_owned(), message })
    );
}

/// One network topology of two clusters.
#[derive(Debug, Clone, Copy)]
struct TopologyCase {
    /// Whether both clusters are in the same network.
    flat: bool,
    /// Whether west has a gateway.
    gateway: bool,
    /// Whether west's pods have sidecars.
    sidecar: bool,
}

impl TopologyCase {
    fn world(self, export: Export) -> TestFederation {
        let network = |name: &str| NetworkName::parse(name).unwrap();
        let there = if self.flat { "flat" } else { "there" };
        let profile =
            |network, probes| CatalogChange::PutProfile { network, locality: Locality::default(), probes };
        let doors = if self.gateway { vec![gateway(there, 1, 1)] } else { Vec::new() };
        let probes = if self.gateway { vec![address(1)] } else { Vec::new() };
        let of = endpoint("west", 1);
        let inbound_port = of.inbound_port.filter(|_| self.sidecar);
        let ports =
            [("http", 8080), ("dns", 5353)].map(|(name, port)| (PortName::parse(name).unwrap(), port));
        let host = Endpoint { inbound_port, ports: std::sync::Arc::new(ports.into()), ..of };
        let mut world = TestFederation::of(&["east", "west"]);
        world.put("east", vec![profile(network("flat"), vec![])]);
        world.put(
            "west",
            vec![profile(network(there), probes), CatalogChange::PutGateways { gateways: doors }],
        );
        world.put("west", vec![put("shop/cart", export), put_endpoints("shop/cart", vec![host])]);
        world
    }
}

/// Makes the importer a Kubernetes cluster.
fn on_kubernetes(mut world: TestFederation) -> TestFederation {
    let id = world.id("east");
    let mut east = crate::state::Cluster::clone(&world.state.clusters[&id]);
    east.uid = Some(ClusterUid::parse("a-1").unwrap());
    world.state.clusters.insert(id, Arc::new(east));
    world
}

/// Whether clients with and without a sidecar can reach the only chosen candidate.
fn client_access(report: &ServiceReport) -> [bool; 2] {
    let chosen = report.decisions.iter().find(|d| matches!(d.outcome, SelectionOutcome::Chosen(_)));
    let access = chosen.and_then(|decision| decision.access);
    access.map_or([false; 2], |access| [access.with_sidecar.is_ok(), access.without_sidecar.is_ok()])
}

#[test]
fn gateway_does_not_terminate_for_stray_endpoint() {
    let case = TopologyCase { flat: true, gateway: true, sidecar: false };
    let mut world = on_kubernetes(case.world(http()));
    assert_eq!(client_access(&report(&world)), [true, true]);
    let stray = Endpoint { inbound_port: None, stray: true, ..endpoint("west", 1) };
    world.put("west", vec![put_endpoints("shop/cart", vec![stray])]);
    assert_eq!(client_access(&report(&world)), [false, true]);
    let gaps = report(&world).reach.unwrap().unwrap();
    let why = "clients with a sidecar do not get to west: proxies do not connect to the addresses of its endpoints: no pod \
               there has them and the agent's option --allow-endpoints does not allow them, or they are loopback or \
               link-local addresses";
    assert_eq!(gaps.sentences(), [why]);
}

#[test]
fn kubernetes_importer_rejects_host_local_remote_addresses() {
    let own = || std::net::IpAddr::from([127, 0, 0, 1]);
    for flat in [true, false] {
        let case = TopologyCase { flat, gateway: true, sidecar: false };
        let mut world = case.world(http());
        let there = if flat { "flat" } else { "there" };
        let network = NetworkName::parse(there).unwrap();
        let gateway_addr = GatewayAddress { host: GatewayHost::Ip(own()), port: 15_443 };
        let gateways = vec![Gateway { address: gateway_addr.clone(), ..gateway(there, 1, 1) }];
        let host = Endpoint { address: own(), inbound_port: None, ..endpoint("west", 1) };
        world.put(
            "west",
            vec![
                CatalogChange::PutGateways { gateways },
                CatalogChange::PutProfile {
                    network,
                    locality: Locality::default(),
                    probes: vec![gateway_addr],
                },
                put_endpoints("shop/cart", vec![host]),
            ],
        );
        assert!(client_access(&report(&world))[0], "manifests may describe one machine");
        assert_eq!(world.peer("east", "west").unwrap().probes.len(), 1);
        let world = on_kubernetes(world);
        assert!(world.import("east", "shop/cart").unwrap().candidates.is_empty());
        assert!(world.peer("east", "west").unwrap().probes.is_empty());
        let why = |decision: &TargetDecision| {
            decision.outcome == SelectionOutcome::Rejected(RejectionReason::OwnMachine)
        };
        assert!(report(&world).decisions.iter().any(why), "flat: {flat}");
    }
}

#[test]
fn client_access_for_every_topology() {
    // Columns: flat network, gateway, sidecar at the endpoint; then access with and without a sidecar, on Kubernetes.
    let table = [
        (true, true, true, [true, true]),
        (true, true, false, [true, true]),
        (true, false, true, [true, true]),
        (true, false, false, [false, true]),
        (false, true, true, [true, false]),
        (false, true, false, [true, false]),
        (false, false, true, [false, false]),
        (false, false, false, [false, false]),
    ];
    for (flat, gateway, sidecar, expected) in table {
        let case = TopologyCase { flat, gateway, sidecar };
        let kubernetes = report(&on_kubernetes(case.world(http())));
        assert_eq!(client_access(&kubernetes), expected, "{case:?}");
        let ready = kubernetes.reach.unwrap();
        assert_eq!(ready.is_ok(), expected.contains(&true), "{case:?}: {ready:?}");
        // A cluster that is configured by manifest files has no kube-proxy, so only clients with a sidecar reach the import.
        let hosts = report(&case.world(http()));
        assert_eq!(client_access(&hosts), [expected[0], false], "{case:?}");
        assert_eq!(hosts.reach.unwrap().is_ok(), expected[0], "{case:?}");
    }
}

#[test]
fn partial_reachability_is_reported() {
    let messages = |flat, gateway| {
        let world = on_kubernetes(TopologyCase { flat, gateway, sidecar: false }.world(http()));
        report(&world).reach.unwrap().unwrap().sentences()
    };
    assert_eq!(messages(true, true), [""; 0]);
    let no_proxy = "clients with a sidecar do not get to west: its endpoints have no inbound proxy, and it has no \
         gateway that could terminate TLS for them";
    assert_eq!(messages(true, false), [no_proxy]);
    let no_sidecar = "clients without a sidecar do not get to west: in another network, reached through proxies only; \
         run a gateway in this cluster (gateway.enabled), give the client a sidecar, or put both clusters \
         in one network";
    assert_eq!(messages(false, true), [no_sidecar]);
}

#[test]
fn gateways_of_the_importer_call_other_networks_for_clients_without_a_sidecar() {
    let described = |own: Vec<Gateway>, change: fn(&mut ExportSpec)| {
        let mut export = http();
        change(export.spec.as_mut().unwrap());
        let mut world =
            on_kubernetes(TopologyCase { flat: false, gateway: true, sidecar: true }.world(export));
        world.put("east", vec![CatalogChange::PutGateways { gateways: own }]);
        let report = report(&world);
        let messages = match report.reach.clone().unwrap() {
            Ok(gaps) => gaps.sentences(),
            Err(nowhere) => vec![nowhere.reason],
        };
        (client_access(&report), messages)
    };
    let (own, tired) = (gateway("flat", 9, 1), Gateway { ready: false, ..gateway("flat", 9, 1) });
    let headless = |spec: &mut ExportSpec| spec.service_type = ServiceType::Headless;
    let local = |spec: &mut ExportSpec| spec.internal_traffic_policy = InternalTrafficPolicy::Local;
    let nothing: Vec<String> = Vec::new();
    assert_eq!(described(vec![own.clone()], |_| {}), ([true, true], nothing.clone()));
    assert_eq!(described(vec![own.clone()], headless), ([true, true], nothing));
    assert_eq!(described(vec![tired.clone()], |_| {}).0, [true, false]);
    assert_eq!(described(vec![tired], headless), ([false, false], vec!["NoAddress".to_owned()]));
    let expected = "clients without a sidecar do not get to west: internalTrafficPolicy Local keeps clients in their own cluster";
    assert_eq!(described(vec![own], local), ([true, false], vec![expected.to_owned()]));
}

#[test]
fn avoided_candidate_does_not_count_as_reachable() {
    let mut world = on_kubernetes(TopologyCase { flat: true, gateway: false, sidecar: true }.world(http()));
    assert_eq!(unreachable(&world), None);
    world.put("east", vec![lanes(&[("west", LaneVerdict::Down)])]);
    assert_eq!(unreachable(&world).unwrap().reason, "LaneDown");
    world.put("east", vec![put("shop/cart", http()), put_endpoints("shop/cart", vec![endpoint("east", 1)])]);
    let gaps = report(&world).reach.unwrap().unwrap();
    assert_eq!(gaps.sentences(), ["no client gets to west: probes from this cluster fail"]);
}

#[test]
fn gateways_carry_tcp_alone_and_lead_to_no_headless_name() {
    let dns = Port { protocol: Protocol::Udp, ..port("dns", 53) };
    let udp = export(spec(vec![dns.clone()]));
    let both = export(spec(vec![dns, port("http", 80)]));
    let headless = |mut of: Export| {
        if let Ok(spec) = &mut of.spec {
            spec.service_type = ServiceType::Headless;
        }
        of
    };
    let bare = export(spec(vec![]));
    let cases = [
        (&udp, true, None),
        (&udp, false, Some("NotTCP")),
        (&both, false, None),
        (&headless(http()), true, None),
        (&headless(bare.clone()), true, None),
        (&headless(http()), false, Some("NoAddress")),
        (&headless(bare), false, Some("NoAddress")),
        (&headless(udp.clone()), false, Some("NoAddress")),
    ];
    for (export, flat, expected) in cases {
        for gateway in [true, false] {
            let world = on_kubernetes(TopologyCase { flat, gateway, sidecar: true }.world(export.clone()));
            let expected = if flat || gateway || expected.is_some() { expected } else { Some("NoGateway") };
            assert_eq!(
                unreachable(&world).map(|o| o.reason).as_deref(),
                expected,
                "{export:?} {flat} {gateway}"
            );
        }
    }
    // Sidecars carry only TCP too, so UDP is unreachable in a cluster that is configured by manifest files and has no
    // kube-proxy.
    let hosts = TopologyCase { flat: true, gateway: true, sidecar: true }.world(udp);
    assert_eq!(unreachable(&hosts).unwrap().reason, "NotTCP");
}

#[test]
fn internal_traffic_policy_local_blocks_remote_clusters() {
    let mut local = http();
    if let Ok(spec) = &mut local.spec {
        spec.internal_traffic_policy = InternalTrafficPolicy::Local;
    }
    let case =
        |sidecar| on_kubernetes(TopologyCase { flat: true, gateway: false, sidecar }.world(local.clone()));
    assert_eq!(unreachable(&case(false)).unwrap().reason, "InternalTrafficPolicyLocal");
    assert_eq!(unreachable(&case(true)), None, "a sidecar goes there");
}

#[test]
fn cluster_without_bundle_is_reported() {
    let mut world = TestFederation::of(&["east"]);
    world.join("west");
    world.open("west", crate::testing::instance(1)).unwrap();
    world.put("west", vec![put("shop/cart", http()), put_endpoints("shop/cart", vec![endpoint("west", 1)])]);
    assert_eq!(unreachable(&world).unwrap().reason, "NoBundle");
}

#[test]
fn exporter_outside_its_identity_grant_serves_only_its_own_cluster() {
    let mut world = world(http(), 1);
    world.grant_identities("west", "shop");
    assert_eq!(unreachable(&world), None);

    world.grant_identities("west", "billing");
    let expected = UnreachableImport {
        reason: "OutsideIdentityGrant".to_owned(),
        message: "no ready endpoint is reached from this cluster. west: its identity grant does not cover the \
                  service's namespace; remove that cluster, and add it again with the namespace in --identities"
            .to_owned(),
    };
    assert_eq!(unreachable(&world), Some(expected));
    let outcomes = Vec::from_iter(report(&world).decisions.into_iter().map(|decision| decision.outcome));
    assert_eq!(outcomes, vec![SelectionOutcome::Rejected(RejectionReason::OutsideIdentityGrant); 2]);
    let candidates = |importer| world.import(importer, "shop/cart").unwrap().candidates.len();
    assert_eq!(["east", "west"].map(candidates), [0, 1]);
}
