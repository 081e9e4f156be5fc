//! Tests of overlapping pod CIDRs in one network.

use super::*;
use crate::command::CatalogChange::PutProfile;
use crate::model::endpoint::Locality;
use crate::name::NetworkName;
use Severity::{Error, Warning};
use proptest::prelude::*;

impl Bench {
    /// Sets a cluster's network and pod CIDRs.
    fn place(&mut self, cluster: &str, network: &str, ranges: &[&str]) {
        let network = NetworkName::parse(network).unwrap();
        self.world.put(cluster, vec![PutProfile { network, locality: Locality::default(), probes: vec![] }]);
        self.summary(cluster).pod_ranges = ranges.iter().map(|range| range.parse().unwrap()).collect();
    }
}

#[test]
fn clusters_that_call_each_other_directly_may_not_have_the_same_pod_addresses() {
    let mut bench = Bench::shop();
    bench.place("east", "flat", &["10.244.0.0/16"]);
    bench.place("west", "flat", &["10.244.3.0/24", "fd00::/64"]);
    bench.on_kubernetes("west");
    // The other clusters report no pod CIDRs, or are in another network.
    bench.place("north", "north", &["10.244.0.0/16"]);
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
    let calls = "calls from west to east and back: they fail or reach the wrong pod";
    assert_eq!(bench.problems(), [expected(None, calls)]);

    // Calls that fail because of the overlap yield no separate problem.
    bench.miss(("east", Some("west")), "shop/cart", Reason::PlaceUnreachable, 4);
    bench.miss(("east", Some("west")), "shop/cart", Reason::Certificate, 3);
    let calls = format!("7 calls from east failed in the last minute; {calls}");
    assert_eq!(bench.problems(), [expected(Some(BEGAN), &calls)]);

    bench.place("west", "west", &["10.244.3.0/24"]);
    assert!(bench.codes().iter().all(|(code, _)| *code != Code::PodAddressesOverlap));
}

#[test]
fn of_clusters_that_share_no_service_nothing_fails_yet() {
    let mut bench = Bench::shop();
    bench.place("east", "flat", &["10.244.0.0/16"]);
    bench.place("north", "flat", &["10.244.0.0/16"]);
    let found = bench.problems();
    let [found] = &found[..] else { panic!("{found:?}") };
    assert_eq!((found.code, found.severity), (Code::PodAddressesOverlap, Warning));
    assert!(found.next_step.ends_with("start its agent with `--network north`"), "{}", found.next_step);
}

#[test]
fn each_cluster_has_it_once_and_who_says_nothing_has_it_not() {
    let mut bench = Bench::shop();
    for name in ["north", "west", "east"] {
        bench.place(name, "flat", &["10.244.0.0/16"]);
    }
    let expected = ["north", "west"].map(|name| (Code::PodAddressesOverlap, cluster(name)));
    assert_eq!(bench.codes(), expected);
    let north = bench.problems().remove(0).message;
    assert!(north.starts_with("pods of north have the same addresses as pods of east and west ("), "{north}");
    for name in ["north", "west"] {
        bench.place(name, "flat", &[]);
    }
    assert!(bench.codes().is_empty());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn it_does_not_matter_which_of_two_clusters_has_which_addresses(
        one in prop::collection::vec(0u8..12, 0..4),
        other in prop::collection::vec(0u8..12, 0..4),
    ) {
        let overlap = |east: &[u8], west: &[u8]| {
            let mut bench = Bench::shop();
            for (name, places) in [("east", east), ("west", west)] {
                let ranges: Vec<String> = places.iter().map(|at| format!("10.244.{at}.0/24")).collect();
                bench.place(name, "flat", &ranges.iter().map(String::as_str).collect::<Vec<_>>());
            }
            bench.codes()
        };
        let found = overlap(&one, &other);
        prop_assert_eq!(found.len(), usize::from(one.iter().any(|at| other.contains(at))));
        prop_assert_eq!(overlap(&other, &one), found);
    }
}
