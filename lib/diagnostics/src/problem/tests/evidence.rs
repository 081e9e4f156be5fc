//! Evidence from beside the failing service: its links, its TCP dependencies and its endpoints.

use super::data_path::with_database;
use super::traffic::*;
use super::*;
use sealane_core::diagnostics::data_path::*;
use sealane_core::diagnostics::requests::{RequestEdge, RequestSummary};
use sealane_core::diagnostics::summary::{ProxyFault, ProxyFaultKind};
use sealane_core::model::endpoint::{Endpoint, GatewayHost};
use sealane_core::testing::lanes;
use std::net::IpAddr;

fn lossy_addresses(counts: &[(IpAddr, u64)]) -> FaultsByAddress {
    let faults = |retransmissions| AddressFaults { retransmissions, ..Default::default() };
    FaultsByAddress(counts.iter().map(|(address, count)| (*address, faults(*count))).collect())
}

impl DiagnosisFixture {
    /// The link from `east` to `west` has retransmitted 80 packets, at these addresses.
    fn lose_packets(&mut self, counts: &[(IpAddr, u64)]) -> &mut Self {
        self.link("east", "west", |link| {
            (link.retransmissions, link.addresses) = (80, lossy_addresses(counts))
        })
    }

    /// `east` has lost a third of its connects to `west`, and none since the next diagnosis.
    fn interrupt_link(&mut self) -> &mut Self {
        self.link("east", "west", |link| link.failures[ConnectStep::ConnectTimeout as usize] = 30).pass(5)
    }

    /// The callers give up on requests that the pod answers at once.
    fn lose_responses(&mut self) -> &mut Self {
        self.sent("client", "cart", &[ok(40), cancelled(60, 0)]).served("cart", 1, &[ok(100)])
    }

    fn export_unready(&mut self, cluster: &str, service: &str) -> &mut Self {
        let endpoints = vec![Endpoint { ready: false, ..endpoint(cluster, 2) }];
        self.world.put(cluster, vec![put(service, http()), put_endpoints(service, endpoints)]);
        self
    }

    fn demote_database(&mut self) -> &mut Self {
        self.world
            .put("north", vec![put("shop/db", http()), put_endpoints("shop/db", vec![endpoint("north", 2)])]);
        self.world.put("north", vec![CatalogChange::PutGateways { gateways: vec![gateway("north", 2, 1)] }]);
        self.export_unready("west", "shop/db")
    }

    fn move_database_calls_to_east(&mut self) -> &mut Self {
        let DataPathReport { edges, recent_edges, .. } = std::mem::take(self.data_path("west"));
        let report = self.data_path("east");
        (report.edges, report.recent_edges) = (edges, recent_edges);
        self
    }

    fn call_database_in_east(&mut self) -> &mut Self {
        let report = self.data_path("west");
        for edges in [&mut report.edges, &mut report.recent_edges] {
            let to_east = |(mut edge, counts): (ConnectionEdge, _)| {
                edge.ends.peer_cluster = Some(name("east"));
                (edge, counts)
            };
            *edges = std::mem::take(edges).into_iter().map(to_east).collect();
        }
        self
    }

    fn reply_with(&mut self, reply: ErrorReply, count: u64) -> &mut Self {
        let report = self.data_path("west");
        for counts in report.edges.values_mut().chain(report.recent_edges.values_mut()) {
            counts.error_replies.insert(reply, count);
        }
        self
    }

    fn open_for_each_call(&mut self) -> &mut Self {
        let report = self.data_path("west");
        for counts in report.edges.values_mut().chain(report.recent_edges.values_mut()) {
            counts.opened = counts.exchanges.requests;
        }
        self
    }
}

#[test]
fn an_interrupted_link_is_the_cause_of_what_only_its_callers_see() {
    check_from(
        with_database,
        &[
            ("no harm", |f| f.interrupt_link().cart(&[ok(100)]), ""),
            ("lost responses", |f| f.interrupt_link().lose_responses(), "warning link-degraded west +cart"),
            ("long ago", |f| f.interrupt_link().pass(45).lose_responses(), "warning application-hangs cart"),
            (
                "the pod hangs too",
                |f| f.interrupt_link().cart(&[cancelled(100, 0)]),
                "warning application-hangs cart",
            ),
        ],
    );
}

#[test]
fn a_slow_gateway_is_the_cause_of_the_latency_that_only_its_callers_see() {
    fn throttled(fixture: &mut DiagnosisFixture) -> &mut DiagnosisFixture {
        fixture.link("east", "west", |link| link.probe_sum_us = 400_000)
    }
    check_from(
        with_database,
        &[
            ("no harm", |f| throttled(f).cart(&[ok(100)]), ""),
            (
                "slow for callers",
                |f| throttled(f).sent("client", "cart", &[slow(100, 900)]).served("cart", 1, &[ok(100)]),
                "warning link-degraded west +cart",
            ),
            ("the pod is slow too", |f| throttled(f).cart(&[slow(100, 900)]), "warning high-latency cart"),
        ],
    );
}

#[test]
fn a_hung_pod_that_callers_avoid_is_found_before_its_successes_leave_the_minute() {
    let mut fixture = healthy();
    fixture.sent("client", "cart", &[ok(400), cancelled(2, 0)]).served("cart", 2, &[ok(300)]);
    fixture.served("cart", 1, &[ok(100), cancelled(2, 0)]).recently(|f| {
        f.sent("client", "cart", &[ok(200), cancelled(1, 0)]).served("cart", 2, &[ok(200)]).served(
            "cart",
            1,
            &[cancelled(1, 0)],
        )
    });
    let message = fixture.only(Code::ApplicationHangs).message;
    assert!(message.contains("does not answer at shop/cart-1 "), "{message}");
}

