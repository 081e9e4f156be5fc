//! Which endpoints the request load balancer picks, without traffic.

use super::*;
use crate::config::snapshot::OutboundPort;
use rand::SeedableRng;
use rand::rngs::StdRng;
use sealane_balance::{Attempt, PickRequest};
use sealane_runtime::monotonic_clock::now_ms;

/// A port with one gateway for each entry: its cluster, its tier and its number of pods.
fn port_with(gateways: &[(&'static str, Tier, u32)]) -> Arc<OutboundPort> {
    let mut caller = TestProxy::new(&TestCluster::new("east"), "ns/shop/sa/web");
    let mut candidates = Vec::new();
    for (port, &(name, tier, pods)) in (1..).zip(gateways) {
        let cluster = TestCluster::new(name);
        caller.apply(vec![ConfigItem::Peer(cluster.peer(false))]);
        let mut candidate =
            by_gateway(name, tier, (LOCALHOST, port).into(), &[cluster.id("ns/shop/sa/cart")]);
        if let CandidateRoute::Gateway { weights, .. } = &mut candidate.path {
            weights.insert(port_name(), pods);
        }
        candidates.push(candidate);
    }
    caller.apply(vec![outbound(candidates)]);
    Arc::clone(&caller.context.current.load().outbound[&service()].ports[&80])
}

fn pick(port: &OutboundPort, key: Option<u64>, now: u64, random: &mut StdRng) -> (Attempt, usize) {
    port.balancer()
        .pick(&port.choices, PickRequest { key, ..PickRequest::default() }, &[], now, random)
        .unwrap()
}

/// The number of picks of each cluster and slot, out of 10,000. They take 100 ms, because the balancer samples faster picks.
fn picks(port: &OutboundPort, now: &mut u64) -> BTreeMap<(String, u16), usize> {
    let (mut random, mut picks) = (StdRng::seed_from_u64(1), BTreeMap::new());
    for at in 0..10_000 {
        *now += u64::from(at % 100 == 0);
        let target = &port.balancer().targets[pick(port, None, *now, &mut random).1];
        *picks.entry((port.choices[target.choice].cluster.to_string(), target.slot)).or_default() += 1;
    }
    picks
}

#[tokio::test]
async fn every_pod_gets_the_same_share_whatever_its_cluster() {
    let picks = picks(&port_with(&[("west", Tier::Remote, 4), ("edge", Tier::Remote, 1)]), &mut now_ms());
    assert!(picks.len() == 5 && picks.values().all(|count| (1_800..2_200).contains(count)), "{picks:?}");
}

#[tokio::test]
async fn subset_of_a_large_service_grows_with_the_requests_in_flight() {
    let port = port_with(&[("west", Tier::Remote, 100)]);
    let mut now = now_ms();
    assert_eq!(picks(&port, &mut now).len(), 32);
    let random = &mut StdRng::seed_from_u64(1);
    let _at_one_pod: Vec<_> = (0..25).map(|_| pick(&port, Some(1), now, random)).collect();
    assert_eq!(picks(&port, &mut now).len(), 99, "all but the busy pod");
}

#[tokio::test]
async fn connection_failures_lead_to_the_next_priority() {
    let port = port_with(&[("west", Tier::Remote, 1), ("edge", Tier::Avoided, 1)]);
    let now = now_ms();
    let mut clock = now;
    let mut clusters =
        || picks(&port, &mut clock).into_keys().map(|(cluster, _)| cluster).collect::<Vec<_>>();
    assert_eq!(clusters(), ["west"]);
    port.choices[0].health.record_failure(now, now);
    assert_eq!(clusters(), ["edge"]);
    port.choices[1].health.record_failure(now, now);
    assert_eq!(clusters(), ["west"], "if all are ejected, the first priority is used");
}

#[tokio::test]
async fn client_with_affinity_keeps_its_pod_and_clients_spread() {
    let port = port_with(&[("west", Tier::Remote, 3)]);
    let pick = |client| pick(&port, Some(client), now_ms(), &mut StdRng::seed_from_u64(1)).1;
    assert!((0..30).all(|client| pick(client) == pick(client)));
    assert_eq!((0..30).map(pick).collect::<BTreeSet<_>>().len(), 3);
}
