//! Tests of direct and gateway paths.

use crate::command::{CatalogChange, VERSION};
use crate::compute::report::{Outcome, Rejection};
use crate::compute::{at_home, explain};
use crate::identity::SpiffeId;
use crate::model::endpoint::{Endpoint, Gateway, Locality};
use crate::model::service::{Export, ExportSpec, Invalid, Port, ServiceType, SessionAffinity, Tier};
use crate::name::{Hostname, NetworkName, PortName, TopologyName};
use crate::testing::{
    World, address, endpoint, endpoint_id, export, gateway, http, instance, interest, key, name, port, put,
    put_endpoints, spec,
};
use crate::view::{Answered, Candidate, Path};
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
    let path = Path::Direct { id, address, ports, locality, spiffe_id, inbound_port, hostname, stray: false };
    Candidate { draining: false, cluster: name(cluster), tier, path }
}

fn by_gateway(cluster: &str, n: u8, weights: &[(&str, u32)], identities: &[SpiffeId]) -> Candidate {
    let path = Path::Gateway {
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
fn scene(export: Export, endpoints: Vec<Endpoint>, doors: Vec<Gateway>) -> World {
    let mut world = World::of(&["east", "west"]);
    world.put("west", vec![put("shop/cart", export), put_endpoints("shop/cart", endpoints), gateways(doors)]);
    world
}

fn candidates(world: &World) -> Vec<Candidate> {
    world.import("east", "shop/cart").unwrap().candidates
}

/// The outcome of each endpoint and gateway of west, in report order.
fn outcomes(world: &World) -> Vec<Result<&'static str, Rejection>> {
    let report = explain(&world.state, world.id("east"), &key("shop/cart")).unwrap();
    report
        .decisions
        .into_iter()
        .map(|decision| match decision.outcome {
            Outcome::Chosen(_) => Ok("chosen"),
            Outcome::BehindGateway => Ok("behind"),
            Outcome::Rejected(why) => Err(why),
        })
        .collect()
}

#[test]
fn in_one_network_endpoints_are_reached_directly() {
    let mut world = scene(http(), vec![endpoint("west", 1)], vec![gateway("flat", 1, 1)]);
    for cluster in ["east", "west"] {
        world.put(cluster, vec![profile("flat")]);
    }
    assert_eq!(candidates(&world), [direct("west", Tier::Remote, 1)]);
    assert_eq!(outcomes(&world), [Ok("chosen"), Err(Rejection::SameNetwork)]);
}

#[test]
fn a_gateway_of_a_service_without_endpoints_is_not_said_to_lead_to_some() {
    let mut world = scene(http(), vec![], vec![gateway("flat", 1, 1)]);
    assert_eq!(outcomes(&world), [Err(Rejection::NoEndpoint)]);
    for cluster in ["east", "west"] {
        world.put(cluster, vec![profile("flat")]);
    }
    assert_eq!(outcomes(&world), [Err(Rejection::NoEndpoint)]);
}

#[test]
fn each_place_of_an_export_that_is_not_imported_has_the_reason() {
    let all = |world: &World, why: &Rejection| {
        let outcomes = outcomes(world);
        assert!(!outcomes.is_empty());
        assert!(outcomes.iter().all(|outcome| outcome.as_ref() == Err(why)), "{outcomes:?}");
    };
    let mut world = scene(http(), vec![endpoint("west", 1)], vec![gateway("west", 1, 1)]);
    world.put("east", vec![interest(&["bank"])]);
    all(&world, &Rejection::NotWanted);
    let closed = Export { importers: Some(BTreeSet::new()), ..http() };
    world.put("west", vec![put("shop/cart", closed)]);
    all(&world, &Rejection::NotAdmitted);
    let broken = Export { spec: Err(Invalid::NoService), ..http() };
    world.put("west", vec![put("shop/cart", broken)]);
    all(&world, &Rejection::Invalid);
}

#[test]
fn across_networks_gateways_share_the_ready_endpoints() {
    let mut tired = endpoint("west", 4);
    tired.ready = false;
    let endpoints = vec![endpoint("west", 1), endpoint("west", 2), endpoint("west", 3), tired];
    let mut shut = gateway("west", 3, 5);
    shut.ready = false;
    let doors =
        vec![gateway("west", 2, 1), gateway("west", 1, 1), shut, gateway("west", 4, 0), gateway("far", 5, 1)];
    let world = scene(http(), endpoints, doors);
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
            Err(Rejection::NotReady),
            Ok("chosen"),
            Ok("chosen"),
            Err(Rejection::NotReady),
            Err(Rejection::NoWeight),
            Err(Rejection::NoWeight),
        ]
    );
}

