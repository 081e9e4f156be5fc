//! Failures that moving traffic cannot mend move no traffic.

use super::history::share;
use super::pods::Pods;
use super::scenario::{BadRequests, Effect, FailureKind, LatencyShape, Router, one_of};
use super::{check, ensure};
use crate::FailoverScope::{AnyCluster, FirstClusters, FirstPriority};
use std::collections::BTreeMap;

#[test]
fn bad_requests_leave_the_whole_capacity_in_use() {
    check(
        |scenario, random| {
            let (len, period) = one_of(random, &[(1, 2), (1, 3), (3, 10), (5, 100), (30, 100)]);
            let bad_share = BadRequests::Share(one_of(random, &[0.01, 0.05, 0.3, 0.5, 0.9, 1.0]));
            scenario.callers[0].bad_requests =
                Some(one_of(random, &[bad_share, bad_share, BadRequests::Bursts { len, period }]));
            scenario.set_requests(
                one_of(random, &[10, 100, 100, 60_000]),
                1_200,
                one_of(random, &[0, 150])..u64::MAX,
            );
            let history = scenario.run(random);
            let away = share(&history.requests[400..], |request| request.place != 0);
            let mut load = BTreeMap::new();
            history.requests[400..]
                .iter()
                .for_each(|request| *load.entry(request.pods[0]).or_insert(0.0) += 1.0 / 800.0);
            let busiest = load.into_values().fold(0.0, f64::max);
            let is_even = busiest < 0.15 + 1.5 / scenario.places[0].pods as f64;
            let ejections = history.locality_ejections;
            ensure(
                ejections == 0 && away < 0.1 && is_even,
                format!("{ejections} ejections, {away:.3} away, {busiest:.3} at one pod"),
            )
        },
        &[],
    );
}

#[test]
fn a_pod_that_a_new_bad_path_has_ejected_returns() {
    check(
        |scenario, random| {
            (scenario.places[0].pods, scenario.kind) = (3, FailureKind::Status(500));
            (scenario.fault_ms.start, scenario.duration_ms) = (0, 50_000);
            scenario.callers[0].bad_requests = Some(BadRequests::Bursts { len: 1, period: 3 });
            let requests = scenario.run(random).requests;
            let least = Pods::new(scenario).all[..3]
                .iter()
                .map(|pod| share(&requests[200..], |request| request.pods[0] == pod.id))
                .fold(1.0, f64::min);
            ensure(least > 0.1, format!("{least:.3} at one pod"))
        },
        &[],
    );
}

#[test]
fn a_bad_user_moves_no_other_user() {
    check(
        |scenario, random| {
            let bad_share = one_of(random, &[0.05, 0.3, 0.9]);
            scenario.users = 50;
            scenario.callers[0].bad_requests =
                Some(one_of(random, &[BadRequests::User(bad_share), BadRequests::Anonymous(bad_share)]));
            let (history, mut pods) = (scenario.run(random), BTreeMap::new());
            let good = history.requests.iter().filter(|request| !request.is_bad);
            let moved = good
                .filter(|request| *pods.entry(request.user).or_insert(&request.pods) != &request.pods)
                .count();
            ensure(moved == 0, format!("{moved} requests moved"))
        },
        &[],
    );
}

#[test]
fn long_polls_eject_nobody() {
    check(
        |scenario, random| {
            (scenario.kind, scenario.timeout_ms) = (FailureKind::Abandoned, one_of(random, &[1_000, 30_000]));
            scenario.callers[0].bad_requests =
                Some(BadRequests::Share(one_of(random, &[0.05, 0.5, 0.9, 1.0])));
            let history = scenario.run(random);
            let (ejections, away) = (
                (history.pod_ejections, history.locality_ejections),
                share(&history.requests, |request| request.place != 0),
            );
            ensure(ejections == (0, 0) && away < 0.1, format!("{ejections:?} ejections, {away:.3} away"))
        },
        &[],
    );
}

#[test]
fn phases_of_expensive_requests_move_no_traffic() {
    check(
        |scenario, random| {
            // Each phase looks like a slow cluster, until requests have been as slow elsewhere. Longer waits delay that.
            let (wait_ms, limit) = one_of(random, &[(2_000, 0.01), (8_000, 0.025)]);
            (scenario.latency_shape, scenario.duration_ms) = (LatencyShape::Phases(wait_ms), 300_000);
            let away = share(&scenario.run(random).requests, |request| request.place != 0);
            ensure(away < limit, format!("{away:.3} away"))
        },
        &[],
    );
}

#[test]
fn a_small_standby_gets_what_it_can_serve() {
    check(
        |scenario, random| {
            let capacity = one_of(random, &[2.0, 5.0, 8.0]);
            scenario.places.truncate(2);
            scenario.places[1].rate_limit = Some(capacity);
            scenario.break_place(0);
            let history = scenario.run(random);
            let served = 10.0 * share(history.after_first_failure(10_000), |request| !request.has_failed);
            let ejections = history.locality_ejections;
            ensure(
                served > 0.9 * capacity && ejections <= 1,
                format!("{served:.1} a second served, {ejections} ejections"),
            )
        },
        &[],
    );
}

#[test]
fn an_excluded_cluster_gets_no_request() {
    check(
        |scenario, random| {
            (scenario.retries, scenario.duration_ms) = (2, 30_000);
            let effect = one_of(random, &[Effect::Fails(scenario.kind, 1.0), Effect::Slow(400)]);
            scenario.add_fault(0, usize::MAX, effect);
            let scope = one_of(random, &[AnyCluster, FirstClusters, FirstPriority]);
            scenario.router = Router::Balancer(scope);
            scenario.places[1..].iter_mut().for_each(|place| place.is_excluded = scope == AnyCluster);
            let away = share(&scenario.run(random).requests, |request| request.place != 0);
            ensure(away == 0.0, format!("{away:.3} away"))
        },
        &[],
    );
}