#[test]
fn a_bad_link_hides_no_other_fault() {
    fn lossy(fixture: &mut DiagnosisFixture) -> &mut DiagnosisFixture {
        fixture.link("east", "west", |link| link.retransmissions = 80)
    }
    check_from(
        with_database,
        &[
            (
                "a hung database",
                |f| {
                    lossy(f)
                        .db(&[], &[ok(70)])
                        .move_database_calls_to_east()
                        .pass(60)
                        .db(&[ok(50)], &[cancelled(50, 0)])
                        .move_database_calls_to_east()
                },
                "warning link-degraded west, warning application-hangs db",
            ),
            (
                "a restart of the caller's gateway",
                |f| {
                    lossy(f).link("west", "east", |link| link.failures[2] = 30).link(
                        "north",
                        "east",
                        |link| link.failures[2] = 30,
                    )
                },
                "warning link-degraded west",
            ),
            (
                "an untrusted sidecar",
                |f| {
                    f.link("east", "west", |link| link.failures[ConnectStep::HandshakeRefused as usize] = 90);
                    f.fail_calls(("east", Some("west")), "shop/cart", CallFailureReason::Certificate, 90);
                    f.pass(100)
                },
                "error calls-fail cart",
            ),
        ],
    );
}

#[test]
fn a_database_that_resets_connections_is_one_problem() {
    let verdict = |side| {
        let mut fixture = with_database();
        let broken = failure("shop/db", (side, Some("west")), CallFailureReason::Broken, 50);
        fixture.db(&[], &[failed(50)]).summary("west").failures.push(broken);
        fixture.verdict()
    };
    assert_eq!(verdict(ConnectionSide::Called), "error high-error-rate db");
    assert_eq!(verdict(ConnectionSide::Calling), "error calls-fail db");
}

#[test]
fn a_dependency_with_a_problem_is_a_suspect_even_if_few_calls_go_to_it() {
    let mut fixture = healthy();
    fixture.requests("client", "front", &[timed_out(100)]).requests("front", "cart", &[cancelled(12, 0)]);
    let message = fixture.only(Code::HighErrorRate).message;
    assert!(
        message.ends_with("the cause may be its calls to shop/cart, which another problem affects"),
        "{message}"
    );
}

#[test]
fn a_queue_is_found_before_it_fills_the_minute() {
    let mut fixture = healthy();
    fixture.cart(&[ok(200)]).recently(|f| f.cart(&[slow(90, 3_000), cancelled(9, 0)]));
    assert_eq!(
        fixture.only(Code::HighLatency).affects,
        "90 requests had a p50 of 2.5 s to 5.0 s in the last 20 seconds"
    );
}

#[test]
fn unavailable_pods_hide_no_slow_pod() {
    use sealane_core::diagnostics::requests::ProxyErrorCause::Unavailable;
    assert!(healthy().rejected("client", Unavailable, 10).cart(&[slow(90, 2_000)]).has(Code::HighLatency));
}

#[test]
fn a_link_that_is_too_slow_for_its_probes_is_degraded_and_not_cut() {
    let mut fixture = with_database();
    fixture.world.put("east", vec![lanes(&[("west", state::LaneVerdict::Down)])]);
    fixture.link("east", "west", |link| {
        (link.connects, link.rtt_sum_us) = (0, 600_000);
        link.failures[ConnectStep::HandshakeTimeout as usize] = 90;
    });
    assert_eq!(fixture.verdict(), "warning link-degraded west");
}

#[test]
fn a_pod_that_is_ejected_for_client_errors_is_named() {
    use sealane_core::diagnostics::requests::{EjectedTarget, Ejection};
    let mut fixture = healthy();
    fixture.sent("client", "cart", &[ok(100)]).served("cart", 1, &[answered(6, 404)]);
    let ejection =
        Ejection { service: shop("cart"), cluster: name("west"), target: EjectedTarget::Cluster, proxies: 1 };
    fixture.summary("east").requests.ejections.push(ejection);
    let message = fixture.pass(30).only(Code::HighErrorRate).message;
    assert!(message.ends_with("(6 of 6 requests in the last minute failed with status 404)"), "{message}");
}

#[test]
fn heavy_loss_without_failed_connects_counts_none() {
    let mut fixture = healthy();
    let problem = fixture.link("east", "west", |link| link.retransmissions = 400).only(Code::LinkDegraded);
    assert_eq!(problem.message, "the link from east to west retransmits 40% of its packets");
    assert!(problem.next_step.contains("MTU"), "{}", problem.next_step);
}

#[test]
fn whatever_refuses_the_probes_at_a_gateway_address_also_refuses_the_calls() {
    let mut fixture = healthy();
    fixture.world.put("east", vec![lanes(&[("west", state::LaneVerdict::Down)])]);
    fixture.link("east", "west", |link| link.failures[ConnectStep::HandshakeRefused as usize] = 9);
    fixture.fail_calls(("east", Some("west")), "shop/cart", CallFailureReason::PeerRefused, 40);
    assert_eq!(fixture.verdict(), "error gateway-unreachable west +cart");
}

#[test]
fn connections_that_break_for_callers_alone_point_to_the_network() {
    let mut fixture = healthy();
    let broken = failure("shop/cart", (ConnectionSide::Calling, Some("west")), CallFailureReason::Broken, 40);
    fixture.summary("east").failures.push(CallFailure { first_ms: 30_000, ..broken });
    let Problem { message, next_step, .. } = fixture.only(Code::CallsFail);
    assert!(message.ends_with("the network between east and west is a suspect"), "{message}");
    assert!(next_step.contains("a firewall, a NAT or a load balancer"), "{next_step}");
}

