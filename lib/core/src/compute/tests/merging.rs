//! Tests of merging exports, following the table in KEP-1645.

use crate::compute::merge;
use crate::model::service::{
    Export, ExportSpec, InternalTrafficPolicy, InvalidExportReason, IpFamily, Port, Protocol, ServiceType,
    SessionAffinity, TRAFFIC_POLICY_ANNOTATION, TrafficPolicy,
};
use crate::name::ClusterName;
use crate::testing::{TestFederation, export, http, name, port, put, spec};
use crate::view::{Conflict, ConflictField};

/// Merges `specs` as the exports of the clusters c1, c2, …, oldest first.
fn merged(specs: &[ExportSpec]) -> (ExportSpec, Vec<Conflict>) {
    let exports: Vec<(ClusterName, Export)> = specs
        .iter()
        .enumerate()
        .map(|(n, spec)| (name(&format!("c{}", n + 1)), export(spec.clone())))
        .collect();
    let borrowed: Vec<_> = exports.iter().map(|(name, export)| (name, export)).collect();
    let merged = merge(&borrowed).unwrap();
    (merged.spec, merged.conflicts)
}

/// A test case: port lists (oldest first), the merged ports, and whether they conflict.
type PortCase<'a> = (&'a [&'a [&'a Port]], &'a [&'a Port], bool);
type FamilyCase<'a> = (&'a [&'a [IpFamily]], &'a [IpFamily], bool);
type PropertyCase<'a> = (ConflictField, &'a dyn Fn(&mut ExportSpec));

fn owned(list: &[&Port]) -> Vec<Port> {
    list.iter().map(|port| (*port).clone()).collect()
}

fn ports(lists: &[&[&Port]]) -> (Vec<Port>, bool) {
    let (spec, conflicts) = merged(&lists.iter().map(|list| spec(owned(list))).collect::<Vec<_>>());
    assert!(conflicts.iter().all(|conflict| conflict.field == ConflictField::Port));
    (spec.ports, !conflicts.is_empty())
}

#[test]
fn ports_are_merged_by_protocol_and_number() {
    let (a, b, c) = (port("a", 80), port("b", 81), port("c", 80));
    let (a81, b80, unnamed, other) = (port("a", 81), port("b", 80), port("", 70), port("", 71));
    let udp = Port { protocol: Protocol::Udp, ..port("u", 80) };
    let made = |number: u16| port(&format!("port-{number}-tcp"), number);
    let (made_70, made_71) = (made(70), made(71));
    let (unnamed_80, made_80) = (port("", 80), Port { port: 90, ..made(80) });
    let b90 = port("b", 90);
    let [a_udp, made_udp] =
        ["a", "port-80-udp"].map(|called| Port { protocol: Protocol::Udp, ..port(called, 80) });
    let table: [PortCase<'_>; 19] = [
        (&[&[&a], &[&a]], &[&a], false),
        (&[&[&a, &b], &[&b, &a]], &[&a, &b], false),
        (&[&[&a], &[&b]], &[&a, &b], true),
        (&[&[&a], &[&udp]], &[&a, &udp], true),
        // The same port number is one merged port, even if the exports name it differently or one leaves it unnamed.
        (&[&[&a], &[&c]], &[&a], true),
        (&[&[&a], &[&unnamed_80]], &[&a], true),
        (&[&[&unnamed_80], &[&a]], &[&unnamed_80], true),
        // If two port numbers have the same name, the port of the older export keeps it.
        (&[&[&a], &[&a81]], &[&a], true),
        (&[&[&a], &[&c, &a81]], &[&a], true),
        (&[&[&a], &[&b80], &[&b]], &[&a], true),
        // Unnamed ports never conflict by name, but an import with several ports needs a name for each, so one is generated.
        (&[&[&unnamed], &[&a]], &[&made_70, &a], true),
        (&[&[&a], &[&unnamed]], &[&a, &made_70], true),
        (&[&[&unnamed], &[&other]], &[&made_70, &made_71], true),
        (&[&[&made_80], &[&unnamed_80]], &[&made_80, &port("port-80-tcp-2", 80)], true),
        // An unnamed port takes another cluster's name for the same port.
        (&[&[&unnamed_80], &[&a, &b]], &[&a, &b], true),
        (&[&[&b], &[&unnamed_80], &[&b80, &udp]], &[&b, &made(80), &udp], true),
        (&[&[&unnamed_80], &[&b90], &[&b80], &[&c]], &[&c, &b90], true),
        // The same name and number with two protocols are two ports.
        (&[&[&a], &[&a_udp]], &[&a, &made_udp], true),
        (&[&[&a], &[&a_udp], &[&udp]], &[&a, &udp], true),
    ];
    for (lists, expected, conflicting) in table {
        assert_eq!(ports(lists), (owned(expected), conflicting), "{lists:?}");
    }
}

