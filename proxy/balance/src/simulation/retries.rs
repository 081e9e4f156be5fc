//! Retries stop when they do not help, and continue when they do.

use super::history::{Request, failed_share};
use super::scenario::{BadRequests, Effect, FailureKind, Load, Scenario, one_of};
use super::{check, ensure};
use std::collections::BTreeSet;

/// The attempts at the last service for each request.
fn amplification(requests: &[Request]) -> f64 {
    requests.iter().map(|request| request.pods.len()).sum::<usize>() as f64 / requests.len() as f64
}

fn fail_everywhere(scenario: &mut Scenario, share: f64) {
    for place in 0..scenario.places.len() {
        scenario.add_fault(place, usize::MAX, Effect::Fails(FailureKind::Status(503), share));
    }
}

#[test]
fn retries_do_not_multiply_along_a_chain() {
    check(
        |scenario, random| {
            (scenario.hops, scenario.retries) = (2, 2);
            scenario.callers[0].load = Load::Paced(one_of(random, &[20, 100, 667, 1_500]));
            fail_everywhere(scenario, 1.0);
            let factor =
                amplification(scenario.run(random).during(scenario.fault_ms.start + 10_000..u64::MAX));
            ensure(factor <= 3.0, format!("{factor:.1} times the load"))
        },
        &[],
    );
}

#[test]
fn retries_bridge_a_short_restart() {
    check(
        |scenario, random| {
            (scenario.retries, scenario.backoff_ms, scenario.fault_ms) = (3, Some(500), 15_000..18_000);
            scenario.callers[0].load = Load::Paced(one_of(random, &[100, 667]));
            fail_everywhere(scenario, 1.0);
            let failed = failed_share(&scenario.run(random).requests, 0);
            ensure(failed == 0.0, format!("{failed:.3} failed"))
        },
        &[],
    );
}

#[test]
fn retries_that_help_continue() {
    check(
        |scenario, random| {
            (scenario.retries, scenario.fault_ms.start) = (2, 0);
            fail_everywhere(scenario, 0.4);
            let failed = failed_share(&scenario.run(random).requests, 0);
            // Three attempts fail for 6.4 % of the requests.
            ensure(failed <= 0.09, format!("{failed:.3} failed"))
        },
        &[],
    );
}

#[test]
fn a_request_that_kills_its_pods_reaches_only_two() {
    check(
        |scenario, random| {
            (scenario.retries, scenario.kind) = (5, FailureKind::Crash);
            scenario.callers[0].bad_requests = Some(BadRequests::Bursts { len: 1, period: 300 });
            let requests = scenario.run(random).requests;
            let deadly = requests.iter().filter(|request| request.is_bad);
            let most = deadly.map(|request| BTreeSet::from_iter(&request.pods).len()).max();
            ensure(most == Some(2), format!("{most:?} pods"))
        },
        &[],
    );
}
