//! Tests of the problems of EgressPolicies.

use super::*;
use sealane_core::diagnostics::outside::*;

fn edge(host: &str, verdict: EgressVerdict, policy: &str) -> (OutsideEdge, OutsideCounts) {
    let host = OutsideHost::Name(host.into());
    let edge = OutsideEdge {
        workload: "shop/web".to_owned(),
        caller_service: None,
        destination: OutsideDestination { host, port: 443, protocol: OutsideProtocol::Tls },
        verdict,
        denied_by: policy.to_owned(),
        via: None,
    };
    (edge, OutsideCounts { connections: 2, ..OutsideCounts::default() })
}

#[test]
fn each_policy_is_one_problem_with_its_hosts() {
    let mut bench = DiagnosisFixture::shop();
    bench.summary("east").outside.get_or_insert_default().edges.extend([
        edge("a.example", EgressVerdict::Refused, "EgressPolicy shop/web"),
        edge("b.example", EgressVerdict::Refused, "EgressPolicy shop/web"),
        edge("c.example", EgressVerdict::Audited, "EgressPolicy system/all"),
        edge("d.example", EgressVerdict::Allowed, ""),
    ]);
    let found =
        Vec::from_iter(bench.problems().iter().map(|it| format!("{:?}: {}", it.severity, it.message)));
    let expected = [
        "Warning: EgressPolicy shop/web refuses the connections of shop/web to a.example:443 and b.example:443",
        "Notice: EgressPolicy system/all would refuse the connections of shop/web to c.example:443",
    ];
    assert_eq!(found, expected);
    assert_eq!(bench.problems()[0].affects, "4 connections in the last minute");
}

#[test]
fn an_old_agent_is_a_problem_only_if_its_cluster_had_policies() {
    let (mut bench, mut history) = (DiagnosisFixture::shop(), TrafficHistory::default());
    bench.health(1).version = "old".to_owned();
    let mut is_reported = |version: &str, policies: Option<u32>| {
        let summary = bench.summary("east");
        summary.version = version.to_owned();
        summary.outside = policies.map(|policies| OutsideTraffic { policies, ..OutsideTraffic::default() });
        find(&bench.input(), &mut history).iter().any(|problem| problem.code == Code::EgressIgnored)
    };
    assert!(!is_reported("old", None), "it was never upgraded");
    assert!(!is_reported("new", Some(2)));
    assert!(!is_reported("new", None), "the old server passed the summary on");
    assert!(is_reported("old", None));
    assert!(is_reported("old", None), "it lasts");
    assert!(!is_reported("new", Some(0)));
    assert!(!is_reported("old", None), "the policies were deleted first");
}