#[test]
fn a_tcp_dependency_that_answers_is_named_if_its_calls_have_changed() {
    let table: [Scenario; 4] = [
        ("as usual", |f| f.cart(&[failed(50)]).db(&[], &[ok(50)]), "(50 of 50)"),
        (
            "closes after each answer",
            |f| f.cart(&[failed(50)]).db(&[], &[ok(50)]).open_for_each_call(),
            "its dependency shop/db: 50 calls took 50 new connections, although its connections usually carry more",
        ),
        (
            "demoted",
            |f| f.cart(&[failed(50)]).db(&[], &[ok(50)]).demote_database(),
            "its dependency shop/db: open connections still go to west, where no endpoint is ready",
        ),
        (
            "no connection",
            |f| f.cart(&[timed_out(50)]),
            "its requests wait, and its calls to shop/db have stopped",
        ),
    ];
    for (name, traffic, expected) in table {
        let Problem { message, next_step, .. } = traffic(&mut with_database()).only(Code::HighErrorRate);
        assert!(
            message.ends_with(expected) && next_step.contains("shop/db"),
            "{name}: {message}; {next_step}"
        );
    }
}

#[test]
fn a_failover_names_the_empty_standby_and_the_problem_behind_it() {
    let mut fixture = with_database();
    fixture.cart(&[failed(50)]).db(&[], &[failed(50)]).export_unready("east", "shop/cart");
    let failover = fixture.displace("cart", DisplacementReason::Errors, 100).only(Code::FailedOver);
    assert!(failover.message.ends_with("; ready endpoints: 0 of 1 in east"), "{failover:?}");
    assert!(
        failover.next_step.starts_with("solve the problem `high-error-rate` of service shop/db"),
        "{failover:?}"
    );
}

#[test]
fn the_figures_of_a_new_problem_omit_the_successes_before_it() {
    use sealane_core::diagnostics::requests::ProxyErrorCause::NoRoute;
    let table: [Scenario; 3] = [
        ("pods", |f| f.recently(|f| f.cart(&[failed(50)])), "its callers got an error for 50 of 50 requests"),
        (
            "callers",
            |f| f.recently(|f| f.sent("client", "cart", &[failed(50)])),
            "50 of 50 requests from east failed",
        ),
        (
            "proxy",
            |f| f.recently(|f| f.rejected("client", NoRoute, 50)),
            "50 of 50 requests to shop/cart were refused",
        ),
    ];
    for (name, traffic, expected) in table {
        let problems = traffic(healthy().cart(&[ok(100)])).problems();
        assert_eq!(problems[0].affects, format!("{expected} in the last 20 seconds"), "{name}");
    }
}

#[test]
fn a_link_whose_delay_has_risen_is_congested_and_not_blocked() {
    for step in [ConnectStep::ConnectTimeout, ConnectStep::HandshakeTimeout] {
        let mut fixture = with_database();
        fixture.world.put("east", vec![lanes(&[("west", state::LaneVerdict::Down)])]);
        fixture.link("east", "west", |link| (link.rtt_sum_us, link.failures[step as usize]) = (200_000, 30));
        assert_eq!(fixture.verdict(), "warning link-degraded west");
        assert!(fixture.only(Code::LinkDegraded).next_step.starts_with("look for congestion"));
    }
}

#[test]
fn a_new_caller_that_overloads_a_service_is_not_slow_by_design() {
    let mut fixture = healthy();
    fixture.cart(&[ok(100), cancelled(100, 0)]).requests("batch", "cart", &[slow(600, 6_000)]);
    assert_eq!(fixture.verdict(), "warning high-latency cart");
}

#[test]
fn a_dependency_that_leaves_requests_unanswered_is_a_suspect() {
    let mut fixture = healthy();
    fixture.requests("client", "front", &[timed_out(50)]).requests(
        "front",
        "cart",
        &[ok(900), cancelled(50, 0)],
    );
    let message = fixture.only(Code::HighErrorRate).message;
    assert!(
        message.ends_with("shop/cart, which did not answer 50 of 950 requests of shop/front in time"),
        "{message}"
    );
}

#[test]
fn a_pod_is_slow_if_it_has_nearly_all_slow_requests() {
    let verdict = |own: u64, others: u64| {
        let mut fixture = healthy();
        fixture.sent("client", "cart", &[ok(560), slow(own + others, 900)]);
        fixture
            .served("cart", 1, &[ok(60), slow(own, 900)])
            .served("cart", 2, &[ok(500), slow(others, 900)])
            .verdict()
    };
    assert_eq!(
        [verdict(20, 1), verdict(20, 10), verdict(8, 0), verdict(4, 0)],
        ["warning high-latency cart", "notice high-latency cart", "notice high-latency cart", ""]
    );
}

#[test]
fn a_database_that_answers_with_errors_is_the_cause_and_its_error_is_named() {
    let mut fixture = with_database();
    fixture.cart(&[failed(50)]).db(&[], &[ok(50), failed(50)]).reply_with(ErrorReply::ReadOnly, 50);
    assert_eq!(fixture.verdict(), "error high-error-rate db +cart");
    let Problem { message, next_step, .. } = fixture.only(Code::HighErrorRate);
    assert!(
        message.starts_with("shop/db in west answers 50% of its calls with an error: it is read-only"),
        "{message}"
    );
    assert!(next_step.contains("a former primary"), "{next_step}");
    check_from(
        with_database,
        &[(
            "expected errors",
            |f| f.cart(&[ok(50)]).db(&[], &[ok(50)]).reply_with(ErrorReply::Other, 50),
            "",
        )],
    );
}

