use super::*;
use crate::testing::{key, name};

fn edge(
    side: ConnectionSide,
    backend: &str,
    workload: &str,
    peer: (&str, &str),
) -> (RequestEdge, RequestCounts) {
    let edge = RequestEdge {
        side,
        service: key(backend),
        backend: key(backend),
        route: String::new(),
        workload: workload.to_owned(),
        peer_cluster: Some(name(peer.0)),
        peer_workload: peer.1.to_owned(),
        is_encrypted: true,
    };
    (edge, RequestCounts { requests: 60, ..RequestCounts::default() })
}

fn summary(edges: Vec<(RequestEdge, RequestCounts)>) -> RequestSummary {
    RequestSummary { period_ms: 30_000, edges, ..RequestSummary::default() }
}

#[test]
fn each_request_counts_once_whichever_ends_report_it() {
    use ConnectionSide::{Called, Calling};
    let east = summary(vec![
        edge(Calling, "shop/cart", "shop/web", ("west", "")),
        edge(Calling, "shop/pay-v2", "shop/web", ("east", "shop/pay")),
        edge(Called, "shop/pay", "shop/pay", ("east", "shop/web")),
    ]);
    let west = summary(vec![
        edge(Called, "shop/cart", "shop/cart", ("east", "shop/web")),
        edge(Called, "shop/cart", "shop/cart", ("east", "shop/opaque")),
    ]);
    let names = [name("east"), name("west")];
    let all = flows(names.iter().zip([&east, &west]));
    let text = |flow: &RequestFlow<'_>| {
        format!("{} {} {}", flow.from_workload, flow.edge.backend, flow.to_cluster.unwrap())
    };
    let expected = ["shop/web shop/cart west", "shop/web shop/pay-v2 east", "shop/opaque shop/cart west"];
    assert_eq!(all.iter().map(text).collect::<Vec<_>>(), expected);
    let mut rate = RequestRate::default();
    all.iter().for_each(|flow| rate.add(flow));
    assert_eq!((rate.counts.requests, rate.per_second.round() as u32), (180, 6));
}

#[test]
fn quantiles_are_interpolated_within_their_bucket() {
    let mut counts = RequestCounts::default();
    assert_eq!(counts.quantile_us(0.5), 0);
    (0..98).for_each(|_| counts.record(RequestOutcome::Success, 700));
    counts.record(RequestOutcome::Error, 30_000);
    counts.record(RequestOutcome::Unanswered, u64::MAX);
    assert_eq!([0.49, 0.99, 1.0].map(|quantile| counts.quantile_us(quantile)), [750, 50_000, 60_000_000]);
    assert_eq!((counts.success_rate() * 100.0).round() as u32, 98);
}

#[test]
fn a_summary_keeps_failing_and_busy_edges_and_counts_the_rest() {
    let many =
        (0..10_000).map(|at| edge(ConnectionSide::Calling, &format!("shop/s{at}"), "shop/web", ("west", "")));
    let mut many = summary(many.collect());
    many.edges[7_000].1 = RequestCounts { requests: 1, errors: 1, ..RequestCounts::default() };
    many.edges[7_001].1.requests = 119;
    let mut tally = RequestTally::default();
    tally.add(&many);
    let sum = tally.into_summary(60_000);
    assert_eq!((sum.edges.len(), &sum.edges[..2]), (MAX_SUMMARY_ENTRIES, &many.edges[7_000..7_002]));
    assert_eq!(sum.edges.iter().map(|(_, counts)| counts.requests).sum::<u64>() + sum.omitted, 600_000);
}
