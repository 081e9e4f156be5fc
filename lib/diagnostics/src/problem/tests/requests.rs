//! Each ordinary failure of requests gives one problem that names it, and harmless traffic gives none.

use super::traffic::*;
use super::*;
use sealane_core::diagnostics::requests::ProxyErrorCause::*;
use sealane_core::diagnostics::requests::{EjectedTarget, Ejection};

const INGRESS: &str = "sealane-ingress-public";

fn eject(fixture: &mut DiagnosisFixture, pod: u8) -> &mut DiagnosisFixture {
    let target = EjectedTarget::Address([10, 0, 0, pod].into());
    fixture.summary("east").requests.ejections.push(Ejection {
        service: shop("cart"),
        cluster: name("west"),
        target,
        proxies: 1,
    });
    fixture.sent("client", "cart", &[ok(600)]).served("cart", 2, &[ok(600)])
}

fn canary<'a>(fixture: &'a mut DiagnosisFixture, batches: &[Batch]) -> &'a mut DiagnosisFixture {
    fixture.requests("client", "canary", batches).summary("east").requests.edges[0].0.service = shop("cart");
    fixture.cart(&[ok(900)]).pass(5)
}

#[test]
fn a_service_is_compared_with_the_backend_that_had_all_its_requests() {
    let mut fixture = DiagnosisFixture::after(|f| {
        f.requests("client", "canary", &[ok(100)]).summary("east").requests.edges[0].0.service = shop("cart");
    });
    assert_eq!(fixture.cart(&[answered(50, 410)]).pass(5).verdict(), "warning client-errors cart");
}

#[test]
fn a_failing_mirror_is_no_outage() {
    check(&[(
        "mirror",
        |f| {
            f.cart(&[failed(50)]).summary("east").requests.edges[0].0.route = "mirror".to_owned();
            f
        },
        "warning high-error-rate cart",
    )]);
}

#[test]
fn errors_of_proxies_are_named_by_their_cause() {
    check(&[
        ("denial", |f| f.rejected("client", Denied, 50), "error caller-not-allowed cart"),
        (
            "one method",
            |f| f.cart(&[ok(90)]).rejected("client", Denied, 10),
            "warning caller-not-allowed cart",
        ),
        (
            "small caller",
            |f| f.cart(&[ok(900)]).rejected("job", Denied, 6),
            "warning caller-not-allowed cart",
        ),
        ("one denial", |f| f.cart(&[ok(900)]).rejected("job", Denied, 1), "notice caller-not-allowed cart"),
        ("tokens", |f| f.rejected("client", Unauthenticated, 50), "error caller-not-allowed cart"),
        (
            "authorizer",
            |f| f.rejected("client", AuthorizationUnavailable, 50),
            "error access-check-unavailable cart",
        ),
        (
            "slow authorizer",
            |f| f.rejected("client", AuthorizationUnavailable, 50).cart(&[slow(20, 2_000)]),
            "error access-check-unavailable cart",
        ),
        ("rate limit", |f| f.cart(&[ok(10)]).rejected("client", RateLimited, 90), "error rate-limited cart"),
        ("burst", |f| f.cart(&[ok(90)]).rejected("client", RateLimited, 10), "notice rate-limited cart"),
        ("breaker", |f| f.rejected("client", Limit, 50), "error circuit-breaker-open cart"),
        ("no rule", |f| f.rejected("client", NoRoute, 50), "error no-route-matches cart"),
        ("backend", |f| f.rejected("client", InvalidRoute, 50), "error route-fails-requests cart"),
        ("abort", |f| f.cart(&[ok(90)]).rejected("client", Injected, 10), "warning fault-injected cart"),
        (
            "timeout without a sidecar",
            |f| f.rejected("client", Timeout, 50).served("cart", 1, &[answered(50, 504)]),
            "error request-timeout cart",
        ),
        ("malformed", |f| f.rejected("client", BadRequest, 50), "error client-errors cart"),
        ("unavailable", |f| f.rejected("client", Unavailable, 50), "error high-error-rate cart"),
        (
            "timeout",
            |f| f.rejected("client", Timeout, 50).served("cart", 1, &[cancelled(50, 0)]),
            "error request-timeout cart",
        ),
        (
            "two causes",
            |f| f.cart(&[failed(80)]).rejected("client", Denied, 20),
            "error high-error-rate cart, warning caller-not-allowed cart",
        ),
        (
            "repaired",
            |f| f.rejected("client", NoRoute, 50).recently(|f| f.cart(&[ok(9)])),
            "notice no-route-matches cart",
        ),
    ]);
}

