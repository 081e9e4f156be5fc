//! Drives the real balancer and retry code in virtual time, through random fleets, request rates and kinds of failure.
//!
//! `SEALANE_BALANCE_SEEDS` sets the number of seeds for each promise, and `SEALANE_BALANCE_FIRST_SEED` the first one.

mod affinity;
mod failover;
mod fleet;
mod gray_failures;
mod history;
mod no_harm;
mod pods;
mod proxy;
mod retries;
mod scenario;
mod world;

use rand::SeedableRng;
use rand::rngs::SmallRng;
use scenario::{Defect, Scenario};
use std::ops::Range;

const DEFAULT_SEEDS: u64 = 40;

/// Builds a scenario from a random base, runs it, and says how it broke the promise.
type Promise = fn(&mut Scenario, &mut SmallRng) -> Result<(), String>;

fn ensure(holds: bool, message: String) -> Result<(), String> {
    holds.then_some(()).ok_or(message)
}

fn seeds() -> Range<u64> {
    let read = |name, default| std::env::var(name).map_or(default, |value| value.parse().unwrap());
    let first = read("SEALANE_BALANCE_FIRST_SEED", 0);
    first..first + read("SEALANE_BALANCE_SEEDS", DEFAULT_SEEDS)
}

/// The balancer decides by statistics, so a promise may be missed for one seed in a hundred.
fn tolerated_violations() -> usize {
    seeds().count() / 100
}

fn violations(promise: Promise, defect: Option<Defect>) -> impl Iterator<Item = String> {
    seeds().filter_map(move |seed| {
        let random = &mut SmallRng::seed_from_u64(seed);
        let mut scenario = Scenario { defect, ..Scenario::random(random) };
        promise(&mut scenario, random).err().map(|error| format!("seed {seed}: {error}: {scenario:?}"))
    })
}

/// Checks that a promise holds, and that each defect breaks it.
#[track_caller]
fn check(promise: Promise, defects: &[Defect]) {
    let found: Vec<_> = violations(promise, None).collect();
    println!("missed for {} of {} seeds", found.len(), seeds().count());
    assert!(found.len() <= tolerated_violations(), "{}", found[..found.len().min(8)].join("\n"));
    for defect in defects {
        assert!(
            violations(promise, Some(*defect)).nth(tolerated_violations()).is_some(),
            "{defect:?} was not caught"
        );
    }
}
