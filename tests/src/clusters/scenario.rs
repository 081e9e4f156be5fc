//! Named tests that share one environment. [`scenarios!`](crate::scenarios) declares them.
//!
//! Libtest has no shared setup, order or teardown. So the first test starts a driver thread, which starts the clusters, runs all
//! selected scenarios and removes the clusters. Each test waits for the outcome of its own scenario, and the last one also for
//! the driver. That works with any number of test threads.

mod schedule;

use super::progress::take_notes;
use super::{Environment, EnvironmentDir, runner};
use anyhow::{Context, Result, anyhow, ensure};
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{OnceLock, mpsc};
use std::time::{Duration, Instant};

pub use schedule::ScenarioOrder;

/// Scenarios mostly wait, but each starts pods.
const MAX_CONCURRENT_SCENARIOS: usize = 4;
const SCENARIO_TIMEOUT: Duration = Duration::from_secs(1200);

/// Declares a test for each scenario of one environment. docs/contributing/test-clusters.md has an example.
///
/// Stages run one after another. The scenarios of a stage overlap, unless [`ScenarioOrder`] says otherwise.
#[macro_export]
macro_rules! scenarios {
    (
        fixture: $fixture:ty = $start:expr;
        $(stage {$(
            fn $name:ident($argument:ident) $(needs($($needs:ident),+))? $(after($($after:ident),+))? => $body:expr;
        )+})+
    ) => {
        static SUITE: $crate::clusters::scenario::ScenarioSuite<$fixture> = $crate::clusters::scenario::ScenarioSuite::new(
            module_path!(),
            |env_dir| Box::pin($start(env_dir)),
            &[$(&[$($crate::clusters::scenario::Scenario {
                order: $crate::clusters::scenario::ScenarioOrder {
                    name: stringify!($name),
                    needs: &[$($(stringify!($needs)),+)?],
                    after: &[$($(stringify!($after)),+)?],
                },
                run: |$argument: &$fixture| Box::pin(async move { $body.await }),
            }),+]),+],
        );
        $($(
            #[test]
            fn $name() {
                SUITE.assert_passed(stringify!($name));
            }
        )+)+
    };
}

/// The error of a scenario, or of a fixture, that cannot run in these clusters. Its test is skipped.
#[derive(Debug)]
pub struct ScenarioSkipped(String);

impl ScenarioSkipped {
    /// Builds the error.
    #[must_use]
    pub fn because(reason: &str) -> anyhow::Error {
        anyhow::Error::msg(ScenarioSkipped(reason.to_owned()))
    }
}

impl std::fmt::Display for ScenarioSkipped {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

/// One test of a fixture `F`.
pub struct Scenario<F> {
    /// Its name and prerequisites.
    pub order: ScenarioOrder,
    /// Runs on its own thread, so it may block.
    pub run: for<'a> fn(&'a F) -> LocalBoxFuture<'a, Result<()>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Outcome {
    Passed,
    Skipped(String),
    Failed(String),
}

type Outcomes = BTreeMap<&'static str, OnceLock<Outcome>>;
type FixtureStart<F> = fn(EnvironmentDir) -> LocalBoxFuture<'static, Result<F>>;

struct SuiteRun {
    /// Has an entry for each scenario that runs.
    outcomes: Outcomes,
    /// The number of selected tests that have not read their outcome.
    unreported: AtomicUsize,
    /// The outcome of the driver, once the clusters are removed.
    end: OnceLock<Outcome>,
}

/// The scenarios of one environment.
pub struct ScenarioSuite<F: 'static> {
    module: &'static str,
    start: FixtureStart<F>,
    stages: &'static [&'static [Scenario<F>]],
    run: OnceLock<SuiteRun>,
}

