//! Tests of the reachability messages for unreachable endpoints and for partly affected clients.

use super::*;
use crate::command::CatalogChange;
use crate::compute::explain;
use crate::compute::report::{Decision, Outcome, Rejection, ServiceReport};
use crate::model::endpoint::{Endpoint, Gateway, GatewayAddress, GatewayHost, Locality};
use crate::model::service::{Export, ExportSpec};
use crate::name::{ClusterUid, NetworkName, PortName};
use crate::state::LaneVerdict;
use crate::testing::{
    World, address, endpoint, export, gateway, http, key, lanes, name, port, put, put_endpoints, spec,
};
use std::sync::Arc;

/// East imports `shop/cart`, which west exports from another network.
fn world(export: Export, weight: u32) -> World {
    let mut world = World::of(&["east", "edge", "west"]);
    let doors = CatalogChange::PutGateways { gateways: vec![gateway("west", 1, weight)] };
    world.put(
        "west",
        vec![put("shop/cart", export), put_endpoints("shop/cart", vec![endpoint("west", 1)]), doors],
    );
    world
}

fn report(world: &World) -> ServiceReport {
    explain(&world.state, world.id("east"), &key("shop/cart")).unwrap()
}

fn told(world: &World) -> Option<OutOfReach> {
    report(world).reach.unwrap().err()
}

#[test]
fn a_missing_gateway_and_a_missing_port_are_told_with_the_way_out() {
    assert_eq!(told(&world(http(), 1)), None, "the gateway leads there");
    let mut world = world(http(), 0);
    let gateway = "west: in another network, and without a ready gateway; give it a gateway with an address that \
         this cluster can reach, or put both clusters in one network";
    let expected = OutOfReach {
        reason: "NoGateway".to_owned(),
        message: format!("no ready endpoint is reached from this cluster. {gateway}"),
    };
    assert_eq!(told(&world), Some(expected));

    let other = export(spec(vec![port("http", 81)]));
    world.put("edge", vec![put("shop/cart", other), put_endpoints("shop/cart", vec![endpoint("edge", 1)])]);
    let port = "edge: its endpoints serve none of the import's ports (http 80/TCP); add one of them (same \
         protocol and number) to its Service, expose the target port on its pods, and use the same port \
         name in the Service and its EndpointSlices";
    let expected = OutOfReach {
        reason: "NoGateway,NoPort".to_owned(),
        message: format!("no ready endpoint is reached from this cluster. {gateway}. {port}"),
    };
    assert_eq!(told(&world), Some(expected));
    let import = world.import("east", "shop/cart").unwrap();
    assert_eq!(
        import.unreached,
        [(name("edge"), Unreached::NoPort), (name("west"), Unreached::NoGateway)].into()
    );
}

