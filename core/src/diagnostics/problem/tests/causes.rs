//! Tests that one cause yields one problem, whatever else it breaks.

use super::*;
use crate::diagnostics::summary::{Traffic, Unread};
use crate::state::LaneVerdict::{Down, Up};
use crate::testing::lanes;

#[test]
fn nothing_of_a_cluster_that_is_gone_is_listed_beside_it() {
    let mut bench = Bench::shop();
    for service in ["shop/till", "shop/web"] {
        bench
            .world
            .put("west", vec![put(service, http()), put_endpoints(service, vec![endpoint("west", 1)])]);
    }
    let mut gateway = proxy(ProxyRole::Gateway, "sealane-system/gateway-0");
    (gateway.lost_ms, gateway.not_after) = (Some(60_000), Millis(1));
    bench.summary("west").proxies.push(gateway);
    for witness in ["east", "north"] {
        bench.world.put(witness, vec![lanes(&[("west", Down)])]);
        bench.miss((witness, None), "shop/till", Reason::NowhereToGo, 9);
        bench.miss((witness, Some("west")), "shop/web", Reason::PlaceUnreachable, 9);
    }
    bench.world.lapse("west");
    assert_eq!(bench.codes(), [(Code::ClusterGone, cluster("west"))]);
}

#[test]
fn a_cluster_that_gets_nowhere_is_at_fault_and_not_all_others() {
    let mut bench = Bench::shop();
    bench.world.put("east", vec![lanes(&[("west", Down), ("north", Down)])]);
    bench.world.put("west", vec![lanes(&[("north", Up)])]);
    bench.world.put("north", vec![lanes(&[("west", Up)])]);
    assert_eq!(bench.codes(), [(Code::GatewayUnreachable, cluster("east"))]);
}

#[test]
fn two_clusters_that_miss_each_other_are_one_problem() {
    let mut bench = Bench::shop();
    bench.world.put("east", vec![lanes(&[("west", Down)])]);
    bench.world.put("west", vec![lanes(&[("east", Down)])]);
    let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
    assert_eq!(found.message, "east and west cannot reach each other's gateways");
}

#[test]
fn one_gateway_of_two_is_no_unreachable_cluster() {
    let mut bench = Bench::shop();
    let mut lost = proxy(ProxyRole::Gateway, "sealane-system/gateway-1");
    lost.lost_ms = Some(60_000);
    let proxies = vec![lost, proxy(ProxyRole::Gateway, "sealane-system/gateway-0")];
    bench.summary("west").proxies = proxies;
    let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
    assert_eq!(found.code, Code::GatewayDown);
    assert_eq!(found.message, "1 of 2 gateways of west is down: sealane-system/gateway-1");
}

#[test]
fn a_sidecar_that_fell_silent_is_named_sooner_than_one_that_may_be_replaced() {
    let mut bench = Bench::shop();
    let left = Proxy { lost_ms: Some(10_000), ..proxy(ProxyRole::Sidecar, "shop/cart-0") };
    let silent =
        Proxy { pod: "shop/cart-1".to_owned(), error: "it stopped answering".to_owned(), ..left.clone() };
    bench.summary("west").proxies = vec![left, silent];
    let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
    assert_eq!(found.code, Code::ProxyOutdated);
    assert_eq!(
        found.message,
        "the sidecar of shop/cart-1 in west is not connected to its agent: it stopped answering"
    );
}

#[test]
fn a_server_that_hears_nobody_because_of_its_clock_names_its_clock_alone() {
    let mut bench = Bench::shop();
    bench.has_leader = false;
    bench.stop(2, 9_000);
    bench.stop(3, 9_000);
    bench.health(1).clock_ms = Some(86_400_000);
    assert_eq!(bench.codes(), [(Code::ServerClockWrong, Subject::Server(ServerId(1)))]);
}

#[test]
fn full_disks_that_cost_the_majority_are_named_instead_of_it() {
    let mut bench = Bench::shop();
    bench.has_leader = false;
    for server in [1, 2] {
        bench.health(server).disk_full = Some("No space left on device".to_owned());
    }
    let found = bench.problems();
    assert!(found.iter().all(|problem| problem.severity == Severity::Error), "{found:?}");
    let full = |server| (Code::ServerDiskFull, Subject::Server(ServerId(server)));
    assert_eq!(bench.codes(), [full(1), full(2)]);
}

#[test]
fn a_disk_is_low_by_its_share_and_by_what_is_left() {
    let mut bench = Bench::shop();
    let mut is_low = |free: u64, size: u64| {
        let health = bench.health(1);
        (health.disk_free, health.disk_size) = (free << 30, size << 30);
        bench.codes() == [(Code::ServerDiskLow, Subject::Server(ServerId(1)))]
    };
    assert_eq!(
        [is_low(9, 1_000), is_low(10, 1_000), is_low(9, 80), is_low(1, 20)],
        [true, false, false, true]
    );
}

