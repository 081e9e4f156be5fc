use super::*;
use prost::Message;
use sealane_agent_model::catalog::testing::pod;
use sealane_agent_model::index::Change;
use sealane_agent_source::Findings;
use sealane_core::diagnostics::summary::{
    Failure, MAX_SUMMARY, ProxyRole, Reason, Side, Traffic, Unknown, Unread, short,
};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::net::cidr::Cidr;
use sealane_core::time::Millis;

const SECOND: u64 = 1_000;

fn proxy(pod: &str, sent: u64, applied: u64) -> ProxyStatus {
    ProxyStatus {
        role: "sidecar",
        spiffe_id: "spiffe://east.fed/ns/shop/sa/web".to_owned(),
        pod: Some(pod.to_owned()),
        inbound_address: "10.0.0.1:15008".to_owned(),
        draining: false,
        sent_version: sent,
        applied_version: applied,
        applied_revision: "1.7".to_owned(),
        error: String::new(),
        unreached: None,
        uncaptured: None,
        bypassed: None,
        judged: Vec::new(),
    }
}

fn service(name: &str) -> ServiceKey {
    ServiceKey::parse(&format!("shop/{name}")).unwrap()
}

fn traffic(name: &str, connections: u64) -> Traffic {
    let west = ClusterName::parse("west").unwrap();
    Traffic { connections, ..Traffic::none(Some(service(name)), Side::Calling, Some(west)) }
}

fn failure(place: &str) -> Failure {
    Failure {
        service: service("cart"),
        side: Side::Called,
        cluster: None,
        reason: Reason::ApplicationRefused,
        place: place.to_owned(),
        said: format!("the application refused at {place}"),
        count: 2,
        last_ms: 100,
        first_ms: 300,
    }
}

fn said(failures: Vec<Failure>, traffic: Vec<Traffic>) -> Experience {
    Experience { failures, traffic, not_after: Millis(90), version: "9.9".to_owned() }
}

#[test]
fn the_last_minute_of_all_proxies_is_one_sum_for_each_pair() {
    let mut window = Window::default();
    for at in 0..20 {
        window.hear(at % 2, &said(vec![], vec![traffic("cart", 1)]), at * 5 * SECOND);
    }
    let summary = sum_up(&mut window, Besides::default(), 95 * SECOND);
    assert_eq!(summary.traffic, [traffic("cart", 12)]);
    assert!(sum_up(&mut window, Besides::default(), 200 * SECOND).traffic.is_empty());
}

#[test]
fn a_failure_is_news_once_and_keeps_its_begin() {
    let mut window = Window::default();
    assert!(window.hear(1, &said(vec![failure("a")], vec![]), 10 * SECOND));
    assert!(!window.hear(2, &said(vec![failure("a")], vec![]), 60 * SECOND), "another proxy says the same");
    assert!(window.hear(1, &said(vec![failure("a"), failure("b")], vec![]), 65 * SECOND));
    let told = sum_up(&mut window, Besides::default(), 80 * SECOND).failures;
    let of = |f: &Failure| (f.place.clone(), f.count, f.last_ms, f.first_ms);
    let expected = [("a".to_owned(), 4, 15_100, 70_300), ("b".to_owned(), 2, 15_100, 15_300)];
    assert_eq!(told.iter().map(of).collect::<Vec<_>>(), expected);
}

#[test]
fn a_proxy_is_missed_unless_it_came_back_or_its_pod_has_ended() {
    let mut window = Window::default();
    let pods = ["shop/lost", "shop/ended", "shop/back"];
    let all: BTreeMap<u64, ProxyStatus> = (1..).zip(pods.into_iter().map(|pod| proxy(pod, 3, 3))).collect();
    let ended = |proxy: &ProxyStatus| proxy.pod.as_deref() == Some("shop/ended");
    window.see(&all, ended, 0);
    window.hear(1, &said(vec![], vec![]), 0);
    window.see(&all, ended, SECOND);
    // No summary is built for a while.
    (1..4).for_each(|id| window.gone(id, 10 * SECOND));
    let back = BTreeMap::from([(9, proxy("shop/back", 3, 3))]);
    let mut told = |now: u64| -> Vec<(String, Option<u64>, String)> {
        window.see(&back, ended, now);
        let proxies = sum_up(&mut window, Besides::default(), now).proxies;
        proxies.into_iter().map(|p| (p.pod, p.lost_ms, p.version)).collect()
    };
    let here = ("shop/back".to_owned(), None, String::new());
    assert_eq!(told(12 * SECOND), std::slice::from_ref(&here), "it may come back at once");
    let lost = ("shop/lost".to_owned(), Some(20 * SECOND), "9.9".to_owned());
    assert_eq!(told(30 * SECOND), [lost, here.clone()]);
    assert_eq!(told(611 * SECOND), [here]);
}

