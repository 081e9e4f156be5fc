//! Tests the problems that come from findings about routes and policies.

use super::*;
use sealane_core::diagnostics::findings::{ConfigFinding, FindingKind};
use sealane_core::diagnostics::report::{ObjectReport, ReportText};
use sealane_core::diagnostics::requests::ProxyErrorCause;

fn finding(kind: FindingKind, cause: &str, name: &str) -> ConfigFinding {
    let finding = ConfigFinding::new(kind, &"HTTPRoute shop/a", "spec.rules[0]", cause, "requests get 500");
    ConfigFinding { service: "shop/cart".parse().ok(), ..finding.with_name(name) }
}

#[test]
fn reports_of_the_owner_and_its_importers_are_one_problem() {
    let mut fixture = DiagnosisFixture::shop();
    for importer in ["east", "north"] {
        let received = finding(FindingKind::MissingBackend, "lacks an import", "shop/crat");
        fixture
            .summary(importer)
            .config_findings
            .push(ConfigFinding { owner: "west".parse().ok(), ..received });
        let (subject, why) = ("the routes of west".to_owned(), "for older servers".to_owned());
        fixture.summary(importer).invalid_objects.push(ObjectReport::from_text(ReportText {
            is_superseded: true,
            subject,
            why,
        }));
    }
    assert!(fixture.problems()[0].next_step.starts_with("export the backend from west to east and north"));
    fixture.summary("west").config_findings.push(finding(
        FindingKind::MissingBackend,
        "lacks a Service",
        "shop/crat",
    ));
    let [found] = &fixture.problems()[..] else { panic!("{:?}", fixture.codes()) };
    assert_eq!(
        (found.code, found.subject.to_string().as_str()),
        (Code::RouteFailsRequests, "service shop/cart in west")
    );
    assert_eq!(found.message, "HTTPRoute shop/a lacks a Service (did you mean cart?)");
    assert_eq!(found.affects, "in east, north and west: requests get 500");
}

#[test]
fn suspected_cluster_is_reported_only_if_no_member_has_its_name() {
    let mut fixture = DiagnosisFixture::shop();
    fixture.summary("east").config_findings =
        ["north", "wset"].map(|name| finding(FindingKind::UnknownCluster, name, name)).into();
    let messages = Vec::from_iter(fixture.problems().into_iter().map(|problem| problem.message));
    assert_eq!(messages, ["HTTPRoute shop/a wset (did you mean west?)"]);
}

#[test]
fn a_gateway_that_fails_its_clients_is_an_error() {
    for (kind, code, severity) in [
        (FindingKind::NoProxy, Code::IngressDown, ProblemSeverity::Error),
        (FindingKind::NotServing, Code::IngressInvalid, ProblemSeverity::Warning),
        (FindingKind::CertificateExpired, Code::IngressCertificateExpiring, ProblemSeverity::Error),
        (FindingKind::CertificateExpiring, Code::IngressCertificateExpiring, ProblemSeverity::Warning),
    ] {
        let mut fixture = DiagnosisFixture::shop();
        fixture.summary("east").config_findings.push(ConfigFinding::new(
            kind,
            &"Gateway shop/public",
            "",
            "",
            "",
        ));
        assert_eq!(
            Vec::from_iter(fixture.problems().iter().map(|found| (found.code, found.severity))),
            [(code, severity)]
        );
    }
}

#[test]
fn findings_beyond_the_limit_are_counted() {
    let mut fixture = DiagnosisFixture::shop();
    fixture.summary("east").config_findings =
        (0..23).map(|at| finding(FindingKind::NoEffect, &at.to_string(), "")).collect();
    fixture.summary("east").more_config_findings = 4;
    let problems = fixture.problems();
    assert_eq!(
        (problems.len(), problems[0].message.as_str()),
        (21, "the agent of east reports 7 more findings")
    );
}

#[test]
fn an_injected_delay_explains_only_timeouts_of_requests_that_were_never_sent() {
    let mut fixture = traffic::healthy();
    fixture.rejected("client", ProxyErrorCause::Timeout, 50);
    fixture.summary("east").config_findings.push(finding(FindingKind::FaultInjected, "injects a delay", ""));
    assert_eq!(fixture.verdict(), "error request-timeout cart, warning fault-injected cart");
    let requests = &mut fixture.summary("east").requests;
    requests.edges[0].0.peer_cluster = None;
    requests.proxy_errors[0].edge.peer_cluster = None;
    assert_eq!(fixture.verdict(), "error fault-injected cart");
}

#[test]
fn unreadable_kind_is_not_described_as_an_invalid_object() {
    let mut fixture = DiagnosisFixture::shop();
    let (subject, why) = ("egresspolicies.sealane.dev".to_owned(), "cannot list: 429".to_owned());
    let report = ObjectReport::from_text(ReportText { is_superseded: false, subject, why });
    fixture.summary("west").invalid_objects.push(report);
    let [found] = &fixture.problems()[..] else { panic!("{:?}", fixture.codes()) };
    assert_eq!(found.affects, "changes of these objects do not take effect");
}
