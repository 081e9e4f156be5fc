//! Tests of server, cluster, gateway, certificate and clock problems.

use super::*;
use ProblemSeverity::{Error, Notice, Warning};
use sealane_core::state::LaneVerdict::{Down, Up};
use sealane_core::testing::{lanes, scope};

#[test]
fn dead_gateway_lists_services_without_failover() {
    let mut bench = DiagnosisFixture::shop();
    let since = bench.next();
    bench.world.put("east", vec![lanes(&[("west", Down)])]);
    let mut gateway = proxy(ProxyRole::Gateway, "sealane-system/gateway-0");
    gateway.disconnected_ms = Some(5_000);
    bench.summary("west").proxies.push(gateway);
    bench.fail_calls(("east", Some("west")), "shop/cart", CallFailureReason::UpstreamUnreachable, 2);
    let expected = problem(
        (Code::GatewayUnreachable, Error),
        cluster("west"),
        Some(since),
        [
            "2 connections from east failed in the last minute; no other cluster has shop/cart",
            "no gateway of west works: sealane-system/gateway-0",
            "start a gateway of west. If one is running, check its log and the port in its agent's --gateway",
        ],
    );
    assert_eq!(bench.problems(), [Problem { affected_services: [key("shop/cart")].into(), ..expected }]);
}

#[test]
fn dead_gateway_without_exports_affects_no_other_cluster() {
    let mut bench = DiagnosisFixture::shop();
    let mut gateway = proxy(ProxyRole::Gateway, "sealane-system/gateway-0");
    gateway.disconnected_ms = Some(60_000);
    bench.summary("north").proxies.push(gateway);
    let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
    assert_eq!((found.code, found.severity), (Code::GatewayUnreachable, Warning));
    assert_eq!(found.affects, "no callers in other clusters: it exports no service");
}

#[test]
fn blocked_gateway_is_distinguished_from_dead_one() {
    let mut bench = DiagnosisFixture::shop();
    bench.summary("west").proxies.push(proxy(ProxyRole::Gateway, "sealane-system/gateway-0"));
    let since = bench.next();
    bench.world.put("east", vec![lanes(&[("west", Down)])]);
    bench.world.put("north", vec![lanes(&[("west", Up)])]);
    let expected = problem(
        (Code::GatewayUnreachable, Error),
        cluster("west"),
        Some(since),
        [
            "no other cluster has shop/cart",
            "east does not reach the gateways of west at 192.0.2.1:15443, though north can",
            "look for a firewall or a missing route between east and west, unless a gateway of west has just stopped",
        ],
    );
    assert_eq!(bench.problems(), [expected]);
}

#[test]
fn an_unreachable_cluster_without_gateway_addresses_is_reported_as_such() {
    let mut bench = DiagnosisFixture::shop();
    let unpublished =
        ProxySummary { listen_port: 15443, ..proxy(ProxyRole::Gateway, "sealane-system/gateway-0") };
    bench.summary("north").proxies.push(unpublished);
    bench.world.put("east", vec![lanes(&[("north", Down)])]);
    let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
    assert_eq!(found.message, "east does not reach north, which publishes no gateway address");
    assert!(found.next_step.starts_with("start a gateway of north."), "{}", found.next_step);
}

#[test]
fn a_cluster_that_is_gone_is_one_problem() {
    let mut bench = DiagnosisFixture::shop();
    for witness in ["east", "north"] {
        bench.world.put(witness, vec![lanes(&[("west", Down)])]);
    }
    let since = bench.next();
    bench.world.lapse("west");
    bench.fail_calls(("east", None), "shop/cart", CallFailureReason::NoHealthyUpstream, 3);
    let expected = problem(
        (Code::ClusterGone, Error),
        cluster("west"),
        Some(since),
        [
            "3 connections from east failed in the last minute; no other cluster has shop/cart",
            "west is gone: neither the servers nor east and north can reach it, so other clusters \
             no longer use it",
            "start the machines, the network and the agent of west: the cluster then recovers \
             automatically. If it is permanently gone, run `sealane cluster remove west`",
        ],
    );
    assert_eq!(bench.problems(), [Problem { affected_services: [key("shop/cart")].into(), ..expected }]);
}