#[test]
fn a_gateway_is_known_by_its_pod_or_else_by_its_address() {
    let mut window = Window::default();
    let gateway = |at: &str| ProxyStatus {
        role: "gateway",
        spiffe_id: "spiffe://east.fed/sealane/gateway".to_owned(),
        pod: None,
        inbound_address: at.to_owned(),
        ..proxy("", 1, 1)
    };
    let (one, other) = (gateway("[::]:15443"), gateway("10.0.0.2:15443"));
    window.runs_in(1, "sealane-system/gateway-a".to_owned());
    window.runs_in(2, "sealane-system/gateway-b".to_owned());
    window.see(&BTreeMap::from([(1, one.clone()), (2, one.clone()), (3, other)]), |_| false, 0);
    window.see(&BTreeMap::from([(2, one)]), |_| false, SECOND);
    let proxies = sum_up(&mut window, Besides::default(), 20 * SECOND).proxies;
    let told: Vec<(&str, bool)> = proxies.iter().map(|p| (p.pod.as_str(), p.lost_ms.is_some())).collect();
    let outside = "spiffe://east.fed/sealane/gateway";
    let expected = [("sealane-system/gateway-a", true), (outside, true), ("sealane-system/gateway-b", false)];
    assert_eq!(told, expected);
}

#[test]
fn a_proxy_is_behind_that_does_not_apply_what_it_was_sent_and_not_one_that_follows() {
    let mut window = Window::default();
    let mut behind = |sent, applied, now| {
        window.see(&BTreeMap::from([(1, proxy("shop/web", sent, applied))]), |_| false, now);
        sum_up(&mut window, Besides::default(), now).proxies[0].behind
    };
    assert!(!behind(5, 4, 0));
    assert!(!behind(9, 8, 8 * SECOND), "it follows");
    assert!(!behind(12, 8, 18 * SECOND));
    assert!(behind(20, 8, 18 * SECOND + 1));
    assert!(!behind(20, 19, 19 * SECOND));
}

#[test]
fn a_summary_has_room_for_what_is_wrong_and_sums_up_the_rest() {
    let mut window = Window::default();
    let long = "x".repeat(480);
    let failures = (0..200).map(|n| failure(&format!("{n:03}{long}"))).collect();
    let pairs = (0..400).map(|n| traffic(&format!("s{n}-{}", "y".repeat(50)), n + 1)).collect();
    window.hear(1, &said(failures, pairs), 0);
    let broken = |n: u64| ProxyStatus { error: long.clone(), ..proxy(&format!("shop/web-{n}"), 1, 1) };
    let role = |n: u64| if n == 999 { "gateway" } else { "sidecar" };
    let well = |n: u64| ProxyStatus { role: role(n), ..proxy(&format!("shop/well-{n}"), 1, 1) };
    let all = (0..1_000).map(|n| (n, if n < 500 { broken(n) } else { well(n) })).collect();
    window.see(&all, |_| false, 0);
    let unread = vec![Unread { subject: "web.yaml".to_owned(), why: short(&long) }; 300];
    let unknown = (0..300).map(|n| Unknown { service: service(&format!("u{n}")), count: n, last_ms: 0 });
    let range = |n: u8| format!("fd00:1234:5678:9abc:def0:1234:{n:x}:0/112").parse::<Cidr>().unwrap();
    let pod_ranges = (0..100).map(range).collect();
    let besides =
        Besides { clock: Millis(1), unread, unknown: unknown.collect(), pod_ranges, ..Besides::default() };
    let summary = sum_up(&mut window, besides, 0);
    let bytes = summary.to_wire().encoded_len();
    assert!(bytes <= MAX_SUMMARY, "{bytes}");
    assert_eq!(Summary::decode(&summary.encode()).as_ref(), Ok(&summary), "servers take it");
    assert!(!summary.proxies[0].error.is_empty() && summary.failures.len() > 15);
    let well = summary.proxies.iter().filter(|proxy| proxy.error.is_empty()).count();
    assert_eq!(well + usize::try_from(summary.more_proxies).unwrap(), 500);
    assert!(summary.proxies.iter().any(|proxy| proxy.role == ProxyRole::Gateway), "it is named first");
    assert_eq!(summary.unknown[0].count, 299, "the most wanted first");
    assert_eq!(summary.pod_ranges.len(), 64);
    let connections = summary.traffic.iter().map(|traffic| traffic.connections);
    assert_eq!(connections.sum::<u64>(), (1..=400).sum::<u64>(), "nothing is missing in the sums");
    assert_eq!(summary.traffic.last().unwrap().service, None);
}