#[test]
fn outside_clients_raise_no_alarm_but_faults_behind_an_ingress_do() {
    check(&[
        ("unknown hosts", |f| f.rejected(INGRESS, NoRoute, 500), ""),
        ("malformed", |f| f.rejected(INGRESS, BadRequest, 500), ""),
        ("no token", |f| f.rejected(INGRESS, Unauthenticated, 500), ""),
        (
            "denied at the edge",
            |f| {
                let error = &mut f.rejected(INGRESS, NoRoute, 500).summary("west").requests.proxy_errors[0];
                (error.cause, error.edge.peer_cluster) = (Denied, None);
                f
            },
            "",
        ),
        (
            "scanner",
            |f| f.cart(&[ok(900)]).requests(INGRESS, "cart", &[answered(9_000, 403)]),
            "notice client-errors cart",
        ),
        ("the backend denies", |f| f.rejected(INGRESS, Denied, 50), "error caller-not-allowed cart"),
        ("no backend", |f| f.rejected(INGRESS, InvalidRoute, 50), "error route-fails-requests cart"),
    ]);
}

#[test]
fn refusals_of_outside_clients_are_a_problem_if_they_replace_the_usual_requests() {
    fn forwarded(fixture: &mut DiagnosisFixture, count: u64) -> &mut DiagnosisFixture {
        fixture.requests(INGRESS, "cart", &[ok(count)])
    }
    check_from(
        || DiagnosisFixture::after(|f| _ = forwarded(f, 600).rejected(INGRESS, NoRoute, 200)),
        &[
            ("a scanner", |f| forwarded(f, 550).rejected(INGRESS, NoRoute, 9_000), ""),
            (
                "a deleted rule",
                |f| forwarded(f, 480).rejected(INGRESS, NoRoute, 320),
                "warning no-route-matches cart",
            ),
            ("the night", |f| forwarded(f, 60).rejected(INGRESS, NoRoute, 250), ""),
            (
                "a deleted route",
                |f| f.rejected(INGRESS, NoRoute, 800).pass(600),
                "warning no-route-matches cart",
            ),
            (
                "a wrong issuer",
                |f| forwarded(f, 300).rejected(INGRESS, NoRoute, 9).rejected(INGRESS, Unauthenticated, 500),
                "warning caller-not-allowed cart, notice no-route-matches cart",
            ),
        ],
    );
}

#[test]
fn failing_and_slow_applications_are_named() {
    check(&[
        ("half", |f| f.cart(&[ok(50), failed(50)]), "error high-error-rate cart"),
        ("a few", |f| f.cart(&[ok(95), failed(5)]), "warning high-error-rate cart"),
        ("retried", |f| f.cart(&[ok(50)]).served("cart", 1, &[failed(50)]), "warning high-error-rate cart"),
        ("outlier", |f| eject(f, 1).served("cart", 1, &[failed(5)]), "warning high-error-rate cart"),
        (
            "probes fail",
            |f| eject(f, 1).served("cart", 1, &[failed(2)]).pass(600),
            "warning high-error-rate cart",
        ),
        (
            "ejected beside a slow pod",
            |f| eject(f, 1).served("cart", 3, &[slow(6, 3_000)]).pass(30),
            "warning high-error-rate cart, warning high-latency cart",
        ),
        ("probes are lost", |f| eject(f, 1).pass(30), "warning high-error-rate cart"),
        ("no pod reports", |f| f.sent("client", "cart", &[failed(50)]), "error high-error-rate cart"),
        ("repaired", |f| f.cart(&[failed(50)]).recently(|f| f.cart(&[ok(9)])), "notice high-error-rate cart"),
        ("failing canary", |f| canary(f, &[failed(10)]), "error high-error-rate canary +cart"),
        ("slow canary", |f| canary(f, &[slow(10, 3_000)]), "warning high-latency canary +cart"),
        ("silent canary", |f| canary(f, &[cancelled(10, 0)]), "warning application-hangs canary +cart"),
        ("new slow tail", |f| f.cart(&[ok(70), slow(30, 9_000)]), "notice high-latency cart"),
        (
            "avoided hung pod",
            |f| f.cart(&[ok(90)]).served("cart", 2, &[cancelled(2, 0)]),
            "warning application-hangs cart",
        ),
        ("slow for long", |f| f.cart(&[slow(20, 3_000)]).pass(3_000), "warning high-latency cart"),
        (
            "slow pod",
            |f| f.cart(&[ok(500)]).served("cart", 2, &[slow(6, 3_000)]),
            "warning high-latency cart",
        ),
        (
            "hangs",
            |f| f.cart(&[ok(50)]).recently(|f| f.cart(&[cancelled(9, 0)])),
            "warning application-hangs cart",
        ),
        ("only 401", |f| f.cart(&[answered(50, 401)]), "warning client-errors cart"),
        ("load shedding", |f| f.cart(&[ok(30), answered(30, 429)]).pass(600), "warning client-errors cart"),
        ("only 404", |f| f.cart(&[answered(50, 404)]), "warning client-errors cart"),
    ]);
}

