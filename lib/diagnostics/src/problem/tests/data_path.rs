//! Failovers, TCP services, the latency of each caller, links, and refused peers.

use super::traffic::*;
use super::*;
use sealane_core::diagnostics::data_path::*;
use sealane_core::diagnostics::requests::FailureOnset;

impl DiagnosisFixture {
    pub(super) fn data_path(&mut self, cluster: &str) -> &mut DataPathReport {
        self.summary(cluster).data_path.get_or_insert_default()
    }

    /// The TCP calls of `cart` to `db`: those of the last seconds, and the earlier ones of the minute.
    pub(super) fn db(&mut self, earlier: &[Batch], recent: &[Batch]) -> &mut Self {
        let edge =
            ConnectionEdge { ends: edge(ConnectionSide::Calling, "cart", "db"), protocol: EdgeProtocol::Tcp };
        let of = |batches: &[Batch]| ConnectionCounts { exchanges: counts(batches), ..Default::default() };
        self.data_path("west").edges.insert(edge.clone(), of(&[earlier, recent].concat()));
        self.data_path("west").recent_edges.insert(edge, of(recent));
        self
    }

    fn waiting(&mut self, connections: u64) -> &mut Self {
        self.data_path("west").edges.values_mut().for_each(|counts| counts.waiting = connections);
        self
    }

    pub(super) fn displace(&mut self, service: &str, reason: DisplacementReason, moved: u64) -> &mut Self {
        self.data_path("east").displacements.push(Displacement {
            service: shop(service),
            from: name("west"),
            reason,
            to: [(name("north"), moved)].into(),
            stayed: 100 - moved,
            callers: ["shop/client".to_owned()].into(),
            age_ms: 30_000,
            was_used: false,
        });
        self
    }

    pub(super) fn link(&mut self, from: &str, to: &str, change: impl Fn(&mut LinkStats)) -> &mut Self {
        let mut link = LinkStats {
            connects: 60,
            segments: 1_000,
            rtt_sum_us: 20_000,
            rtt_samples: 1,
            probe_sum_us: 45_000,
            probes: 1,
            ..Default::default()
        };
        change(&mut link);
        self.data_path(from).links.insert(name(to), link);
        self
    }
}

/// A federation in which `cart`, its calls to `db` and the link from `east` to `west` have been healthy.
pub(super) fn with_database() -> DiagnosisFixture {
    DiagnosisFixture::after(|f| {
        f.cart(&[ok(100)]).db(&[ok(70)], &[ok(30)]).link("east", "west", |_| {});
    })
}

fn check_after_usual(scenarios: &[Scenario]) {
    check_from(with_database, scenarios);
}

#[test]
fn a_tcp_service_is_the_cause_only_while_its_calls_suffer() {
    check_after_usual(&[
        ("closes", |f| f.cart(&[failed(50)]).db(&[ok(50)], &[failed(50)]), "error high-error-rate db +cart"),
        (
            "slow",
            |f| f.cart(&[slow(50, 9_000)]).db(&[ok(90)], &[slow(9, 2_000)]),
            "warning high-latency db +cart",
        ),
        ("too slow", |f| f.cart(&[timed_out(50)]).db(&[], &[slow(9, 2_000)]), "error high-latency db +cart"),
        (
            "hangs",
            |f| f.cart(&[timed_out(50)]).db(&[ok(50)], &[]).waiting(4),
            "error application-hangs db +cart",
        ),
        ("blocking read", |f| f.cart(&[ok(50)]).db(&[], &[slow(9, 2_000)]), "notice high-latency db"),
        (
            "fails at once",
            |f| f.cart(&[failed(50)]).db(&[ok(50)], &[]).waiting(4),
            "error high-error-rate cart",
        ),
        ("one waits", |f| f.cart(&[failed(50)]).db(&[], &[ok(50)]).waiting(1), "error high-error-rate cart"),
        (
            "few fail",
            |f| f.cart(&[failed(100)]).db(&[], &[ok(90), failed(5)]),
            "error high-error-rate cart, warning high-error-rate db",
        ),
        (
            "drops queries",
            |f| f.cart(&[ok(80), failed(20)]).db(&[ok(80)], &[ok(80), cancelled(20, 200)]),
            "error high-error-rate db +cart",
        ),
        (
            "slow replica",
            |f| f.cart(&[ok(70), slow(30, 2_000)]).db(&[], &[ok(70), slow(30, 2_000)]),
            "notice high-latency db +cart",
        ),
        ("new goodbye", |f| f.cart(&[ok(80)]).db(&[], &[ok(80), cancelled(20, 200)]), ""),
        (
            "repaired",
            |f| f.cart(&[failed(50)]).db(&[failed(50)], &[ok(30)]),
            "error high-error-rate cart, notice high-error-rate db",
        ),
    ]);
    check(&[("never answers", |f| f.db(&[], &[failed(50)]), "")]);
}