#[test]
fn port_conflict_message_names_clusters_and_port_names() {
    let message = |lists: &[Vec<Port>]| {
        let (_, conflicts) = merged(&lists.iter().cloned().map(spec).collect::<Vec<_>>());
        let (_, described) = conflicts[0].message.split_once("clusters disagree.").unwrap();
        described.to_owned()
    };
    let (http, web, unnamed) = (port("http", 80), port("web", 80), port("", 80));
    assert_eq!(
        message(&[vec![http.clone()], vec![web.clone()], vec![unnamed]]),
        " 80/TCP is called \"http\" in c1 and \"web\" in c2 and nothing in c3."
    );
    assert_eq!(
        message(&[vec![http.clone()], vec![port("http", 8080)]]),
        " \"http\" is 80/TCP in c1 and 8080/TCP in c2: 8080/TCP is left out."
    );
    let udp = Port { protocol: Protocol::Udp, ..http.clone() };
    assert_eq!(
        message(&[vec![http.clone()], vec![udp]]),
        " \"http\" is 80/TCP in c1 and 80/UDP in c2: 80/UDP gets another name."
    );
    let grpc = Port { app_protocol: Some("grpc".to_owned()), ..http.clone() };
    assert_eq!(
        message(&[vec![http.clone()], vec![grpc]]),
        " 80/TCP has appProtocol none in c1 and grpc in c2."
    );
    assert_eq!(message(&[vec![http.clone()], vec![http, port("more", 90)]]), "", "the union says it all");
    let many = |name: &str| (1..=5).map(|n| port(&format!("{name}{n}"), n)).collect::<Vec<_>>();
    assert!(message(&[many("a"), many("b")]).ends_with("\"a3\" in c1 and \"b3\" in c2. And 2 more."));
}

#[test]
fn export_without_traffic_policy_does_not_conflict() {
    let choosing = |traffic: &str| {
        let mut spec = spec(vec![port("http", 80)]);
        let chosen =
            (!traffic.is_empty()).then(|| (TRAFFIC_POLICY_ANNOTATION.to_owned(), traffic.to_owned()));
        spec.annotations.extend(chosen);
        spec
    };
    let effect = |choices: &[&str]| {
        let (merged, conflicts) =
            merged(&choices.iter().map(|traffic| choosing(traffic)).collect::<Vec<_>>());
        let described = conflicts.into_iter().map(|c| (c.field, c.message)).next();
        (TrafficPolicy::from_annotations(&merged.annotations), described)
    };
    assert_eq!(effect(&["spread", ""]), (Some(TrafficPolicy::Spread), None));
    assert_eq!(effect(&["spread", "spread"]), (Some(TrafficPolicy::Spread), None));
    for (oldest, chosen) in [("", None), ("zone", Some(TrafficPolicy::Zone))] {
        let (found, described) = effect(&[oldest, "spread", ""]);
        let (field, message) = described.unwrap();
        assert_eq!((found, field), (chosen, ConflictField::Annotations));
        let expected = "1/3 clusters disagree. sealane.dev/traffic=spread in c2 has no effect: the oldest service export decides.";
        assert!(message.ends_with(expected), "{message}");
    }
}

#[test]
fn the_oldest_export_wins_and_the_message_names_field_winner_and_count() {
    let plain = spec(vec![port("http", 80)]);
    let mut headless = plain.clone();
    headless.service_type = ServiceType::Headless;
    let exports: Vec<(ClusterName, Export)> = [&plain, &headless, &plain, &headless, &plain]
        .iter()
        .enumerate()
        .map(|(n, spec)| (name(&format!("cluster-{}", n + 1)), export((*spec).clone())))
        .collect();
    let borrowed: Vec<_> = exports.iter().map(|(name, export)| (name, export)).collect();
    let merged = merge(&borrowed).unwrap();
    assert_eq!(merged.spec, plain);
    assert_eq!(merged.oldest, name("cluster-1"));
    let message = "Conflicting type. Using \"ClusterSetIP\" from oldest service export in \"cluster-1\". 2/5 clusters disagree.";
    assert_eq!(merged.conflicts, [Conflict { field: ConflictField::Type, message: message.to_owned() }]);
}

