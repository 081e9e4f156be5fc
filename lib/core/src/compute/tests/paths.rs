//! Tests of direct and gateway paths.

use crate::command::{COMMAND_VERSION, CatalogChange};
use crate::compute::report::{RejectionReason, SelectionOutcome};
use crate::compute::{explain, local_candidates};
use crate::identity::SpiffeId;
use crate::model::endpoint::{Endpoint, Gateway, Locality};
use crate::model::service::{
    Export, ExportSpec, InvalidExportReason, Port, ServiceType, SessionAffinity, Tier,
};
use crate::name::{Hostname, NetworkName, PortName, TopologyName};
use crate::testing::{
    TestFederation, address, endpoint, endpoint_id, export, gateway, http, instance, interest, key, name,
    port, put, put_endpoints, spec,
};
use crate::view::{Candidate, CandidateRoute, TlsTerminationCounts};
use std::collections::{BTreeMap, BTreeSet};

fn port_name(s: &str) -> PortName {
    PortName::parse(s).unwrap()
}

fn cart_identity(cluster: &str) -> SpiffeId {
    SpiffeId::parse(&format!("spiffe://{cluster}.fed/ns/shop/sa/cart")).unwrap()
}

fn direct(cluster: &str, tier: Tier, n: u8) -> Candidate {
    let Endpoint { id, address, ports, locality, spiffe_id, inbound_port, hostname, .. } =
        endpoint(cluster, n);
    let path = CandidateRoute::Direct {
        id,
        address,
        ports: std::sync::Arc::unwrap_or_clone(ports),
        locality,
        spiffe_id,
        inbound_port,
        hostname,
        stray: false,
    };
    Candidate { draining: false, cluster: name(cluster), tier, path }
}

fn by_gateway(cluster: &str, n: u8, weights: &[(&str, u32)], identities: &[SpiffeId]) -> Candidate {
    let path = CandidateRoute::Gateway {
        address: address(n),
        locality: Locality::default(),
        weights: weights.iter().map(|(port, share)| (port_name(port), *share)).collect(),
        milli_weights: BTreeMap::new(),
        identities: identities.iter().cloned().collect(),
        answered: BTreeMap::new(),
        endpoints: Vec::new(),
    };
    Candidate { draining: false, cluster: name(cluster), tier: Tier::Remote, path }
}

fn profile(network: &str) -> CatalogChange {
    let network = NetworkName::parse(network).unwrap();
    CatalogChange::PutProfile { network, locality: Locality::default(), probes: vec![] }
}

fn gateways(gateways: Vec<Gateway>) -> CatalogChange {
    CatalogChange::PutGateways { gateways }
}

/// A federation in which `west` exports `shop/cart` to `east`, with these endpoints and gateways.
fn world_with_export(
    export: Export,
    endpoints: Vec<Endpoint>,
    west_gateways: Vec<Gateway>,
) -> TestFederation {
    let mut world = TestFederation::of(&["east", "west"]);
    world.put(
        "west",
        vec![put("shop/cart", export), put_endpoints("shop/cart", endpoints), gateways(west_gateways)],
    );
    world
}

fn candidates(world: &TestFederation) -> Vec<Candidate> {
    world.import("east", "shop/cart").unwrap().candidates
}

/// Whether each endpoint and gateway of west is chosen, behind a gateway or rejected, in the order of the `explain` report.
fn outcomes(world: &TestFederation) -> Vec<Result<&'static str, RejectionReason>> {
    let report = explain(&world.state, world.id("east"), &key("shop/cart")).unwrap();
    report
        .decisions
        .into_iter()
        .map(|decision| match decision.outcome {
            SelectionOutcome::Chosen(_) => Ok("chosen"),
            SelectionOutcome::BehindGateway => Ok("behind"),
            SelectionOutcome::Rejected(why) => Err(why),
        })
        .collect()
}

#[test]
fn in_one_network_endpoints_are_reached_directly() {
    let mut world = world_with_export(http(), vec![endpoint("west", 1)], vec![gateway("flat", 1, 1)]);
    for cluster in ["east", "west"] {
        world.put(cluster, vec![profile("flat")]);
    }
    assert_eq!(candidates(&world), [direct("west", Tier::Remote, 1)]);
    assert_eq!(outcomes(&world), [Ok("chosen"), Err(RejectionReason::SameNetwork)]);
}