#[test]
fn loss_inside_a_cluster_names_the_address_that_most_retransmissions_share() {
    let lossy = |retransmissions: u64| {
        let mut fixture = DiagnosisFixture::after(|f| {
            f.requests("front", "cart", &[ok(100)]);
        });
        let (pod, half) = (endpoint("west", 1).address, retransmissions / 2);
        let ends = [(pod, retransmissions), ([10, 9, 9, 1].into(), half), ([10, 9, 9, 2].into(), half)];
        fixture.data_path("west").cluster_network = LinkStats {
            segments: 1_000,
            retransmissions,
            addresses: lossy_addresses(&ends),
            ..Default::default()
        };
        (fixture, pod)
    };
    assert_eq!(lossy(80).0.verdict(), "");
    let slow_inside = |retransmissions| {
        let (mut fixture, pod) = lossy(retransmissions);
        fixture.sent("front", "cart", &[ok(90), slow(9, 900)]).served("cart", 2, &[ok(99)]);
        (fixture, pod)
    };
    assert_eq!(slow_inside(20).0.verdict(), "notice high-latency cart");
    let (fixture, pod) = slow_inside(80);
    assert_eq!(fixture.verdict(), "warning link-degraded west +cart");
    let message = fixture.only(Code::LinkDegraded).message;
    let expected = "the network inside west retransmits 8% of its packets, most often from or to";
    assert_eq!(message, format!("{expected} {pod} (a pod of shop/cart)"));
}

#[test]
fn one_slow_gateway_of_several_is_the_cause_of_a_slow_tail() {
    fn with_remote_database(fixture: &mut DiagnosisFixture, slow_calls: u64) -> &mut DiagnosisFixture {
        fixture.db(&[ok(200)], &[ok(100), slow(slow_calls, 400)]).link("west", "east", |_| {});
        let report = fixture.data_path("west");
        for edges in [&mut report.edges, &mut report.recent_edges] {
            let (mut edge, counts) = edges.pop_first().unwrap();
            edge.ends.peer_cluster = Some(name("east"));
            edges.insert(edge, counts);
        }
        fixture
    }
    let verdict = |probe_us| {
        let mut fixture = DiagnosisFixture::after(|f| {
            with_remote_database(f.cart(&[ok(100)]), 0);
        });
        with_remote_database(&mut fixture, 20).link("west", "east", |link| link.probe_sum_us = probe_us);
        fixture.sent("client", "cart", &[ok(300), slow(20, 450)]);
        fixture.served("cart", 1, &[ok(40), slow(20, 450)]).served("cart", 2, &[ok(260)]).verdict()
    };
    assert_eq!(verdict(45_000), "warning high-latency db +cart");
    assert_eq!(verdict(160_000), "warning link-degraded east +cart +db");
}

#[test]
fn loss_that_the_opposite_direction_lacks_points_to_an_end_of_the_link() {
    let problem = |opposite| {
        let mut fixture = healthy();
        fixture
            .world
            .put("east", vec![put("shop/web", http()), put_endpoints("shop/web", vec![endpoint("east", 2)])]);
        fixture.lose_packets(&[([192, 0, 2, 9].into(), 80), (endpoint("east", 2).address, 50)]);
        fixture.link("west", "east", |link| link.retransmissions = opposite);
        fixture.only(Code::LinkDegraded)
    };
    let Problem { message, next_step, .. } = problem(2);
    assert!(message.ends_with("(a pod of shop/web), although the opposite direction does not"), "{message}");
    assert!(next_step.starts_with("look for packet loss in this direction"), "{next_step}");
    assert!(problem(25).next_step.starts_with("look for congestion"));
}

#[test]
fn restarts_and_a_surge_of_calls_are_added_to_a_problem_and_are_none_themselves() {
    fn restarted(fixture: &mut DiagnosisFixture) -> &mut DiagnosisFixture {
        let restarts = ContainerRestarts { count: 4, exit: ContainerExit::OomKilled };
        fixture.data_path("west").restarts =
            [([10, 0, 0, 1].into(), restarts), ([10, 9, 9, 9].into(), restarts)].into();
        fixture
    }
    fn surge(fixture: &mut DiagnosisFixture) -> &mut DiagnosisFixture {
        fixture.requests("batch", "cart", &[ok(900)])
    }
    check(&[("healthy", |f| surge(restarted(f)).cart(&[ok(100)]), "")]);
    let table: [Scenario; 2] = [
        (
            "restarts",
            restarted,
            "; a container at 10.0.0.1 (pod shop/cart-1) has restarted 4 times, last after OOMKilled",
        ),
        (
            "surge",
            surge,
            "; the service's load has risen from 100 to 1000 calls a minute, of which 90% are from shop/batch in west",
        ),
    ];
    for (name, change, expected) in table {
        let mut fixture = DiagnosisFixture::after(|f| _ = f.cart(&[ok(100)]).pass(60));
        let message = change(&mut fixture).cart(&[failed(100)]).only(Code::HighErrorRate).message;
        assert!(message.ends_with(expected), "{name}: {message}");
    }
}