impl<F: AsRef<Environment> + Sync> ScenarioSuite<F> {
    /// `module` is the `module_path!` of the tests.
    pub const fn new(
        module: &'static str,
        start: FixtureStart<F>,
        stages: &'static [&'static [Scenario<F>]],
    ) -> Self {
        ScenarioSuite { module, start, stages, run: OnceLock::new() }
    }

    /// Waits for a scenario's outcome.
    ///
    /// # Panics
    /// Panics if the scenario failed. The last test also panics if the clusters cannot be removed.
    pub fn assert_passed(&'static self, name: &str) {
        if !runner::can_run(name) {
            return;
        }
        let run = self.run.get_or_init(|| {
            let run = self.plan().unwrap_or_else(|error| panic!("{error:#}"));
            std::thread::spawn(|| self.drive(self.run.wait()));
            run
        });
        let outcome = run.outcomes[name].wait();
        let is_last = run.unreported.fetch_sub(1, Ordering::Relaxed) == 1;
        match (outcome, is_last.then(|| run.end.wait())) {
            (Outcome::Failed(error), _) | (_, Some(Outcome::Failed(error))) => panic!("{error}"),
            (Outcome::Skipped(reason), _) => crate::skip(name, reason),
            (Outcome::Passed, _) => {}
        }
    }

    /// Asks libtest which tests the arguments of this process select.
    fn plan(&self) -> Result<SuiteRun> {
        let list = std::process::Command::new("/proc/self/exe")
            .arg("--list")
            .args(std::env::args_os().skip(1))
            .output()?;
        ensure!(list.status.success(), "cannot list the tests: {}", String::from_utf8_lossy(&list.stderr));
        let list = String::from_utf8(list.stdout)?;
        let listed: BTreeSet<&str> = list.lines().filter_map(|line| line.strip_suffix(": test")).collect();
        let all: Vec<ScenarioOrder> =
            self.stages.iter().copied().flatten().map(|scenario| scenario.order).collect();
        let names = all.iter().map(|scenario| scenario.name);
        let selected: BTreeSet<_> =
            names.filter(|name| listed.contains(self.test_name(name).as_str())).collect();
        let unreported = AtomicUsize::new(selected.len());
        let outcomes =
            schedule::with_prerequisites(&all, selected).into_iter().map(|name| (name, OnceLock::new()));
        Ok(SuiteRun { outcomes: outcomes.collect(), unreported, end: OnceLock::new() })
    }

    /// Libtest's name of a scenario, which lacks the crate.
    fn test_name(&self, name: &str) -> String {
        self.module.split("::").skip(1).chain([name]).collect::<Vec<_>>().join("::")
    }

    fn drive(&self, run: &SuiteRun) {
        let mut end = Outcome::Passed;
        let scenarios = async |env_dir| {
            let started = Instant::now();
            let fixture = match (self.start)(env_dir).await {
                Err(error) if error.is::<ScenarioSkipped>() => {
                    end = Outcome::Skipped(error.to_string());
                    return Ok(());
                }
                result => result.context("the shared clusters did not start")?,
            };
            self.report("(start)", &Outcome::Passed, started);
            let runtime = tokio::runtime::Handle::current();
            for stage in self.stages {
                run_stage(stage, &run.outcomes, |scenario| {
                    runtime.block_on(self.execute(scenario, &fixture))
                });
            }
            Ok(())
        };
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| runner::in_clusters(self.module, scenarios))) {
            end = Outcome::Failed(panic_message(&*panic));
        }
        for outcome in run.outcomes.values().chain([&run.end]) {
            outcome.get_or_init(|| end.clone());
        }
    }

    async fn execute(&self, scenario: &Scenario<F>, fixture: &F) -> Outcome {
        let started = Instant::now();
        let run = AssertUnwindSafe((scenario.run)(fixture)).catch_unwind();
        let result = match tokio::time::timeout(SCENARIO_TIMEOUT, run).await {
            Ok(ended) => ended.unwrap_or_else(|panic| Err(anyhow!(panic_message(&*panic)))),
            Err(_) => Err(anyhow!("the scenario did not end within {SCENARIO_TIMEOUT:?}")),
        };
        let outcome = match result {
            Ok(()) => Outcome::Passed,
            Err(error) if error.is::<ScenarioSkipped>() => Outcome::Skipped(error.to_string()),
            Err(error) => {
                let (notes, pods) = (take_notes(), fixture.as_ref().diagnose_all().await);
                Outcome::Failed(format!("{error:#}\n==== the scenario's notes\n{notes}\n{pods}"))
            }
        };
        self.report(scenario.order.name, &outcome, started);
        outcome
    }

    /// Prints a scenario's own duration, because libtest measures how long its test waited. Libtest does not capture this line.
    fn report(&self, name: &str, outcome: &Outcome, started: Instant) {
        let (verdict, reason) = match outcome {
            Outcome::Passed => ("passed", ""),
            Outcome::Skipped(reason) => ("skipped", reason.as_str()),
            Outcome::Failed(error) => ("failed", error.lines().next().unwrap_or_default()),
        };
        let (name, seconds) = (self.test_name(name), started.elapsed().as_secs_f64());
        let line = format!("scenario {name}: {verdict} in {seconds:.1} s  {reason}");
        let _closed = std::io::stderr().write_all(format!("{}\n", line.trim_end()).as_bytes());
    }
}