#[test]
fn gateway_of_service_without_endpoints_is_rejected_as_no_endpoint() {
    let mut world = world_with_export(http(), vec![], vec![gateway("flat", 1, 1)]);
    assert_eq!(outcomes(&world), [Err(RejectionReason::NoEndpoint)]);
    for cluster in ["east", "west"] {
        world.put(cluster, vec![profile("flat")]);
    }
    assert_eq!(outcomes(&world), [Err(RejectionReason::NoEndpoint)]);
}

#[test]
fn unimported_export_has_a_reason_for_each_target() {
    let all = |world: &TestFederation, why: &RejectionReason| {
        let outcomes = outcomes(world);
        assert!(!outcomes.is_empty());
        assert!(outcomes.iter().all(|outcome| outcome.as_ref() == Err(why)), "{outcomes:?}");
    };
    let mut world = world_with_export(http(), vec![endpoint("west", 1)], vec![gateway("west", 1, 1)]);
    world.put("east", vec![interest(&["bank"])]);
    all(&world, &RejectionReason::NotWanted);
    let closed = Export { importers: Some(BTreeSet::new()), ..http() };
    world.put("west", vec![put("shop/cart", closed)]);
    all(&world, &RejectionReason::NotAdmitted);
    let broken = Export { spec: Err(InvalidExportReason::NoService), ..http() };
    world.put("west", vec![put("shop/cart", broken)]);
    all(&world, &RejectionReason::Invalid);
}

#[test]
fn across_networks_gateways_share_the_ready_endpoints() {
    let mut tired = endpoint("west", 4);
    tired.ready = false;
    let endpoints = vec![endpoint("west", 1), endpoint("west", 2), endpoint("west", 3), tired];
    let mut shut = gateway("west", 3, 5);
    shut.ready = false;
    let west_gateways =
        vec![gateway("west", 2, 1), gateway("west", 1, 1), shut, gateway("west", 4, 0), gateway("far", 5, 1)];
    let world = world_with_export(http(), endpoints, west_gateways);
    let identities = [cart_identity("west")];
    let expected = [
        by_gateway("west", 1, &[("http", 2)], &identities),
        by_gateway("west", 2, &[("http", 1)], &identities),
    ];
    assert_eq!(candidates(&world), expected);
    assert_eq!(
        outcomes(&world),
        [
            Ok("behind"),
            Ok("behind"),
            Ok("behind"),
            Err(RejectionReason::NotReady),
            Ok("chosen"),
            Ok("chosen"),
            Err(RejectionReason::NotReady),
            Err(RejectionReason::NoWeight),
            Err(RejectionReason::NoWeight),
        ]
    );
}

#[test]
fn every_ready_gateway_is_a_candidate_even_with_fewer_endpoints_than_gateways() {
    let world = world_with_export(
        http(),
        vec![endpoint("west", 1)],
        vec![gateway("west", 1, 1), gateway("west", 2, 3)],
    );
    let expected = [(1, 250), (2, 750)].map(|(n, milli)| {
        let mut candidate = by_gateway("west", n, &[("http", 1)], &[cart_identity("west")]);
        let CandidateRoute::Gateway { milli_weights, .. } = &mut candidate.path else { unreachable!() };
        milli_weights.insert(port_name("http"), milli);
        candidate
    });
    assert_eq!(candidates(&world), expected);
    assert_eq!(outcomes(&world), [Ok("behind"), Ok("chosen"), Ok("chosen")]);
}

#[test]
fn a_draining_gateway_is_a_last_resort() {
    let draining = Gateway { ready: false, ..gateway("west", 1, 0) };
    let via = |n| by_gateway("west", n, &[("http", 1)], &[cart_identity("west")]);
    let last_resort = Candidate { draining: true, ..via(1) };
    let world =
        world_with_export(http(), vec![endpoint("west", 1)], vec![draining.clone(), gateway("west", 2, 1)]);
    assert_eq!(world.import("east", "shop/cart").unwrap().candidates, [via(2), last_resort.clone()]);
    let alone = world_with_export(http(), vec![endpoint("west", 1)], vec![draining]);
    let import = alone.import("east", "shop/cart").unwrap();
    assert_eq!(import.candidates, [last_resort]);
    assert!(import.unreached.is_empty());
}

