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
        caller_service: None,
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
    let latencies = [700; 98].into_iter().chain([30_000, u64::MAX]).map(Some).chain([None; 50]);
    latencies.for_each(|latency| counts.record(status(200, RequestOutcome::Success), latency));
    assert_eq!([0.49, 0.99, 1.0].map(|quantile| counts.quantile_us(quantile)), [750, 50_000, 60_000_000]);
}

fn status(http: u16, outcome: RequestOutcome) -> ResponseStatus {
    ResponseStatus { http, grpc: None, outcome }
}

#[test]
fn refused_and_cancelled_requests_are_neither_successes_nor_failures() {
    let mut counts = RequestCounts::default();
    counts.record_many(status(404, RequestOutcome::Refused), 50);
    counts.record_many(status(0, RequestOutcome::Cancelled), 20);
    assert_eq!(
        (counts.success_rate(), counts.refused, counts.cancelled, counts.unanswered),
        (None, 50, 20, 20)
    );
    let (earlier, mut later) = (counts.clone(), RequestCounts::default());
    later.record_many(status(404, RequestOutcome::Success), 3);
    later.record_many(status(500, RequestOutcome::Failure), 1);
    counts.add(&later);
    assert_eq!((counts.success_rate(), counts.since(&earlier)), (Some(0.75), later));
}

#[test]
fn a_summary_keeps_failing_and_busy_edges_and_counts_the_rest() {
    let many =
        (0..10_000).map(|at| edge(ConnectionSide::Calling, &format!("shop/s{at}"), "shop/web", ("west", "")));
    let mut many = summary(many.collect());
    many.edges[7_000].1 = RequestCounts { requests: 1, failures: 1, ..RequestCounts::default() };
    many.edges[7_001].1.requests = 119;
    let mut tally = RequestTally::default();
    tally.add(&many);
    let sum = tally.into_summary(60_000);
    assert_eq!((sum.edges.len(), &sum.edges[..2]), (MAX_SUMMARY_ENTRIES, &many.edges[7_000..7_002]));
    assert_eq!(sum.edges.iter().map(|(_, counts)| counts.requests).sum::<u64>() + sum.omitted, 600_000);
}
