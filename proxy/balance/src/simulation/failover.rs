//! Broken pods and clusters lose their traffic, and get it back.

use super::scenario::{BadRequests, Defect, FailureKind, Scenario, one_of};
use super::world::share;
use super::{check, ensure};
use rand::Rng;
use rand::rngs::SmallRng;
use std::collections::BTreeSet;

fn recovers_within_ten_seconds(scenario: &Scenario, random: &mut SmallRng) -> Result<(), String> {
    let failed = share(scenario.run(random).after_first_failure(10_000), |request| request.has_failed);
    ensure(failed <= 0.01, format!("{failed:.3} failed"))
}

fn break_first_cluster(scenario: &mut Scenario) {
    scenario.clusters[0].broken = usize::MAX;
}

#[test]
fn a_broken_cluster_loses_its_traffic() {
    use Defect::{FirstPriorityKeepsTraffic, OutcomeAtHead, OverloadIsSuccess, TimeoutIsIgnored};
    check(
        |scenario, random| {
            break_first_cluster(scenario);
            scenario.clusters[1].priority = one_of(random, &[0, 1, 1]);
            scenario.users = one_of(random, &[0, 0, 0, 1, 1_000]);
            recovers_within_ten_seconds(scenario, random)
        },
        &[FirstPriorityKeepsTraffic, TimeoutIsIgnored, OutcomeAtHead, OverloadIsSuccess],
    );
}

#[test]
fn open_streams_do_not_stop_a_trial() {
    check(
        |scenario, random| {
            break_first_cluster(scenario);
            (scenario.has_streams, scenario.kind) = (true, FailureKind::Status(500));
            recovers_within_ten_seconds(scenario, random)
        },
        &[],
    );
}

#[test]
fn a_broken_standby_is_skipped() {
    check(
        |scenario, random| {
            scenario.clusters.resize(3, scenario.clusters[1].clone());
            scenario.clusters[2].priority = 2;
            scenario.clusters[..2].iter_mut().for_each(|cluster| cluster.broken = usize::MAX);
            recovers_within_ten_seconds(scenario, random)
        },
        &[],
    );
}

#[test]
fn broken_pods_lose_their_traffic() {
    check(
        |scenario, random| {
            scenario.clusters[0].broken = random.random_range(1..=scenario.clusters[0].pods);
            recovers_within_ten_seconds(scenario, random)
        },
        &[Defect::OutcomeAtHead, Defect::OverloadIsSuccess],
    );
}

#[test]
fn broken_pods_lose_their_users() {
    check(
        |scenario, random| {
            // Affinity has no subset, and a hundred requests cannot find a few broken pods among hundreds.
            scenario.clusters[0].pods = scenario.clusters[0].pods.min(30);
            scenario.clusters[0].broken = random.random_range(1..=scenario.clusters[0].pods);
            scenario.users = one_of(random, &[1, 10, 1_000]);
            recovers_within_ten_seconds(scenario, random)
        },
        &[],
    );
}

#[test]
fn pods_that_fail_half_of_their_requests_lose_their_traffic() {
    check(
        |scenario, random| {
            scenario.clusters[0].broken = one_of(random, &[1, usize::MAX]);
            scenario.failure_rate = 0.5;
            let failed =
                share(scenario.run(random).after_first_failure(20_000), |request| request.has_failed);
            ensure(failed <= 0.02, format!("{failed:.3} failed"))
        },
        &[],
    );
}

#[test]
fn a_bad_path_does_not_hide_a_fault() {
    check(
        |scenario, random| {
            scenario.clusters[0].broken = one_of(random, &[1, usize::MAX]);
            scenario.bad_requests = Some(BadRequests::Share(one_of(random, &[0.01, 0.05, 0.3])));
            let failed = share(scenario.run(random).after_first_failure(20_000), |request| {
                request.has_failed && !request.is_bad
            });
            ensure(failed <= 0.02, format!("{failed:.3} of the good requests failed"))
        },
        &[],
    );
}

#[test]
fn traffic_leaves_and_returns_at_low_rates() {
    check(
        |scenario, random| {
            break_first_cluster(scenario);
            (scenario.interval_ms, scenario.fault, scenario.requests) =
                (one_of(random, &[1_000, 10_000, 60_000]), 0..300, 700);
            let requests = scenario.run(random).requests;
            let failed = share(&requests[50..300], |request| request.has_failed);
            let away = share(&requests[600..], |request| request.cluster != 0);
            ensure(failed <= 0.06 && away == 0.0, format!("{failed:.3} failed, and {away:.3} stayed away"))
        },
        &[],
    );
}

#[test]
fn traffic_returns_to_all_pods_by_slow_start() {
    check(
        |scenario, random| {
            break_first_cluster(scenario);
            (scenario.interval_ms, scenario.fault, scenario.requests) = (20, 0..500, 2_500);
            let requests = scenario.run(random).requests;
            let back = 500
                + requests[500..2_000].iter().position(|request| request.cluster == 0).ok_or("no return")?;
            let [early, late] = [back..back + 150, 2_000..2_500]
                .map(|range| share(&requests[range], |request| request.cluster == 0));
            let pods = requests[2_000..].iter().map(|request| request.pods[0]).collect::<BTreeSet<_>>().len();
            ensure(
                early < 0.3 && late == 1.0 && pods >= scenario.clusters[0].pods.min(25),
                format!("{early:.3}, then {late:.3} at {pods} pods"),
            )
        },
        &[],
    );
}

#[test]
fn a_retry_goes_to_an_untried_pod() {
    check(
        |scenario, random| {
            break_first_cluster(scenario);
            (scenario.kind, scenario.retries, scenario.requests) = (FailureKind::Status(500), 3, 300);
            (scenario.bad_requests, scenario.users) =
                (Some(BadRequests::Share(0.1)), one_of(random, &[0, 5]));
            let pods = scenario.pod_specs().len();
            scenario.run(random).requests.iter().try_for_each(|request| {
                ensure(
                    BTreeSet::from_iter(&request.pods).len() == request.pods.len().min(pods),
                    "a pod was tried again".to_owned(),
                )
            })
        },
        &[Defect::RetryForgetsPods],
    );
}