#[test]
fn without_a_gateway_another_network_is_out_of_reach() {
    let world = world_with_export(http(), vec![endpoint("west", 1)], vec![gateway("west", 1, 0)]);
    assert_eq!(candidates(&world), []);
    assert_eq!(outcomes(&world), [Err(RejectionReason::NoGateway), Err(RejectionReason::NoWeight)]);
    assert!(world.import("east", "shop/cart").is_some(), "the import itself stays");
}

#[test]
fn endpoint_network_overrides_cluster_network() {
    let mut near = endpoint("west", 1);
    near.network = Some(NetworkName::parse("east").unwrap());
    let far = endpoint("west", 2);
    let world = world_with_export(http(), vec![near, far], vec![gateway("west", 1, 1)]);
    let expected =
        [direct("west", Tier::Remote, 1), by_gateway("west", 1, &[("http", 1)], &[cart_identity("west")])];
    assert_eq!(candidates(&world), expected);
}

#[test]
fn gateway_terminates_with_own_identity_without_sidecar() {
    let (mut bare, mut unknown) = (endpoint("west", 1), endpoint("west", 2));
    bare.inbound_port = None;
    unknown.spiffe_id = None;
    let gateway_identity = SpiffeId::parse("spiffe://west.fed/sealane/gateway").unwrap();
    let world = world_with_export(http(), vec![bare], vec![gateway("west", 1, 1)]);
    let both = [cart_identity("west"), gateway_identity.clone()];
    assert_eq!(candidates(&world), [by_gateway("west", 1, &[("http", 1)], &both)]);
    let world = world_with_export(http(), vec![unknown], vec![gateway("west", 1, 1)]);
    assert_eq!(candidates(&world), [by_gateway("west", 1, &[("http", 1)], &[gateway_identity])]);
}

#[test]
fn gateway_terminates_only_for_endpoints_without_sidecar() {
    let serving = |n, bare: bool, ports: &[&str]| {
        let mut endpoint = endpoint("west", n);
        endpoint.inbound_port = endpoint.inbound_port.filter(|_| !bare);
        endpoint.ports = std::sync::Arc::new(ports.iter().map(|name| (port_name(name), 8080)).collect());
        endpoint
    };
    // Port `a` is served by endpoints with and without a sidecar, port `b` only by those with one, and port `c` only by
    // those without.
    let endpoints = vec![
        serving(1, false, &["a", "b"]),
        serving(2, false, &["a"]),
        serving(3, true, &["a", "c"]),
        serving(4, true, &["c"]),
    ];
    let ports = || export(spec(vec![port("a", 1), port("b", 2), port("c", 3)]));
    let west_gateways = vec![gateway("west", 1, 1), gateway("west", 2, 1)];
    let answered = |endpoints: Vec<Endpoint>| -> Vec<BTreeMap<PortName, TlsTerminationCounts>> {
        let world = world_with_export(ports(), endpoints, west_gateways.clone());
        let of = |candidate: Candidate| match candidate.path {
            CandidateRoute::Gateway { answered, .. } => answered,
            CandidateRoute::Direct { .. } => panic!("another network"),
        };
        candidates(&world).into_iter().map(of).collect()
    };
    let by = |by_proxies, by_gateway| TlsTerminationCounts { by_proxies, by_gateway };
    let all = BTreeMap::from([(port_name("a"), by(2, 1)), (port_name("b"), by(1, 0))]);
    assert_eq!(answered(endpoints.clone()), [all.clone(), all]);
    for alike in [&endpoints[..2], &endpoints[2..]] {
        assert!(answered(alike.to_vec()).iter().all(BTreeMap::is_empty), "one answers for all: {alike:?}");
    }
}

