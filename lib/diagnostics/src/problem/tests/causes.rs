//! Tests that one cause yields one problem, whatever else it breaks.

use super::*;
use sealane_core::diagnostics::report::{ObjectReport, ReportText};
use sealane_core::diagnostics::summary::TrafficStats;
use sealane_core::state::LaneVerdict::{Down, Up};
use sealane_core::testing::lanes;

#[test]
fn withdrawn_cluster_hides_its_other_problems() {
    let mut bench = DiagnosisFixture::shop();
    for service in ["shop/till", "shop/web"] {
        bench
            .world
            .put("west", vec![put(service, http()), put_endpoints(service, vec![endpoint("west", 1)])]);
    }
    let mut gateway = proxy(ProxyRole::Gateway, "sealane-system/gateway-0");
    (gateway.disconnected_ms, gateway.not_after) = (Some(60_000), Millis(1));
    bench.summary("west").proxies.push(gateway);
    for witness in ["east", "north"] {
        bench.world.put(witness, vec![lanes(&[("west", Down)])]);
        bench.fail_calls((witness, None), "shop/till", CallFailureReason::NoHealthyUpstream, 9);
        bench.fail_calls((witness, Some("west")), "shop/web", CallFailureReason::UpstreamUnreachable, 9);
    }
    bench.world.lapse("west");
    assert_eq!(bench.codes(), [(Code::ClusterGone, cluster("west"))]);
}

#[test]
fn cluster_with_blocked_egress_is_blamed_not_its_targets() {
    let mut bench = DiagnosisFixture::shop();
    bench.world.put("east", vec![lanes(&[("west", Down), ("north", Down)])]);
    bench.world.put("west", vec![lanes(&[("north", Up)])]);
    bench.world.put("north", vec![lanes(&[("west", Up)])]);
    assert_eq!(bench.codes(), [(Code::GatewayUnreachable, cluster("east"))]);
}

#[test]
fn mutual_partition_is_one_problem() {
    let mut bench = DiagnosisFixture::shop();
    bench.world.put("east", vec![lanes(&[("west", Down)])]);
    bench.world.put("west", vec![lanes(&[("east", Down)])]);
    let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
    assert_eq!(found.message, "east and west cannot reach each other's gateways");
}

#[test]
fn one_of_two_gateways_down_is_not_unreachable() {
    let mut bench = DiagnosisFixture::shop();
    let mut lost = proxy(ProxyRole::Gateway, "sealane-system/gateway-1");
    lost.disconnected_ms = Some(60_000);
    let proxies = vec![lost, proxy(ProxyRole::Gateway, "sealane-system/gateway-0")];
    bench.summary("west").proxies = proxies;
    let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
    assert_eq!(found.code, Code::GatewayDown);
    assert_eq!(found.message, "1 of 2 gateways of west is down: sealane-system/gateway-1");
}

#[test]
fn silent_sidecar_is_reported_before_replacement_grace_period() {
    let mut bench = DiagnosisFixture::shop();
    let left = ProxySummary { disconnected_ms: Some(10_000), ..proxy(ProxyRole::Sidecar, "shop/cart-0") };
    let silent = ProxySummary {
        pod: "shop/cart-1".to_owned(),
        error: "it stopped answering".to_owned(),
        ..left.clone()
    };
    bench.summary("west").proxies = vec![left, silent];
    let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
    assert_eq!(found.code, Code::ProxyOutdated);
    assert_eq!(
        found.message,
        "the sidecar of shop/cart-1 in west is not connected to its agent: it stopped answering"
    );
}

#[test]
fn isolated_server_with_clock_skew_reports_only_its_clock() {
    let mut bench = DiagnosisFixture::shop();
    bench.has_leader = false;
    bench.stop(2, 9_000);
    bench.stop(3, 9_000);
    bench.health(1).clock_ms = Some(86_400_000);
    assert_eq!(bench.codes(), [(Code::ServerClockWrong, AffectedObject::Server(ServerId(1)))]);
}

#[test]
fn full_disks_are_reported_instead_of_lost_majority() {
    let mut bench = DiagnosisFixture::shop();
    bench.has_leader = false;
    for server in [1, 2] {
        bench.health(server).disk_full = Some("No space left on device".to_owned());
    }
    let found = bench.problems();
    assert!(found.iter().all(|problem| problem.severity == ProblemSeverity::Error), "{found:?}");
    let full = |server| (Code::ServerDiskFull, AffectedObject::Server(ServerId(server)));
    assert_eq!(bench.codes(), [full(1), full(2)]);
}