#[test]
fn responses_that_replace_the_regular_ones_are_reported() {
    check(&[
        (
            "a fifth hangs",
            |f| f.cart(&[ok(80), cancelled(20, 0)]).pass(600),
            "warning application-hangs cart",
        ),
        ("body stalls", |f| f.cart(&[cancelled(100, 200)]).pass(600), "warning application-hangs cart"),
        ("redirects", |f| f.cart(&[answered(100, 301)]), "warning client-errors cart"),
        ("half 404", |f| f.cart(&[ok(50), answered(50, 404)]), "warning client-errors cart"),
        (
            "404 at one pod",
            |f| f.cart(&[ok(100)]).served("cart", 2, &[answered(20, 404)]),
            "warning client-errors cart",
        ),
        ("crawler", |f| f.cart(&[ok(100), answered(2_000, 404)]), "notice client-errors cart"),
    ]);
}

#[test]
fn the_application_is_not_blamed_for_its_callers_proxy() {
    check(&[
        (
            "queue",
            |f| f.rejected("client", Queued, 50).served("cart", 1, &[cancelled(50, 0)]),
            "error circuit-breaker-open cart",
        ),
        (
            "full queue",
            |f| f.rejected("client", Queued, 50).rejected("client", Limit, 50),
            "error circuit-breaker-open cart",
        ),
        ("delay", |f| f.rejected("client", InjectedDelay, 50), "error fault-injected cart"),
        ("backoff", |f| f.rejected("client", RetryBackoff, 50), "error high-latency cart"),
        (
            "few queued",
            |f| f.rejected("client", Queued, 10).cart(&[cancelled(90, 0)]),
            "warning application-hangs cart",
        ),
        ("loop", |f| f.rejected("client", RedirectLoop, 9), "error route-fails-requests cart"),
    ]);
}