#[test]
fn a_server_without_its_pages_is_named_with_the_reason() {
    let mut bench = Bench::shop();
    bench.health(2).pages_closed = Some("--web-key: cannot read tls.key".to_owned());
    let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
    assert_eq!((found.code, found.severity), (Code::PagesUnavailable, Severity::Warning));
    assert!(found.message.ends_with("who sign in: --web-key: cannot read tls.key"), "{}", found.message);
}

#[test]
fn a_single_server_is_wrong_where_all_agents_agree_on_another_time() {
    let mut bench = Bench::shop();
    bench.servers.retain(|id, _| *id == ServerId(1));
    for agent in ["east", "west", "north"] {
        bench.seen(agent).clock_ms = Some(3_600_000);
    }
    let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
    assert_eq!(
        found.message,
        "the clock of server 1 (10.0.0.1:7443) is 60 minutes behind those of most agents"
    );
}

#[test]
fn a_mistake_in_a_manifest_is_why_its_service_has_no_endpoint() {
    let mut bench = Bench::shop();
    bench.world.put("west", vec![put("shop/till", http())]);
    let why = "endpoints[0].addresses: has none (shop.yaml: it is not used)".to_owned();
    let subject = "EndpointSlice shop/till".to_owned();
    bench.summary("west").unread.push(Unread { subject, why });
    bench.miss(("east", None), "shop/till", Reason::NowhereToGo, 2);
    let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
    assert_eq!((found.code, found.severity), (Code::ManifestInvalid, Severity::Error));
    assert!(found.affects.contains("shop/till: no cluster serves it"), "{}", found.affects);
}

#[test]
fn what_an_agent_tells_of_single_services_is_told_with_its_cause() {
    let mut bench = Bench::shop();
    let lines = [
        format!("shop/cart: {REFUSED}the namespace is not granted"),
        format!("shop/web: {NOT_READY}a Service of that name is in the way"),
        format!("{UNREAD}a.yaml: is cut off"),
        "and 7 more".to_owned(),
    ];
    bench.seen("west").error = lines.join("\n");
    // Manifest errors come from the summary.
    let told = [
        (Code::ExportRefused, service("shop/cart", Some("west"))),
        (Code::ViewOutdated, service("shop/web", Some("west"))),
    ];
    assert_eq!(bench.codes(), told);
    // An agent of the previous version sends no summary.
    bench.seen("west").summary = None;
    assert_eq!(bench.codes()[2..], [(Code::ManifestInvalid, cluster("west"))]);
}

#[test]
fn certificates_are_named_once_they_should_have_been_renewed() {
    let mut bench = Bench::shop();
    bench.certificates.valid_ms = 4 * 3_600_000;
    bench.health(2).certificate = NOW.plus(2 * 3_600_000);
    assert!(bench.codes().is_empty());
    bench.health(2).certificate = NOW.plus(3_000_000);
    let west = bench.world.id("west");
    bench.certificates.clusters.insert(west, NOW.plus(1_000));
    let told = [
        (Code::CertificateExpiring, Subject::Server(ServerId(2))),
        (Code::CertificateExpiring, cluster("west")),
    ];
    assert_eq!(bench.codes(), told);
}

#[test]
fn what_callers_see_is_told_by_the_called_side_alone() {
    let mut bench = Bench::shop();
    let mut away = failure("shop/cart", (Side::Called, Some("east")), Reason::PlaceUnreachable, 5);
    away.said = "the application's pod is not reached at 10.0.0.1:8080: no route to host".to_owned();
    bench.summary("west").failures.push(away);
    bench.miss(("east", Some("west")), "shop/cart", Reason::FarEnd, 5);
    bench.summary("east").failures[0].said = "the handshake failed: InternalError".to_owned();
    let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
    assert_eq!(found.affects, "5 calls from east failed in the last minute");
    assert!(found.message.ends_with("not reached at 10.0.0.1:8080: no route to host"), "{}", found.message);
}

#[test]
fn a_gateway_that_is_reached_again_is_no_problem_any_more() {
    let mut bench = Bench::shop();
    bench.miss(("east", Some("west")), "shop/cart", Reason::PlaceUnreachable, 9);
    let place = |bench: &mut Bench, last_ms| {
        let failure = bench.summary("east").failures.first_mut().unwrap();
        (failure.place, failure.last_ms) = ("192.0.2.1:15443".to_owned(), last_ms);
    };
    place(&mut bench, 1_000);
    assert_eq!(bench.codes(), [(Code::GatewayUnreachable, cluster("west"))]);
    place(&mut bench, 30_000);
    assert!(bench.codes().is_empty());
}

