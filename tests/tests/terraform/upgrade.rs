//! Tests the effect of a Terraform plan on the load balancers of an existing installation.

use super::{FEDERATION_FILE_VAR, for_each_parallel, ready};
use anyhow::{Context, Result, ensure};
use sealane_tests::previous_release::{self, ReleaseChoice};
use sealane_tests::terraform::runner::{TerraformRunner, TerraformWorkspace};
use serde_json::Value;

/// The releases to upgrade from: all that have Terraform modules.
const RELEASES: [ReleaseChoice; 3] = [ReleaseChoice::Latest, ReleaseChoice::Third, ReleaseChoice::Second];

/// The resources that a plan would delete or replace.
fn planned_deletions(workspace: &TerraformWorkspace, example: &str) -> Result<Vec<String>> {
    workspace.terraform(example, &["plan", "-out=plan", FEDERATION_FILE_VAR])?.success()?;
    let plan: Value =
        serde_json::from_str(&workspace.terraform(example, &["show", "-json", "plan"])?.success()?)?;
    let changes = plan["resource_changes"].as_array().context("no plan")?;
    let deletes = |resource: &&Value| {
        resource["change"]["actions"]
            .as_array()
            .is_some_and(|all| all.iter().any(|action| action == "delete"))
    };
    Ok(changes.iter().filter(deletes).filter_map(|it| it["address"].as_str().map(str::to_owned)).collect())
}

/// In the example `two-clusters`, the AWS Load Balancer Controller's webhook has set a `loadBalancerClass` on the Services
/// of `east`, and none on those of `west`.
#[test]
fn an_upgrade_of_the_modules_replaces_nothing_and_a_new_class_replaces_the_load_balancers() -> Result<()> {
    let test = "an_upgrade_of_the_modules_replaces_nothing_and_a_new_class_replaces_the_load_balancers";
    let commits: Vec<String> = RELEASES.into_iter().map(previous_release::commit).collect::<Result<_>>()?;
    if let Err(reason) = commits.iter().try_for_each(|commit| previous_release::is_known(commit)) {
        sealane_tests::skip(test, &format!("the git history lacks one of {commits:?}: {reason:#}"));
        return Ok(());
    }
    if !ready(test) {
        return Ok(());
    }
    let bench = TerraformRunner::new()?;
    let (current, two_clusters) = (bench.workspace()?, "examples/two-clusters");
    for commit in &commits {
        let released = bench.workspace_at(commit)?;
        for_each_parallel(&[two_clusters, "examples/three-clouds"], |example| {
            released.terraform(example, &["init"])?.success()?;
            released.terraform(example, &["apply", "-auto-approve", FEDERATION_FILE_VAR])?.success()?;
            let state = format!("{example}/terraform.tfstate");
            std::fs::copy(released.path(&state), current.path(&state))?;
            current.terraform(example, &["init"])?.success()?;
            let deleted = planned_deletions(&current, example)?;
            ensure!(deleted.is_empty(), "{example}: the upgrade from {commit} deletes {deleted:?}");
            Ok(())
        })?;
    }

    // Simulate a change of the load balancer class, as after a move to EKS Auto Mode.
    current.terraform(two_clusters, &["apply", "-auto-approve", FEDERATION_FILE_VAR])?.success()?;
    current.change("aws-eks/main.tf", "enabled, false) == true", "enabled, false) == false")?;
    let tfvars = current.path(two_clusters).join("terraform.tfvars");
    std::fs::write(&tfvars, std::fs::read_to_string(&tfvars)?.replace("coredns = true", "coredns = false"))?;
    let mut replaced = planned_deletions(&current, two_clusters)?;
    replaced.retain(|address| address.contains("kubernetes_service_v1"));
    let expected = [
        "module.federation.kubernetes_service_v1.server[0]",
        "module.federation.kubernetes_service_v1.server[1]",
        "module.federation.kubernetes_service_v1.server[2]",
        "module.join_east[0].kubernetes_service_v1.gateway[0]",
        "module.join_west[0].kubernetes_service_v1.gateway[0]",
    ];
    assert_eq!(replaced, expected);
    Ok(())
}