#[test]
fn harmless_traffic_is_no_problem() {
    check(&[
        ("idle", |f| f, ""),
        ("long polls", |f| f.cart(&[ok(95), cancelled(230, 0)]), ""),
        ("only long polls", |f| f.requests("client", "queue", &[cancelled(70, 0)]).pass(120), ""),
        ("closed streams", |f| f.cart(&[ok(100), cancelled(2_000, 200)]), ""),
        ("only streams", |f| f.requests("client", "events", &[cancelled(70, 200)]).pass(120), ""),
        ("usual redirects", |f| f.requests("client", "login", &[answered(70, 302)]).pass(120), ""),
        ("not modified", |f| f.cart(&[answered(100, 304)]), ""),
        ("a few cancelled", |f| f.cart(&[ok(90), cancelled(10, 0)]), ""),
        ("404", |f| f.cart(&[ok(95), answered(230, 404)]), ""),
        ("some bad input", |f| f.cart(&[ok(75), answered(25, 422)]), ""),
        ("bad input with little traffic", |f| f.cart(&[ok(6), answered(6, 422)]), ""),
        ("always 404", |f| f.requests("client", "cache", &[answered(70, 404)]).pass(120), ""),
        ("little traffic", |f| f.cart(&[failed(1), slow(3, 3_000)]), ""),
        ("rare errors", |f| f.cart(&[ok(990), failed(10)]), ""),
        ("rare timeouts", |f| f.cart(&[ok(990)]).rejected("client", Timeout, 6), ""),
        ("expired tokens", |f| f.cart(&[ok(990)]).rejected("client", Unauthenticated, 6), ""),
        ("a little slower", |f| f.cart(&[slow(100, 90)]), ""),
        ("usual slow tail", |f| f.requests("client", "feed", &[ok(70), slow(30, 9_000)]).pass(120), ""),
        ("always slow", |f| f.requests("client", "reports", &[slow(20, 3_000)]).pass(120), ""),
        ("slow for an hour", |f| f.cart(&[slow(20, 3_000)]).pass(3_700), ""),
        ("one failure", |f| eject(f, 1).served("cart", 1, &[ok(20), failed(1)]).pass(30), ""),
        ("short ejection", |f| eject(f, 1).pass(10), ""),
        ("replaced pod", |f| eject(f, 9).served("cart", 9, &[failed(6)]).pass(30), ""),
    ]);
}

#[test]
fn messages_name_the_object_and_the_figures() {
    let scenarios: [Scenario; 5] = [
        (
            "denial",
            |f| f.rejected("client", Denied, 50),
            "AccessPolicy shop/cart-api denies POST /api/items of shop/client in east: details",
        ),
        (
            "pods",
            |f| f.cart(&[failed(50)]).served("cart", 2, &[ok(50)]),
            "shop/cart in west fails 50% of its requests with status 500: shop/cart-1 (50 of 50)",
        ),
        (
            "slow",
            |f| f.cart(&[slow(20, 3_000)]),
            "shop/cart in west is slow at shop/cart-1: its p50 is 2.5 s to 5.0 s, and was 25 ms to 50 ms in the last hour",
        ),
        (
            "network",
            |f| f.sent("client", "cart", &[slow(20, 3_000)]).served("cart", 1, &[ok(20)]),
            "shop/cart in west is slow: its p50 is 2.5 s to 5.0 s, and was 25 ms to 50 ms in the last hour. Its pods answer in 25 ms to 50 ms",
        ),
        (
            "ejected",
            |f| eject(f, 1).served("cart", 1, &[failed(2)]).pass(30),
            "shop/cart in west keeps failing, so callers in east have ejected shop/cart-1 (2 of 2 requests in the last minute failed with status 500)",
        ),
    ];
    for (name, traffic, expected) in scenarios {
        assert_eq!(traffic(&mut healthy()).problems()[0].message, expected, "{name}");
    }
}

#[test]
fn a_refused_plaintext_connection_is_reported_without_any_request() {
    let mut fixture = healthy();
    fixture.rejected("client", Denied, 9).summary("east").requests.edges.clear();
    let error = &mut fixture.summary("west").requests.proxy_errors[0];
    (error.request, error.edge.peer_cluster) = (String::new(), None);
    assert_eq!(fixture.verdict(), "warning caller-not-allowed cart");
    assert_eq!(fixture.problems()[0].affects, "shop/cart refused 9 connections in the last minute");
}

#[test]
fn failed_connections_explain_failed_requests_unless_they_are_rare_or_over() {
    for (batches, connections, last_ms, expected) in [
        ([ok(100_000), failed(4)], 4, 0, ""),
        ([ok(50), failed(50)], 50, 0, "error calls-fail cart"),
        ([ok(50), failed(50)], 4, 25_000, "error high-error-rate cart"),
    ] {
        let mut fixture = healthy();
        fixture.sent("client", "cart", &batches).fail_calls(
            ("east", Some("west")),
            "shop/cart",
            CallFailureReason::Broken,
            connections,
        );
        fixture.summary("east").failures[0].last_ms = last_ms;
        assert_eq!(fixture.verdict(), expected);
    }
}