#[test]
fn gateways_skip_stray_endpoints_except_for_legacy_exports() {
    let stray = || Endpoint { stray: true, ..endpoint("west", 2) };
    let west_gateways = || gateways(vec![gateway("west", 1, 1)]);
    let world = world_with_export(http(), vec![endpoint("west", 1), stray()], vec![gateway("west", 1, 1)]);
    let one = [by_gateway("west", 1, &[("http", 1)], &[cart_identity("west")])];
    assert_eq!(candidates(&world), one);
    assert_eq!(outcomes(&world), [Ok("behind"), Err(RejectionReason::Stray), Ok("chosen")]);
    let alone = world_with_export(http(), vec![stray()], vec![gateway("west", 1, 1)]);
    assert_eq!(outcomes(&alone), [Err(RejectionReason::Stray), Err(RejectionReason::NoWeight)]);

    let mut old = TestFederation::of(&["east", "west"]);
    old.state.meta.cluster_version = 3;
    old.put("west", vec![put("shop/cart", http()), west_gateways()]);
    old.state.meta.cluster_version = COMMAND_VERSION;
    let again = export(spec(vec![port("http", 80), port("more", 81)]));
    old.put("west", vec![put("shop/cart", again), put_endpoints("shop/cart", vec![stray()])]);
    assert_eq!((candidates(&old), outcomes(&old)), (one.to_vec(), vec![Ok("behind"), Ok("chosen")]));
}

#[test]
fn endpoints_are_named_across_networks_where_callers_choose_among_them() {
    let mut headless = spec(vec![port("http", 80)]);
    headless.service_type = ServiceType::Headless;
    let mut first = endpoint("west", 1);
    first.hostname = Some(Hostname::parse("cart-0").unwrap());
    let world =
        world_with_export(export(headless), vec![first, endpoint("west", 2)], vec![gateway("west", 1, 1)]);
    let CandidateRoute::Gateway { endpoints, .. } = &candidates(&world)[0].path else {
        panic!("not by a gateway")
    };
    let expected = [(1, "cart-0"), (2, "10-0-0-2")];
    let expected = expected.map(|(id, name)| (endpoint_id(id), Some(Hostname::parse(name).unwrap())));
    assert_eq!(endpoints.as_slice(), expected);

    for (affinity, named) in [(SessionAffinity::None, 0), (SessionAffinity::ClientIp, 1)] {
        let sticky_spec = ExportSpec { session_affinity: affinity, ..spec(vec![port("http", 80)]) };
        let world =
            world_with_export(export(sticky_spec), vec![endpoint("west", 1)], vec![gateway("west", 1, 1)]);
        let CandidateRoute::Gateway { endpoints, .. } = &candidates(&world)[0].path else {
            panic!("not by a gateway")
        };
        assert_eq!(endpoints.len(), named, "{affinity:?}");
    }
}

#[test]
fn a_headless_endpoint_keeps_its_route_and_ports_while_it_is_not_ready() {
    let headless = ExportSpec { service_type: ServiceType::Headless, ..spec(vec![port("http", 80)]) };
    let unready = Endpoint { ready: false, ..endpoint("west", 1) };
    let mut world = world_with_export(export(headless), vec![unready], vec![gateway("west", 1, 1)]);
    let instances = |world: &TestFederation| {
        let import = world.import("east", "shop/cart").unwrap();
        let all = import.remote_instances().into_iter();
        Vec::from_iter(all.map(|(id, it)| (id.clone(), it.ready.is_some(), it.dialled_ports())))
    };
    let expected = [(endpoint_id(1), false, BTreeMap::from([(port_name("http"), 8080)]))];
    assert_eq!((candidates(&world), instances(&world)), (Vec::new(), expected.to_vec()));
    let import = world.import("east", "shop/cart").unwrap();
    let [Candidate { draining: false, path: CandidateRoute::Gateway { endpoints, identities, .. }, .. }] =
        Vec::from_iter(import.endpoint_routes())[..]
    else {
        panic!("not one gateway: {import:?}")
    };
    assert_eq!((&endpoints[0].0, identities), (&endpoint_id(1), &BTreeSet::from([cart_identity("west")])));

    world.put("west", vec![gateways(Vec::new())]);
    assert_eq!(instances(&world), expected, "without a gateway");

    for cluster in ["east", "west"] {
        world.put(cluster, vec![profile("flat")]);
    }
    let import = world.import("east", "shop/cart").unwrap();
    assert_eq!(Vec::from_iter(import.endpoint_routes()), [&direct("west", Tier::Remote, 1)]);
    assert_eq!((candidates(&world), instances(&world)), (Vec::new(), Vec::new()));
}