#[tokio::test(start_paused = true)]
async fn a_server_is_told_seldom_and_soon_when_something_begins_to_fail() {
    let (experiences, begun) = (Experiences::default(), tokio::time::Instant::now());
    let mut pace = Pace::new(&experiences, Findings::default().reading());
    let fails = |place: &str| {
        experiences.hear(1, said(vec![failure(place)], vec![]).to_wire(), &RwLock::default());
    };
    let mut told = Vec::new();
    for place in [None, None, Some("a"), Some("a"), Some("b")] {
        place.into_iter().for_each(fails);
        pace.due().await;
        pace.tells();
        told.push(begun.elapsed().as_secs());
    }
    assert_eq!(told, [0, 10, 11, 21, 22]);
}

#[tokio::test(start_paused = true)]
async fn a_server_is_told_soon_of_other_mistakes_and_of_a_silent_proxy_once_that_is_missed() {
    let (experiences, findings) = (Experiences::default(), Findings::default());
    let (mut pace, begun) = (Pace::new(&experiences, findings.reading()), tokio::time::Instant::now());
    let mut told = async || {
        pace.due().await;
        pace.tells();
        begun.elapsed().as_secs()
    };
    let unreadable = || findings.unavailable([("pods", "forbidden".to_owned())].into());
    assert_eq!(told().await, 0);
    sleep(Duration::from_secs(2)).await;
    unreadable();
    assert_eq!(told().await, 3);
    unreadable();
    assert_eq!(told().await, 13, "the same again is no news");
    sleep(Duration::from_secs(2)).await;
    experiences.fell_silent(1);
    assert_eq!([told().await, told().await], [23, 25]);
}

#[test]
fn a_proxy_that_fell_silent_is_missed_with_an_error_and_one_that_left_without() {
    let mut window = Window::default();
    window.see(
        &BTreeMap::from([(1, proxy("shop/frozen", 1, 1)), (2, proxy("shop/left", 1, 1))]),
        |_| false,
        0,
    );
    window.fell_silent(1, 0);
    window.gone(2, 0);
    assert_eq!(window.proxies(9 * SECOND), [], "on a busy machine it may only be late");
    let errors: Vec<String> = window.proxies(10 * SECOND).into_iter().map(|proxy| proxy.error).collect();
    assert_eq!(errors, ["it stopped responding: it is hung or its network is down", ""]);
}

#[test]
fn what_proxies_tell_is_counted_for_ever() {
    let experiences = Experiences::default();
    for proxy in [1, 2] {
        let said = said(vec![failure("a")], vec![traffic("cart", 3)]);
        experiences.hear(proxy, said.to_wire(), &RwLock::default());
    }
    let text = experiences.totals().lock().unwrap().text("sealane_agent");
    let calls = "{cluster=\"west\",service=\"shop/cart\",direction=\"outbound\"} 6";
    assert!(text.contains(&format!("sealane_agent_service_connections_total{calls}")), "{text}");
    assert!(text.contains("reason=\"application_refused\"} 4"), "{text}");
}

#[test]
fn the_pod_is_named_where_the_called_side_failed() {
    let mut index = Index::default();
    index.apply(Change::Put(pod(None)));
    let at = |side, place: &str| Failure { side, ..failure(place) };
    let (here, elsewhere) = ("10.1.0.1:80", "10.1.0.2:80");
    let mut failures = [at(Side::Called, here), at(Side::Called, elsewhere), at(Side::Calling, here)];
    name_pods(&mut failures, &index);
    let places = failures.map(|failure| failure.place);
    assert_eq!(places, ["10.1.0.1:80 (pod shop/web-0)", elsewhere, here]);
}