#[test]
fn two_clusters_of_three_that_are_gone_are_named_together() {
    let mut bench = DiagnosisFixture::shop();
    bench.world.put("east", vec![lanes(&[("west", Down), ("north", Down)])]);
    let since = Millis(NOW.0 - 10_000);
    bench.suspected = Some(since);
    for gone in ["west", "north"] {
        bench.observation(gone).last_seen_ms = Some(15_000);
    }
    bench.fail_calls(("east", Some("west")), "shop/cart", CallFailureReason::UpstreamUnreachable, 3);
    let expected = problem(
        (Code::MostClustersSilent, Error),
        AffectedObject::Federation,
        Some(since),
        [
            "3 connections from east failed in the last minute; no other cluster has shop/cart",
            "the servers lost contact with 2 of 3 clusters (west and north) at the same time, and other \
             clusters do not reach west and north either",
            "check that the servers have enough CPU, and check their network. If the clusters really are gone, \
             run `sealane cluster expire-leases`",
        ],
    );
    assert_eq!(bench.problems(), [Problem { affected_services: [key("shop/cart")].into(), ..expected }]);
}

#[test]
fn a_server_that_is_gone_is_named_with_its_address() {
    let mut bench = DiagnosisFixture::shop();
    bench.stop(2, 9_000);
    let since = Some(Millis(NOW.0 - 9_000));
    let expected = problem(
        (Code::ServerUnreachable, Warning),
        AffectedObject::Server(ServerId(2)),
        since,
        [
            "none yet; if one more server fails, no changes are possible",
            "server 2 (10.0.0.2:7443) does not answer",
            "start it, or repair its network. If its disk is lost, run `sealane server remove 2` and let a new server join",
        ],
    );
    assert_eq!(bench.problems(), [expected]);
}

#[test]
fn a_starting_server_is_neither_to_be_replaced_nor_recovered() {
    let mut bench = DiagnosisFixture::shop();
    let message = |bench: &DiagnosisFixture| {
        let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
        assert!(found.next_step.starts_with("wait, because"), "{found:?}");
        found.message.clone()
    };
    bench.stop(2, 9_000);
    bench.servers.get_mut(&ServerId(2)).unwrap().starting = true;
    assert_eq!(message(&bench), "server 2 (10.0.0.2:7443) is starting");
    bench.stop(3, 9_000);
    bench.has_leader = false;
    assert_eq!(message(&bench), "there is no leader yet, because server 2 (10.0.0.2:7443) is starting");
}

#[test]
fn a_dead_server_names_the_clusters_whose_agents_have_not_failed_over() {
    let mut bench = DiagnosisFixture::shop();
    bench.stop(2, 9_000);
    bench.observation("west").last_seen_ms = Some(9_000);
    assert!(bench.problems()[0].affects.starts_with("none yet"), "it has sent a summary since");
    bench.observation("west").summary = None;
    let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
    assert!(found.affects.starts_with("west: no agent is connected to another server"), "{found:?}");
    bench.suspected = Some(NOW);
    bench.observation("east").last_seen_ms = None;
    let problems = bench.problems();
    assert_eq!(problems.len(), 2);
    assert!(problems.iter().all(|problem| !problem.affects.contains("none yet")), "{problems:?}");
}

#[test]
fn draining_gateway_is_not_blamed_on_firewall() {
    let mut bench = DiagnosisFixture::shop();
    let draining = sealane_core::model::endpoint::Gateway { ready: false, ..gateway("west", 1, 0) };
    let mut publish = |gateways, lane| {
        bench.world.put("west", vec![CatalogChange::PutGateways { gateways }]);
        bench.world.put("east", vec![lanes(&[("west", lane)])]);
        let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
        (found.code, found.severity, found.message.clone())
    };
    let one = "1 of 2 gateways of west is draining: 192.0.2.1:15443".to_owned();
    assert_eq!(
        publish(vec![draining.clone(), gateway("west", 2, 1)], Up),
        (Code::GatewayDown, ProblemSeverity::Notice, one)
    );
    let all = "no gateway of west is ready: 192.0.2.1:15443 is draining".to_owned();
    assert_eq!(publish(vec![draining.clone()], Up), (Code::GatewayUnreachable, Warning, all.clone()));
    assert_eq!(publish(vec![draining], Down), (Code::GatewayUnreachable, Error, all));
}

