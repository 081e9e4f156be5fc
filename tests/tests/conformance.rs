//! Sealane's own tests for every row of the Multi-Cluster Services API conformance suite (R: required, O: optional), and for
//! behaviour that the suite does not test (X). They run in real clusters with Sealane installed.
//! See docs/contributing/conformance.md.
#![allow(clippy::unwrap_used)] // tests may panic with `unwrap`

#[path = "conformance/beyond.rs"]
mod beyond;
#[path = "conformance/cluster.rs"]
mod cluster;
#[path = "conformance/environment.rs"]
mod environment;
#[path = "conformance/families.rs"]
mod families;
#[path = "conformance/fields.rs"]
mod fields;
#[path = "conformance/fixture.rs"]
mod fixture;
#[path = "conformance/lifecycle.rs"]
mod lifecycle;
#[path = "conformance/names.rs"]
mod names;
#[path = "conformance/nodes.rs"]
mod nodes;
#[path = "conformance/objects.rs"]
mod objects;
#[path = "conformance/slices.rs"]
mod slices;
#[path = "conformance/traffic.rs"]
mod traffic;
#[path = "conformance/wait.rs"]
mod wait;

use anyhow::Result;
use environment::{ConformanceEnvironment, EnvironmentKind, SpecFn, SpecSkipped};
use libtest_mimic::{Arguments, Completion, Failed, Trial};
use sealane_tests::{skip, tools};
use std::process::ExitCode;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

/// The default number of conformance specs that run concurrently. They spend most of their time waiting.
const DEFAULT_CONCURRENCY: usize = 4;
/// The environment variable in which `./test` names the test tier that it runs. If it is unset, the specs run in every kind
/// of cluster environment.
const TIER: &str = "SEALANE_TIER";

macro_rules! specs {
    ($($area:ident::$name:ident,)*) => {
        [$((stringify!($name), (|stage| Box::pin($area::$name(stage))) as SpecFn)),*]
    };
}

/// All conformance specs, slowest first.
const SPECS: [(&str, SpecFn); 39] = specs![
    lifecycle::r14_unexported_is_inaccessible,
    traffic::o11_only_the_exporter_answers,
    traffic::o12_a_port_of_the_same_name_goes_to_its_cluster,
    traffic::o13_each_port_goes_to_its_cluster,
    lifecycle::r1_import_exists_while_a_cluster_exports,
    lifecycle::r2_cluster_ip_is_imported_everywhere,
    fields::r3_session_affinity_matches,
    fields::r4_internal_traffic_policy_matches,
    fields::r5_traffic_distribution_matches,
    fields::r6_one_address_for_each_family,
    fields::r7_ports_match,
    fields::r8_ports_are_united_and_the_difference_told,
    fields::r9_of_conflicting_ports_the_oldest_win,
    lifecycle::r10_headless_is_imported_everywhere,
    lifecycle::r11_headless_has_no_address,
    lifecycle::r12_external_name_is_not_valid,
    lifecycle::r13_conflicting_headlessness_is_told,
    fields::o1_only_exported_labels_are_imported,
    fields::o2_of_conflicting_labels_the_oldest_win,
    slices::o3_slices_are_labelled,
    names::o4_name_is_the_clusterset_address,
    names::o5_name_has_one_srv_record,
    names::o6_local_name_is_the_local_address,
    names::o7_headless_name_is_all_ready_pods,
    names::o8_each_stateful_pod_has_a_name,
    names::o9_headless_has_an_srv_record_for_each_endpoint,
    traffic::o10_exported_is_reached,
    beyond::x1_kubectl_waits_for_ready,
    beyond::x2_an_export_without_a_service,
    beyond::x3_a_service_of_another_type,
    beyond::x4_a_conflict_changes_no_traffic,
    beyond::x5_client_affinity_takes_effect,
    nodes::x6_internal_traffic_policy_takes_effect,
    beyond::x7_udp_is_answered,
    beyond::x8_the_own_pods_come_first,
    beyond::x9_an_address_stays,
    families::x10_a_family_of_some_is_a_conflict,
    families::x11_a_family_that_is_not_supported,
    nodes::x12_traffic_distribution_takes_effect,
];

/// The specs that replace the conformance rows of the same number when clusters are on separate networks.
const SEPARATE_NETWORK_SPECS: [(&str, SpecFn); 1] = specs![names::o7_headless_name_leads_to_all_ready_pods,];

/// The specs for one kind of environment. The rows of the official conformance suite run in every kind.
fn rows(ground: EnvironmentKind) -> Vec<(&'static str, SpecFn)> {
    let suite = SPECS.into_iter().filter(|(name, _)| !name.starts_with('x'));
    match ground {
        EnvironmentKind::Full => SPECS.into(),
        EnvironmentKind::Standard => suite.collect(),
        EnvironmentKind::SeparateNetworks => {
            suite.filter(|(name, _)| !name.starts_with("o7_")).chain(SEPARATE_NETWORK_SPECS).collect()
        }
    }
}

