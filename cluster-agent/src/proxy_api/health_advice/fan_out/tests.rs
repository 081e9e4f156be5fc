use super::*;
use sealane_balance::advice::{ClusterReport, Verdict};

const EAST: u64 = 1;

fn port(service: &str) -> ServicePort {
    (ServiceKey::parse(service).unwrap(), 80)
}

fn cart() -> ServicePort {
    port("shop/cart")
}

fn calls(service: &str) -> HealthReport {
    HealthReport { called: [port(service).0].into(), ..HealthReport::default() }
}

fn ejects_east() -> HealthReport {
    let east = ClusterReport { cluster: EAST, successes: 0, failures: 10, is_ejected: true };
    HealthReport { ports: [(cart(), vec![east])].into(), ..HealthReport::default() }
}

fn east_is_worse(is_confirmed: bool) -> Option<HealthAdvice> {
    let east = ClusterAdvice { cluster: EAST, verdict: Verdict::Worse, is_confirmed };
    Some(HealthAdvice([(cart(), vec![east])].into()))
}

/// Proxies 1 to 4, each in its own pod.
fn connected() -> FanOut {
    let mut fan_out = FanOut::default();
    for proxy in 1..=4 {
        assert_eq!(fan_out.connect(proxy, proxy, |_| true, 0), Effects::default());
    }
    fan_out
}

#[test]
fn only_recent_callers_of_the_service_get_its_advice() {
    let mut fan_out = connected();
    assert_eq!(fan_out.record(2, calls("shop/cart"), 0), Effects::default());
    assert_eq!(fan_out.record(3, calls("shop/db"), 0), Effects::default());
    assert_eq!(fan_out.record(1, ejects_east(), 0).wake, [1, 2].into());
    assert_eq!([2, 2, 3, 4].map(|proxy| fan_out.take(proxy, 0)), [east_is_worse(false), None, None, None]);
    assert_eq!(fan_out.record(1, ejects_east(), SUBSCRIPTION_TTL_MS).wake, [1].into());
}

#[test]
fn a_new_proxy_and_a_new_caller_get_the_current_advice() {
    let mut fan_out = connected();
    fan_out.record(1, ejects_east(), 0);
    assert_eq!(fan_out.record(2, calls("shop/cart"), 10).wake, [2].into());
    assert_eq!(fan_out.connect(5, 5, |_| true, 10).wake, [5].into());
    assert_eq!(fan_out.connect(6, 6, |_| false, 10), Effects::default());
    assert_eq!([2, 5].map(|proxy| fan_out.take(proxy, 10)), [east_is_worse(false), east_is_worse(false)]);
    assert_eq!(fan_out.connect(7, 7, |_| true, MAX_ADVICE_AGE_MS), Effects::default());
    assert_eq!(fan_out.record(1, ejects_east(), INITIAL_SUBSCRIPTION_TTL_MS).wake, [1, 2, 5].into());
    assert_eq!(fan_out.record(1, ejects_east(), INITIAL_SUBSCRIPTION_TTL_MS + 5_000).wake, [1, 2].into());
}

#[test]
fn a_change_waits_for_the_rate_limit_and_reports_repeat_unchanged_advice() {
    let mut fan_out = connected();
    fan_out.record(1, ejects_east(), 0);
    assert_eq!(fan_out.record(2, ejects_east(), 300).deferred, [(cart(), 700)]);
    assert_eq!(fan_out.record(3, ejects_east(), 400).deferred, []);
    assert_eq!(fan_out.take(1, 400), east_is_worse(false));
    assert_eq!(fan_out.publish_deferred(&cart(), 1_000).wake, [1, 2, 3].into());
    assert_eq!(fan_out.record(1, ejects_east(), 3_000), Effects::default());
    assert_eq!(fan_out.record(2, ejects_east(), 5_000).wake, [1, 2, 3].into());
    // Proxy 3 is slow. It gets one message, with the latest advice.
    assert_eq!([fan_out.take(3, 5_000), fan_out.take(3, 5_000)], [east_is_worse(true), None]);
}

#[test]
fn a_proxy_that_reconnects_does_not_confirm_its_own_report() {
    let mut fan_out = connected();
    fan_out.record(1, ejects_east(), 0);
    fan_out.disconnect(1);
    fan_out.connect(5, 1, |_| true, 1_000);
    fan_out.record(5, ejects_east(), 5_000);
    assert_eq!(fan_out.take(5, 5_000), east_is_worse(false));
}

#[test]
fn advice_that_no_longer_holds_is_withdrawn_once() {
    let mut fan_out = connected();
    fan_out.record(1, ejects_east(), 0);
    let west = ClusterReport { cluster: 2, successes: 10, ..ClusterReport::default() };
    let healthy = HealthReport { ports: [(cart(), vec![west])].into(), ..HealthReport::default() };
    for now in [5_000, 10_000, 15_000] {
        assert_eq!(fan_out.record(1, healthy.clone(), now).wake, [1].into());
    }
    assert_eq!(fan_out.take(1, 15_000), Some(HealthAdvice([(cart(), Vec::new())].into())));
    assert_eq!(fan_out.record(1, healthy, 20_000), Effects::default());
}

#[test]
fn expired_reports_and_disconnected_proxies_leave_no_state() {
    let mut fan_out = connected();
    fan_out.record(1, ejects_east(), 0);
    fan_out.record(2, calls("shop/db"), 60_000);
    (1..=4).for_each(|proxy| fan_out.disconnect(proxy));
    assert_eq!((fan_out.ports.len(), fan_out.proxies.len(), fan_out.subscribers.len()), (0, 0, 0));
}