#[test]
fn low_disk_depends_on_ratio_and_free_bytes() {
    let mut bench = DiagnosisFixture::shop();
    let mut is_low = |free: u64, size: u64| {
        let health = bench.health(1);
        (health.disk_free, health.disk_size) = (free << 30, size << 30);
        bench.codes() == [(Code::ServerDiskLow, AffectedObject::Server(ServerId(1)))]
    };
    assert_eq!(
        [is_low(9, 1_000), is_low(10, 1_000), is_low(9, 80), is_low(1, 20)],
        [true, false, false, true]
    );
}

#[test]
fn unavailable_web_ui_is_reported_with_reason() {
    let mut bench = DiagnosisFixture::shop();
    bench.health(2).ui_error = Some("--web-key: cannot read tls.key".to_owned());
    let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
    assert_eq!((found.code, found.severity), (Code::PagesUnavailable, ProblemSeverity::Warning));
    assert!(found.message.ends_with("who sign in: --web-key: cannot read tls.key"), "{}", found.message);
}

#[test]
fn single_server_clock_is_blamed_when_all_agents_agree() {
    let mut bench = DiagnosisFixture::shop();
    bench.servers.retain(|id, _| *id == ServerId(1));
    for agent in ["east", "west", "north"] {
        bench.observation(agent).clock_ms = Some(3_600_000);
    }
    let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
    assert_eq!(
        found.message,
        "the clock of server 1 (10.0.0.1:7443) is 60 minutes behind those of most agents"
    );
}

#[test]
fn a_mistake_in_a_manifest_is_why_its_service_has_no_endpoint() {
    let mut bench = DiagnosisFixture::shop();
    bench.world.put("west", vec![put("shop/till", http())]);
    let why = "endpoints[0].addresses: has none (shop.yaml: it is not used)".to_owned();
    let subject = "EndpointSlice shop/till".to_owned();
    bench.summary("west").invalid_objects.push(ObjectReport::from_text(ReportText {
        is_superseded: false,
        subject,
        why,
    }));
    bench.fail_calls(("east", None), "shop/till", CallFailureReason::NoHealthyUpstream, 2);
    let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
    assert_eq!((found.code, found.severity), (Code::ManifestInvalid, ProblemSeverity::Error));
    assert!(found.affects.contains("shop/till: no cluster serves it"), "{}", found.affects);
}

#[test]
fn failing_key_fetches_are_one_problem_and_not_an_outdated_view() {
    let mut bench = DiagnosisFixture::shop();
    bench.observation("west").error =
        "token keys: AccessPolicy shop/a: why\ntoken keys: AccessPolicy shop/b: why".to_owned();
    assert_eq!(bench.codes(), [(Code::AccessCheckUnavailable, cluster("west"))]);
    assert!(bench.problems()[0].message.contains("cannot fetch token keys for AccessPolicy shop/a"));
}

#[test]
fn per_service_agent_errors_are_reported_with_cause() {
    let mut bench = DiagnosisFixture::shop();
    let lines = [
        format!("shop/cart: {EXPORT_REFUSED_PREFIX}the namespace is not granted"),
        format!("shop/web: {IMPORT_NOT_READY_PREFIX}a Service of that name is in the way"),
        format!("{MANIFEST_ERROR_PREFIX}a.yaml: is cut off"),
        "and 7 more".to_owned(),
    ];
    bench.observation("west").error = lines.join("\n");
    // The manifest error in the agent's error text is ignored, because an agent that sends a health summary reports such
    // errors there.
    let described = [
        (Code::ExportRefused, service("shop/cart", Some("west"))),
        (Code::ViewOutdated, service("shop/web", Some("west"))),
    ];
    assert_eq!(bench.codes(), described);
    // An agent of the previous version sends no summary.
    bench.observation("west").summary = None;
    assert_eq!(bench.codes()[2..], [(Code::ManifestInvalid, cluster("west"))]);
}

#[test]
fn certificates_are_named_once_they_should_have_been_renewed() {
    let mut bench = DiagnosisFixture::shop();
    bench.certificates.valid_ms = 4 * 3_600_000;
    bench.health(2).certificate = NOW.plus(2 * 3_600_000);
    assert!(bench.codes().is_empty());
    bench.health(2).certificate = NOW.plus(3_000_000);
    let west = bench.world.id("west");
    let root = ClusterRootExpiry { not_before: Millis(0), not_after: NOW.plus(1_000), renewal_time: None };
    bench.certificates.clusters.insert(west, root);
    let described = [
        (Code::CertificateExpiring, AffectedObject::Server(ServerId(2))),
        (Code::CertificateExpiring, cluster("west")),
    ];
    assert_eq!(bench.codes(), described);
}