#[test]
fn a_refusing_application_is_a_notice_once_it_answers_again() {
    let mut fixture = healthy();
    let refused = failure(
        "shop/cart",
        (ConnectionSide::Called, Some("east")),
        CallFailureReason::ApplicationRefused,
        50,
    );
    fixture.summary("west").failures.push(CallFailure { last_ms: 25_000, ..refused });
    assert_eq!(fixture.rejected("client", Unavailable, 50).verdict(), "error application-refuses cart");
    assert_eq!(fixture.recently(|f| f.cart(&[ok(9)])).verdict(), "notice application-refuses cart");
}

#[test]
fn an_application_behind_an_unreachable_gateway_is_not_said_to_hang() {
    let mut fixture = healthy();
    fixture.world.put("east", vec![sealane_core::testing::lanes(&[("west", state::LaneVerdict::Down)])]);
    assert_eq!(
        fixture.sent("client", "cart", &[cancelled(50, 0)]).verdict(),
        "error gateway-unreachable west +cart"
    );
}

#[test]
fn a_denied_connection_is_one_problem_that_counts_the_callers_requests() {
    let mut fixture = healthy();
    fixture.rejected("client", Denied, 30).summary("west").requests.proxy_errors[0].request.clear();
    fixture.summary("east").requests.edges.clear();
    fixture.rejected("client", BadRequest, 10).summary("east").requests.proxy_errors[0].cause = Denied;
    let denied =
        failure("shop/cart", (ConnectionSide::Called, Some("east")), CallFailureReason::NotAllowed, 30);
    fixture.summary("west").failures.push(denied);
    fixture.fail_calls(("east", Some("west")), "shop/cart", CallFailureReason::PeerRefused, 30);
    assert_eq!(fixture.verdict(), "error caller-not-allowed cart");
    assert!(fixture.problems()[0].affects.starts_with("10 of 10 requests"));

    // No caller's proxy reports a refused plaintext connection.
    let errors = &mut fixture.summary("west").requests.proxy_errors;
    let mut plaintext = errors[0].clone();
    (plaintext.object, plaintext.count) = ("AccessPolicy shop/strict".to_owned(), 2);
    (plaintext.edge.peer_cluster, plaintext.edge.is_encrypted) = (None, false);
    errors.push(plaintext);
    assert_eq!(
        Vec::from_iter(fixture.problems().into_iter().map(|problem| problem.affects)),
        [
            "10 of 10 requests to shop/cart were refused in the last minute",
            "shop/cart refused 2 connections in the last minute"
        ]
    );
}

#[test]
fn a_service_without_endpoints_is_a_notice_while_routes_send_its_requests_elsewhere() {
    let mut fixture = healthy();
    fixture.world.put("west", vec![put("shop/blue", http())]);
    assert_eq!(fixture.cart(&[ok(50)]).verdict(), "warning no-endpoints blue");
    fixture.summary("east").requests.edges[0].0.service = shop("blue");
    assert_eq!(fixture.verdict(), "notice no-endpoints blue");
    fixture.fail_calls(("east", None), "shop/blue", CallFailureReason::NoHealthyUpstream, 4);
    assert_eq!(fixture.verdict(), "error no-endpoints blue");
}

#[test]
fn one_pod_that_rejects_all_its_requests_is_named_and_stays_reported() {
    let (mut fixture, rejected) = (healthy(), [answered(50, 401)]);
    fixture.cart(&[ok(50)]).sent("client", "cart", &rejected).served("cart", 2, &rejected).pass(600);
    assert_eq!(fixture.verdict(), "warning client-errors cart");
    assert!(fixture.problems()[0].message.contains("requests at shop/cart-2 with status 401"));
}

#[test]
fn the_problem_of_a_backend_names_the_dialled_service() {
    let problems = canary(&mut healthy(), &[failed(10)]).problems();
    assert!(problems[0].affects.ends_with("routes send requests for shop/cart to shop/canary"));
}

#[test]
fn a_sudden_404_for_all_requests_of_a_route_is_a_warning_that_names_it() {
    let mut fixture = healthy();
    fixture.cart(&[answered(50, 404)]).summary("east").requests.edges[0].0.route.push_str("shop/rewrite");
    assert_eq!(fixture.verdict(), "warning client-errors cart");
    assert!(fixture.problems()[0].next_step.contains("the route shop/rewrite"));
}