#[test]
fn every_property_has_its_conflict() {
    let plain = spec(vec![port("http", 80)]);
    let table: [PropertyCase<'_>; 9] = [
        (ConflictField::Port, &|s| s.ports[0].app_protocol = Some("http".to_owned())),
        (ConflictField::Type, &|s| s.service_type = ServiceType::Headless),
        (ConflictField::SessionAffinity, &|s| s.session_affinity = SessionAffinity::ClientIp),
        (ConflictField::SessionAffinityConfig, &|s| s.session_affinity_timeout_s = Some(10)),
        (ConflictField::InternalTrafficPolicy, &|s| s.internal_traffic_policy = InternalTrafficPolicy::Local),
        (ConflictField::TrafficDistribution, &|s| s.traffic_distribution = Some("PreferClose".to_owned())),
        (ConflictField::Labels, &|s| drop(s.labels.insert("a".to_owned(), "b".to_owned()))),
        (ConflictField::Annotations, &|s| drop(s.annotations.insert("a".to_owned(), "b".to_owned()))),
        (ConflictField::IpFamily, &|s| s.ip_families = vec![IpFamily::V6]),
    ];
    for (field, change) in table {
        let mut other = plain.clone();
        change(&mut other);
        for pair in [[plain.clone(), other.clone()], [other.clone(), plain.clone()]] {
            let (winner, conflicts) = merged(&pair);
            assert_eq!(conflicts.iter().map(|c| c.field).collect::<Vec<_>>(), [field]);
            assert_eq!(winner, pair[0], "{field:?}");
        }
    }
}

#[test]
fn affinity_never_conflicts_for_headless_import() {
    let mut oldest = spec(vec![]);
    oldest.service_type = ServiceType::Headless;
    let mut other = oldest.clone();
    other.session_affinity = SessionAffinity::ClientIp;
    other.session_affinity_timeout_s = Some(10);
    assert_eq!(merged(&[oldest, other]).1, []);
}

#[test]
fn families_are_those_of_the_oldest_export_that_has_any() {
    let with = |families: &[IpFamily]| ExportSpec { ip_families: families.to_vec(), ..spec(vec![]) };
    let (v4, v6) = (IpFamily::V4, IpFamily::V6);
    let table: [FamilyCase<'_>; 7] = [
        (&[&[v4, v6], &[v6, v4]], &[v4, v6], false),
        (&[&[v4, v6], &[v6]], &[v4, v6], true),
        (&[&[v6, v4], &[v4]], &[v6, v4], true),
        (&[&[v4], &[v4, v6]], &[v4], false),
        (&[&[v4], &[v6]], &[v4], true),
        (&[&[v4, v6], &[]], &[v4, v6], false),
        (&[&[], &[v6]], &[v6], false),
    ];
    for (families, expected, conflicting) in table {
        let (spec, conflicts) = merged(&families.iter().map(|f| with(f)).collect::<Vec<_>>());
        assert_eq!(
            (spec.ip_families.as_slice(), !conflicts.is_empty()),
            (expected, conflicting),
            "{families:?}"
        );
    }
}

#[test]
fn a_conflict_of_families_names_the_export_whose_families_are_used() {
    let with = |families: &[IpFamily]| ExportSpec { ip_families: families.to_vec(), ..spec(vec![]) };
    let (_, conflicts) = merged(&[with(&[]), with(&[IpFamily::V6, IpFamily::V4]), with(&[IpFamily::V4])]);
    let message = "Conflicting ipFamilies. Using \"IPv6,IPv4\" from oldest service export in \"c2\". 1/3 clusters disagree.";
    assert_eq!(conflicts, [Conflict { field: ConflictField::IpFamily, message: message.to_owned() }]);
}

#[test]
fn invalid_export_is_not_merged() {
    let broken = Export { spec: Err(InvalidExportReason::NoService), ..http() };
    let (c1, c2) = (name("c1"), name("c2"));
    assert_eq!(merge(&[(&c1, &broken)]), None);
    let merged = merge(&[(&c1, &broken), (&c2, &http())]).unwrap();
    assert_eq!((merged.oldest, merged.conflicts), (c2, vec![]));
}

#[test]
fn conflict_is_reported_to_every_exporter() {
    let mut world = TestFederation::of(&["east", "west", "edge"]);
    world.put("east", vec![put("shop/cart", http())]);
    world.put("west", vec![put("shop/cart", export(spec(vec![port("http", 81)])))]);
    world.put("edge", vec![put("shop/cart", Export { spec: Err(InvalidExportReason::NoService), ..http() })]);
    let message = "Conflicting ports. Using \"http 80/TCP\" merged from all service exports, oldest first from the one in \"east\". 1/2 clusters disagree. \"http\" is 80/TCP in east and 81/TCP in west: 81/TCP is left out.";
    let conflicts = vec![Conflict { field: ConflictField::Port, message: message.to_owned() }];
    for cluster in ["east", "west"] {
        assert_eq!(super::status(&world, cluster, "shop/cart").conflicts, conflicts, "{cluster}");
    }
    assert_eq!(super::status(&world, "edge", "shop/cart").conflicts, []);
}
