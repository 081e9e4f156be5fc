//! Tests of overlapping pod CIDRs in one network.

use super::*;
use ProblemSeverity::{Error, Warning};
use proptest::prelude::*;
use sealane_core::command::CatalogChange::PutProfile;
use sealane_core::model::endpoint::Locality;
use sealane_core::name::NetworkName;

impl DiagnosisFixture {
    /// Sets a cluster's network and pod CIDRs.
    fn set_network(&mut self, cluster: &str, network: &str, ranges: &[&str]) {
        let network = NetworkName::parse(network).unwrap();
        self.world.put(cluster, vec![PutProfile { network, locality: Locality::default(), probes: vec![] }]);
        self.summary(cluster).pod_ranges = ranges.iter().map(|range| range.parse().unwrap()).collect();
    }
}

#[test]
fn overlapping_pod_cidrs_in_one_network_are_reported() {
    let mut bench = DiagnosisFixture::shop();
    bench.set_network("east", "flat", &["10.244.0.0/16"]);
    bench.set_network("west", "flat", &["10.244.3.0/24", "fd00::/64"]);
    bench.on_kubernetes("west");
    // The other clusters report no pod CIDRs, or are in another network.
    bench.set_network("north", "north", &["10.244.0.0/16"]);
    let expected = |since, affects: &str| {
        problem(
            (Code::PodAddressesOverlap, Error),
            cluster("west"),
            since,
            [
                affects,
                "pods of west have the same addresses as pods of east (10.244.3.0/24), though all are in the network flat",
                "make west a network of its own, so that gateways carry these calls: run `sealane cluster add west \
                 --kube-context CONTEXT --federation-context HUB --network west`",
            ],
        )
    };
    let calls = "connections from west to east and back: they fail or reach the wrong pod";
    assert_eq!(bench.problems(), [expected(None, calls)]);

    // Calls that fail because of the overlap yield no separate problem.
    bench.fail_calls(("east", Some("west")), "shop/cart", CallFailureReason::UpstreamUnreachable, 4);
    bench.fail_calls(("east", Some("west")), "shop/cart", CallFailureReason::Certificate, 3);
    let calls = format!("7 connections from east failed in the last minute; {calls}");
    let affected_services = [key("shop/cart")].into();
    assert_eq!(bench.problems(), [Problem { affected_services, ..expected(Some(BEGAN), &calls) }]);

    bench.set_network("west", "west", &["10.244.3.0/24"]);
    assert!(bench.codes().iter().all(|(code, _)| *code != Code::PodAddressesOverlap));
}

#[test]
fn overlap_without_shared_services_is_a_warning() {
    let mut bench = DiagnosisFixture::shop();
    bench.set_network("east", "flat", &["10.244.0.0/16"]);
    bench.set_network("north", "flat", &["10.244.0.0/16"]);
    let found = bench.problems();
    let [found] = &found[..] else { panic!("{found:?}") };
    assert_eq!((found.code, found.severity), (Code::PodAddressesOverlap, Warning));
    assert!(found.next_step.ends_with("start its agent with `--network north`"), "{}", found.next_step);
}

#[test]
fn overlap_is_reported_once_per_cluster_with_known_cidrs() {
    let mut bench = DiagnosisFixture::shop();
    for name in ["north", "west", "east"] {
        bench.set_network(name, "flat", &["10.244.0.0/16"]);
    }
    let expected = ["north", "west"].map(|name| (Code::PodAddressesOverlap, cluster(name)));
    assert_eq!(bench.codes(), expected);
    let north = bench.problems().remove(0).message;
    assert!(north.starts_with("pods of north have the same addresses as pods of east and west ("), "{north}");
    for name in ["north", "west"] {
        bench.set_network(name, "flat", &[]);
    }
    assert!(bench.codes().is_empty());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn address_overlap_is_symmetric(
        one in prop::collection::vec(0u8..12, 0..4),
        other in prop::collection::vec(0u8..12, 0..4),
    ) {
        let overlap = |east: &[u8], west: &[u8]| {
            let mut bench = DiagnosisFixture::shop();
            for (name, octets) in [("east", east), ("west", west)] {
                let ranges: Vec<String> = octets.iter().map(|at| format!("10.244.{at}.0/24")).collect();
                bench.set_network(name, "flat", &ranges.iter().map(String::as_str).collect::<Vec<_>>());
            }
            bench.codes()
        };
        let found = overlap(&one, &other);
        prop_assert_eq!(found.len(), usize::from(one.iter().any(|at| other.contains(at))));
        prop_assert_eq!(overlap(&other, &one), found);
    }
}