#[test]
fn root_with_a_third_left_is_named_only_if_a_foreign_mesh_prevents_its_renewal() {
    use sealane_core::diagnostics::foreign::{ForeignHealth, ForeignKind, ForeignReport};
    for (renewal_time, has_mesh, is_named) in [
        (Some(NOW), true, true),
        (Some(NOW), false, false),
        (Some(NOW.plus(1)), true, false),
        (None, true, false),
    ] {
        let mut bench = DiagnosisFixture::shop();
        let west = bench.world.id("west");
        let root = ClusterRootExpiry { not_before: Millis(0), not_after: NOW.plus(NOW.0 / 2), renewal_time };
        bench.certificates.clusters.insert(west, root);
        bench.summary(if has_mesh { "west" } else { "east" }).foreign.push(ForeignReport {
            kind: ForeignKind::Mesh,
            object: key("sealane-system/legacy"),
            mesh: Some(name("legacy")),
            health: ForeignHealth::Ready,
            message: String::new(),
        });
        let expected = is_named.then(|| (Code::CertificateExpiring, cluster("west")));
        assert_eq!(bench.codes(), expected.as_slice(), "{renewal_time:?}, {has_mesh}");
    }
}

#[test]
fn called_side_reason_replaces_callers_generic_one() {
    let mut bench = DiagnosisFixture::shop();
    let mut away = failure(
        "shop/cart",
        (ConnectionSide::Called, Some("east")),
        CallFailureReason::UpstreamUnreachable,
        5,
    );
    away.message = "the application's pod is not reached at 10.0.0.1:8080: no route to host".to_owned();
    bench.summary("west").failures.push(away);
    bench.fail_calls(("east", Some("west")), "shop/cart", CallFailureReason::PeerRefused, 5);
    bench.summary("east").failures[0].message = "the handshake failed: InternalError".to_owned();
    let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
    assert_eq!(found.affects, "5 connections from east failed in the last minute");
    assert!(found.message.ends_with("not reached at 10.0.0.1:8080: no route to host"), "{}", found.message);
}

#[test]
fn a_gateway_that_is_reached_again_is_no_problem_any_more() {
    let mut bench = DiagnosisFixture::shop();
    bench.fail_calls(("east", Some("west")), "shop/cart", CallFailureReason::UpstreamUnreachable, 9);
    let place = |bench: &mut DiagnosisFixture, last_ms| {
        let failure = bench.summary("east").failures.first_mut().unwrap();
        (failure.address, failure.last_ms) = ("192.0.2.1:15443".to_owned(), last_ms);
    };
    place(&mut bench, 1_000);
    assert_eq!(bench.codes(), [(Code::GatewayUnreachable, cluster("west"))]);
    place(&mut bench, 30_000);
    assert!(bench.codes().is_empty());
}

#[test]
fn a_gateway_is_not_blamed_while_its_lane_is_up() {
    let mut bench = DiagnosisFixture::shop();
    bench.fail_calls(("east", Some("west")), "shop/cart", CallFailureReason::UpstreamUnreachable, 9);
    bench.summary("east").failures[0].address = "192.0.2.1:15443".to_owned();
    bench.world.at = NOW.0 - 1_000;
    bench.world.put("east", vec![lanes(&[("west", Up)])]);
    assert_eq!(bench.codes(), [(Code::CallsFail, service("shop/cart", Some("west")))]);
    bench.summary("east").failures[0].last_ms = 0;
    bench.observation("east").summary.as_mut().unwrap().1 = 0;
    assert_eq!(bench.codes(), [(Code::CallsFail, service("shop/cart", Some("west")))]);
}

#[test]
fn gateway_rejected_by_sidecar_adds_no_second_problem() {
    let codes = |reason| {
        let mut bench = DiagnosisFixture::shop();
        let mut own = failure("shop/cart", (ConnectionSide::Called, None), reason, 9);
        own.address = "10.0.0.1:8080".to_owned();
        bench.summary("west").failures = vec![
            own,
            failure("shop/cart", (ConnectionSide::Called, None), CallFailureReason::PeerRefused, 9),
        ];
        bench.fail_calls(("east", Some("west")), "shop/cart", CallFailureReason::PeerRefused, 9);
        if reason == CallFailureReason::Certificate {
            let ended = ProxySummary { not_after: Millis(1), ..proxy(ProxyRole::Sidecar, "shop/cart-1") };
            bench.summary("west").proxies.push(ended);
        }
        bench.problems().iter().map(|found| found.code).collect::<Vec<_>>()
    };
    assert_eq!(codes(CallFailureReason::ApplicationRefused), [Code::ApplicationRefuses]);
    assert_eq!(codes(CallFailureReason::Certificate), [Code::ProxyCertificateExpired]);
}