#[test]
fn a_failover_points_to_a_problem_that_lasts_or_to_a_bad_link() {
    use DisplacementReason::{Latency, SlowStart};
    let table: [Scenario; 4] = [
        (
            "two reasons",
            |f| f.displace("cart", SlowStart, 40).displace("cart", Latency, 40),
            "check the pods",
        ),
        ("repaired", |f| f.displace("cart", SlowStart, 40), "the calls return to west step by step"),
        (
            "still failing",
            |f| f.cart(&[failed(50)]).displace("cart", SlowStart, 40),
            "solve the problem `high-error-rate`",
        ),
        (
            "link",
            |f| f.link("west", "north", |link| link.retransmissions = 80).displace("cart", Latency, 90),
            "the cause may be the problem `link-degraded` of cluster north",
        ),
    ];
    for (name, traffic, expected) in table {
        let next_step = traffic(&mut healthy()).only(Code::FailedOver).next_step;
        assert!(next_step.starts_with(expected), "{name}: {next_step}");
    }
}

#[test]
fn a_gateway_that_restarts_is_a_notice_and_leaves_no_degraded_link() {
    let publish = |fixture: &mut DiagnosisFixture, ready| {
        let restarting = sealane_core::model::endpoint::Gateway { ready, ..gateway("west", 1, 0) };
        let gateways = vec![restarting, gateway("west", 2, 1)];
        fixture.world.put("west", vec![CatalogChange::PutGateways { gateways }]);
    };
    let refused =
        |count| move |link: &mut LinkStats| link.failures[ConnectStep::ConnectRefused as usize] = count;
    let mut fixture = with_database();
    publish(&mut fixture, false);
    assert_eq!(fixture.pass(25).verdict(), "notice gateway-down west");
    assert_eq!(fixture.pass(600).verdict(), "warning gateway-down west");
    publish(&mut fixture, true);
    fixture.link("east", "west", refused(20));
    fixture.fail_calls(("east", Some("west")), "shop/cart", CallFailureReason::UpstreamUnreachable, 1);
    assert_eq!(fixture.verdict(), "");
    assert_eq!(fixture.pass(100).verdict(), "warning link-degraded west +cart");
}

#[test]
fn a_small_rise_of_failures_or_of_latency_is_a_notice() {
    check(&[
        ("2 % fail", |f| f.cart(&[ok(490), failed(10)]), "notice high-error-rate cart"),
        ("150 ms slower", |f| f.cart(&[slow(100, 200)]), "notice high-latency cart"),
    ]);
    let unreliable = |f: &mut DiagnosisFixture| _ = f.cart(&[ok(490), failed(10)]);
    assert_eq!(DiagnosisFixture::after(unreliable).cart(&[ok(490), failed(10)]).verdict(), "");
}

#[test]
fn errors_that_applications_may_expect_are_the_cause_only_if_they_are_new() {
    fn rejecting(fixture: &mut DiagnosisFixture, count: u64) -> &mut DiagnosisFixture {
        fixture.db(&[ok(400)], &[ok(200)]).reply_with(ErrorReply::Other, count)
    }
    // The servers see the first errors before the service counts as failing.
    let mut fixture = with_database();
    rejecting(fixture.cart(&[ok(590), failed(10)]), 10).pass(20);
    let verdict = rejecting(fixture.cart(&[failed(50)]), 60).verdict();
    assert_eq!(verdict, "warning high-error-rate db +cart");
    let mut routine = DiagnosisFixture::after(|f| _ = rejecting(f.cart(&[ok(600)]), 150));
    assert_eq!(rejecting(routine.cart(&[ok(540), failed(60)]), 60).verdict(), "warning high-error-rate cart");
}

#[test]
fn a_pod_that_has_all_unanswered_requests_hangs_even_if_callers_avoid_it_now() {
    let mut fixture = healthy();
    fixture.sent("client", "cart", &[ok(306), cancelled(12, 0)]).served("cart", 2, &[ok(200)]);
    fixture.served("cart", 1, &[ok(6), cancelled(12, 0)]).recently(|f| f.served("cart", 2, &[ok(100)]));
    let message = fixture.only(Code::ApplicationHangs).message;
    assert!(message.contains("does not answer at shop/cart-1 "), "{message}");
}

#[test]
fn removed_and_new_pods_are_named_and_the_surge_of_a_rollout_is_no_baseline() {
    let mut fixture = DiagnosisFixture::after(|f| _ = f.cart(&[ok(100)]));
    let mut message_after = |seconds| {
        let more = vec![endpoint("west", 2), endpoint("west", 3)];
        let ids = more.iter().map(|endpoint| endpoint.id.clone()).collect();
        fixture.world.put("west", vec![put_endpoints("shop/cart", more)]);
        *fixture.summary("west") = Default::default();
        *fixture.summary("east") = Default::default();
        fixture.cart(&[ok(100)]).pass(seconds);
        fixture.world.put("west", vec![CatalogChange::RemoveEndpoints { service: shop("cart"), ids }]);
        fixture.pass(15).cart(&[failed(40)]).only(Code::HighErrorRate).message
    };
    let [rollout, scaled_in] = [15, 900].map(&mut message_after);
    assert!(
        rollout
            .ends_with("(40 of 40 since it began to fail); pods there were replaced in the last 10 minutes"),
        "{rollout}"
    );
    assert!(
        scaled_in.ends_with(
            "(40 of 40 since it began to fail); it has 1 endpoint in west, and had 3 in the last hour"
        ),
        "{scaled_in}"
    );
}

#[test]
fn a_slow_tail_at_the_pods_is_theirs_although_only_some_callers_have_it() {
    let mut fixture =
        DiagnosisFixture::after(|f| _ = f.cart(&[ok(100)]).requests("front", "cart", &[ok(100)]));
    fixture.cart(&[ok(200), slow(6, 900)]).sent("front", "cart", &[ok(80), slow(12, 900)]);
    let next_step = fixture.served("cart", 1, &[ok(200), slow(12, 900)]).only(Code::HighLatency).next_step;
    assert!(next_step.starts_with("look for pauses of the pods"), "{next_step}");
}

