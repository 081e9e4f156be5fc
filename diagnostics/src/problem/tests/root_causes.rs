//! Root causes absorb their consequences, evidence rules parts out, and failing requests are a problem.

use super::*;
use ProblemSeverity::{Error, Warning};
use sealane_core::diagnostics::requests::{PodRequests, RequestCounts, RequestEdge};
use sealane_core::diagnostics::summary::{ProxyFault, ProxyFaultKind};

/// `east` fails to call shop/cart at the gateway of `west`.
fn failing_calls() -> DiagnosisFixture {
    let mut fixture = DiagnosisFixture::shop();
    fixture.fail_calls(("east", Some("west")), "shop/cart", CallFailureReason::UpstreamUnreachable, 40);
    fixture.summary("east").failures[0].address = gateway("west", 1, 1).address.to_string();
    assert_eq!(fixture.codes(), [(Code::GatewayUnreachable, cluster("west"))]);
    fixture
}

fn faulty(role: ProxyRole, kind: ProxyFaultKind) -> ProxySummary {
    let address = format!("{}:15006", endpoint("west", 1).address);
    ProxySummary {
        fault: Some(ProxyFault { kind, message: "its reason".to_owned(), address }),
        ..proxy(role, "shop/p")
    }
}

#[test]
fn a_fault_of_a_proxy_replaces_the_advice_about_firewalls() {
    let cart = service("shop/cart", Some("west"));
    for (role, kind, expected) in [
        (ProxyRole::Gateway, ProxyFaultKind::Limit, (Code::ProxyAtLimit, cluster("west"))),
        (ProxyRole::Gateway, ProxyFaultKind::Restarting, (Code::ProxyRestarting, cluster("west"))),
        (ProxyRole::Sidecar, ProxyFaultKind::Unresponsive, (Code::SidecarUnreachable, cart.clone())),
        (ProxyRole::Sidecar, ProxyFaultKind::WrongPort, (Code::SidecarUnreachable, cart.clone())),
        (ProxyRole::Sidecar, ProxyFaultKind::Limit, (Code::ProxyAtLimit, cart)),
    ] {
        let mut fixture = failing_calls();
        fixture.summary("west").proxies.push(faulty(role, kind));
        assert_eq!(fixture.codes(), [expected]);
        let problem = fixture.problems().remove(0);
        assert_eq!((problem.severity, problem.since), (Error, Some(BEGAN)));
        assert!(
            problem.message.ends_with("its reason") && problem.affects.starts_with("40 calls from east"),
            "{problem:?}"
        );
    }
}

#[test]
fn unreachable_gateway_that_listens_on_another_port_says_so() {
    let published = gateway("west", 1, 1).address.port;
    let names_port = |listen_port| {
        let mut fixture = failing_calls();
        fixture.summary("west").proxies.push(ProxySummary { listen_port, ..proxy(ProxyRole::Gateway, "g") });
        fixture.problems()[0].message.ends_with(&format!("listen on another port: {listen_port}"))
    };
    assert_eq!([0, published, published + 1].map(names_port), [false, false, true]);
}

#[test]
fn a_proxy_that_runs_says_whom_it_refuses() {
    let refusing = |role| ProxySummary { refusal: "refuses them".to_owned(), ..proxy(role, "shop/p") };
    let mut fixture = failing_calls();
    fixture.summary("west").proxies.push(refusing(ProxyRole::Gateway));
    fixture.fail_calls(("east", Some("west")), "shop/pay", CallFailureReason::PeerRefused, 40);
    let [found] = &fixture.problems()[..] else { panic!("{:?}", fixture.codes()) };
    assert!(found.message.ends_with("A gateway of west refuses them"), "{found:?}");

    let mut fixture = failing_calls();
    let pod = endpoint("west", 1);
    fixture.summary("east").failures[0].address = format!("{}:{}", pod.address, pod.inbound_port.unwrap());
    fixture.summary("west").proxies.push(refusing(ProxyRole::Sidecar));
    assert!(fixture.problems()[0].message.ends_with("in west refuses them"), "{:?}", fixture.problems());
}

#[test]
fn an_address_that_belongs_to_no_pod_is_named() {
    let mut fixture = DiagnosisFixture::shop();
    let stray = sealane_core::model::endpoint::Endpoint { stray: true, ..endpoint("west", 1) };
    let expected = format!("no pod has the address {}", stray.address);
    fixture.world.put("west", vec![put_endpoints("shop/cart", vec![stray])]);
    fixture.fail_calls(("east", None), "shop/cart", CallFailureReason::NoHealthyUpstream, 9);
    assert!(fixture.problems()[0].next_step.contains(&expected), "{:?}", fixture.problems());
}

