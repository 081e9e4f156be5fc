//! Extra tests for clusters with different IP families.

use super::fixture::{SpecFixture, imported};
use super::objects::{self, HELLO};
use anyhow::{Context, Result, ensure};
use sealane_tests::clusters::ObjectKind;
use sealane_tests::clusters::scenario::ScenarioSkipped;
use serde_json::{Value, json};

/// The `Ready` condition of an import.
fn ready(import: &Value) -> Result<&Value> {
    let conditions = import["status"]["conditions"].as_array().context("it has no conditions")?;
    conditions.iter().find(|c| c["type"] == "Ready").context("it has no condition Ready")
}

/// An IP family that only some exports have is reported as a conflict on all exports until they agree. The import keeps the
/// oldest export's families, and its own addresses.
pub(crate) async fn x10_a_family_of_some_is_a_conflict(stage: &SpecFixture) -> Result<()> {
    if !stage.east().is_dual_stack() {
        return Err(ScenarioSkipped::because("the first cluster needs both IP families"));
    }
    stage.hello().await?;
    let single = json!({"ipFamilyPolicy": "SingleStack", "ipFamilies": ["IPv4"]});
    stage.west().create(&objects::service_with(single)).await?;
    stage.export().await?;
    let mut before = Vec::new();
    for cluster in &stage.clusters {
        before.push(
            imported(cluster, "is ready", |import| {
                let ready = ready(import)?;
                ensure!(ready["status"] == "True", "{ready}");
                Ok(())
            })
            .await?["spec"]
                .clone(),
        );
    }
    stage.west().create(&objects::export()).await?;
    stage.wait_for_condition_on_both("Conflict", "True", "IPFamilyConflict").await?;
    let single = json!({"spec": {"ipFamilyPolicy": "SingleStack"}});
    stage.east().patch(ObjectKind::Service, HELLO, &single).await?;
    stage.wait_for_condition_on_both("Conflict", "False", "NoConflicts").await?;
    for (cluster, before) in stage.clusters.iter().zip(before) {
        let after = cluster.get(ObjectKind::ServiceImport, HELLO).await?["spec"].clone();
        let same = |field: &str| after[field] == before[field];
        ensure!(same("ips") && same("ipFamilies"), "{}: {before} became {after}", cluster.name);
    }
    Ok(())
}

/// A cluster that lacks the Service's IP family reports the family as unsupported, while another cluster still imports the
/// Service.
pub(crate) async fn x11_a_family_that_is_not_supported(stage: &SpecFixture) -> Result<()> {
    if !stage.east().is_dual_stack() || stage.west().is_dual_stack() {
        let needed = "the first cluster needs both IP families, and the second one IPv4 alone";
        return Err(ScenarioSkipped::because(needed));
    }
    let single = json!({"ipFamilyPolicy": "SingleStack", "ipFamilies": ["IPv6"]});
    stage.deploy(&[objects::deployment(1), objects::service_with(single)]).await?;
    stage.export().await?;
    imported(stage.east(), "is ready", |import| {
        let ready = ready(import)?;
        ensure!(ready["status"] == "True" && import["spec"]["ipFamilies"] == json!(["IPv6"]), "{ready}");
        Ok(())
    })
    .await?;
    imported(stage.west(), "is not supported", |import| {
        let ready = ready(import)?;
        ensure!(ready["status"] == "False" && ready["reason"] == "IPFamilyNotSupported", "{ready}");
        ensure!(import["spec"]["ips"].as_array().is_none_or(Vec::is_empty), "it has an address");
        Ok(())
    })
    .await?;
    Ok(())
}