#[test]
fn a_few_new_client_errors_are_a_problem_only_if_their_callers_fail() {
    fn rejected(fixture: &mut DiagnosisFixture) -> &mut DiagnosisFixture {
        fixture.requests("front", "cart", &[ok(80), answered(20, 404)])
    }
    check(&[
        ("tolerated", |f| rejected(f).requests("client", "front", &[ok(100)]), ""),
        (
            "harmful",
            |f| rejected(f).requests("client", "front", &[ok(80), failed(20)]),
            "error client-errors cart +front",
        ),
    ]);
}

#[test]
fn a_gateway_that_has_nearly_all_retransmissions_of_a_link_is_named() {
    let message = |own: u64| {
        let (mut fixture, gateways) = (healthy(), vec![gateway("west", 1, 1), gateway("west", 2, 1)]);
        let GatewayHost::Ip(address) = gateways[1].address.host else { panic!("{gateways:?}") };
        fixture.world.put("west", vec![CatalogChange::PutGateways { gateways }]);
        let message = fixture.lose_packets(&[(address, own)]).only(Code::LinkDegraded).message;
        message.replace(&address.to_string(), "ADDRESS")
    };
    assert!(message(78).ends_with("packets, mostly to ADDRESS, one of several gateways"), "{}", message(78));
    assert!(message(60).ends_with("8% of its packets"), "{}", message(60));
}

#[test]
fn a_slow_network_at_a_pod_is_the_cause_of_its_latency_unless_the_cluster_was_never_fast() {
    fn with_round_trips(fixture: &mut DiagnosisFixture, slow_round_trips: u64) -> &mut DiagnosisFixture {
        let faults = AddressFaults {
            slow_round_trips,
            slow_rtt_sum_us: slow_round_trips * 260_000,
            ..Default::default()
        };
        let addresses = FaultsByAddress([(endpoint("west", 1).address, faults)].into());
        fixture.data_path("west").cluster_network =
            LinkStats { segments: 1_000, addresses, ..Default::default() };
        fixture
    }
    let after = |usual| {
        let mut fixture = DiagnosisFixture::after(|f| _ = with_round_trips(f.cart(&[ok(100)]), usual));
        with_round_trips(&mut fixture, 20).sent("client", "cart", &[slow(100, 900)]).served(
            "cart",
            1,
            &[ok(100)],
        );
        fixture
    };
    assert_eq!(
        [0, 20].map(|usual| after(usual).verdict()),
        ["warning link-degraded west +cart", "warning high-latency cart"]
    );
    let mut unharmed = DiagnosisFixture::after(|f| _ = with_round_trips(f, 0));
    assert_eq!(with_round_trips(&mut unharmed, 20).verdict(), "notice link-degraded west");
    let mut with_link = with_database();
    with_round_trips(&mut with_link, 0).link("west", "east", |_| {}).pass(60);
    with_round_trips(&mut with_link, 20).link("west", "east", |link| link.rtt_sum_us = 80_000);
    assert_eq!(with_link.verdict(), "warning link-degraded west");
    let message = after(0).only(Code::LinkDegraded).message;
    assert!(
        message.starts_with("the network inside west has round-trip times of 260 ms, most often"),
        "{message}"
    );
}

#[test]
fn a_few_failures_that_have_waited_follow_from_as_many_unanswered_queries() {
    let mut fixture = with_database();
    fixture.cart(&[ok(200), timed_out(16)]).db(&[], &[ok(200), cancelled(16, 0)]);
    assert_eq!(fixture.verdict(), "warning application-hangs db +cart");
}

#[test]
fn a_pod_with_nearly_all_failed_connects_of_a_link_is_named_in_its_own_cluster() {
    for (step, failed_connects, subject, is_named) in [
        (ConnectStep::ConnectTimeout, 30, "east", true),
        (ConnectStep::ConnectTimeout, 20, "west", false),
        (ConnectStep::HandshakeTimeout, 30, "west", false),
    ] {
        let mut fixture = with_database();
        fixture.link("east", "west", |link| {
            link.failures[step as usize] = 30;
            link.failing_proxies.insert((ProxyRole::Ingress, "shop/public-1".to_owned()), failed_connects);
        });
        let problem = fixture.pass(100).only(Code::LinkDegraded);
        assert_eq!(problem.subject, cluster(subject));
        assert_eq!(
            problem.message.ends_with("nearly all from the ingress proxy shop/public-1 in east"),
            is_named,
            "{problem:?}"
        );
        assert_eq!(problem.next_step.contains("of that pod"), is_named, "{problem:?}");
    }
}

#[test]
fn a_redirect_of_a_route_is_a_problem_only_if_its_callers_fail() {
    fn redirect(fixture: &mut DiagnosisFixture) -> &mut DiagnosisFixture {
        let edge = RequestEdge {
            route: "shop/https".into(),
            peer_cluster: None,
            ..edge(ConnectionSide::Calling, "front", "cart")
        };
        fixture.summary("west").requests.edges.push((edge, counts(&[answered(25, 301)])));
        fixture.requests("front", "cart", &[ok(75)])
    }
    check(&[
        ("followed", |f| redirect(f).requests("client", "front", &[ok(100)]), ""),
        (
            "not followed",
            |f| redirect(f).requests("client", "front", &[ok(75), failed(25)]),
            "error client-errors cart +front",
        ),
    ]);
}

