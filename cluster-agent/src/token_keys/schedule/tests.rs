use super::*;
use crate::token_keys::testing::{policy, statuses, uri};
use sealane_agent_model::policy_status::PolicyStatus;
use sealane_agent_model::token_keys::{IssuerDocument, RequestError, check_keys};
use std::ops::Range;

const OUTAGE: KeyFetchError = KeyFetchError::Request(IssuerDocument::KeySet, RequestError::Status(503));

/// A schedule with the key set `a`, in virtual seconds.
struct Simulation {
    schedule: FetchSchedule,
    policy: IndexedPolicy,
    start: Instant,
}

impl Simulation {
    fn new(stored: &[(&str, &str, u64)]) -> Self {
        let sources = [("a", uri("https://login.test")), ("inline", KeySource::Inline { jwks: Vec::new() })];
        let ((key, policy), start) = (policy("shop", sources), Instant::now());
        let mut schedule = FetchSchedule::new(KeySetStatuses::clone(&statuses(stored)));
        schedule.set_policies(&[(key, policy.clone())].into(), start);
        Simulation { schedule, policy, start }
    }

    /// Answers each fetch at once. Returns the seconds in which there was one.
    fn run(&mut self, seconds: Range<u64>, result: Result<&str, KeyFetchError>) -> Vec<u64> {
        let mut fetched = Vec::new();
        for second in seconds {
            let now = self.start + Duration::from_secs(second);
            for (id, _) in self.schedule.start_due(now) {
                self.schedule.finish(&id, result.map(str::to_owned), now, Millis(second * 1000));
                fetched.push(second);
            }
            assert!(self.schedule.next_due().unwrap() > now);
        }
        fetched
    }

    fn condition(&self) -> String {
        let mut status = PolicyStatus::default();
        check_keys(&mut status, &self.policy, self.schedule.statuses());
        let condition = &status.conditions[0];
        format!("{} {}", condition.status, condition.reason)
    }
}

#[test]
fn late_issuer_is_retried_within_seconds_and_then_refreshed_periodically() {
    let mut simulation = Simulation::new(&[]);
    assert_eq!(simulation.condition(), "Unknown Fetching");
    assert_eq!(simulation.run(0..20, Err(OUTAGE)), [0, 1, 3, 7, 12, 17]);
    assert_eq!(simulation.condition(), "False FetchFailed");
    assert_eq!(simulation.run(20..700, Ok("keys")), [22, 315, 608]);
    assert_eq!(simulation.condition(), "True Ready");
}

#[test]
fn keys_outlast_an_outage_by_a_day() {
    let mut simulation = Simulation::new(&[]);
    simulation.run(0..1, Ok("keys"));
    assert_eq!(simulation.run(1..295, Err(OUTAGE)).len(), 2);
    assert_eq!(simulation.condition(), "True Ready");
    simulation.run(295..86_400, Err(OUTAGE));
    assert_eq!(simulation.condition(), "True Stale");
    assert_eq!(simulation.run(86_400..86_460, Err(OUTAGE)).len(), 1);
    assert_eq!(simulation.condition(), "False FetchFailed");
}

#[test]
fn flood_of_refresh_requests_is_rate_limited_and_the_last_is_deferred() {
    let mut simulation = Simulation::new(&[]);
    simulation.run(0..100, Ok("keys"));
    let mut fetched = Vec::new();
    for second in 100..112 {
        for _ in 0..10 {
            simulation.schedule.request_refresh("a");
            fetched.extend(simulation.run(second..second + 1, Ok("keys")));
        }
    }
    assert_eq!(fetched, [100, 100, 100, 105, 110]);
    assert_eq!(simulation.run(112..200, Ok("keys")), [115]);
}

#[test]
fn refresh_request_during_a_fetch_causes_another_after_it() {
    let Simulation { mut schedule, start, .. } = Simulation::new(&[]);
    assert_eq!(schedule.start_due(start).len(), 1);
    schedule.request_refresh("a");
    assert_eq!((schedule.start_due(start).len(), schedule.next_due()), (0, None));
    schedule.finish("a", Ok("keys".to_owned()), start, Millis(0));
    assert_eq!(schedule.start_due(start).len(), 1);
}

#[test]
fn stored_keys_survive_a_malformed_response_but_not_an_empty_key_set() {
    let expiry = 2 * KEY_LIFETIME_MS;
    let mut simulation = Simulation::new(&[("a", "keys", expiry), ("unused", "keys", expiry)]);
    simulation.run(0..1, Err(KeySetError::Malformed.into()));
    assert_eq!(*simulation.schedule.statuses(), *statuses(&[("a", "keys", expiry)]));
    simulation.run(1..10, Err(KeySetError::NoUsableKey.into()));
    assert_eq!(
        simulation.schedule.statuses()["a"].keys,
        statuses(&[("a", EMPTY_JWKS, expiry + 1)])["a"].keys
    );
    assert_eq!(simulation.condition(), "False NoUsableKey");
}

#[test]
fn namespace_with_too_many_sources_displaces_neither_its_known_ones_nor_small_namespaces() {
    let numbered = |namespace: &str, numbers: Range<usize>| {
        policy(namespace, numbers.map(|number| (format!("{namespace}-{number}"), uri("https://login.test"))))
    };
    let (mut schedule, now) = (FetchSchedule::new(KeySetStatuses::new()), Instant::now());
    let end = MAX_SOURCES_PER_NAMESPACE + 1;
    for first in [1, 0, 0] {
        schedule.set_policies(&[numbered("shop", first..end)].into(), now);
    }
    assert_eq!(schedule.statuses()["shop-0"].error, Some(KeyFetchError::TooManySources));
    assert_eq!(schedule.start_due(now).len(), MAX_SOURCES_PER_NAMESPACE);

    let mut policies: BTreeMap<_, _> =
        (0..40).map(|number| numbered(&format!("n{number}"), 0..end)).collect();
    schedule.set_policies(&policies, now);
    assert_eq!(schedule.start_due(now).len(), MAX_SOURCES);
    policies.extend([numbered("small", 0..1)]);
    schedule.set_policies(&policies, now);
    assert_eq!(schedule.start_due(now), [("small-0".to_owned(), uri("https://login.test"))]);
}