#[test]
fn every_ready_gateway_is_a_candidate_even_with_fewer_endpoints_than_gateways() {
    let world = scene(http(), vec![endpoint("west", 1)], vec![gateway("west", 1, 1), gateway("west", 2, 3)]);
    let expected = [(1, 250), (2, 750)].map(|(n, milli)| {
        let mut candidate = by_gateway("west", n, &[("http", 1)], &[cart_identity("west")]);
        let Path::Gateway { milli_weights, .. } = &mut candidate.path else { unreachable!() };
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
    let world = scene(http(), vec![endpoint("west", 1)], vec![draining.clone(), gateway("west", 2, 1)]);
    assert_eq!(world.import("east", "shop/cart").unwrap().candidates, [via(2), last_resort.clone()]);
    let alone = scene(http(), vec![endpoint("west", 1)], vec![draining]);
    let import = alone.import("east", "shop/cart").unwrap();
    assert_eq!(import.candidates, [last_resort]);
    assert!(import.unreached.is_empty());
}

#[test]
fn without_a_gateway_another_network_is_out_of_reach() {
    let world = scene(http(), vec![endpoint("west", 1)], vec![gateway("west", 1, 0)]);
    assert_eq!(candidates(&world), []);
    assert_eq!(outcomes(&world), [Err(Rejection::NoGateway), Err(Rejection::NoWeight)]);
    assert!(world.import("east", "shop/cart").is_some(), "the import itself stays");
}

#[test]
fn an_endpoints_own_network_goes_before_its_clusters() {
    let mut near = endpoint("west", 1);
    near.network = Some(NetworkName::parse("east").unwrap());
    let far = endpoint("west", 2);
    let world = scene(http(), vec![near, far], vec![gateway("west", 1, 1)]);
    let expected =
        [direct("west", Tier::Remote, 1), by_gateway("west", 1, &[("http", 1)], &[cart_identity("west")])];
    assert_eq!(candidates(&world), expected);
}

#[test]
fn without_an_inbound_proxy_the_gateway_answers_under_its_own_identity() {
    let (mut bare, mut unknown) = (endpoint("west", 1), endpoint("west", 2));
    bare.inbound_port = None;
    unknown.spiffe_id = None;
    let gateway_identity = SpiffeId::parse("spiffe://west.fed/sealane/gateway").unwrap();
    let world = scene(http(), vec![bare], vec![gateway("west", 1, 1)]);
    let both = [cart_identity("west"), gateway_identity.clone()];
    assert_eq!(candidates(&world), [by_gateway("west", 1, &[("http", 1)], &both)]);
    let world = scene(http(), vec![unknown], vec![gateway("west", 1, 1)]);
    assert_eq!(candidates(&world), [by_gateway("west", 1, &[("http", 1)], &[gateway_identity])]);
}

#[test]
fn beside_endpoints_with_a_proxy_the_gateway_answers_for_the_others_alone() {
    let serving = |n, bare: bool, ports: &[&str]| {
        let mut endpoint = endpoint("west", n);
        endpoint.inbound_port = endpoint.inbound_port.filter(|_| !bare);
        endpoint.ports = ports.iter().map(|name| (port_name(name), 8080)).collect();
        endpoint
    };
    // Some endpoints of port a have a sidecar, all of port b, and none of port c.
    let endpoints = vec![
        serving(1, false, &["a", "b"]),
        serving(2, false, &["a"]),
        serving(3, true, &["a", "c"]),
        serving(4, true, &["c"]),
    ];
    let ports = || export(spec(vec![port("a", 1), port("b", 2), port("c", 3)]));
    let doors = vec![gateway("west", 1, 1), gateway("west", 2, 1)];
    let answered = |endpoints: Vec<Endpoint>| -> Vec<BTreeMap<PortName, Answered>> {
        let world = scene(ports(), endpoints, doors.clone());
        let of = |candidate: Candidate| match candidate.path {
            Path::Gateway { answered, .. } => answered,
            Path::Direct { .. } => panic!("another network"),
        };
        candidates(&world).into_iter().map(of).collect()
    };
    let by = |by_proxies, by_gateway| Answered { by_proxies, by_gateway };
    let all = BTreeMap::from([(port_name("a"), by(2, 1)), (port_name("b"), by(1, 0))]);
    assert_eq!(answered(endpoints.clone()), [all.clone(), all]);
    for alike in [&endpoints[..2], &endpoints[2..]] {
        assert!(answered(alike.to_vec()).iter().all(BTreeMap::is_empty), "one answers for all: {alike:?}");
    }
}

#[test]
fn gateways_keep_away_from_stray_endpoints_unless_the_export_is_an_old_one() {
    let stray = || Endpoint { stray: true, ..endpoint("west", 2) };
    let doors = || gateways(vec![gateway("west", 1, 1)]);
    let world = scene(http(), vec![endpoint("west", 1), stray()], vec![gateway("west", 1, 1)]);
    let one = [by_gateway("west", 1, &[("http", 1)], &[cart_identity("west")])];
    assert_eq!(candidates(&world), one);
    assert_eq!(outcomes(&world), [Ok("behind"), Err(Rejection::Stray), Ok("chosen")]);
    let alone = scene(http(), vec![stray()], vec![gateway("west", 1, 1)]);
    assert_eq!(outcomes(&alone), [Err(Rejection::Stray), Err(Rejection::NoWeight)]);

    let mut old = World::of(&["east", "west"]);
    old.state.meta.cluster_version = 3;
    old.put("west", vec![put("shop/cart", http()), doors()]);
    old.state.meta.cluster_version = VERSION;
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
    let world = scene(export(headless), vec![first, endpoint("west", 2)], vec![gateway("west", 1, 1)]);
    let Path::Gateway { endpoints, .. } = &candidates(&world)[0].path else { panic!("not by a gateway") };
    let expected = [(1, "cart-0"), (2, "10-0-0-2")];
    let expected = expected.map(|(id, name)| (endpoint_id(id), Some(Hostname::parse(name).unwrap())));
    assert_eq!(endpoints.as_slice(), expected);

    for (affinity, named) in [(SessionAffinity::None, 0), (SessionAffinity::ClientIp, 1)] {
        let kept = ExportSpec { session_affinity: affinity, ..spec(vec![port("http", 80)]) };
        let world = scene(export(kept), vec![endpoint("west", 1)], vec![gateway("west", 1, 1)]);
        let Path::Gateway { endpoints, .. } = &candidates(&world)[0].path else { panic!("not by a gateway") };
        assert_eq!(endpoints.len(), named, "{affinity:?}");
    }
}

#[test]
fn a_conflicting_port_goes_only_where_it_is_really_exposed() {
    let mut world = World::of(&["east", "west", "edge"]);
    let serve = |cluster: &str, ports: &[(&str, u16)]| {
        let mut endpoint = endpoint(cluster, 1);
        endpoint.ports = ports.iter().map(|(name, _)| (port_name(name), 8080)).collect();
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
    let shown: Vec<_> = found
        .candidates
        .iter()
        .map(|candidate| match &candidate.path {
            Path::Direct { ports, .. } => (candidate.cluster.as_str(), ports.clone()),
            Path::Gateway { .. } => panic!("one network"),
        })
        .collect();
    let only = |port: &str| BTreeMap::from([(port_name(port), 8080)]);
    assert_eq!(shown, [("edge", only("grpc")), ("west", only("http"))]);
    // An exporter whose only port lost the conflict serves nothing.
    world.put("edge", serve("edge", &[("http", 81)]));
    let report = explain(&world.state, world.id("east"), &key("shop/cart")).unwrap();
    let edge: Vec<_> =
        report.decisions.iter().filter(|d| d.cluster == name("edge")).map(|d| &d.outcome).collect();
    assert_eq!(edge, [&Outcome::Rejected(Rejection::NoPort)]);
}

/// A cluster's export and endpoint with a single port of the given name.
fn naming(cluster: &str, called: &str) -> (Export, Endpoint) {
    let mut endpoint = endpoint(cluster, 1);
    endpoint.ports = [(port_name(called), 8080)].into();
    (export(spec(vec![port(called, 80)])), endpoint)
}

#[test]
fn a_port_is_served_by_whoever_has_its_number() {
    for called in ["web", ""] {
        for flat in [true, false] {
            let mut world = World::of(&["east", "west"]);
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
                Path::Direct { ports, .. } => ports.clone().into_iter().collect::<Vec<_>>(),
                Path::Gateway { weights, .. } => weights.keys().map(|name| (name.clone(), 8080)).collect(),
            };
            assert_eq!(served, [(port_name("http"), 8080)], "by the name that the import has for it");
            // The exporter's own clients use its local candidates.
            let own = world.import("west", "shop/cart").unwrap();
            let locality = Locality::default();
            let home =
                at_home(&own, &name("west"), &locality, &export.spec.unwrap(), [&endpoint].into_iter(), true);
            assert_eq!((home.len(), &home[..]), (1, &own.candidates[..]));
        }
    }
}

#[test]
fn a_headless_name_hangs_on_no_port() {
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
        host.ports = serves.map(|called| (port_name(called), 8080)).into_iter().collect();
        let mut world = World::of(&["east", "west"]);
        world.put("east", vec![profile("flat"), put("shop/cart", with(oldest))]);
        world.put("west", vec![profile("flat"), put("shop/cart", with(own))]);
        world.put("west", vec![put_endpoints("shop/cart", vec![host])]);
        let [Candidate { path: Path::Direct { address, ports, .. }, .. }] = &candidates(&world)[..] else {
            panic!("{what}: there is no candidate")
        };
        let ports: Vec<&str> = ports.keys().map(PortName::as_str).collect();
        assert_eq!((*address, ports), (endpoint("west", 1).address, expected), "{what}");
    }
}

/// An endpoint whose pod is terminating but still serving.
fn ending(cluster: &str, n: u8) -> Endpoint {
    Endpoint { ready: false, draining: true, ..endpoint(cluster, n) }
}

fn draining(candidate: Candidate) -> Candidate {
    Candidate { draining: true, ..candidate }
}

fn used(world: &World) -> Vec<Candidate> {
    world.import("east", "shop/cart").unwrap().in_use().cloned().collect()
}

#[test]
fn what_drains_is_used_while_nothing_is_ready_in_any_cluster() {
    let mut world = scene(http(), vec![ending("west", 1)], vec![]);
    for cluster in ["east", "west"] {
        world.put(cluster, vec![profile("flat")]);
    }
    let there = draining(direct("west", Tier::Remote, 1));
    assert_eq!(used(&world), std::slice::from_ref(&there));
    world.put("east", vec![put("shop/cart", http()), put_endpoints("shop/cart", vec![ending("east", 2)])]);
    let here = draining(direct("east", Tier::Local, 2));
    assert_eq!(used(&world), [here.clone(), there.clone()]);
    // A ready remote endpoint wins over a draining local one.
    world.put("west", vec![put_endpoints("shop/cart", vec![endpoint("west", 3)])]);
    assert_eq!(used(&world), [direct("west", Tier::Remote, 3)]);
    assert_eq!(candidates(&world), [direct("west", Tier::Remote, 3), here, there]);
}

#[test]
fn gateways_lead_to_what_drains_where_nothing_is_ready_behind_them() {
    let mut world = scene(http(), vec![ending("west", 1)], vec![gateway("west", 1, 1)]);
    let leading = |share| by_gateway("west", 1, &[("http", share)], &[cart_identity("west")]);
    assert_eq!(candidates(&world), [draining(leading(1))]);
    assert_eq!(outcomes(&world), [Ok("behind"), Ok("chosen")]);
    world.put("west", vec![put_endpoints("shop/cart", vec![endpoint("west", 2), endpoint("west", 3)])]);
    assert_eq!(candidates(&world), [leading(2)]);
    assert_eq!(outcomes(&world), [Err(Rejection::Draining), Ok("behind"), Ok("behind"), Ok("chosen")]);
}

#[test]
fn headless_names_do_not_lead_to_what_drains() {
    let mut headless = spec(vec![port("http", 80)]);
    headless.service_type = ServiceType::Headless;
    let mut world = scene(export(headless), vec![ending("west", 1)], vec![gateway("west", 1, 1)]);
    assert_eq!(candidates(&world), []);
    for cluster in ["east", "west"] {
        world.put(cluster, vec![profile("flat")]);
    }
    assert_eq!((candidates(&world), &outcomes(&world)[0]), (vec![], &Err(Rejection::NotReady)));
}

#[test]
fn a_cluster_computes_its_own_candidates_as_the_store_does() {
    let mut world = World::of(&["east", "west"]);
    let mut waiting = endpoint("east", 2);
    waiting.ready = false;
    let mut other = endpoint("east", 3);
    other.ports = BTreeMap::from([(port_name("other"), 8080)]);
    let endpoints = vec![endpoint("east", 1), waiting, other, ending("east", 4)];
    world.put(
        "east",
        vec![profile("flat"), put("shop/cart", http()), put_endpoints("shop/cart", endpoints.clone())],
    );
    let import = world.import("east", "shop/cart").unwrap();
    let spec = http().spec.unwrap();
    let locality = world.state.clusters[&world.id("east")].locality.clone();
    let own = at_home(&import, &name("east"), &locality, &spec, endpoints.iter(), true);
    assert_eq!((own.len(), &own[..]), (2, &import.candidates[..]));
}

#[test]
fn local_endpoints_come_first() {
    let mut world = scene(http(), vec![endpoint("west", 1)], vec![gateway("west", 1, 1)]);
    world.put("east", vec![put("shop/cart", http()), put_endpoints("shop/cart", vec![endpoint("east", 9)])]);
    let remote = by_gateway("west", 1, &[("http", 1)], &[cart_identity("west")]);
    assert_eq!(candidates(&world), [direct("east", Tier::Local, 9), remote]);
}

#[test]
fn a_remote_cluster_without_a_bundle_can_not_be_verified() {
    let mut world = World::new();
    for cluster in ["east", "west"] {
        world.join(cluster);
        world.open(cluster, instance(1)).unwrap();
        world.put(cluster, vec![interest(&["shop"]), profile("flat"), put("shop/cart", http())]);
        world.put(cluster, vec![put_endpoints("shop/cart", vec![endpoint(cluster, 1)])]);
    }
    assert_eq!(candidates(&world), [direct("east", Tier::Local, 1)]);
    assert_eq!(outcomes(&world), [Ok("chosen"), Err(Rejection::NoBundle)]);
    let peers: BTreeSet<_> =
        world.peer("east", "west").into_iter().map(|peer| (peer.name, peer.bundle)).collect();
    assert_eq!(peers, BTreeSet::from([(name("west"), None)]));
}

#[test]
fn a_zone_with_an_empty_name_is_none() {
    let empty = TopologyName::parse("").ok();
    let mut bare = endpoint("west", 1);
    bare.locality = Locality { region: empty.clone(), zone: empty };
    let mut world = scene(http(), vec![bare], vec![]);
    world.put("west", vec![profile("east")]);
    let found = candidates(&world);
    let [Candidate { path: Path::Direct { locality, .. }, .. }] = &found[..] else { panic!("{found:?}") };
    assert_eq!(*locality, Locality::default());
}

#[test]
fn a_place_without_a_locality_has_its_clusters() {
    let place = |region: &str| Locality { region: Some(TopologyName::parse(region).unwrap()), zone: None };
    let mut own = endpoint("west", 2);
    own.locality = place("r2");
    let mut world = scene(http(), vec![endpoint("west", 1), own], vec![]);
    let network = NetworkName::parse("east").unwrap();
    world.put("west", vec![CatalogChange::PutProfile { network, locality: place("r1"), probes: vec![] }]);
    let found: Vec<Locality> = candidates(&world)
        .into_iter()
        .map(|candidate| match candidate.path {
            Path::Direct { locality, .. } | Path::Gateway { locality, .. } => locality,
        })
        .collect();
    assert_eq!(found, [place("r1"), place("r2")]);
}
