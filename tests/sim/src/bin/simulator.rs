//! Runs the deterministic simulation for a given number of seeds.

use anyhow::{Context, Result};
use clap::Parser;
use clap::builder::{PossibleValue, PossibleValuesParser};
use sealane_sim::{self as sim, InjectedFault, SimCounts, SimOutcome};
use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::ops::ControlFlow;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// How often a long run prints its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Tests the consensus with three real replicas on simulated disks, clocks and networks. Each seed gives one random
/// history, in which every property must hold.
///
/// The exit code is 0 if every property held for every seed, 1 if a property was violated, and 2 for an invalid argument.
#[derive(Debug, Parser)]
#[command(
    name = "simulator",
    after_help = "Examples:\n  cargo run --release -p sealane-sim -- --seeds 10000\n  cargo run --release \
                  -p sealane-sim -- --seed 42            # one history, with its last events\n  cargo run \
                  --release -p sealane-sim -- --seeds 100 --broken no-fsync   # must fail"
)]
struct Args {
    /// How many seeds to run [default: 200, or 1 with --seed].
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: Option<u64>,
    /// The first seed.
    #[arg(long)]
    seed: Option<u64>,
    /// Inject a defect into the replicas, to check that the properties detect it.
    #[arg(long, value_parser = defects())]
    broken: Option<String>,
    /// Continue after a property violation, and print the number of violations of each property at the end.
    #[arg(long)]
    keep_going: bool,
    /// The number of seeds to run in parallel [default: the number of processors].
    #[arg(long)]
    threads: Option<NonZeroUsize>,
}

fn defects() -> PossibleValuesParser {
    PossibleValuesParser::new(InjectedFault::ALL.map(|(name, _, what)| PossibleValue::new(name).help(what)))
}

/// The totals over all simulation runs so far, one run per seed.
struct SweepTotals {
    seeds: u64,
    counts: SimCounts,
    /// For each property that the simulation found violated: the number of violations, and the first seed that violated it.
    failed: BTreeMap<&'static str, (u64, u64)>,
    started: Instant,
    last_progress: Instant,
}

fn main() -> Result<ExitCode> {
    let args = Args::parse();
    let broken = args.broken.as_deref();
    let fault = broken.map(|name| sim::fault(name).context("no such defect")).transpose()?;
    let first = args.seed.unwrap_or(0);
    let seeds = args.seeds.unwrap_or(if args.seed.is_some() { 1 } else { 200 });
    let threads = args.threads.or_else(|| std::thread::available_parallelism().ok()).map_or(1, usize::from);
    // Do not print panics: a replica that breaks an invariant panics, and the simulation's outcome reports that panic.
    std::panic::set_hook(Box::new(|_| {}));
    let started = Instant::now();
    let mut tally = SweepTotals {
        seeds: 0,
        counts: SimCounts::default(),
        failed: BTreeMap::new(),
        started,
        last_progress: started,
    };
    sim::sweep(first..first.saturating_add(seeds), fault, threads, |outcome| {
        tally.add(&outcome, seeds);
        match outcome.failure_report(broken) {
            Some(_) if args.keep_going => {}
            Some(complaint) => {
                println!("{complaint}");
                return ControlFlow::Break(());
            }
            None if seeds == 1 => show(&outcome),
            None => {}
        }
        ControlFlow::Continue(())
    });
    tally.print_summary(broken);
    Ok(if tally.failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn show(outcome: &SimOutcome) {
    outcome.tail.iter().for_each(|line| println!("{line}"));
    println!("seed {}: hash {:016x}", outcome.seed, outcome.hash);
}

impl SweepTotals {
    fn rate(&self) -> f64 {
        self.seeds as f64 / self.took()
    }

    fn took(&self) -> f64 {
        self.started.elapsed().as_secs_f64().max(1e-6)
    }

    fn add(&mut self, outcome: &SimOutcome, of: u64) {
        self.seeds += 1;
        self.counts = self.counts.merge(outcome.counts);
        if let Some(violation) = &outcome.violation {
            self.failed.entry(violation.property).or_insert((0, outcome.seed)).0 += 1;
        }
        if self.last_progress.elapsed() >= PROGRESS_INTERVAL {
            self.last_progress = Instant::now();
            eprintln!("{} of {of} seeds, {:.1} seeds/s", self.seeds, self.rate());
        }
    }

    fn print_summary(&self, broken: Option<&str>) {
        let SweepTotals { seeds, counts, failed, .. } = self;
        let (took, simulated) = (self.took(), counts.simulated_ms as f64 / 1000.0);
        println!(
            "{seeds} seeds in {took:.1} s: {:.1} seeds/s, {:.1} simulated hours, {:.0} times real time",
            self.rate(),
            simulated / 3600.0,
            simulated / took
        );
        println!("{counts}");
        for (property, (times, first)) in failed {
            println!("{property} did not hold {times} times, first: {}", sim::command(*first, broken));
        }
        if failed.is_empty() {
            println!("every property held");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn every_replay_command_is_understood_and_every_defect_is_in_the_help() {
        // Collapse whitespace, so that the checks do not depend on how the help text is wrapped.
        let help = Args::command().render_long_help().to_string();
        let help = help.split_whitespace().collect::<Vec<_>>().join(" ");
        for (name, _, what) in InjectedFault::ALL {
            let command = sim::command(42, Some(name));
            let (_, arguments) = command.split_once(" -- ").unwrap();
            let args = Args::try_parse_from(["simulator"].into_iter().chain(arguments.split(' '))).unwrap();
            assert_eq!((args.seed, args.broken.as_deref()), (Some(42), Some(name)));
            assert!(help.contains(name) && help.contains(what), "{help}");
        }
    }
}
