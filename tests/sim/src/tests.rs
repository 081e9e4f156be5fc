//! Tests of the simulator itself: determinism, enough activity, and detection of every injected defect.

use super::*;
use std::ops::ControlFlow::{Break, Continue};
use std::thread;

/// The number of seeds that the first test tier runs.
const SHORT_RUN_SEEDS: u64 = 20;
/// The number of seeds that the nightly test tier runs. The `sim` binary can run more.
const SEEDS: u64 = 200;
/// The simulation must catch every injected defect within this many seeds.
const CAUGHT_WITHIN: u64 = 200;
const THREADS: usize = 2;

/// For each injected defect, the property that must catch it. Other properties may fail too.
const DEFECTS: [(&str, &str); 8] = [
    ("no-fsync", "acknowledged-never-lost"),
    ("vote-not-persisted", "one-vote-a-term"),
    ("promised-before-persisted", "servers-go-on"),
    ("answered-before-applied", "acknowledged-never-lost"),
    ("light-ready-dropped", "replicas-agree"),
    ("read-unconfirmed", "revisions-never-go-back"),
    ("snapshot-without-confstate", "convergence"),
    ("commit-not-persisted", "revocations-survive-restarts"),
];

#[test]
fn every_property_holds_in_a_short_run() {
    let mut seen = 0;
    sweep(0..SHORT_RUN_SEEDS, None, THREADS, |outcome| {
        if let Some(complaint) = outcome.failure_report(None) {
            panic!("{complaint}");
        }
        seen += 1;
        Continue(())
    });
    assert_eq!(seen, SHORT_RUN_SEEDS);
}

#[test]
fn every_property_holds_of_two_hundred_histories() {
    let mut all = SimCounts::default();
    let mut seen = 0;
    sweep(0..SEEDS, None, THREADS, |outcome| {
        if let Some(complaint) = outcome.failure_report(None) {
            panic!("{complaint}");
        }
        (seen, all) = (seen + 1, all.merge(outcome.counts));
        Continue(())
    });
    assert_eq!(seen, SEEDS);
    // The simulation runs must have enough writes, reads and faults to prove anything.
    let SimCounts {
        simulated_ms,
        acknowledged,
        retries,
        reads,
        crashes,
        snapshot_restarts,
        leaders,
        installs,
        messages,
        full_disks,
    } = all;
    let each = [
        (acknowledged, 50 * SEEDS),
        (retries, 50 * SEEDS),
        (reads, 20 * SEEDS),
        (crashes, 5 * SEEDS),
        (snapshot_restarts, 2 * SEEDS),
        (leaders, 2 * SEEDS),
        (installs, SEEDS / 5),
        (messages, 1000 * SEEDS),
        (full_disks, SEEDS / 5),
        (simulated_ms, 10_000 * SEEDS),
    ];
    assert!(each.iter().all(|(found, least)| found >= least), "{all}");
}

#[test]
fn a_seed_has_one_history() {
    let first = run(7, None);
    let other = run(8, None);
    assert_ne!(first.hash, other.hash);
    // A seed must give the same result after other seeds have run, and while they run concurrently.
    assert_eq!(run(7, None), first);
    let beside = thread::scope(|scope| {
        let threads = [8, 7].map(|seed| scope.spawn(move || run(seed, None)));
        threads.map(|thread| thread.join().unwrap())
    });
    assert_eq!(beside, [other, first]);
}

#[test]
fn every_defect_is_caught_by_its_property_within_seeds_that_hold_without_it() {
    const { assert!(CAUGHT_WITHIN <= SEEDS, "these seeds must be known to hold") };
    assert_eq!(DEFECTS.map(|(name, _)| name), InjectedFault::ALL.map(|(name, ..)| name));
    for (name, property) in DEFECTS {
        let mut reports = Vec::new();
        sweep(0..CAUGHT_WITHIN, fault(name), THREADS, |outcome| {
            let found = outcome.violation.map(|violation| violation.property);
            reports.extend(found);
            if found == Some(property) { Break(()) } else { Continue(()) }
        });
        assert_eq!(reports.last(), Some(&property), "{name}: {reports:?}");
    }
}

#[test]
fn failing_seed_prints_its_replay_command() {
    let broken = fault("answered-before-applied");
    let mut found = None;
    sweep(0..CAUGHT_WITHIN, broken, THREADS, |outcome| match outcome.violation {
        Some(_) => {
            found = Some(outcome);
            Break(())
        }
        None => Continue(()),
    });
    let found = found.unwrap();
    let seed = found.seed;
    let complaint = found.failure_report(Some("answered-before-applied")).unwrap();
    let violation = found.violation.as_ref().unwrap();
    let end = format!(
        "\nseed {seed} does not hold {violation}\nagain: cargo run --release -p sealane-sim -- --seed \
         {seed} --broken answered-before-applied"
    );
    assert!(complaint.ends_with(&end), "{complaint}");
    assert!(command(seed, None).ends_with(&format!("-- --seed {seed}")));
    assert_eq!(run(seed, broken), found);
}