#[test]
fn one_endpoint_that_is_reached_is_enough() {
    let mut world = world(http(), 0);
    world.put("east", vec![put("shop/cart", http()), put_endpoints("shop/cart", vec![endpoint("east", 1)])]);
    let import = world.import("east", "shop/cart").unwrap();
    assert_eq!(
        (import.candidates.len(), &import.unreached),
        (1, &[(name("west"), Unreached::NoGateway)].into())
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
    assert_eq!(told(&world), Some(OutOfReach { reason: NO_READY_ENDPOINT.to_owned(), message }));
}

/// One network topology of two clusters.
#[derive(Debug, Clone, Copy)]
struct Case {
    /// Whether both clusters are in the same network.
    flat: bool,
    /// Whether west has a gateway.
    gateway: bool,
    /// Whether west's pods have sidecars.
    sidecar: bool,
}

impl Case {
    fn world(self, export: Export) -> World {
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
        let host = Endpoint { inbound_port, ports: ports.into(), ..of };
        let mut world = World::of(&["east", "west"]);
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
fn on_kubernetes(mut world: World) -> World {
    let id = world.id("east");
    let mut east = crate::state::Cluster::clone(&world.state.clusters[&id]);
    east.uid = Some(ClusterUid::parse("a-1").unwrap());
    world.state.clusters.insert(id, Arc::new(east));
    world
}

/// Whether clients with and without a sidecar can reach the only chosen candidate.
fn gets_there(report: &ServiceReport) -> [bool; 2] {
    let chosen = report.decisions.iter().find(|d| matches!(d.outcome, Outcome::Chosen(_)));
    let access = chosen.and_then(|decision| decision.access);
    access.map_or([false; 2], |access| [access.with_sidecar.is_ok(), access.without.is_ok()])
}

#[test]
fn no_gateway_stands_in_for_a_stray_endpoint() {
    let case = Case { flat: true, gateway: true, sidecar: false };
    let mut world = on_kubernetes(case.world(http()));
    assert_eq!(gets_there(&report(&world)), [true, true]);
    let stray = Endpoint { inbound_port: None, stray: true, ..endpoint("west", 1) };
    world.put("west", vec![put_endpoints("shop/cart", vec![stray])]);
    assert_eq!(gets_there(&report(&world)), [false, true]);
    let gaps = report(&world).reach.unwrap().unwrap();
    let why = "clients with a sidecar do not get to west: proxies do not connect to the addresses of its endpoints: no pod \
               there has them and the agent's option --allow-endpoints does not allow them, or they are loopback or \
               link-local addresses";
    assert_eq!(gaps.sentences(), [why]);
}

#[test]
fn nobody_on_kubernetes_connects_to_its_own_nodes_for_another_cluster() {
    let own = || std::net::IpAddr::from([127, 0, 0, 1]);
    for flat in [true, false] {
        let case = Case { flat, gateway: true, sidecar: false };
        let mut world = case.world(http());
        let there = if flat { "flat" } else { "there" };
        let network = NetworkName::parse(there).unwrap();
        let door = GatewayAddress { host: GatewayHost::Ip(own()), port: 15_443 };
        let gateways = vec![Gateway { address: door.clone(), ..gateway(there, 1, 1) }];
        let host = Endpoint { address: own(), inbound_port: None, ..endpoint("west", 1) };
        world.put(
            "west",
            vec![
                CatalogChange::PutGateways { gateways },
                CatalogChange::PutProfile { network, locality: Locality::default(), probes: vec![door] },
                put_endpoints("shop/cart", vec![host]),
            ],
        );
        assert!(gets_there(&report(&world))[0], "manifests may describe one machine");
        assert_eq!(world.peer("east", "west").unwrap().probes.len(), 1);
        let world = on_kubernetes(world);
        assert!(world.import("east", "shop/cart").unwrap().candidates.is_empty());
        assert!(world.peer("east", "west").unwrap().probes.is_empty());
        let why = |decision: &Decision| decision.outcome == Outcome::Rejected(Rejection::OwnMachine);
        assert!(report(&world).decisions.iter().any(why), "flat: {flat}");
    }
}

#[test]
fn who_gets_where_in_every_combination() {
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
        let case = Case { flat, gateway, sidecar };
        let kubernetes = report(&on_kubernetes(case.world(http())));
        assert_eq!(gets_there(&kubernetes), expected, "{case:?}");
        let ready = kubernetes.reach.unwrap();
        assert_eq!(ready.is_ok(), expected.contains(&true), "{case:?}: {ready:?}");
        // In a manifest cluster only sidecars accept connections.
        let hosts = report(&case.world(http()));
        assert_eq!(gets_there(&hosts), [expected[0], false], "{case:?}");
        assert_eq!(hosts.reach.unwrap().is_ok(), expected[0], "{case:?}");
    }
}

#[test]
fn what_some_clients_do_not_get_to_is_told() {
    let said = |flat, gateway| {
        let world = on_kubernetes(Case { flat, gateway, sidecar: false }.world(http()));
        report(&world).reach.unwrap().unwrap().sentences()
    };
    assert_eq!(said(true, true), [""; 0]);
    let no_proxy = "clients with a sidecar do not get to west: its endpoints have no inbound proxy, and it has no \
         gateway that could terminate TLS for them";
    assert_eq!(said(true, false), [no_proxy]);
    let no_sidecar = "clients without a sidecar do not get to west: in another network, reached through proxies only; \
         run a gateway in this cluster (gateway.enabled), give the client a sidecar, or put both clusters \
         in one network";
    assert_eq!(said(false, true), [no_sidecar]);
}

#[test]
fn gateways_of_the_importer_call_other_networks_for_clients_without_a_sidecar() {
    let told = |own: Vec<Gateway>, change: fn(&mut ExportSpec)| {
        let mut export = http();
        change(export.spec.as_mut().unwrap());
        let mut world = on_kubernetes(Case { flat: false, gateway: true, sidecar: true }.world(export));
        world.put("east", vec![CatalogChange::PutGateways { gateways: own }]);
        let report = report(&world);
        let said = match report.reach.clone().unwrap() {
            Ok(gaps) => gaps.sentences(),
            Err(nowhere) => vec![nowhere.reason],
        };
        (gets_there(&report), said)
    };
    let (own, tired) = (gateway("flat", 9, 1), Gateway { ready: false, ..gateway("flat", 9, 1) });
    let headless = |spec: &mut ExportSpec| spec.service_type = ServiceType::Headless;
    let local = |spec: &mut ExportSpec| spec.internal_traffic_policy = InternalTrafficPolicy::Local;
    let nothing: Vec<String> = Vec::new();
    assert_eq!(told(vec![own.clone()], |_| {}), ([true, true], nothing.clone()));
    assert_eq!(told(vec![own.clone()], headless), ([true, true], nothing));
    assert_eq!(told(vec![tired.clone()], |_| {}).0, [true, false]);
    assert_eq!(told(vec![tired], headless), ([false, false], vec!["NoAddress".to_owned()]));
    let kept = "clients without a sidecar do not get to west: internalTrafficPolicy Local keeps clients in their own cluster";
    assert_eq!(told(vec![own], local), ([true, false], vec![kept.to_owned()]));
}

#[test]
fn a_last_resort_is_not_promised() {
    let mut world = on_kubernetes(Case { flat: true, gateway: false, sidecar: true }.world(http()));
    assert_eq!(told(&world), None);
    world.put("east", vec![lanes(&[("west", LaneVerdict::Down)])]);
    assert_eq!(told(&world).unwrap().reason, "LaneDown");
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
            let world = on_kubernetes(Case { flat, gateway, sidecar: true }.world(export.clone()));
            let expected = if flat || gateway || expected.is_some() { expected } else { Some("NoGateway") };
            assert_eq!(told(&world).map(|o| o.reason).as_deref(), expected, "{export:?} {flat} {gateway}");
        }
    }
    // Sidecars carry only TCP too, which matters in a manifest cluster.
    let hosts = Case { flat: true, gateway: true, sidecar: true }.world(udp);
    assert_eq!(told(&hosts).unwrap().reason, "NotTCP");
}

#[test]
fn a_policy_that_keeps_clients_in_their_cluster_keeps_them_from_others() {
    let mut local = http();
    if let Ok(spec) = &mut local.spec {
        spec.internal_traffic_policy = InternalTrafficPolicy::Local;
    }
    let case = |sidecar| on_kubernetes(Case { flat: true, gateway: false, sidecar }.world(local.clone()));
    assert_eq!(told(&case(false)).unwrap().reason, "InternalTrafficPolicyLocal");
    assert_eq!(told(&case(true)), None, "a sidecar goes there");
}

#[test]
fn a_cluster_that_nobody_can_verify_is_named() {
    let mut world = World::of(&["east"]);
    world.join("west");
    world.open("west", crate::testing::instance(1)).unwrap();
    world.put("west", vec![put("shop/cart", http()), put_endpoints("shop/cart", vec![endpoint("west", 1)])]);
    assert_eq!(told(&world).unwrap().reason, "NoBundle");
}