#[test]
fn unexplained_failures_quote_the_proxies() {
    let mut bench = DiagnosisFixture::shop();
    let mut limit =
        failure("shop/cart", (ConnectionSide::Calling, Some("west")), CallFailureReason::OwnLimit, 5);
    limit.message = "no local port is left".to_owned();
    bench.summary("east").failures.push(limit);
    let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
    assert_eq!(found.code, Code::CallsFail);
    assert_eq!(found.message, "connections to shop/cart in west failed: no local port is left");
}

#[test]
fn rare_failures_are_ignored() {
    let mut bench = DiagnosisFixture::shop();
    bench.fail_calls(("east", Some("west")), "shop/cart", CallFailureReason::Broken, 5);
    let made = |connections| {
        let none = TrafficStats::empty(Some(key("shop/cart")), ConnectionSide::Calling, Some(name("west")));
        vec![TrafficStats { connections, ..none }]
    };
    bench.summary("east").traffic = made(501);
    assert!(bench.codes().is_empty());
    bench.summary("east").traffic = made(500);
    assert_eq!(bench.codes(), [(Code::CallsFail, service("shop/cart", Some("west")))]);
}

#[test]
fn the_worst_comes_first_and_then_the_oldest() {
    let mut bench = DiagnosisFixture::shop();
    bench.stop(2, 5_000);
    bench.observation("west").clock_ms = Some(60_000);
    bench.world.token(sealane_core::testing::scope("south"));
    bench.fail_calls(("east", Some("west")), "shop/cart", CallFailureReason::OwnLimit, 5);
    let codes: Vec<Code> = bench.problems().iter().map(|problem| problem.code).collect();
    let expected = [Code::CallsFail, Code::ServerUnreachable, Code::AgentClockWrong, Code::JoinTokenExpired];
    assert_eq!(codes, expected);
}

#[test]
fn a_lost_majority_comes_before_older_errors() {
    let mut bench = DiagnosisFixture::shop();
    bench.fail_calls(("east", Some("west")), "shop/cart", CallFailureReason::OwnLimit, 5);
    bench.has_leader = false;
    let codes: Vec<Code> = bench.problems().iter().map(|problem| problem.code).collect();
    assert_eq!(codes, [Code::NoMajority, Code::CallsFail]);
}

#[test]
fn gateway_unreachable_since_ignores_earlier_failures() {
    let mut bench = DiagnosisFixture::shop();
    bench.fail_calls(("east", None), "shop/cart", CallFailureReason::NoHealthyUpstream, 5);
    bench.fail_calls(("east", Some("west")), "shop/cart", CallFailureReason::UpstreamUnreachable, 2);
    let missed = &mut bench.summary("east").failures[1];
    (missed.address, missed.first_ms) = ("192.0.2.1:15443".to_owned(), 3_000);
    let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
    assert_eq!((found.code, found.since), (Code::GatewayUnreachable, Some(Millis(NOW.0 - 5_000))));
}

#[test]
fn single_clusters_gateway_report_is_marked_unconfirmed() {
    let mut bench = DiagnosisFixture::shop();
    let advice = |bench: &DiagnosisFixture| {
        let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
        assert!(found.message.contains(" not reach the gateways of west at 192.0.2.1:15443"), "{found:?}");
        found.next_step.clone()
    };
    bench.world.put("east", vec![lanes(&[("west", Down)])]);
    let alone = advice(&bench);
    assert!(
        alone.starts_with("check that a gateway of west runs")
            && alone.ends_with("no other cluster has tried"),
        "{alone}"
    );
    bench.world.put("north", vec![lanes(&[("west", Down)])]);
    let both = advice(&bench);
    assert!(both.starts_with("check that the gateways of west run at this address"), "{both}");
}

#[test]
fn capture_gap_is_not_described_as_outdated_endpoints() {
    let mut bench = DiagnosisFixture::shop();
    use sealane_core::diagnostics::summary::{ProxyFault, ProxyFaultKind};
    let error = "the network rewrites Service addresses".to_owned();
    let fault =
        Some(ProxyFault { kind: ProxyFaultKind::Bypassed, message: error.clone(), address: String::new() });
    bench.summary("west").proxies =
        vec![ProxySummary { error, fault, ..proxy(ProxyRole::Sidecar, "shop/cart-0") }];
    let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
    assert_eq!(found.code, Code::SidecarBypassed);
    assert!(found.message.ends_with("bypass the proxy: the network rewrites Service addresses"));
    bench.summary("west").proxies[0].fault = None;
    assert_eq!(bench.problems()[0].affects, "its pod, as the error says", "an older agent");
}