fn main() -> ExitCode {
    let mut arguments = Arguments::from_args();
    if arguments.list {
        let names =
            SPECS.into_iter().chain(SEPARATE_NETWORK_SPECS).map(|(name, _)| Trial::test(name, || Ok(())));
        return libtest_mimic::run(&arguments, names.collect()).exit_code();
    }
    if let Some(reason) = missing() {
        skip("conformance", &reason);
        return ExitCode::SUCCESS;
    }
    arguments.test_threads.get_or_insert(DEFAULT_CONCURRENCY);
    let grounds = match EnvironmentKind::running() {
        Ok(Some(ground)) => vec![ground],
        Ok(None) => match std::env::var(TIER).as_deref() {
            Ok("integration") => vec![EnvironmentKind::Full],
            Ok("nightly") => vec![EnvironmentKind::Standard, EnvironmentKind::SeparateNetworks],
            _ => vec![EnvironmentKind::Full, EnvironmentKind::Standard, EnvironmentKind::SeparateNetworks],
        },
        Err(error) => {
            eprintln!("error: {error:#}");
            return ExitCode::FAILURE;
        }
    };
    let ended = grounds.into_iter().map(|ground| run_specs(&arguments, ground));
    ended.fold(ExitCode::SUCCESS, |before, this| if before == ExitCode::SUCCESS { this } else { before })
}

/// Runs the conformance specs in one kind of cluster environment.
fn run_specs(arguments: &Arguments, environment_kind: EnvironmentKind) -> ExitCode {
    let run = Arc::new(ConformanceRun { environment_kind, ..ConformanceRun::default() });
    let trials = rows(environment_kind).into_iter().map(|(name, act)| {
        let run = Arc::clone(&run);
        Trial::ignorable_test(name, move || run.spec(name, act))
    });
    let conclusion = libtest_mimic::run(arguments, trials.collect());
    run.report();
    match run.end() {
        Ok(()) => conclusion.exit_code(),
        Err(error) => {
            eprintln!("the clusters were not taken down: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// The reason why this machine cannot run clusters, if any.
fn missing() -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        return Some("nodes are made of namespaces, which needs root".to_owned());
    }
    if std::env::var_os(environment::EXISTING_CLUSTERS_ENV_VAR).is_some() {
        return None;
    }
    tools::missing(&[&tools::API_SERVER, &tools::KUBELET, &tools::COREDNS])
}

/// One run of a set of conformance specs.
#[derive(Debug, Default)]
struct ConformanceRun {
    environment_kind: EnvironmentKind,
    world: OnceLock<Result<Mutex<Option<Arc<ConformanceEnvironment>>>, String>>,
    done: Mutex<Vec<(&'static str, Duration, &'static str)>>,
}

const PASSED: &str = "passed";
const SKIPPED: &str = "SKIPPED";
const FAILED: &str = "FAILED";

impl ConformanceRun {
    /// Runs a conformance spec. The first spec to run starts the clusters.
    fn spec(&self, name: &'static str, act: SpecFn) -> Result<Completion, Failed> {
        let world = self.world()?;
        let start = Instant::now();
        let result = world.run(name, act);
        let skipped = result.as_ref().err().and_then(|error| error.downcast_ref::<SpecSkipped>());
        let verdict = match (&result, skipped) {
            (Ok(()), _) => PASSED,
            (Err(_), Some(_)) => SKIPPED,
            (Err(_), None) => FAILED,
        };
        let done = (name, start.elapsed(), verdict);
        self.done.lock().unwrap_or_else(PoisonError::into_inner).push(done);
        if let Some(reason) = skipped {
            skip(name, &reason.0);
            return Ok(Completion::ignored_with(reason));
        }
        result.map(|()| Completion::Completed).map_err(|error| Failed::from(format!("{error:?}")))
    }

    fn world(&self) -> Result<Arc<ConformanceEnvironment>, Failed> {
        let entered = self.world.get_or_init(|| {
            let start = Instant::now();
            let world =
                ConformanceEnvironment::open(self.environment_kind).map_err(|error| format!("{error:#}"))?;
            eprintln!("clusters: {:.1} s", start.elapsed().as_secs_f64());
            Ok(Mutex::new(Some(Arc::new(world))))
        });
        let world = entered.as_ref().map_err(|error| Failed::from(error.clone()))?;
        let world = world.lock().unwrap_or_else(PoisonError::into_inner);
        world.clone().ok_or_else(|| Failed::from("the clusters were taken down"))
    }

    /// Prints each spec's duration and the conformance totals.
    fn report(&self) {
        let mut done = self.done.lock().unwrap_or_else(PoisonError::into_inner);
        done.sort();
        for (name, took, verdict) in done.iter() {
            println!("{verdict:7} {:6.1} s  {name}", took.as_secs_f64());
        }
        for (letter, what) in [('r', "required"), ('o', "optional"), ('x', "others")] {
            let rows = || done.iter().filter(|(name, ..)| name.starts_with(letter));
            println!(
                "{what}: {} of {} passed",
                rows().filter(|(.., verdict)| *verdict == PASSED).count(),
                rows().count()
            );
        }
    }

    /// Removes the clusters.
    fn end(&self) -> Result<()> {
        let Some(Ok(world)) = self.world.get() else { return Ok(()) };
        let world = world.lock().unwrap_or_else(PoisonError::into_inner).take();
        match world.and_then(Arc::into_inner) {
            Some(world) => world.close(),
            None => Ok(()),
        }
    }
}