#[test]
fn a_conflicting_port_goes_only_where_it_is_really_exposed() {
    let mut world = TestFederation::of(&["east", "west", "edge"]);
    let serve = |cluster: &str, ports: &[(&str, u16)]| {
        let mut endpoint = endpoint(cluster, 1);
        endpoint.ports = std::sync::Arc::new(ports.iter().map(|(name, _)| (port_name(name), 8080)).collect());
        let list = ports.iter().map(|(name, number)| port(name, *number)).collect();
        vec![put("shop/cart", export(spec(list))), put_endpoints("shop/cart", vec![endpoint])]
    };
    for cluster in ["east", "west", "edge"] {
        world.put(cluster, vec![profile("flat")]);
    }
    world.put("west", serve("west", &[("http", 80)]));
    world.put("edge", serve("edge", &[("http", 81), ("grpc", 90)]));
    let found = world.import("east", "shop/cart").unwrap();
    assert_eq!(found.ports, [port("http", 80), port("grpc", 90)]);
    let routes: Vec<_> = found
        .candidates
        .iter()
        .map(|candidate| match &candidate.path {
            CandidateRoute::Direct { ports, .. } => (candidate.cluster.as_str(), ports.clone()),
            CandidateRoute::Gateway { .. } => panic!("one network"),
        })
        .collect();
    let only = |port: &str| BTreeMap::from([(port_name(port), 8080)]);
    assert_eq!(routes, [("edge", only("grpc")), ("west", only("http"))]);
    // An exporter whose only port was dropped in a port conflict serves nothing.
    world.put("edge", serve("edge", &[("http", 81)]));
    let report = explain(&world.state, world.id("east"), &key("shop/cart")).unwrap();
    let edge: Vec<_> =
        report.decisions.iter().filter(|d| d.cluster == name("edge")).map(|d| &d.outcome).collect();
    assert_eq!(edge, [&SelectionOutcome::Rejected(RejectionReason::NoPort)]);
}

/// A cluster's export and endpoint with a single port of the given name.
fn naming(cluster: &str, called: &str) -> (Export, Endpoint) {
    let mut endpoint = endpoint(cluster, 1);
    endpoint.ports = std::sync::Arc::new([(port_name(called), 8080)].into());
    (export(spec(vec![port(called, 80)])), endpoint)
}

#[test]
fn port_is_served_by_every_exporter_with_its_number() {
    for called in ["web", ""] {
        for flat in [true, false] {
            let mut world = TestFederation::of(&["east", "west"]);
            let (export, endpoint) = naming("west", called);
            let network = if flat { "flat" } else { "there" };
            world.put("east", vec![profile("flat"), put("shop/cart", http())]);
            world.put("west", vec![profile(network), gateways(vec![gateway(network, 1, 1)])]);
            world.put("west", vec![put("shop/cart", export.clone())]);
            world.put("west", vec![put_endpoints("shop/cart", vec![endpoint.clone()])]);
            let import = world.import("east", "shop/cart").unwrap();
            assert_eq!(import.ports, [port("http", 80)]);
            let [Candidate { path, .. }] = &import.candidates[..] else {
                panic!("{called:?} {flat}: {import:?}")
            };
            let served = match path {
                CandidateRoute::Direct { ports, .. } => ports.clone().into_iter().collect::<Vec<_>>(),
                CandidateRoute::Gateway { weights, .. } => {
                    weights.keys().map(|name| (name.clone(), 8080)).collect()
                }
            };
            assert_eq!(served, [(port_name("http"), 8080)], "by the name that the import has for it");
            // The exporting cluster's own import lists exactly the endpoints that `local_candidates` computes.
            let own = world.import("west", "shop/cart").unwrap();
            let locality = Locality::default();
            let home = local_candidates(
                &own,
                &name("west"),
                &locality,
                &export.spec.unwrap(),
                [&endpoint].into_iter(),
                true,
            );
            assert_eq!((home.len(), &home[..]), (1, &own.candidates[..]));
        }
    }
}

