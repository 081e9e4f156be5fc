//! TrafficPolicies: their validation, and the shares of clusters.

use super::*;
use crate::policy::TrafficPolicySpec;
use crate::priority::{EndpointPlace, GroupHealth};

fn policy(name: &str, created: u64, settings: &str) -> RoutingObject {
    object(ObjectKind::TrafficPolicy, name, created, &format!("{{targetRef: {PARENT}, {settings}}}"))
}

/// The percentages of `east` (local), `west` and `north`, when so many of their ten endpoints are healthy.
fn percentages(spec: &str, healthy: [u8; 3]) -> Vec<f64> {
    let spec: TrafficPolicySpec = serde_saphyr::from_str(spec).unwrap();
    let group = |(cluster, healthy): (&str, u8)| {
        let place = EndpointPlace {
            cluster,
            region: (cluster == "north").then_some("eu"),
            is_local: cluster == "east",
        };
        (spec.group_of(place), GroupHealth { healthy: healthy.into(), total: 10.0 })
    };
    let groups: Vec<_> = ["east", "west", "north"].into_iter().zip(healthy).map(group).collect();
    spec.shares(&groups).iter().map(|share| (share * 100.0).round()).collect()
}

#[test]
fn traffic_spills_in_proportion() {
    let spec = "{spillBelowHealthyPercent: 80, clusters: [{name: local},
        {name: west, priority: 1, weight: 80}, {region: eu, priority: 1, weight: 20}]}";
    assert_eq!(percentages(spec, [8, 10, 10]), [100.0, 0.0, 0.0]);
    assert_eq!(percentages(spec, [4, 10, 10]), [50.0, 40.0, 10.0]);
    assert_eq!(percentages(spec, [0, 0, 10]), [0.0, 0.0, 100.0]);
    assert_eq!(percentages(spec, [0, 0, 0]), [0.0, 0.0, 0.0]);
}

#[test]
fn without_settings_the_local_cluster_keeps_all_while_it_has_an_endpoint() {
    assert_eq!(percentages("{}", [1, 10, 10]), [100.0, 0.0, 0.0]);
    assert_eq!(percentages("{}", [0, 6, 2]), [0.0, 75.0, 25.0]);
}

#[test]
fn invalid_policy_has_no_effect() {
    let cases = [
        ("rateLimit: {}", "spec.rateLimit: needs"),
        ("affinity: {cookie: a, header: b}", "spec.affinity: must have exactly one"),
        ("affinity: {cookie: a, sessionCookie: {name: b}}", "spec.affinity: must have exactly one"),
        ("affinity: {sessionCookie: {}}", "spec.affinity.sessionCookie.name: must be"),
        ("affinity: {sessionCookie: {name: 'a; Domain=b'}}", "spec.affinity.sessionCookie.name: must be"),
        (
            "affinity: {sessionCookie: {name: a, maxAgeSeconds: 0}}",
            "spec.affinity.sessionCookie.maxAgeSeconds",
        ),
        ("affinity: {sessionCookie: {name: a, path: a}}", "spec.affinity.sessionCookie.path"),
        ("affinity: {sessionCookie: {name: __Host-a}}", "spec.affinity.sessionCookie.secure"),
        ("retries: {grpcCodes: [OK]}", "spec.retries.grpcCodes"),
        ("faults: {abort: {percent: 1, status: 200}}", "spec.faults.abort.status"),
        ("clusters: [{name: a}, {name: b, weight: 1}]", "spec.clusters[1]: within one priority"),
        ("clusters: [{name: a}]", "spec.targetRef: clusters and"),
        ("clusters: [{name: a, priority:1}]", "spec.clusters[0].priority:1: unknown field"),
        ("ratelimit: {}", "spec.ratelimit: unknown field"),
    ];
    for (settings, expected) in cases {
        let policy = [policy("a", 0, settings)];
        let problem = &problems(&policy)[0];
        assert!(problem.starts_with(&format!("a Accepted UnsupportedValue: {expected}")), "{problem}");
        assert!(compiled(&policy).routing.is_empty());
    }
}

#[test]
fn an_order_of_clusters_cannot_be_limited_to_a_port() {
    let spec = "{targetRef: {group: multicluster.x-k8s.io, kind: ServiceImport, name: a, port: 80}, clusters: [{name: a}]}";
    let policy = object(ObjectKind::TrafficPolicy, "a", 0, spec);
    assert!(policy.errors().next().unwrap().reason.contains("apply to all ports"));
}

#[test]
fn oldest_policy_wins_and_declares_its_http_ports() {
    let policies = [policy("a", 2, "faults: {}"), policy("b", 1, "rateLimit: {perCaller: 5}")];
    assert_eq!(
        problems(&policies),
        ["a Accepted Conflicted: The older TrafficPolicy shop/b takes precedence"]
    );
    let routing = compiled(&policies).routing;
    assert_eq!([80, 5432].map(|port| routing.declares_http(port)), [true, false]);
}

#[test]
fn a_session_cookie_declares_http_but_failover_on_errors_does_not() {
    for (settings, is_http) in
        [("affinity: {sessionCookie: {name: a}}", true), ("failoverOnErrors: false", false)]
    {
        let routing = compiled(&[policy("a", 0, settings)]).routing;
        assert_eq!((routing.policy.is_some(), routing.declares_http(80)), (true, is_http), "{settings}");
    }
}
