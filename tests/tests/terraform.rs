//! Tests of the Terraform modules, run by Terraform or OpenTofu against the real providers' schemas, without a cloud.

#[path = "terraform/hub.rs"]
mod hub;
#[path = "terraform/load_balancers.rs"]
mod load_balancers;
#[path = "terraform/mutations.rs"]
mod mutations;
#[path = "terraform/upgrade.rs"]
mod upgrade;

use anyhow::{Context, Result, anyhow, ensure};
use sealane_tests::charts::{NAMESPACE, helm, root};
use sealane_tests::terraform::rules::{NetworkExposure, releases, violations};
use sealane_tests::terraform::runner::{self, TerraformRunner, TerraformWorkspace};
use sealane_tests::terraform::{all, modules, tables};
use sealane_tests::tools::{self, HELM};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::{Mutex, OnceLock};
use std::thread;

/// The Terraform variable that lets clusters join in the first apply, in examples that also install the federation servers.
const FEDERATION_FILE_VAR: &str = "-var=federation_file=tests/federation.json";

/// The path to which `tests/terraform/hubs` is copied, so that it is applied like an example.
const HUBS: &str = "examples/hubs";

/// Each Terraform example, the variable that lets all its clusters join in the first apply, and whether it may be reachable
/// from the internet.
const EXAMPLES: [(&str, &str, NetworkExposure); 4] = [
    (HUBS, "-var=federation_file=../two-clusters/tests/federation.json", NetworkExposure::Private),
    ("examples/one-more-cluster", "-var=shared=tests", NetworkExposure::Public),
    ("examples/three-clouds", FEDERATION_FILE_VAR, NetworkExposure::Public),
    ("examples/two-clusters", FEDERATION_FILE_VAR, NetworkExposure::Private),
];

/// For a Terraform example: a variable to change, and every resource that must change with it.
const CHANGES: [(&str, &str, &[&str]); 2] = [
    ("examples/one-more-cluster", "-var=removed=true", &["module.join.helm_release.admission"]),
    (
        "examples/two-clusters",
        "-var=registry=other.example.org",
        &[
            "module.federation.helm_release.federation",
            "module.federation.helm_release.kept",
            "module.join_east[0].helm_release.cluster",
            "module.join_west[0].helm_release.cluster",
            "module.join_west[0].helm_release.crds[0]",
        ],
    ),
];

/// Whether the tests of this file can run. Reports a skip if not.
fn ready(test: &str) -> bool {
    match runner::missing() {
        Some(reason) => {
            sealane_tests::skip(test, &reason);
            false
        }
        None => true,
    }
}

/// Runs `work` on each item, with one thread per processor.
fn for_each_parallel<T: Sync>(things: &[T], work: impl Fn(&T) -> Result<()> + Sync) -> Result<()> {
    let left = Mutex::new(things.iter());
    let next = || left.lock().expect("the lock is not poisoned").next();
    let worker = || -> Result<()> {
        while let Some(thing) = next() {
            work(thing)?;
        }
        Ok(())
    };
    thread::scope(|scope| {
        let processors = thread::available_parallelism().map_or(1, usize::from);
        let workers: Vec<_> = (0..processors).map(|_| scope.spawn(worker)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().expect("a worker does not panic"))
    })
}

/// Validates a module, and runs its tests.
fn validate_and_test(workspace: &TerraformWorkspace, module: &str) -> Result<()> {
    // Only the examples call other modules, so only they need `terraform init`.
    if module.starts_with("examples/") {
        workspace.terraform(module, &["init", "-backend=false"])?.success()?;
    }
    // Skip `terraform validate` for `cluster-join`: it takes a provider alias, which Terraform validates only in calling
    // modules and in the module's tests.
    if module != "cluster-join" {
        workspace.terraform(module, &["validate"])?.success()?;
    }
    if workspace.path(module).join("tests").exists() {
        workspace.terraform(module, &["test"])?.success()?;
    }
    Ok(())
}

#[test]
fn the_readmes_list_every_input_and_output() -> Result<()> {
    for module in all()? {
        let written = std::fs::read_to_string(tables::readme(&module))?;
        assert!(
            tables::updated(&module)? == written,
            "{module}/README.md: run `cargo run -p sealane-tests --bin modules -- update`"
        );
    }
    Ok(())
}

#[test]
fn modules_of_all_clouds_have_the_same_outputs() {
    let [aws, google, azure] = ["aws-eks", "gcp-gke", "azure-aks"].map(tables::output_names);
    assert!(!aws.is_empty());
    assert_eq!((&google, &azure), (&aws, &aws));
}

