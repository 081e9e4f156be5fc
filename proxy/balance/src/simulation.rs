//! Drives the real balancer and retry code in virtual time, through random fleets, request rates and kinds of failure.
//!
//! `SEALANE_BALANCE_SEEDS` sets the number of seeds for each promise.

mod affinity;
mod failover;
mod no_harm;
mod scenario;
mod world;

use rand::SeedableRng;
use rand::rngs::SmallRng;
use scenario::{Defect, Scenario};

const DEFAULT_SEEDS: u64 = 40;

/// Builds a scenario from a random base, runs it, and says how it broke the promise.
type Promise = fn(&mut Scenario, &mut SmallRng) -> Result<(), String>;

fn ensure(holds: bool, message: String) -> Result<(), String> {
    holds.then_some(()).ok_or(message)
}

fn seeds() -> u64 {
    std::env::var("SEALANE_BALANCE_SEEDS").map_or(DEFAULT_SEEDS, |seeds| seeds.parse().unwrap())
}

/// The balancer decides by statistics, so a promise may be missed for one seed in a hundred.
fn tolerated_violations() -> usize {
    (seeds() / 100) as usize
}

fn violations(promise: Promise, defect: Option<Defect>) -> impl Iterator<Item = String> {
    (0..seeds()).filter_map(move |seed| {
        let random = &mut SmallRng::seed_from_u64(seed);
        let mut scenario = Scenario { defect, ..Scenario::random(random) };
        promise(&mut scenario, random).err().map(|error| format!("seed {seed}: {error}: {scenario:?}"))
    })
}

/// Checks that a promise holds, and that each defect breaks it.
#[track_caller]
fn check(promise: Promise, defects: &[Defect]) {
    let found: Vec<_> = violations(promise, None).collect();
    println!("missed for {} of {} seeds", found.len(), seeds());
    assert!(found.len() <= tolerated_violations(), "{}", found[..found.len().min(8)].join("\n"));
    for defect in defects {
        assert!(
            violations(promise, Some(*defect)).nth(tolerated_violations()).is_some(),
            "{defect:?} was not caught"
        );
    }
}