#[test]
fn restarts_without_failed_calls_are_no_problem() {
    let mut fixture = DiagnosisFixture::shop();
    fixture.summary("west").proxies.push(faulty(ProxyRole::Gateway, ProxyFaultKind::Restarting));
    assert_eq!(fixture.codes(), []);
}

#[test]
fn only_a_large_clock_offset_explains_failed_calls() {
    let mut fixture = failing_calls();
    fixture.observation("west").clock_ms = Some(20_000);
    assert_eq!(fixture.codes().len(), 2);
    fixture.observation("west").clock_ms = Some(2 * 24 * 3_600_000);
    assert_eq!(fixture.codes(), [(Code::AgentClockWrong, cluster("west"))]);
    assert_eq!(fixture.problems()[0].severity, Error);
}

#[test]
fn the_network_is_not_blamed_if_the_agent_fell_silent_when_the_calls_began_to_fail() {
    let mut fixture = failing_calls();
    fixture.observation("west").last_seen_ms = Some(33_000);
    assert_eq!(fixture.codes(), [(Code::CallsFail, service("shop/cart", Some("west")))]);
}

/// `east` sent 100 requests and got `seen` errors. One of the two pods in `west` responded with `answered` errors.
fn with_errors(seen: u64, answered: u64) -> DiagnosisFixture {
    let mut fixture = DiagnosisFixture::shop();
    let edge = RequestEdge {
        side: ConnectionSide::Calling,
        service: key("shop/cart"),
        backend: key("shop/cart"),
        route: String::new(),
        workload: "shop/web".to_owned(),
        caller_service: None,
        peer_cluster: Some(name("west")),
        peer_workload: String::new(),
        is_encrypted: true,
    };
    fixture
        .summary("east")
        .requests
        .edges
        .push((edge, RequestCounts { requests: 100, failures: seen, ..Default::default() }));
    let pod = |pod: &str, errors| PodRequests {
        service: key("shop/cart"),
        pod: pod.to_owned(),
        address: None,
        counts: RequestCounts { requests: 50, failures: errors, ..Default::default() },
    };
    fixture.summary("west").requests.pods = vec![pod("shop/cart-1", answered), pod("shop/cart-2", 0)];
    fixture
}

#[test]
fn a_high_error_rate_names_the_pods() {
    let expected = problem(
        (Code::HighErrorRate, Error),
        service("shop/cart", Some("west")),
        None,
        [
            "its callers got an error for 50 of 100 requests in the last minute",
            "the application of shop/cart in west responded to 50% of requests with a server error or a closed connection: shop/cart-1 (50 of 50)",
            "read the log of these pods. `sealane tap shop/cart --failures` shows the requests",
        ],
    );
    assert_eq!(with_errors(50, 50).problems(), [expected]);
    let severities =
        |seen, answered| Vec::from_iter(with_errors(seen, answered).problems().iter().map(|p| p.severity));
    assert_eq!(
        [severities(4, 4), severities(5, 5), severities(0, 50)],
        [vec![], vec![Warning], vec![Warning]]
    );
}

#[test]
fn an_ejected_pod_is_named_although_few_requests_of_its_service_fail() {
    let mut fixture = with_errors(0, 5);
    let pods = &mut fixture.summary("west").requests.pods;
    (pods[0].requests, pods[1].requests) = (5, 295);
    let problems = fixture.problems();
    assert_eq!(Vec::from_iter(problems.iter().map(|p| p.severity)), [Warning]);
    assert!(problems[0].message.ends_with("shop/cart-1 (5 of 5)"), "{problems:?}");
}

#[test]
fn a_few_failures_among_many_requests_are_no_problem() {
    let mut fixture = with_errors(4, 0);
    fixture.summary("east").requests.edges[0].1.requests = 100_000;
    fixture.fail_calls(("east", Some("west")), "shop/cart", CallFailureReason::Broken, 4);
    assert_eq!(fixture.codes(), []);
}

#[test]
fn errors_that_no_pod_reports_are_a_problem_unless_connections_fail() {
    let mut fixture = with_errors(50, 0);
    assert_eq!(fixture.codes(), [(Code::HighErrorRate, service("shop/cart", None))]);
    fixture.fail_calls(("east", Some("west")), "shop/cart", CallFailureReason::Broken, 50);
    assert_eq!(fixture.codes(), [(Code::CallsFail, service("shop/cart", Some("west")))]);
}

#[test]
fn a_few_past_connection_failures_hide_no_error_rate() {
    let mut fixture = with_errors(50, 0);
    fixture.fail_calls(("east", Some("west")), "shop/cart", CallFailureReason::Broken, 4);
    fixture.summary("east").failures[0].last_ms = 25_000;
    assert_eq!(fixture.codes(), [(Code::HighErrorRate, service("shop/cart", None))]);
}