#[test]
fn every_module_and_example_is_valid_and_passes_its_tests() -> Result<()> {
    if !ready("every_module_and_example_is_valid_and_passes_its_tests") {
        return Ok(());
    }
    let bench = TerraformRunner::new()?;
    let workspace = bench.workspace()?;
    let formatted = workspace.terraform("", &["fmt", "-check", "-diff", "-recursive"])?.success();
    formatted.context("run `terraform fmt -recursive terraform`")?;
    for_each_parallel(&all()?, |module| validate_and_test(&workspace, module).with_context(|| module.clone()))
}

/// An applied Terraform example: its path, whether it may be reachable from the internet, its state, and the plan after its
/// variable [change](CHANGES), if it has one.
type AppliedExample = (&'static str, NetworkExposure, Value, Value);

/// The states of all examples after an apply with mock providers. Each is applied once and shared by all tests.
fn states() -> Result<&'static [AppliedExample]> {
    static STATES: OnceLock<Result<Vec<AppliedExample>, String>> = OnceLock::new();
    let states = STATES.get_or_init(|| apply().map_err(|error| format!("{error:#}")));
    states.as_deref().map_err(|error| anyhow!("{error}"))
}

fn apply() -> Result<Vec<AppliedExample>> {
    let bench = TerraformRunner::new()?;
    let workspace = bench.workspace()?;
    std::fs::create_dir(workspace.path(HUBS))?;
    std::fs::copy(root().join("tests/terraform/hubs/main.tf"), workspace.path(HUBS).join("main.tf"))?;
    let states = Mutex::new(Vec::new());
    for_each_parallel(&EXAMPLES, |&(example, joining, reach)| {
        workspace.terraform(example, &["init"])?.success()?;
        workspace.terraform(example, &["apply", "-auto-approve", joining])?.success().context(example)?;
        let again = workspace.terraform(example, &["plan", "-detailed-exitcode", joining])?;
        ensure!(
            again.code == Some(0),
            "{example}: a second plan is not empty:\n{}{}",
            again.stdout,
            again.stderr
        );
        let state = serde_json::from_str(&workspace.terraform(example, &["show", "-json"])?.success()?)?;
        let plan = match CHANGES.iter().find(|(changed, _, _)| *changed == example) {
            Some((_, change, _)) => {
                workspace.terraform(example, &["plan", "-out=changed", joining, change])?.success()?;
                serde_json::from_str(
                    &workspace.terraform(example, &["show", "-json", "changed"])?.success()?,
                )?
            }
            None => Value::Null,
        };
        states.lock().expect("the lock is not poisoned").push((example, reach, state, plan));
        Ok(())
    })?;
    Ok(states.into_inner().expect("the lock is not poisoned"))
}

#[test]
fn examples_converge_in_one_apply_restrict_access_and_store_no_secret() -> Result<()> {
    if !ready("examples_converge_in_one_apply_restrict_access_and_store_no_secret") {
        return Ok(());
    }
    for (example, reach, state, _) in states()? {
        let broken = violations(state, *reach);
        ensure!(broken.is_empty(), "{example}: {}", broken.join("; "));
    }
    Ok(())
}

#[test]
fn a_changed_variable_changes_only_what_it_should() -> Result<()> {
    if !ready("a_changed_variable_changes_only_what_it_should") {
        return Ok(());
    }
    for (example, change, expected) in CHANGES {
        let applied = states()?.iter().find(|(of, ..)| *of == example).context("no such example")?;
        let resources = applied.3["resource_changes"].as_array().context("no plan")?;
        let is_changed = |resource: &&Value| {
            let actions = &resource["change"]["actions"];
            *actions != json!(["no-op"]) && *actions != json!(["read"])
        };
        let changed: BTreeSet<&str> =
            resources.iter().filter(is_changed).filter_map(|resource| resource["address"].as_str()).collect();
        let expected: BTreeSet<&str> = expected.iter().copied().collect();
        assert_eq!(changed, expected, "{example} with {change}");
    }
    Ok(())
}

#[test]
fn charts_accept_the_values_from_modules() -> Result<()> {
    let test = "charts_accept_the_values_from_modules";
    if let Some(reason) = tools::missing(&[&HELM]) {
        sealane_tests::skip(test, &reason);
        return Ok(());
    }
    if !ready(test) {
        return Ok(());
    }
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("values.yaml").display().to_string();
    for (example, _, state, _) in states()? {
        let releases = releases(state);
        ensure!(!releases.is_empty(), "{example} installs nothing");
        for release in releases {
            std::fs::write(&file, &release.values)?;
            // A Helm release's chart path is relative to its Terraform example's directory. Any example's directory works as
            // the base, because all are at the same depth.
            let chart = modules().join("examples/two-clusters").join(&release.chart).display().to_string();
            helm(&["template", &release.name, &chart, "--namespace", NAMESPACE, "--values", &file])
                .with_context(|| format!("{example}: {}", release.name))?;
        }
    }
    Ok(())
}