/// Runs each scenario of a stage that has an entry in `outcomes`, on its own thread.
fn run_stage<F>(
    stage: &[Scenario<F>],
    outcomes: &Outcomes,
    execute: impl Fn(&Scenario<F>) -> Outcome + Sync,
) {
    let mut pending: Vec<_> =
        stage.iter().filter(|scenario| outcomes.contains_key(scenario.order.name)).collect();
    let mut running = BTreeSet::new();
    let max_running = if crate::benchmark::is_enabled() { 1 } else { MAX_CONCURRENT_SCENARIOS };
    // Each scenario sends once.
    let (sender, ended) = mpsc::sync_channel(stage.len());
    let run = |scenario: &Scenario<F>| {
        let outcome = unmet_prerequisite(&scenario.order, outcomes).unwrap_or_else(|| {
            catch_unwind(AssertUnwindSafe(|| execute(scenario)))
                .unwrap_or_else(|panic| Outcome::Failed(panic_message(&*panic)))
        });
        outcomes[scenario.order.name].get_or_init(|| outcome);
        sender.send(scenario.order.name).expect("the receiver outlives the threads");
    };
    std::thread::scope(|scope| {
        while !pending.is_empty() {
            let orders: Vec<_> = pending.iter().map(|scenario| scenario.order).collect();
            if let Some(at) = schedule::next(&orders, &running, max_running) {
                let scenario = pending.remove(at);
                running.insert(scenario.order.name);
                scope.spawn(move || run(scenario));
            } else {
                running.remove(ended.recv().expect("the sender outlives the threads"));
            }
        }
    });
}

/// The outcome of a scenario that cannot run. It repeats the cause, because the prerequisite's own test may not be selected.
fn unmet_prerequisite(order: &ScenarioOrder, outcomes: &Outcomes) -> Option<Outcome> {
    order.needs.iter().find_map(|name| match outcomes[name].wait() {
        Outcome::Passed => None,
        Outcome::Skipped(reason) => Some(Outcome::Skipped(reason.clone())),
        Outcome::Failed(error) => {
            Some(Outcome::Failed(format!("needs {name}: {}", error.lines().next().unwrap_or_default())))
        }
    })
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let message =
        panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
    message.unwrap_or("a panic without a message").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_stops_only_the_scenarios_that_need_it() {
        let stage = [
            ScenarioOrder { name: "broken", needs: &[], after: &[] },
            ScenarioOrder { name: "dependent", needs: &["broken"], after: &[] },
            ScenarioOrder { name: "later", needs: &[], after: &["broken"] },
        ]
        .map(|order| Scenario::<()> { order, run: |()| Box::pin(async { Ok(()) }) });
        let outcomes: Outcomes =
            stage.iter().map(|scenario| (scenario.order.name, OnceLock::new())).collect();
        run_stage(&stage, &outcomes, |scenario| {
            assert!(scenario.order.name != "broken", "no pod");
            Outcome::Passed
        });
        let failed = |error: &str| Outcome::Failed(error.to_owned());
        assert_eq!(
            outcomes.into_values().filter_map(OnceLock::into_inner).collect::<Vec<_>>(),
            [failed("no pod"), failed("needs broken: no pod"), Outcome::Passed]
        );
    }
}
