//! Rebuilding and destroying a hub, and the effect on its data, in the example with two clusters.

use super::{JOINING, ready};
use anyhow::{Context, Result, ensure};
use sealane_tests::terraform::bench::{Bench, Trial};

const HUB: &str = "examples/two-clusters";
/// The release that stays in the cluster, whether or not the cloud data is deleted.
const CRDS: &str = "module.federation.helm_release.kept";
/// The resources that hold and protect the backups and the root key.
const IN_THE_CLOUD: [&str; 7] = [
    "module.east.aws_s3_bucket.kept[0]",
    "module.east.aws_s3_bucket_lifecycle_configuration.kept[0]",
    "module.east.aws_s3_bucket_policy.kept[0]",
    "module.east.aws_s3_bucket_public_access_block.kept[0]",
    "module.east.aws_s3_bucket_versioning.kept[0]",
    "module.east.aws_secretsmanager_secret.kept[0]",
    "module.east.terraform_data.kept[0]",
];

/// The resource addresses in the state, without data sources.
fn resources(trial: &Trial) -> Result<Vec<String>> {
    let all = trial.terraform(HUB, &["state", "list"])?.good()?;
    let mut all: Vec<String> = all.lines().filter(|it| !it.contains(".data.")).map(str::to_owned).collect();
    all.sort();
    Ok(all)
}

/// Runs `terraform/destroy` and returns its output.
fn destroy(trial: &Trial, options: &[&str]) -> Result<String> {
    trial.run(HUB, trial.path("destroy").as_os_str(), &[&["-auto-approve"], options].concat())?.good()
}

/// Follows the module's README. The lost member must be removed while the servers run, and before it gets a new Admission.
fn rebuild(trial: &Trial, root_key: &str) -> Result<()> {
    let readme = std::fs::read_to_string(trial.path("federation/README.md"))?;
    let (_, steps) = readme.split_once("## Rebuild a lost hub").context("the README has no steps")?;
    let has = |part: &str| anyhow::Ok(resources(trial)?.iter().any(|address| address.contains(part)));
    let mut is_removed = false;
    for step in steps.lines().filter_map(|line| line.trim().strip_prefix("$ ")) {
        if let Some(options) = step.strip_prefix("terraform apply ") {
            let mut words = vec!["apply", "-auto-approve", JOINING, root_key];
            words.extend(options.split_whitespace());
            trial.terraform(HUB, &words)?.good()?;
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
fn a_lost_hub_gets_its_root_key_past_the_state_and_a_destroy_leaves_only_data() -> Result<()> {
    if !ready("a_lost_hub_gets_its_root_key_past_the_state_and_a_destroy_leaves_only_data") {
        return Ok(());
    }
    let bench = Bench::new()?;
    let trial = bench.trial()?;
    let key = "bm90IGEga2V5";
    trial.terraform(HUB, &["init"])?.good()?;
    let given = format!("-var=root_key={{\"root.key\":\"{key}\"}}");
    trial.terraform(HUB, &["plan", "-out=plan", JOINING, "-var=restore=true", &given])?.good()?;
    let plan = trial.terraform(HUB, &["show", "-json", "plan"])?.good()?;
    rebuild(&trial, &given)?;
    let state = std::fs::read_to_string(trial.path(HUB).join("terraform.tfstate"))?;
    ensure!(state.contains("sealane-federation") && !state.contains(key), "the state has the root key");
    ensure!(plan.contains("sealane-federation") && !plan.contains(key), "the plan has the root key");

    let said = destroy(&trial, &[JOINING, "-var=restore=true", &given])?;
    let in_the_cluster = [CRDS, "module.federation.kubernetes_secret_v1.kept[0]"];
    assert_eq!(resources(&trial)?, [&IN_THE_CLOUD[..], &in_the_cluster].concat());
    ensure!(said.contains(": backups"), "the bucket is not listed: {said}");
    Ok(())
}

#[test]
fn data_is_deleted_only_once_that_was_applied() -> Result<()> {
    if !ready("data_is_deleted_only_once_that_was_applied") {
        return Ok(());
    }
    let bench = Bench::new()?;
    let trial = bench.trial()?;
    let (alone, delete) = ("-var=join=false", "-var=delete_data=true");
    trial.terraform(HUB, &["init"])?.good()?;
    trial.terraform(HUB, &["apply", "-auto-approve", alone])?.good()?;
    let refused = trial.terraform(HUB, &["destroy", "-auto-approve", alone, delete])?;
    ensure!(refused.code == Some(1) && refused.said.contains("first apply delete_data"), "{refused:?}");
    assert_eq!(resources(&trial)?, IN_THE_CLOUD);

    trial.terraform(HUB, &["apply", "-auto-approve", alone, delete])?.good()?;
    let said = destroy(&trial, &[alone, delete])?;
    assert_eq!(resources(&trial)?, [CRDS]);
    ensure!(said.contains("PersistentVolumeClaims") && !said.contains(": backups"), "{said}");
    Ok(())
}
