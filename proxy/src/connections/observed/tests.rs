use super::*;
use crate::telemetry::metrics::ConnectionResult;
use sealane_core::diagnostics::observed::CallReport;
use sealane_core::diagnostics::outside::EgressVerdict;
use sealane_route::egress::{ClaimLookup, ClaimSource, HostName};
use std::sync::Arc;

const WEB: &str = "spiffe://east.test/ns/shop/sa/web";

fn report(log: &ConnectionRegistry, now: u64) -> CallReport {
    log.take_stats_at(now);
    log.calls().take_report(now).unwrap_or_default()
}

fn begin(log: &Arc<ConnectionRegistry>, direction: TrafficDirection) -> ConnectionGuard {
    let connection = log.begin(direction, None, "[::ffff:10.0.0.9]:1".parse().unwrap());
    connection.update(|info| {
        (info.peer, info.local, info.cluster) = (WEB.parse().ok(), WEB.parse().ok(), "east".parse().ok());
        (info.application, info.plaintext_port) = ("10.0.0.1:8080".parse().ok(), Some(9090));
        info.import_port = Some(("shop/cart".parse().unwrap(), 80));
    });
    connection
}

fn outside(log: &Arc<ConnectionRegistry>, name: &str, verdict: EgressVerdict) -> ConnectionGuard {
    let connection = begin(log, TrafficDirection::Passthrough);
    connection.record_outside(OutsideCall {
        to: "192.0.2.1:443".parse().unwrap(),
        claimed_name: HostName::parse(name).as_ref(),
        dns_names: &[],
        source: ClaimSource::Tls,
        is_opaque: false,
        lookup: ClaimLookup::Skipped,
        verdict,
        denied_by: String::new(),
        via: None,
    });
    connection
}

#[test]
fn only_established_connections_of_applications_are_observed() {
    let log = ConnectionRegistry::for_test();
    let (_unfinished, test_call) =
        (begin(&log, TrafficDirection::Inbound), begin(&log, TrafficDirection::Inbound));
    test_call.update(|info| info.is_test_call = true);
    test_call.established();
    begin(&log, TrafficDirection::Probe).established();
    assert_eq!(report(&log, 0), CallReport::default());

    for direction in [TrafficDirection::Inbound, TrafficDirection::Outbound, TrafficDirection::Plain] {
        begin(&log, direction).established();
    }
    let caller = ObservedCaller::Mtls { identity: WEB.parse().unwrap(), cluster: "east".parse().ok() };
    let calls: Vec<_> =
        report(&log, 0).calls.into_iter().map(|record| (record.call, record.address)).collect();
    let expected = [
        (ObservedCall::Inbound { service: None, port: 8080, caller }, "10.0.0.1".parse().ok()),
        (
            ObservedCall::Import {
                identity: WEB.parse().unwrap(),
                service: "shop/cart".parse().unwrap(),
                port: 80,
            },
            None,
        ),
        (
            ObservedCall::Inbound { service: None, port: 9090, caller: ObservedCaller::Plaintext },
            "10.0.0.9".parse().ok(),
        ),
    ];
    assert_eq!(calls, expected);
}

#[test]
fn idle_connections_are_reported_once_a_minute_and_to_a_new_agent() {
    let log = ConnectionRegistry::for_test();
    let open = [begin(&log, TrafficDirection::Inbound), outside(&log, "db.example", EgressVerdict::Allowed)];
    open[0].established();
    let count = |second: u64| report(&log, second * 1_000).calls.len();
    assert_eq!([0, 5, 60, 65, 70].map(count), [2, 0, 0, 2, 0]);
    drop(open);
    log.calls().requeue();
    assert_eq!([75, 120, 125].map(count), [2, 0, 0]);
}

#[test]
fn outside_connections_are_counted_and_refused_ones_are_no_observed_calls() {
    let log = ConnectionRegistry::for_test();
    let answered = outside(&log, "API.example.", EgressVerdict::Allowed);
    answered.traffic().sent(3);
    answered.traffic().received(4);
    answered.end(ConnectionResult::Failed, "");
    outside(&log, "api.example", EgressVerdict::Allowed).end(ConnectionResult::Failed, "");
    outside(&log, "", EgressVerdict::Refused).end(ConnectionResult::Refused, "");
    let report = report(&log, 0);
    let edges: Vec<_> =
        report.outside.edges.iter().map(|(edge, counts)| (edge.destination.to_string(), *counts)).collect();
    let expected = [
        ("api.example:443".to_owned(), OutsideCounts { connections: 2, failures: 1, sent: 3, received: 4 }),
        ("192.0.2.1:443".to_owned(), OutsideCounts { connections: 1, ..OutsideCounts::default() }),
    ];
    assert_eq!((edges, report.calls.len()), (expected.to_vec(), 1));
    assert!(log.metrics.text().contains(r#"sealane_proxy_outside_connections_total{verdict="allowed"} 2"#));
}

#[test]
fn a_connection_without_a_name_is_observed_only_once_it_has_carried_data() {
    let log = ConnectionRegistry::for_test();
    outside(&log, "", EgressVerdict::Allowed).end(ConnectionResult::Failed, "");
    let open = outside(&log, "", EgressVerdict::Allowed);
    let silent = report(&log, 0);
    assert_eq!((silent.outside.edges.len(), silent.calls.len()), (1, 0));
    open.traffic().received(1);
    assert_eq!([5, 60, 65].map(|second: u64| report(&log, second * 1_000).calls.len()), [1, 0, 1]);
}

#[test]
fn many_names_overflow_without_displacing_a_caller_or_a_refusal() {
    let log = ConnectionRegistry::for_test();
    (0..2_000).for_each(|number| drop(outside(&log, &format!("h{number}.example"), EgressVerdict::Allowed)));
    drop(outside(&log, "refused.example", EgressVerdict::Refused));
    begin(&log, TrafficDirection::Inbound).established();
    let [first, second] = [report(&log, 0), report(&log, 0)];
    assert!(first.has_overflowed && matches!(first.calls[0].call, ObservedCall::Inbound { .. }));
    assert_eq!((first.calls.len(), second.calls.len()), (1_024, 1));
    assert_eq!((first.outside.edges.len(), first.outside.omitted), (251, 1_750));
}