#[test]
fn headless_name_does_not_depend_on_ports() {
    let with = |ports: Vec<Port>| {
        let mut spec = spec(ports);
        spec.service_type = ServiceType::Headless;
        export(spec)
    };
    let named = |called: &str, number| vec![port(called, number)];
    // Columns: the oldest export's ports, west's ports, its endpoint's ports, and the target ports in the import.
    let table = [
        ("no port", vec![], vec![], None, vec![]),
        ("another name", named("http", 80), named("tcp-http", 80), Some("tcp-http"), vec!["http"]),
        ("a target that the pod has not", named("http", 80), named("http", 80), None, vec![]),
        ("another number", named("http", 80), named("http", 81), Some("http"), vec![]),
        ("no port beside others", named("http", 80), vec![], None, vec![]),
    ];
    for (what, oldest, own, serves, expected) in table {
        let mut host = endpoint("west", 1);
        host.ports =
            std::sync::Arc::new(serves.map(|called| (port_name(called), 8080)).into_iter().collect());
        let mut world = TestFederation::of(&["east", "west"]);
        world.put("east", vec![profile("flat"), put("shop/cart", with(oldest))]);
        world.put("west", vec![profile("flat"), put("shop/cart", with(own))]);
        world.put("west", vec![put_endpoints("shop/cart", vec![host])]);
        let [Candidate { path: CandidateRoute::Direct { address, ports, .. }, .. }] = &candidates(&world)[..]
        else {
            panic!("{what}: there is no candidate")
        };
        let ports: Vec<&str> = ports.keys().map(PortName::as_str).collect();
        assert_eq!((*address, ports), (endpoint("west", 1).address, expected), "{what}");
    }
}

/// An endpoint whose pod is terminating but still serving.
fn draining_endpoint(cluster: &str, n: u8) -> Endpoint {
    Endpoint { ready: false, draining: true, ..endpoint(cluster, n) }
}

fn draining(candidate: Candidate) -> Candidate {
    Candidate { draining: true, ..candidate }
}

fn used(world: &TestFederation) -> Vec<Candidate> {
    world.import("east", "shop/cart").unwrap().in_use().cloned().collect()
}

#[test]
fn draining_endpoints_are_used_only_while_none_is_ready() {
    let mut world = world_with_export(http(), vec![draining_endpoint("west", 1)], vec![]);
    for cluster in ["east", "west"] {
        world.put(cluster, vec![profile("flat")]);
    }
    let there = draining(direct("west", Tier::Remote, 1));
    assert_eq!(used(&world), std::slice::from_ref(&there));
    world.put(
        "east",
        vec![put("shop/cart", http()), put_endpoints("shop/cart", vec![draining_endpoint("east", 2)])],
    );
    let here = draining(direct("east", Tier::Local, 2));
    assert_eq!(used(&world), [here.clone(), there.clone()]);
    // A ready remote endpoint wins over a draining local one.
    world.put("west", vec![put_endpoints("shop/cart", vec![endpoint("west", 3)])]);
    assert_eq!(used(&world), [direct("west", Tier::Remote, 3)]);
    assert_eq!(candidates(&world), [direct("west", Tier::Remote, 3), here, there]);
}

#[test]
fn gateways_use_draining_endpoints_when_none_is_ready() {
    let mut world =
        world_with_export(http(), vec![draining_endpoint("west", 1)], vec![gateway("west", 1, 1)]);
    let leading = |share| by_gateway("west", 1, &[("http", share)], &[cart_identity("west")]);
    assert_eq!(candidates(&world), [draining(leading(1))]);
    assert_eq!(outcomes(&world), [Ok("behind"), Ok("chosen")]);
    world.put("west", vec![put_endpoints("shop/cart", vec![endpoint("west", 2), endpoint("west", 3)])]);
    assert_eq!(candidates(&world), [leading(2)]);
    assert_eq!(outcomes(&world), [Err(RejectionReason::Draining), Ok("behind"), Ok("behind"), Ok("chosen")]);
}