#[test]
fn a_database_that_refused_connections_does_not_hide_the_next_failure() {
    let verdict = |last_ms, recent: &[Batch]| {
        let mut fixture = healthy();
        fixture
            .world
            .put("west", vec![put("shop/db", http()), put_endpoints("shop/db", vec![endpoint("west", 2)])]);
        let refused = failure(
            "shop/db",
            (ConnectionSide::Called, Some("west")),
            CallFailureReason::ApplicationRefused,
            50,
        );
        fixture.summary("west").failures.push(CallFailure { last_ms, ..refused });
        let report = fixture.cart(&[failed(50)]).db(&[], recent).data_path("west");
        report.edges.values_mut().for_each(|counts| counts.connect_failures = 50);
        report
            .recent_edges
            .values_mut()
            .for_each(|counts| counts.connect_failures = u64::from(recent.is_empty()) * 20);
        fixture.verdict()
    };
    assert_eq!(verdict(1_000, &[]), "error application-refuses db +cart");
    assert_eq!(verdict(30_000, &[ok(30)]), "error high-error-rate cart, notice application-refuses db");
}

#[test]
fn latency_is_compared_for_each_caller() {
    fn with_batch_job(fixture: &mut DiagnosisFixture) -> &mut DiagnosisFixture {
        fixture.requests("batch", "cart", &[slow(500, 2_000)])
    }
    check(&[
        ("new batch job", |f| with_batch_job(f).cart(&[ok(100)]), ""),
        ("old batch job", |f| with_batch_job(f).cart(&[ok(100)]).pass(600), ""),
        ("both are slow", |f| with_batch_job(f).cart(&[slow(100, 2_000)]), "warning high-latency cart"),
    ]);
    let mut fixture = DiagnosisFixture::after(|f| {
        with_batch_job(f).cart(&[ok(100)]);
    });
    let problem = with_batch_job(&mut fixture).cart(&[slow(100, 900)]).only(Code::HighLatency);
    assert!(
        problem
            .message
            .starts_with("shop/cart in west is slow for shop/client in east: its p50 is 500 ms to"),
        "{problem:?}"
    );
}

#[test]
fn a_dead_cluster_fails_all_requests_and_its_callers_use_another() {
    let mut fixture = healthy();
    fixture.cart(&[ok(91), failed(9)]).displace("cart", DisplacementReason::Errors, 98);
    fixture.summary("west").requests.pods[0].onset =
        Some(FailureOnset { age_ms: 9_000, finished: 9, failures: 9 });
    let [cause, failover] = &fixture.problems()[..] else { panic!("{}", fixture.verdict()) };
    let expected = "shop/cart in west fails all requests with status 500: shop/cart-1 (9 of 9 since it began to fail); its callers in east use north";
    assert_eq!(cause.message, expected);
    assert_eq!(
        failover.message,
        "the calls of east to shop/cart have moved from west to north, because calls fail in west"
    );
    assert_eq!(
        failover.affects,
        "98% of the calls that west normally gets go to north; callers: shop/client"
    );
    assert_eq!(failover.since, Some(Millis(fixture.now.0 - 32_000)));
}

