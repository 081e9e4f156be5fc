//! Tests the problems for callers and exports outside their cluster's identity grant.

use super::traffic::*;
use super::*;
use sealane_core::diagnostics::requests::ProxyErrorCause::Denied;

/// The cluster `at` refuses the handshakes of shop/client in east.
fn refuse_handshakes(fixture: &mut DiagnosisFixture, at: &str) {
    let domain = &fixture.world.state.cluster_named(&name("east")).unwrap().trust_domain;
    let message = format!(
        "the peer is spiffe://{domain}/ns/shop/sa/client, whose namespace is outside its cluster's identity grant (--identities)"
    );
    let refused = failure("shop/cart", (ConnectionSide::Called, None), CallFailureReason::NotAllowed, 200);
    fixture.summary(at).failures.push(CallFailure { message, ..refused });
}

/// The proxy of shop/client in east answers requests with 403, because west refuses its connections.
fn relay_denials(fixture: &mut DiagnosisFixture) -> &mut DiagnosisFixture {
    let errors = &mut fixture.rejected("client", Denied, 200).summary("west").requests.proxy_errors;
    let position = errors.iter().position(|error| error.edge.peer_workload == "shop/client").unwrap();
    let mut error = errors.remove(position);
    (error.object, error.request) = (String::new(), String::new());
    let requests = &mut fixture.summary("east").requests;
    error.edge = requests.edges[0].0.clone();
    requests.proxy_errors.push(error);
    fixture
}

/// An AccessPolicy in west denies the connections of shop/job.
fn deny_connections(fixture: &mut DiagnosisFixture) -> &mut DiagnosisFixture {
    fixture.rejected("job", Denied, 30).summary("west").requests.proxy_errors[0].request.clear();
    fixture
}

#[test]
fn refused_callers_get_advice_about_the_grant_and_not_about_policies() {
    for (has_handshakes, has_requests) in [(true, false), (false, true), (true, true)] {
        let mut fixture = healthy();
        fixture.world.grant_identities("east", "billing");
        if has_handshakes {
            refuse_handshakes(&mut fixture, "west");
        }
        if has_requests {
            relay_denials(&mut fixture);
        }
        let Problem { message, next_step, .. } = fixture.only(Code::CallerNotAllowed);
        let cause =
            "refused in west: the namespace shop is outside the identity grant (--identities) of east";
        assert!(message.ends_with(cause), "{message}");
        assert!(next_step.contains("join it again with shop in `--identities`"), "{next_step}");
    }
}

#[test]
fn the_grant_is_not_blamed_for_a_granted_namespace_or_within_its_cluster() {
    for (namespace, at) in [("shop", "west"), ("billing", "east")] {
        let mut fixture = healthy();
        fixture.world.grant_identities("east", namespace);
        refuse_handshakes(&mut fixture, at);
        assert!(fixture.only(Code::CallerNotAllowed).next_step.contains("sealane policies"));
    }
}

#[test]
fn ongoing_refusals_by_a_grant_are_not_counted_for_a_past_denial_by_a_policy() {
    let mut fixture = healthy();
    fixture.world.grant_identities("east", "billing");
    deny_connections(&mut fixture).recently(relay_denials);
    refuse_handshakes(&mut fixture, "west");
    let mut problems = fixture.problems();
    problems.retain(|problem| problem.code == Code::CallerNotAllowed);
    let [of_grant, of_policy] = problems.as_slice() else { panic!("{problems:#?}") };
    assert!(of_grant.message.contains("--identities"), "{of_grant:#?}");
    assert!(
        of_grant.affects.starts_with("200 of ") && !of_grant.affects.contains("but none"),
        "{of_grant:#?}"
    );
    assert!(of_policy.message.contains("AccessPolicy shop/cart-api"), "{of_policy:#?}");
    assert!(of_policy.affects.contains("but none in the last 20 seconds"), "{of_policy:#?}");
}

#[test]
fn denials_are_ongoing_while_the_callers_that_count_them_report_more() {
    let mut fixture = healthy();
    let denied = &mut deny_connections(&mut fixture).summary("west").requests.proxy_errors[0].edge;
    (denied.peer_cluster, denied.peer_workload) = (Some(name("east")), String::new());
    fixture.recently(relay_denials);
    let affects = fixture.only(Code::CallerNotAllowed).affects;
    assert!(affects.starts_with("200 of ") && affects.ends_with("in the last minute"), "{affects}");
}

#[test]
fn an_export_outside_the_grant_is_a_warning_until_calls_fail() {
    let mut fixture = DiagnosisFixture::shop();
    fixture.world.grant_identities("west", "shop");
    assert!(!fixture.has(Code::ExportRefused));
    fixture.world.grant_identities("west", "billing");
    let found = fixture.only(Code::ExportRefused);
    assert_eq!(
        (found.severity, found.subject),
        (ProblemSeverity::Warning, service("shop/cart", Some("west")))
    );
    assert_eq!(
        found.message,
        "west exports shop/cart, but other clusters refuse its pods: the namespace shop is outside the identity grant \
         (--identities) of west"
    );
    fixture.fail_calls(("east", None), "shop/cart", CallFailureReason::NoHealthyUpstream, 9);
    assert_eq!(fixture.only(Code::ExportRefused).severity, ProblemSeverity::Error);
    assert!(!fixture.has(Code::CallsFail));
}

#[test]
fn a_denial_does_not_count_the_requests_of_another_workload_of_the_callers_cluster() {
    let mut fixture = healthy();
    deny_connections(&mut fixture).summary("west").requests.proxy_errors[0].edge.peer_cluster =
        Some(name("east"));
    let affects = Vec::from_iter(relay_denials(&mut fixture).problems().into_iter().map(|it| it.affects));
    assert!(affects.iter().any(|it| it.starts_with("shop/cart refused 30 connections")), "{affects:?}");
}
