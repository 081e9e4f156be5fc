//! A problem states the reason that the proxy reports, and none that only a status suggests.

use super::traffic::*;
use super::*;
use sealane_core::diagnostics::requests::ProxyErrorCause::{self, *};
use sealane_core::diagnostics::requests::ReportedDenial;

fn deny<'a>(
    fixture: &'a mut DiagnosisFixture,
    cause: ProxyErrorCause,
    code: &str,
) -> &'a mut DiagnosisFixture {
    let authorizer = code.starts_with("authorizer").then(|| shop("orders"));
    let errors = &mut fixture.rejected("client", cause, 50).summary("west").requests.proxy_errors;
    errors.iter_mut().find(|error| error.denial.is_none()).unwrap().denial =
        Some(ReportedDenial { code: code.to_owned(), authorizer });
    fixture
}

fn unchecked(fixture: &mut DiagnosisFixture) -> &mut DiagnosisFixture {
    deny(fixture, AuthorizationUnavailable, "authorizer_failed")
}

#[track_caller]
fn expect_text(fixture: &DiagnosisFixture, message: &str, next_step: &str) {
    let problem = &fixture.problems()[0];
    assert!(problem.message.contains(message) && problem.next_step.contains(next_step), "{problem:#?}");
}

#[test]
fn the_reported_reason_decides_the_text() {
    for (cause, code, message, next_step) in [
        (Unauthenticated, "authorizer_denied", "the authorizer shop/orders of", "log of shop/orders"),
        (Denied, "authorizer_denied", "the authorizer shop/orders of", "log of shop/orders"),
        (Unauthenticated, "token_missing", "no valid token", "`Authorization`"),
        (Unauthenticated, "token_unknown_key", "no valid token", "keys"),
        (Unauthenticated, "of_a_newer_proxy", "cart-api denies", "sealane policies"),
        (Denied, "token_claim", "denies", "`claims`"),
        (Denied, "no_rule", "denies", "`targetPort`"),
        (Denied, "deny_rule", "denies", "narrow the deny rule"),
        (AuthorizationUnavailable, "token_no_keys", "cannot check", "issuer's keys"),
        (AuthorizationUnavailable, "authorizer_failed", "its authorizer shop/orders", "pods of shop/orders"),
    ] {
        expect_text(deny(&mut healthy(), cause, code), message, next_step);
    }
}

#[test]
fn an_authorizer_and_the_service_that_it_protects_share_one_problem() {
    check(&[
        (
            "fails",
            |f| unchecked(f).requests("cart", "orders", &[failed(50)]),
            "error high-error-rate orders +cart",
        ),
        (
            "another dependency fails",
            |f| unchecked(f).requests("cart", "front", &[ok(300), failed(50)]),
            "error access-check-unavailable cart, warning high-error-rate front",
        ),
        (
            "refuses",
            |f| deny(f, Denied, "authorizer_denied").requests("cart", "orders", &[answered(50, 403)]),
            "error caller-not-allowed cart",
        ),
    ]);
    expect_text(
        unchecked(&mut healthy()).requests("cart", "orders", &[failed(50)]),
        "its authorizer shop/orders",
        "`authorizer`",
    );
}

#[test]
fn a_rate_limit_names_the_retries_that_count_against_it() {
    let mut fixture = healthy();
    expect_text(fixture.rejected("client", RateLimited, 50), "the rate limit", "if this load is expected");
    fixture.summary("east").requests.edges[0].1.retries = 40;
    expect_text(&fixture, "40 retries", "why callers retry");
}

#[test]
fn a_timeout_without_an_endpoint_does_not_blame_the_service() {
    let mut fixture = healthy();
    fixture.rejected("client", Timeout, 50).summary("east").requests.proxy_errors[0].edge.peer_cluster = None;
    expect_text(&fixture, "wait in the caller's proxy", "`circuitBreaker`");
}

#[test]
fn a_failing_service_names_the_client_errors_that_it_gets() {
    for (rejected, is_named) in [(2, false), (20, true), (200, false)] {
        let mut fixture = healthy();
        fixture.cart(&[ok(80), failed(20)]).requests("cart", "orders", &[ok(900), answered(rejected, 401)]);
        let message = &fixture.problems()[0].message;
        assert_eq!(message.contains("its dependency shop/orders"), is_named, "{message}");
    }
}