#[test]
fn a_failover_is_a_warning_but_a_drain_a_trial_and_an_idle_standby_are_none() {
    use DisplacementReason::*;
    check(&[
        ("no pods", |f| f.displace("cart", NoPods, 100), "warning failed-over cart"),
        ("returning", |f| f.displace("cart", SlowStart, 40), "notice failed-over cart"),
        (
            "link",
            |f| f.displace("cart", LinkDown, 100).displace("db", LinkDown, 100),
            "warning failed-over west +cart +db",
        ),
        ("drain", |f| f.displace("cart", Drain, 100), ""),
        ("trial", |f| f.displace("cart", Errors, 5), ""),
        ("standby", |f| f.displace("unexported", NoPods, 100), ""),
    ]);
}

#[test]
fn a_link_that_is_up_can_be_degraded() {
    fn lossy(link: &mut LinkStats) {
        link.retransmissions = 80;
    }
    fn failing(link: &mut LinkStats) {
        link.failures[ConnectStep::ConnectTimeout as usize] = 30;
    }
    check_after_usual(&[
        ("loss", |f| f.link("east", "west", lossy), "warning link-degraded west"),
        (
            "at the caller",
            |f| f.link("east", "west", lossy).link("east", "north", lossy),
            "warning link-degraded east",
        ),
        ("little loss", |f| f.link("east", "west", |link| link.retransmissions = 20), ""),
        ("always far", |f| f.link("east", "north", |link| link.rtt_sum_us = 300_000).pass(120), ""),
        (
            "longer route",
            |f| {
                f.sent("client", "cart", &[slow(20, 900)]).served("cart", 1, &[ok(20)]);
                f.link("east", "west", |link| link.rtt_sum_us = 300_000).pass(600)
            },
            "warning link-degraded west +cart",
        ),
        ("replaced gateway", |f| f.link("east", "west", failing).pass(70), ""),
        ("failing connects", |f| f.link("east", "west", failing).pass(100), "warning link-degraded west"),
        (
            "more and more fail",
            |f| f.link("east", "west", |link| link.failures[1] = 9).pass(25).link("east", "west", failing),
            "warning link-degraded west",
        ),
        (
            "another link",
            |f| {
                f.link("north", "west", lossy).sent("client", "cart", &[slow(20, 900)]).served(
                    "cart",
                    1,
                    &[ok(20)],
                )
            },
            "warning link-degraded west, warning high-latency cart",
        ),
        (
            "black hole",
            |f| {
                f.link("east", "west", |link| link.retransmissions = 400).sent(
                    "client",
                    "cart",
                    &[cancelled(50, 0)],
                );
                f.fail_calls(("east", Some("west")), "shop/cart", CallFailureReason::Broken, 40);
                f
            },
            "error link-degraded west +cart",
        ),
    ]);
}

#[test]
fn an_mtu_black_hole_is_not_called_a_firewall() {
    let mut fixture = healthy();
    fixture.world.put("east", vec![sealane_core::testing::lanes(&[("west", state::LaneVerdict::Down)])]);
    fixture.link("east", "west", |link| link.failures[ConnectStep::Unacknowledged as usize] = 9);
    let Problem { message, next_step, .. } = fixture.only(Code::GatewayUnreachable);
    assert!(message.contains("TCP connects") && message.ends_with("large packets may be lost"), "{message}");
    assert!(next_step.contains("MTU") && !next_step.contains("firewall"), "{next_step}");
}

#[test]
fn an_ingress_that_refuses_its_load_balancer_is_an_error_until_that_ends() {
    use PeerRefusalReason::{CertificateRejected, MissingProxyHeader};
    for (reason, count, last_ms, expected) in [
        (MissingProxyHeader, 50, 0, "error peer-refused west"),
        (MissingProxyHeader, 50, 30_000, "notice peer-refused west"),
        (MissingProxyHeader, 1, 0, ""),
        (CertificateRejected, 50, 0, "warning peer-refused west"),
        (CertificateRejected, 9, 0, ""),
    ] {
        let mut fixture = healthy();
        fixture.data_path("west").refusals.push(PeerRefusal {
            proxy: "edge/public-1".to_owned(),
            role: ProxyRole::Ingress,
            gateway: "edge/public".to_owned(),
            reason,
            peer: [10, 0, 0, 9].into(),
            count,
            first_ms: 40_000,
            last_ms,
        });
        assert_eq!(fixture.verdict(), expected);
    }
}