#[test]
fn two_servers_of_three_that_are_gone_are_one_problem() {
    let mut bench = DiagnosisFixture::shop();
    bench.has_leader = false;
    bench.stop(2, 9_000);
    bench.stop(3, 12_000);
    let expected = problem(
        (Code::NoMajority, Error),
        AffectedObject::Federation,
        None,
        [
            "all clusters: they get no updates from each other, and none can join; traffic does not depend on the servers",
            "there is no leader, because 2 of 3 servers do not answer: server 2 (10.0.0.2:7443) and server 3 (10.0.0.3:7443)",
            "start servers until a majority runs. Only if the disks of a majority are permanently lost, \
             see `sealane federation recover --help`",
        ],
    );
    assert_eq!(bench.problems(), [expected]);
}

#[test]
fn just_stopped_servers_do_not_count_as_responding() {
    let mut bench = DiagnosisFixture::shop();
    bench.has_leader = false;
    let message = |bench: &DiagnosisFixture| match &bench.problems()[..] {
        [found] if found.code == Code::NoMajority => found.message.clone(),
        _ => panic!("{:?}", bench.codes()),
    };
    assert_eq!(message(&bench), "there is no leader, though a majority of the servers answers");
    bench.stop(2, 900);
    assert_eq!(message(&bench), "there is no leader, though a majority of the servers answers");
    bench.stop(3, 1_200);
    assert_eq!(message(&bench), "there is no leader, and only 1 of 3 servers answered just now");
    // One of the two stopped servers has been silent long enough to count as unresponsive.
    bench.stop(2, 4_000);
    assert_eq!(message(&bench), "there is no leader, and only 1 of 3 servers answered just now");
}

#[test]
fn a_silent_agent_does_not_claim_that_calls_go_on_while_a_lane_is_down() {
    let mut bench = DiagnosisFixture::shop();
    bench.world.put("east", vec![lanes(&[("west", Down)])]);
    bench.world.put("north", vec![lanes(&[("west", Up)])]);
    bench.world.lapse("west");
    let silent = bench.problems().into_iter().find(|problem| problem.code == Code::AgentSilent).unwrap();
    assert!(silent.affects.starts_with("its changes are not published"), "{}", silent.affects);
}

#[test]
fn dead_agent_is_distinguished_from_dead_cluster() {
    let mut bench = DiagnosisFixture::shop();
    for witness in ["east", "north"] {
        bench.world.put(witness, vec![lanes(&[("west", Up)])]);
    }
    let since = bench.next();
    bench.world.lapse("west");
    let expected = problem(
        (Code::AgentSilent, Warning),
        cluster("west"),
        Some(since),
        [
            "no failed connection was reported, but its changes are not published, it receives no updates, and after 12 hours \
             the certificates of its proxies begin to expire",
            "the servers receive no heartbeats from the agent of west; its gateways answer east and north",
            "start the agent of west. If it runs, `session` in its /status shows why it does not reach the servers",
        ],
    );
    assert_eq!(bench.problems(), [expected]);
}

#[test]
fn expired_sidecar_certificate_names_the_pod() {
    let mut bench = DiagnosisFixture::shop();
    let (mut sidecar, end) = (proxy(ProxyRole::Sidecar, "shop/cart-1"), Millis(NOW.0 - 7_200_000));
    (sidecar.not_after, sidecar.error) = (end, "the agent does not answer.".to_owned());
    bench.summary("west").proxies.push(sidecar);
    bench.fail_calls(("east", Some("west")), "shop/cart", CallFailureReason::Certificate, 2);
    let subject = AffectedObject::Pod(name("west"), "shop/cart-1".to_owned());
    let expected = problem(
        (Code::ProxyCertificateExpired, Error),
        subject,
        Some(end),
        [
            "2 connections from east failed in the last minute; new connections through this proxy fail",
            "the certificate of the sidecar of shop/cart-1 in west expired 2 hours ago: the agent does not answer",
            "restore the proxy's connection to the agent of west: for 30 days after expiry, it renews the \
             certificate automatically. Its log shows why renewal fails. After 30 days, give it a new \
             token (`sealane agent workload-token`), or replace its pod",
        ],
    );
    assert_eq!(bench.problems(), [Problem { affected_services: [key("shop/cart")].into(), ..expected }]);
}