#[test]
fn a_gateway_at_its_limit_is_the_cause_before_the_connects_through_it_have_timed_out() {
    fn cut_off<'a>(
        fixture: &'a mut DiagnosisFixture,
        earlier: &[Batch],
        recent: &[Batch],
    ) -> &'a mut DiagnosisFixture {
        let fault =
            ProxyFault { kind: ProxyFaultKind::Limit, message: String::new(), address: String::new() };
        fixture
            .summary("east")
            .proxies
            .push(ProxySummary { fault: Some(fault), ..proxy(ProxyRole::Gateway, "gateway") });
        fixture.db(earlier, recent).call_database_in_east()
    }
    let both = "error high-error-rate cart, warning proxy-at-limit east";
    check_from(
        with_database,
        &[
            (
                "stalled",
                |f| cut_off(f, &[ok(50)], &[]).cart(&[timed_out(50)]),
                "error proxy-at-limit east +cart",
            ),
            ("fails at once", |f| cut_off(f, &[ok(50)], &[]).cart(&[failed(50)]), both),
            ("idle pool", |f| cut_off(f, &[], &[]).cart(&[timed_out(50)]), both),
            ("open connections work", |f| cut_off(f, &[], &[ok(30)]).cart(&[timed_out(50)]), both),
        ],
    );
}

#[test]
fn a_degraded_link_is_a_suspect_only_for_the_calls_that_use_it() {
    for (from, is_suspected) in [("west", true), ("north", false)] {
        let mut fixture = with_database();
        fixture.cart(&[timed_out(50)]).db(&[], &[ok(30), slow(2, 900)]).call_database_in_east();
        let message =
            fixture.link(from, "east", |link| link.retransmissions = 80).only(Code::HighErrorRate).message;
        assert_eq!(message.contains("the cause may be its calls to shop/db"), is_suspected, "{message}");
    }
}

#[test]
fn a_bad_link_is_the_cause_of_the_refused_connections_that_only_its_callers_have() {
    fn refuse<'a>(fixture: &'a mut DiagnosisFixture, from: &str) -> &'a mut DiagnosisFixture {
        fixture.fail_calls((from, Some("west")), "shop/cart", CallFailureReason::PeerRefused, 40);
        fixture.link("east", "west", |link| link.retransmissions = 80)
    }
    check_from(
        with_database,
        &[
            ("on the link", |f| refuse(f, "east"), "error link-degraded west +cart"),
            (
                "elsewhere too",
                |f| refuse(refuse(f, "east"), "north"),
                "error calls-fail cart, warning link-degraded west",
            ),
        ],
    );
}

#[test]
fn a_slow_tail_is_no_notice_beside_a_worse_problem_of_the_service() {
    check(&[
        ("alone", |f| f.cart(&[ok(90), slow(10, 900)]), "notice high-latency cart"),
        ("with errors", |f| f.cart(&[ok(80), slow(10, 900), failed(10)]), "warning high-error-rate cart"),
    ]);
}

#[test]
fn a_tcp_service_that_is_fast_for_the_same_workload_elsewhere_points_to_its_slow_callers() {
    fn call_from_both(fixture: &mut DiagnosisFixture, [east, west]: [Batch; 2]) -> &mut DiagnosisFixture {
        fixture.db(&[], &[east]).move_database_calls_to_east().db(&[], &[west])
    }
    for (west, first_step) in [
        (ok(30), "check the nodes, the sidecars and the network of shop/cart in east"),
        (slow(30, 900), "check the load"),
    ] {
        let mut fixture = DiagnosisFixture::after(|f| _ = call_from_both(f, [ok(30); 2]));
        let next_step = call_from_both(&mut fixture, [slow(30, 900), west]).only(Code::HighLatency).next_step;
        assert!(next_step.starts_with(first_step), "{next_step}");
    }
}

#[test]
fn a_failover_without_a_known_cause_suspects_any_problem_along_its_chain() {
    for (db, first_step) in [
        (slow(30, 900), "the cause may be the problem `high-latency` of service shop/db"),
        (ok(30), "check the pods"),
    ] {
        let mut fixture = with_database();
        fixture.sent("front", "cart", &[ok(100)]).db(&[], &[db]).displace(
            "front",
            DisplacementReason::Latency,
            50,
        );
        let next_step = fixture.only(Code::FailedOver).next_step;
        assert!(next_step.starts_with(first_step), "{next_step}");
    }
}

#[test]
fn a_proxy_that_connects_to_no_cluster_is_the_cause_of_its_failures_in_its_own() {
    for (own, expected) in [
        ("shop/public-1", "error link-degraded west +cart"),
        ("shop/web-1", "error calls-fail cart, warning link-degraded west"),
    ] {
        let mut fixture = with_database();
        let failing = |link: &mut LinkStats, proxy: &str| {
            (link.connects, link.failures[ConnectStep::ConnectTimeout as usize]) = (60, 30);
            link.failing_proxies.insert((ProxyRole::Ingress, proxy.to_owned()), 30);
        };
        fixture.link("west", "east", |link| failing(link, "shop/public-1")).pass(100);
        failing(&mut fixture.data_path("west").cluster_network, own);
        fixture.fail_calls(("west", Some("west")), "shop/cart", CallFailureReason::UpstreamUnreachable, 30);
        fixture.summary("west").failures[0].address = format!("{}:15006", endpoint("west", 1).address);
        assert_eq!(fixture.verdict(), expected);
    }
}