#[test]
fn a_gateway_is_not_blamed_for_calls_that_failed_before_its_lane_came_up() {
    let mut bench = Bench::shop();
    bench.miss(("east", Some("west")), "shop/cart", Reason::PlaceUnreachable, 9);
    bench.summary("east").failures[0].place = "192.0.2.1:15443".to_owned();
    bench.world.at = NOW.0 - 1_000;
    bench.world.put("east", vec![lanes(&[("west", Up)])]);
    assert_eq!(bench.codes(), [(Code::CallsFail, service("shop/cart", Some("west")))]);
    bench.summary("east").failures[0].last_ms = 0;
    bench.seen("east").summary.as_mut().unwrap().1 = 0;
    assert_eq!(bench.codes(), [(Code::GatewayUnreachable, cluster("west"))]);
}

#[test]
fn a_gateway_that_a_sidecar_turns_away_adds_no_problem_to_the_cause() {
    let codes = |reason| {
        let mut bench = Bench::shop();
        let mut own = failure("shop/cart", (Side::Called, None), reason, 9);
        own.place = "10.0.0.1:8080".to_owned();
        bench.summary("west").failures =
            vec![own, failure("shop/cart", (Side::Called, None), Reason::FarEnd, 9)];
        bench.miss(("east", Some("west")), "shop/cart", Reason::FarEnd, 9);
        if reason == Reason::Certificate {
            let ended = Proxy { not_after: Millis(1), ..proxy(ProxyRole::Sidecar, "shop/cart-1") };
            bench.summary("west").proxies.push(ended);
        }
        bench.problems().iter().map(|found| found.code).collect::<Vec<_>>()
    };
    assert_eq!(codes(Reason::ApplicationRefused), [Code::ApplicationRefuses]);
    assert_eq!(codes(Reason::Certificate), [Code::ProxyCertificateExpired]);
}

#[test]
fn calls_that_nothing_explains_are_told_by_the_words_of_the_proxies() {
    let mut bench = Bench::shop();
    let mut limit = failure("shop/cart", (Side::Calling, Some("west")), Reason::OwnLimit, 5);
    limit.said = "no local port is left".to_owned();
    bench.summary("east").failures.push(limit);
    let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
    assert_eq!(found.code, Code::CallsFail);
    assert_eq!(found.message, "calls to shop/cart in west failed: no local port is left");
}

#[test]
fn one_call_of_hundreds_may_fail() {
    let mut bench = Bench::shop();
    bench.miss(("east", Some("west")), "shop/cart", Reason::Broken, 5);
    let made = |connections| {
        let none = Traffic::none(Some(key("shop/cart")), Side::Calling, Some(name("west")));
        vec![Traffic { connections, ..none }]
    };
    bench.summary("east").traffic = made(501);
    assert!(bench.codes().is_empty());
    bench.summary("east").traffic = made(500);
    assert_eq!(bench.codes(), [(Code::CallsFail, service("shop/cart", Some("west")))]);
}

#[test]
fn the_worst_comes_first_and_then_the_oldest() {
    let mut bench = Bench::shop();
    bench.stop(2, 5_000);
    bench.seen("west").clock_ms = Some(60_000);
    bench.world.token(crate::testing::scope("south"));
    bench.miss(("east", Some("west")), "shop/cart", Reason::OwnLimit, 5);
    let codes: Vec<Code> = bench.problems().iter().map(|problem| problem.code).collect();
    let expected = [Code::CallsFail, Code::ServerUnreachable, Code::AgentClockWrong, Code::JoinTokenExpired];
    assert_eq!(codes, expected);
}

#[test]
fn a_lost_majority_comes_before_older_errors() {
    let mut bench = Bench::shop();
    bench.miss(("east", Some("west")), "shop/cart", Reason::OwnLimit, 5);
    bench.has_leader = false;
    let codes: Vec<Code> = bench.problems().iter().map(|problem| problem.code).collect();
    assert_eq!(codes, [Code::NoMajority, Code::CallsFail]);
}

#[test]
fn a_gateway_is_unreachable_since_it_was_missed_whatever_failed_before() {
    let mut bench = Bench::shop();
    bench.miss(("east", None), "shop/cart", Reason::NowhereToGo, 5);
    bench.miss(("east", Some("west")), "shop/cart", Reason::PlaceUnreachable, 2);
    let missed = &mut bench.summary("east").failures[1];
    (missed.place, missed.first_ms) = ("192.0.2.1:15443".to_owned(), 3_000);
    let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
    assert_eq!((found.code, found.since), (Code::GatewayUnreachable, Some(Millis(NOW.0 - 5_000))));
}

#[test]
fn what_one_cluster_alone_says_of_a_gateway_is_told_as_its_word() {
    let mut bench = Bench::shop();
    let advice = |bench: &Bench| {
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