#[test]
fn headless_names_skip_draining_endpoints() {
    let mut headless = spec(vec![port("http", 80)]);
    headless.service_type = ServiceType::Headless;
    let mut world =
        world_with_export(export(headless), vec![draining_endpoint("west", 1)], vec![gateway("west", 1, 1)]);
    assert_eq!(candidates(&world), []);
    for cluster in ["east", "west"] {
        world.put(cluster, vec![profile("flat")]);
    }
    assert_eq!((candidates(&world), &outcomes(&world)[0]), (vec![], &Err(RejectionReason::NotReady)));
}

#[test]
fn a_cluster_computes_its_own_candidates_as_the_store_does() {
    let mut world = TestFederation::of(&["east", "west"]);
    let mut waiting = endpoint("east", 2);
    waiting.ready = false;
    let mut other = endpoint("east", 3);
    other.ports = std::sync::Arc::new(BTreeMap::from([(port_name("other"), 8080)]));
    let endpoints = vec![endpoint("east", 1), waiting, other, draining_endpoint("east", 4)];
    world.put(
        "east",
        vec![profile("flat"), put("shop/cart", http()), put_endpoints("shop/cart", endpoints.clone())],
    );
    let import = world.import("east", "shop/cart").unwrap();
    let spec = http().spec.unwrap();
    let locality = world.state.clusters[&world.id("east")].locality.clone();
    let own = local_candidates(&import, &name("east"), &locality, &spec, endpoints.iter(), true);
    assert_eq!((own.len(), &own[..]), (2, &import.candidates[..]));
}

#[test]
fn local_endpoints_come_first() {
    let mut world = world_with_export(http(), vec![endpoint("west", 1)], vec![gateway("west", 1, 1)]);
    world.put("east", vec![put("shop/cart", http()), put_endpoints("shop/cart", vec![endpoint("east", 9)])]);
    let remote = by_gateway("west", 1, &[("http", 1)], &[cart_identity("west")]);
    assert_eq!(candidates(&world), [direct("east", Tier::Local, 9), remote]);
}

#[test]
fn a_remote_cluster_without_a_bundle_can_not_be_verified() {
    let mut world = TestFederation::new();
    for cluster in ["east", "west"] {
        world.join(cluster);
        world.open(cluster, instance(1)).unwrap();
        world.put(cluster, vec![interest(&["shop"]), profile("flat"), put("shop/cart", http())]);
        world.put(cluster, vec![put_endpoints("shop/cart", vec![endpoint(cluster, 1)])]);
    }
    assert_eq!(candidates(&world), [direct("east", Tier::Local, 1)]);
    assert_eq!(outcomes(&world), [Ok("chosen"), Err(RejectionReason::NoBundle)]);
    let peers: BTreeSet<_> =
        world.peer("east", "west").into_iter().map(|peer| (peer.name, peer.bundle)).collect();
    assert_eq!(peers, BTreeSet::from([(name("west"), None)]));
}

#[test]
fn a_zone_with_an_empty_name_is_none() {
    let empty = TopologyName::parse("").ok();
    let mut bare = endpoint("west", 1);
    bare.locality = Locality { region: empty.clone(), zone: empty };
    let mut world = world_with_export(http(), vec![bare], vec![]);
    world.put("west", vec![profile("east")]);
    let found = candidates(&world);
    let [Candidate { path: CandidateRoute::Direct { locality, .. }, .. }] = &found[..] else {
        panic!("{found:?}")
    };
    assert_eq!(*locality, Locality::default());
}

#[test]
fn missing_locality_defaults_to_the_clusters() {
    let place = |region: &str| Locality { region: Some(TopologyName::parse(region).unwrap()), zone: None };
    let mut own = endpoint("west", 2);
    own.locality = place("r2");
    let mut world = world_with_export(http(), vec![endpoint("west", 1), own], vec![]);
    let network = NetworkName::parse("east").unwrap();
    world.put("west", vec![CatalogChange::PutProfile { network, locality: place("r1"), probes: vec![] }]);
    let found: Vec<Locality> = candidates(&world)
        .into_iter()
        .map(|candidate| match candidate.path {
            CandidateRoute::Direct { locality, .. } | CandidateRoute::Gateway { locality, .. } => locality,
        })
        .collect();
    assert_eq!(found, [place("r1"), place("r2")]);
}