#[test]
fn a_database_that_has_moved_is_compared_with_the_cluster_that_its_callers_used() {
    let mut fixture = with_database();
    fixture.cart(&[slow(100, 900)]).db(&[], &[slow(30, 900)]).call_database_in_east();
    assert_eq!(fixture.verdict(), "warning high-latency db +cart");
    assert!(fixture.only(Code::HighLatency).message.contains("when these calls went to another cluster"));
}

#[test]
fn a_slowdown_without_errors_is_found_before_it_fills_the_minute() {
    check(&[(
        "begun",
        |f| f.cart(&[ok(200)]).recently(|f| f.cart(&[slow(50, 900)])),
        "warning high-latency cart",
    )]);
}

#[test]
fn more_failed_connects_than_the_loss_explains_point_to_a_gateway_address() {
    for (failed, first_step) in [(40, "look for a gateway address"), (10, "look for congestion")] {
        let mut fixture = with_database();
        fixture.link("east", "west", |link| {
            (link.retransmissions, link.failures[ConnectStep::ConnectTimeout as usize]) = (80, failed)
        });
        let next_step = fixture.pass(100).only(Code::LinkDegraded).next_step;
        assert!(next_step.starts_with(first_step), "{next_step}");
    }
}

#[test]
fn handshakes_that_time_out_only_for_callers_point_behind_the_gateway() {
    for (role, first_step) in [
        (ProxyRole::Sidecar, "the gateway answers its probes"),
        (ProxyRole::Gateway, "check whether the link is congested"),
    ] {
        let mut fixture = with_database();
        fixture.link("east", "west", |link| {
            link.failures[ConnectStep::HandshakeTimeout as usize] = 30;
            link.failing_proxies.insert((role, "shop/web-1".to_owned()), 30);
        });
        let next_step = fixture.pass(100).only(Code::LinkDegraded).next_step;
        assert!(next_step.starts_with(first_step), "{next_step}");
    }
}

#[test]
fn loss_inside_the_called_cluster_is_the_cause_of_what_only_remote_callers_see() {
    let mut fixture = with_database();
    fixture.sent("client", "cart", &[slow(100, 900)]).served("cart", 1, &[ok(100)]);
    assert_eq!(fixture.verdict(), "warning high-latency cart");
    fixture.data_path("west").cluster_network =
        LinkStats { segments: 1_000, retransmissions: 80, ..Default::default() };
    assert_eq!(fixture.verdict(), "warning link-degraded west +cart");
}

#[test]
fn the_quick_errors_of_a_dependency_do_not_hide_that_its_caller_is_slow() {
    fn slow_front<'a>(fixture: &'a mut DiagnosisFixture, cart: &[Batch]) -> &'a mut DiagnosisFixture {
        fixture.requests("client", "front", &[slow(75, 900), timed_out(25)]).requests("front", "cart", cart)
    }
    check(&[
        (
            "quick",
            |f| slow_front(f, &[ok(75), failed(25)]),
            "error high-error-rate cart +front, warning high-latency front",
        ),
        (
            "slow",
            |f| slow_front(f, &[slow(75, 900), timed_out(25)]),
            "error high-error-rate cart +front, warning high-latency cart +front",
        ),
    ]);
}

#[test]
fn the_slow_calls_of_one_agent_replica_do_not_stand_for_all_recent_calls() {
    let replica = |batch| {
        let minute = healthy().sent("client", "cart", &[batch]).summary("east").requests.clone();
        [minute.clone(), minute.clone().into_recent(&minute).unwrap()]
    };
    for (other, edges) in [(ok(90), 0), (slow(90, 900), 1)] {
        let replicas = [replica(slow(10, 900)), replica(other)];
        assert_eq!(
            RequestSummary::sum_recent(&replicas.each_ref().map(<[_; 2]>::each_ref)).edges.len(),
            edges
        );
    }
}

#[test]
fn failed_connects_alone_do_not_make_a_link_the_cause_of_refused_connections() {
    let mut fixture = with_database();
    fixture.link("east", "west", |link| link.failures[ConnectStep::HandshakeRefused as usize] = 40).pass(100);
    fixture.fail_calls(("east", Some("west")), "shop/cart", CallFailureReason::PeerRefused, 40);
    assert_eq!(fixture.verdict(), "error calls-fail cart, warning link-degraded west");
}

#[test]
fn retransmissions_inside_a_cluster_do_not_hide_its_slow_database() {
    let mut fixture = DiagnosisFixture::after(|f| _ = f.db(&[], &[ok(30)]).move_database_calls_to_east());
    fixture.db(&[], &[slow(30, 900)]).move_database_calls_to_east();
    fixture.data_path("east").cluster_network =
        LinkStats { segments: 1_000, retransmissions: 80, ..Default::default() };
    assert!(fixture.has(Code::HighLatency), "{}", fixture.verdict());
}

#[test]
fn a_link_that_delays_other_callers_of_a_database_is_no_suspect_for_a_caller_with_quick_answers() {
    fn call_from_both(fixture: &mut DiagnosisFixture, east: Batch) -> &mut DiagnosisFixture {
        fixture.db(&[], &[east]).move_database_calls_to_east().db(&[], &[ok(30)])
    }
    let mut fixture = DiagnosisFixture::after(|f| _ = call_from_both(f, ok(30)));
    call_from_both(&mut fixture, slow(30, 900))
        .cart(&[failed(50)])
        .link("east", "west", |link| link.retransmissions = 80);
    assert!(fixture.only(Code::LinkDegraded).concerns(&shop("db")));
    let message = fixture.only(Code::HighErrorRate).message;
    assert!(!message.contains("shop/db"), "{message}");
}
