//! Tests rebuilding and destroying a hub (the cluster that hosts the federation servers), and the effect on its data, in the
//! Terraform example with two clusters.

use super::{FEDERATION_FILE_VAR, ready};
use anyhow::{Context, Result, ensure};
use sealane_tests::terraform::runner::{TerraformRunner, TerraformWorkspace};

const HUB: &str = "examples/two-clusters";
/// The Helm release with the CRDs. It stays in the cluster after a destroy, whether or not the cloud data is deleted.
const CRDS: &str = "module.federation.helm_release.kept";
/// The resources that hold and protect the backups and the root key.
const CLOUD_DATA_RESOURCES: [&str; 7] = [
    "module.east.aws_s3_bucket.kept[0]",
    "module.east.aws_s3_bucket_lifecycle_configuration.kept[0]",
    "module.east.aws_s3_bucket_policy.kept[0]",
    "module.east.aws_s3_bucket_public_access_block.kept[0]",
    "module.east.aws_s3_bucket_versioning.kept[0]",
    "module.east.aws_secretsmanager_secret.kept[0]",
    "module.east.terraform_data.kept[0]",
];

/// The resource addresses in the state, without data sources.
fn resources(workspace: &TerraformWorkspace) -> Result<Vec<String>> {
    let all = workspace.terraform(HUB, &["state", "list"])?.success()?;
    let mut all: Vec<String> = all.lines().filter(|it| !it.contains(".data.")).map(str::to_owned).collect();
    all.sort();
    Ok(all)
}

/// Runs `terraform/destroy` and returns its output.
fn destroy(workspace: &TerraformWorkspace, options: &[&str]) -> Result<String> {
    workspace
        .run(HUB, workspace.path("destroy").as_os_str(), &[&["-auto-approve"], options].concat())?
        .success()
}

/// Rebuilds the hub as the module's README describes. The hub's lost cluster membership must be removed while the servers
/// run, and before the cluster gets a new Admission.
fn rebuild(workspace: &TerraformWorkspace, root_key: &str) -> Result<()> {
    let readme = std::fs::read_to_string(workspace.path("federation/README.md"))?;
    let (_, steps) = readme.split_once("## Rebuild a lost hub").context("the README has no steps")?;
    let has = |part: &str| anyhow::Ok(resources(workspace)?.iter().any(|address| address.contains(part)));
    let mut is_removed = false;
    for step in steps.lines().filter_map(|line| line.trim().strip_prefix("$ ")) {
        if let Some(options) = step.strip_prefix("terraform apply ") {
            let mut args = vec!["apply", "-auto-approve", FEDERATION_FILE_VAR, root_key];
            args.extend(options.split_whitespace());
            workspace.terraform(HUB, &args)?.success()?;
        } else if step.contains("sealane cluster remove east") {
            ensure!(has("helm_release.federation")? && has("module.records")?, "no server would answer");
            ensure!(!has("module.join_east")?, "the new cluster was refused already");
            is_removed = true;
        }
    }
    ensure!(is_removed, "the lost cluster stays a member, so the new one is refused");
    ensure!(has("module.join_east[0].helm_release.cluster")?, "the new cluster does not join");
    Ok(())
}

#[test]
fn hub_rebuild_keeps_root_key_out_of_state_and_destroy_leaves_only_data() -> Result<()> {
    if !ready("hub_rebuild_keeps_root_key_out_of_state_and_destroy_leaves_only_data") {
        return Ok(());
    }
    let bench = TerraformRunner::new()?;
    let workspace = bench.workspace()?;
    let key = "bm90IGEga2V5";
    workspace.terraform(HUB, &["init"])?.success()?;
    let root_key_var = format!("-var=root_key={{\"root.key\":\"{key}\"}}");
    workspace
        .terraform(HUB, &["plan", "-out=plan", FEDERATION_FILE_VAR, "-var=restore=true", &root_key_var])?
        .success()?;
    let plan = workspace.terraform(HUB, &["show", "-json", "plan"])?.success()?;
    rebuild(&workspace, &root_key_var)?;
    let state = std::fs::read_to_string(workspace.path(HUB).join("terraform.tfstate"))?;
    ensure!(state.contains("sealane-federation") && !state.contains(key), "the state has the root key");
    ensure!(plan.contains("sealane-federation") && !plan.contains(key), "the plan has the root key");

    let output = destroy(&workspace, &[FEDERATION_FILE_VAR, "-var=restore=true", &root_key_var])?;
    let in_the_cluster = [CRDS, "module.federation.kubernetes_secret_v1.kept[0]"];
    assert_eq!(resources(&workspace)?, [&CLOUD_DATA_RESOURCES[..], &in_the_cluster].concat());
    ensure!(output.contains(": backups"), "the bucket is not listed: {output}");
    Ok(())
}

#[test]
fn data_is_deleted_only_after_deletion_setting_is_applied() -> Result<()> {
    if !ready("data_is_deleted_only_after_deletion_setting_is_applied") {
        return Ok(());
    }
    let bench = TerraformRunner::new()?;
    let workspace = bench.workspace()?;
    let (alone, delete) = ("-var=join=false", "-var=delete_data=true");
    workspace.terraform(HUB, &["init"])?.success()?;
    workspace.terraform(HUB, &["apply", "-auto-approve", alone])?.success()?;
    let refused = workspace.terraform(HUB, &["destroy", "-auto-approve", alone, delete])?;
    ensure!(refused.code == Some(1) && refused.stdout.contains("first apply delete_data"), "{refused:?}");
    assert_eq!(resources(&workspace)?, CLOUD_DATA_RESOURCES);

    workspace.terraform(HUB, &["apply", "-auto-approve", alone, delete])?.success()?;
    let output = destroy(&workspace, &[alone, delete])?;
    assert_eq!(resources(&workspace)?, [CRDS]);
    ensure!(output.contains("PersistentVolumeClaims") && !output.contains(": backups"), "{output}");
    Ok(())
}