#[test]
fn expired_unused_join_token_suggests_a_new_one() {
    let mut bench = DiagnosisFixture::shop();
    let end = bench.next().plus(60_000);
    bench.world.token(scope("south"));
    let expected = problem(
        (Code::JoinTokenExpired, Notice),
        cluster("south"),
        Some(end),
        [
            "cluster south: it has not joined",
            "the join token for cluster south expired 11 days ago without being used",
            "run `sealane token create --cluster south --out south.token`, and join with the new token",
        ],
    );
    assert_eq!(bench.problems(), [expected]);
}

#[test]
fn full_server_disk_reports_what_is_blocked() {
    let mut bench = DiagnosisFixture::shop();
    bench.health(2).disk_full = Some("No space left on device".to_owned());
    let expected = problem(
        (Code::ServerDiskFull, Warning),
        AffectedObject::Server(ServerId(2)),
        None,
        [
            "none yet: the other servers continue without this one",
            "the disk of server 2 (10.0.0.2:7443) is full: No space left on device",
            "free up disk space: the server goes on by itself",
        ],
    );
    assert_eq!(bench.problems(), [expected]);
}

#[test]
fn agent_clock_skew_reports_the_offset() {
    let mut bench = DiagnosisFixture::shop();
    bench.observation("west").clock_ms = Some(-7_200_000);
    let expected = problem(
        (Code::AgentClockWrong, Warning),
        cluster("west"),
        None,
        [
            "west: other clusters may refuse the certificates that its agent signs",
            "the clock of the agent of west is 2 hours behind the clocks of the servers",
            "set the clock of the agent's machine, and enable NTP: `timedatectl set-ntp true`",
        ],
    );
    assert_eq!(bench.problems(), [expected]);
}

#[test]
fn a_servers_wrong_clock_is_named_whichever_server_answers() {
    let mut bench = DiagnosisFixture::shop();
    bench.health(3).clock_ms = Some(86_400_000);
    let expected = problem(
        (Code::ServerClockWrong, Warning),
        AffectedObject::Server(ServerId(3)),
        None,
        [
            "clients of this server: it may refuse valid certificates",
            "the clock of server 3 (10.0.0.3:7443) is 24 hours ahead of the clocks of most servers",
            "set the clock of its machine, and enable NTP: `timedatectl set-ntp true`",
        ],
    );
    assert_eq!(bench.problems(), [expected]);
}

#[test]
fn administrator_is_warned_before_context_expires() {
    let mut bench = DiagnosisFixture::shop();
    bench.administrator = Some(("ada".to_owned(), NOW.plus(3 * 86_400_000)));
    let subject = AffectedObject::Administrator("ada".to_owned());
    let expected = problem(
        (Code::AdministratorExpiring, Warning),
        subject,
        None,
        [
            "you: the servers will reject your commands",
            "your own certificate, as ada, expires in 3 days",
            "run `sealane admin create ada --out NEW-DIR`, and use the new context. Or copy your context to a \
             server's machine, start that server with `--renew-admin DIR`, and copy it back",
        ],
    );
    assert_eq!(bench.problems(), [expected]);
    bench.administrator = Some(("ada".to_owned(), NOW.plus(30 * 86_400_000)));
    assert_eq!(bench.problems(), Vec::<Problem>::new());
}

#[test]
fn a_cluster_whose_dns_lacks_the_zone_is_named() {
    let mut fixture = DiagnosisFixture::shop();
    fixture.summary("east").dns_zone_error = Some("10.96.0.10 answers NXDOMAIN".to_owned());
    let found = Vec::from_iter(fixture.problems().into_iter().map(|problem| (problem.code, problem.message)));
    let message =
        "the DNS server of east does not serve the zone clusterset.local: 10.96.0.10 answers NXDOMAIN";
    assert_eq!(found, [(Code::DnsZoneMissing, message.to_owned())]);
}
